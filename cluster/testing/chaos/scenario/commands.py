"""Reads what a step does: the command line of `do`, and the requests of `send`."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import did_you_mean
from cluster.emulator.faults.options import OPTIONS, Options
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, Action
from cluster.emulator.knobs.joining import is_add
from cluster.emulator.knobs.steps import is_tune
from cluster.emulator.status.conditions import parse_conditions
from node.faults.fields import FOR_MS_MAX
from wal.common.quantities import is_unit, read_quantity

QUERIES: Final = ("status", "faults", "leader why")
"""The commands that only show the cluster."""


class Command(NamedTuple):
    """What a step does."""

    verb: Action
    selector: str
    options: Options


def is_fault(line: str) -> bool:
    """Tell whether a command is for `parse_command`. The others turn knobs, add nodes or show the cluster."""
    return not (is_tune(line) or is_add(line) or is_query(line))


def is_query(line: str) -> bool:
    """Tell whether a command is for `parse_query`."""
    return f"{' '.join(_words(line))} ".startswith(tuple(f"{name} " for name in QUERIES))


def parse_query(line: str) -> tuple[str, str, float | None]:
    """Return one of `QUERIES`, and the values of `status --wait` and `--timeout`. Raises `CommandError` (usage)."""
    text = " ".join(re.sub(r"[\"']", "", line).split()).removeprefix("raftdeck ")
    name, *options = text.split(" --")
    given = dict(re.split("[ =]", f"{option} ", maxsplit=1) for option in options)
    if name not in QUERIES or given.keys() - ({"wait", "timeout"} if name == "status" else set()):
        forms = f"{', '.join(QUERIES)}, status --wait CONDITIONS [--timeout S]"
        raise UsageError(f"{text!r}: a step has only these forms: {forms}")
    if "wait" in given:
        parse_conditions(given["wait"].strip())
    try:
        seconds = (
            float(read_quantity(given["timeout"].strip(), "s")) if "timeout" in given else None
        )
    except ValueError as error:
        raise UsageError(f"status --timeout: {error}") from None
    return name, given.get("wait", "").strip(), seconds


def parse_command(line: str) -> Command:
    """Read a line such as "net delay leader --by 50ms". Raises `CommandError` (usage)."""
    words = _words(line)
    command = " ".join(words[:2])
    verb = ACTIONS_BY_COMMAND.get(command)
    if verb is None:
        raise UsageError(f"there is no command {command!r}{_command_choices(words)}")
    if len(words) < 3 or words[2].startswith("-"):
        raise UsageError(
            f"{command} needs a selector, as in: {verb.example.removeprefix('raftdeck ')}"
        )
    given = dict(zip(verb.arguments, words[3:], strict=False))
    rest = words[3 + len(given) :]
    if command == "net partition" and rest and not rest[0].startswith("-"):
        rest.insert(0, "--peer")
    flags = {OPTIONS[name].flag: name for name in verb.options}
    for switch in (x for x in flags if OPTIONS[flags[x]].kind == "FLAG" and x in rest):
        rest.insert(rest.index(switch) + 1, "true")
    for typed, value in zip(rest[::2], [*rest[1::2], ""], strict=False):
        flag = "--for" if typed in ("--seconds", "--duration") else typed
        if flag not in flags:
            has = f"{', '.join(flags) or 'none'}{did_you_mean(flag.lstrip('-'), flags)}"
            raise UsageError(f"{command} has no option {typed}; it has: {has}")
        given[flags[flag]] = value
    return Command(verb, words[2], verb.checked(given))


def parse_send(line: str) -> tuple[str, int, str]:
    """Return the kind, the count and the selector of a step's `send`. Raises `CommandError` (usage)."""
    if line == "stop":
        return line, 0, "all"
    if change := re.fullmatch(r"(add|remove) \S+ to (\S+)", line):
        return change[1], 1, change[2]
    found = re.fullmatch(r"(read|write)(?:(?<=write) ([1-9][0-9]?))? to (\S+)", line)
    if found is None:
        raise UsageError(
            'send: write it as "read to leader" or "write 3 to n2", with at most 99 writes, as "remove n1 to leader", or as "stop"'
        )
    return found[1], int(found[2] or 1), found[3]


def _words(line: str) -> list[str]:
    """Split a command. The value of an option stays one word with its unit, as in `--for "5 s"`."""
    words: list[str] = []
    for word in (
        re.sub(r"[=\"']", " ", re.sub(r",\s+", ",", line)).removeprefix("raftdeck ").split()
    ):
        if (
            len(words) > 3
            and words[-2].startswith("--")
            and words[-1][-1].isdigit()
            and is_unit(word)
        ):
            words[-1] += word
        else:
            words.append(word)
    return words


def _command_choices(words: list[str]) -> str:
    """Return the nearest command, and the verbs of its group or else the groups."""
    first = words[0] if words else ""
    actions = ACTIONS_BY_COMMAND.values()
    verbs = [action.word for action in actions if action.group == first]
    same = [action.command for action in actions if action.word == first]
    near = did_you_mean(same[0] if same else " ".join(words[:2]), ACTIONS_BY_COMMAND)
    if verbs:
        return f"{near}; {first} has: {', '.join(verbs)}"
    if first == "kv":
        return '; a test gets its requests from [workload], so check them with expect = "writes"'
    others = ("tune", *QUERIES)
    groups = ", ".join([*dict.fromkeys(a.group for a in actions), *others])
    return f"{near or did_you_mean(first, others)}; a command begins with: {groups}"


def ended_after(line: str, lasted_ms: int) -> str:
    """Return a command whose fault ends after this time at the latest, if its `--for` is such a limit."""
    verb, selector, options = parse_command(line)
    if "for_ms" not in verb.options or verb.duration != "limit":
        return line
    for_ms = min(int(options.get("for_ms", FOR_MS_MAX)), max(1, lasted_ms))
    return verb.line(selector, {**verb.implied(options), **options, "for_ms": for_ms})


def stretched(line: str, factor: float) -> str:
    """Return a command whose `--for` is longer by a factor."""
    if not line or not is_fault(line) or "for_ms" not in parse_command(line).options:
        return line
    verb, selector, options = parse_command(line)
    for_ms = min(FOR_MS_MAX, max(1, round(int(options["for_ms"]) * factor)))
    return verb.line(selector, {**options, "for_ms": for_ms})
