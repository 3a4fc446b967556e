"""Checks the commands of a lesson before its first slide, with the parsers of the real verbs.

Nothing runs, not even the callback of an option, and no path is looked at: an earlier step may make the file. So this
refuses only what would end with a usage error in any state of the cluster.
"""

import re
import shlex
from collections.abc import Iterator
from typing import Any

import click

from cluster.common.exits import CommandError, UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.faults.options import SELECTING
from cluster.emulator.faults.table import ACTIONS_BY_COMMAND, Action
from cluster.emulator.knobs.table import KNOBS, read_changes
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.selectors import SELECTORS, is_selector
from cluster.testing.chaos.scenario.moments import IT
from dashboard.cli.common.commands import path_of
from dashboard.cli.common.guesses import extra_arguments
from dashboard.cli.common.output import note
from dashboard.cli.common.spellings import respelled
from dashboard.course.lab import SOURCE
from dashboard.course.lesson import Lesson, Step
from dashboard.course.scripted import CommandLine


def check_commands(lesson: Lesson, where: str, program: click.Command) -> None:
    """Raise `UsageError` for the first command that `program` would refuse. `where` names the lesson."""
    # The names of earlier steps, which a command may use as node selectors. A step with `when` may also use `it`.
    names: set[str] = set()
    for number, step in enumerate(lesson.step, 1):
        if step.part or step.cluster:  # names of earlier steps are not valid beyond this
            names = set()
        usable_names = names | {IT} if step.when else names
        for key, line in _commands(step):
            if problem := _problem(line, lesson, program, usable_names):
                text = f"{where}: step {number}: {key} = {line!r}: {problem}"
                if key != "replay":
                    raise UsageError(text)
                # `replay` runs only to restore the state of a later slide, so the lesson can still work.
                note(f"WARNING: {text}")
        if step.name:
            names.add(step.name)
        if step.show == "edit" and f"{SOURCE}/" in step.using["file"]:
            return  # later commands run a changed raftdeck, which may have other verbs


def _commands(step: Step) -> Iterator[tuple[str, str]]:
    """Yield each command of a step, with the TOML key under which it stands."""
    for key, lines in (("before", step.before), ("do", step.do), ("replay", step.replay or ())):
        yield from ((key, line) for line in lines)
    for key, prefix in (("fault", ""), ("command", ""), ("knobs", "tune ")):
        if key in step.using:
            yield f"using.{key}", prefix + step.using[key]


def _problem(line: str, lesson: Lesson, program: click.Command, names: set[str]) -> str:
    """Say what is wrong with a command; empty if nothing is. `names` are those of earlier steps."""
    try:
        verb, given = _parsed(program, shlex.split(line.removeprefix("raftdeck ")))
        action = ACTIONS_BY_COMMAND.get(verb)
        if action:
            action.checked({name: given[name] for name in action.options if name in given})
            # Check selectors only for the lesson's own cluster: in another one, a recipe's parts can have any name.
            if lesson.cluster and "cluster" not in given:
                _check_selectors(action, given, names)
                # Only the scenario player can keep a fault beyond its default duration, and it runs only the
                # commands that scenarios have too (`shared`).
                ends_by_default = action.options.get("for_ms") and "for_ms" not in given
                if ends_by_default and not CommandLine.parse(line).shared:
                    return "with these options, the fault would end by itself; add --for"
        elif verb == "tune":
            read_changes({name: given[key] for name in KNOBS if (key := f"knob_{name}") in given})
        elif verb == "status" and given.get("wait"):
            parse_conditions(given["wait"])
    except click.ClickException as error:
        return error.format_message()
    except (CommandError, ValueError) as error:
        return str(error)
    return ""


def _parsed(
    command: click.Command,
    words: list[str],
    name: str = "raftdeck",
    parent: click.Context | None = None,
) -> tuple[str, dict[str, Any]]:
    """Parse a command line without running it. Return its verb, as in "node kill", and the given parameters.

    It descends through groups recursively. Both results are empty if no verb is named, or for --help or --version.
    """
    ctx = click.Context(command, parent, name, **command.context_settings)
    if not isinstance(command, click.Group):
        words = respelled(path_of(ctx), ctx, words)
    values, rest, parameters_used = command.make_parser(ctx).parse_args(list(words))
    if any({"--help", "--version"} & set(parameter.opts) for parameter in parameters_used):
        return "", {}
    if isinstance(command, click.Group):
        if not rest and command.invoke_without_command:
            return "", {}
        if not rest:
            ctx.fail(f"a verb is missing; choose from: {', '.join(command.list_commands(ctx))}")
        subcommand_name, subcommand, rest = command.resolve_command(ctx, rest)
        assert subcommand is not None
        return _parsed(subcommand, rest, subcommand_name or "", ctx)
    if rest:
        ctx.fail(extra_arguments(command, rest))
    # Keep only what was typed as text; this drops flags and missing parameters.
    given = {key: value for key, value in values.items() if isinstance(value, str | tuple | list)}
    if not any("*" in word for word in words):  # a pattern stands for any number of words
        _check_values(ctx, given)
    return path_of(ctx), given


def _check_values(ctx: click.Context, given: dict[str, Any]) -> None:
    """Raise click's error for a missing parameter, or for a value of the wrong type. Paths are not checked."""
    for parameter in ctx.command.params:
        value = given.get(parameter.name or "")
        if value is None and parameter.required and not parameter.envvar:
            raise click.MissingParameter(ctx=ctx, param=parameter)
        if isinstance(value, str) and not isinstance(parameter.type, click.Path | click.File):
            parameter.type.convert(value, parameter, ctx)


def _check_selectors(action: Action, given: dict[str, Any], known: set[str]) -> None:
    """Raise `UsageError` for a word that is neither a node selector nor one of the `known` names of steps."""
    parameters = ["selector", *(name for name in SELECTING if name in action.options)]
    selectors = ",".join(given.get(parameter, "") for parameter in parameters)
    for term in re.findall(r"[^,\s]+", selectors):
        name = term.removeprefix("-")  # a minus excludes nodes
        if not is_selector(name) and name not in known:
            raise UsageError(
                # The first key of SELECTORS is "n3, 3", which is no single word, so "n3" replaces it.
                f"{term!r} is not a selector{choices(term, [*known, 'n3', *list(SELECTORS)[1:]])}"
            )
