"""Converts between scenarios and the tables of TOML and JSON files. Only in these tables are `do`, `expect`, `send` and `when` text."""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from cluster.common.exits import CommandError, UsageError
from cluster.common.text.command_line import Command
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation, parse_send
from cluster.testing.chaos.scenario.moments import parse_moment
from cluster.testing.chaos.scenario.script import Scenario, Step

_PARSED: Final = ("do", "expect", "send", "when")
type Parser = Callable[[str], Command]


def read_step(table: object, parse: Parser = parse_command) -> Step:
    """Return the step of a table. Raises `UsageError` or `msgspec.ValidationError`."""
    return msgspec.convert(_parsed(table, parse), Step)


def read_scenario(table: Mapping[str, Any], parse: Parser = parse_command) -> Scenario:
    """Return the scenario of a table. Raises `UsageError` or `msgspec.ValidationError`."""
    parsed = dict(table)
    if isinstance(steps := table.get("step"), list | tuple):
        parsed["step"] = []
        for number, step in enumerate(steps, 1):
            try:
                parsed["step"].append(_parsed(step, parse))
            except CommandError as error:
                raise UsageError(f"step {number}: {error}") from None
    if isinstance(mix := table.get("mix"), dict):
        parsed["mix"] = _parsed_mix(mix, parse)
    return msgspec.convert(parsed, Scenario)


def _parsed(table: object, parse: Parser) -> object:
    """Replace the four texts of a step by their values. msgspec checks the rest."""
    if not isinstance(table, dict):
        return table
    parsed = dict(table)
    parsers: tuple[Callable[[str], object], ...] = (
        parse,
        parse_expectation,
        parse_send,
        parse_moment,
    )
    for key, parser in zip(_PARSED, parsers, strict=True):
        if not isinstance(text := table.get(key, ""), str):
            raise UsageError(f"{key}: expected a string, got {text!r:.40}")
        parsed[key] = parser(text) if text else None
    return parsed


def _parsed_mix(table: Mapping[str, Any], parse: Parser) -> dict[Command, Any]:
    """Two spellings of one command add their weights."""
    mix: dict[Command, Any] = {}
    for line, weight in table.items():
        try:
            command = parse(line)
        except CommandError as error:
            raise UsageError(f"mix {line!r}: {error}") from None
        if command in mix:
            weight = sum(msgspec.convert([mix[command], weight], list[int]))  # noqa: PLW2901
        mix[command] = weight
    return mix


def step_table(step: Step) -> dict[str, Any]:
    """Return the table that `read_step` reads."""
    table = {key: value for key, value in asdict(step).items() if key in Step.__struct_fields__}
    return table | {key: str(table[key] or "") for key in _PARSED}


def scenario_table(scenario: Scenario) -> dict[str, Any]:
    """Return the table that `read_scenario` reads."""
    table: dict[str, Any] = msgspec.to_builtins(replace(scenario, step=(), mix={}))
    table["step"] = [step_table(step) for step in scenario.step]
    table["mix"] = {str(command): weight for command, weight in scenario.mix.items()}
    return table
