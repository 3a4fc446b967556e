"""The command lines of earlier releases. Old module paths are in `wal.common.moved`.

An old command line is rewritten before it is parsed, so the help and the manual know only today's.
"""

from __future__ import annotations

import contextlib
import io
import json
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

import click

from cluster.system.exits import Exit

Run = Callable[[list[str]], int]

_SIM_VALUES: Final = (
    "--profile", "--jobs", "--without", "--schedule", "--out", "--record", "--real", "--resume", "--corpus",
)  # fmt: skip
_SIM_FLAGS: Final = (
    "--trace", "--crash-points", "--fail-fast", "--no-shrink", "--minimise", "--watch", "--json", "--debug",
)  # fmt: skip
_STEPS: Final = (
    "write-ahead-log", "write-ahead-log", "littles-law", "fsync-cost", "buffered-writes", "group-commit",
    "pre-allocation", "pre-allocation", "sector-alignment", "fsync-thread", "page-cache", "all-together",
    "all-together", "all-together", "all-together",
)  # fmt: skip
"""The lesson that has taken the place of each step of `scripts/workshop`."""


def old_command(path: Sequence[str]) -> click.Command | None:
    """Return the options that a verb had, if this module translates some of them."""
    params: list[click.Parameter]
    if list(path) == ["replay"]:
        params = _options((), ["--plain"])
    elif list(path) == ["sim"]:
        params = _options(_SIM_VALUES, _SIM_FLAGS)
        params += [click.Option(["--seed"], type=int, default=1)]
        params += [click.Option(["--seeds"], type=_count)]
    elif list(path) == ["lesson"]:
        params = _options(["--data"], ["--auto", "--only", "--list"])
        params += [click.Option(["--step"], type=click.IntRange(1, len(_STEPS)), default=1)]
        params += [click.Option(["--records"], type=click.IntRange(min=1))]
    else:
        return None
    return click.Command(path[0], params=params, add_help_option=False)


def _count(text: str) -> int:
    from wal.common.quantities import read_whole

    if (count := read_whole(text, "count")) < 1:
        raise ValueError(f"{text!r} is less than 1.")
    return count


def _options(values: Sequence[str], flags: Sequence[str]) -> list[click.Parameter]:
    return [click.Option([flag], is_flag=flag in flags) for flag in (*values, *flags)]


def run_any_release(run: Run, arguments: list[str]) -> int:
    """Run a command line of any release with `run`, which knows today's. Return the exit code."""
    at = 0
    while at < len(arguments) and arguments[at].startswith("-"):
        at += 2 if arguments[at] == "--config" else 1
    verb, rest = "".join(arguments[at : at + 1]), arguments[at + 1 :]
    flags = {word.partition("=")[0] for word in rest}
    if verb == "replay" and "--" not in rest:
        return run([*arguments[: at + 1], *(word for word in rest if word != "--plain")])
    is_old_sim = verb == "sim" and (not rest or rest[0].startswith("-"))
    is_workshop = verb == "lesson" and flags & {"--step", "--only", "--records"}
    if not (is_old_sim or is_workshop) or flags & {"-h", "--help"}:
        return run(arguments)

    def run_verb(words: list[str]) -> int:
        try:
            return run([*arguments[: at + 1], *words])
        except SystemExit as end:
            return int(end.code or 0)

    command = old_command([verb])
    assert command is not None
    try:
        given = command.make_context(f"raftdeck {verb}", rest).params
        return _sim(run_verb, given) if is_old_sim else _workshop(run_verb, given)
    except click.UsageError as error:
        click.echo(f"Error: {error.format_message()} See: raftdeck {verb} --help", err=True)
        return int(Exit.USAGE)


def _words(given: dict[str, Any], *names: str) -> list[str]:
    """Return these options, as far as they were given."""
    words = []
    for name in names:
        flag, value = "--" + name.replace("_", "-"), given.get(name)
        if value is not None and value is not False:
            words.append(flag if value is True else f"{flag}={value}")
    return words


def _in_turn(run: Run, lines: Sequence[list[str]]) -> int:
    """Run all lines, also after one that failed. Stop at any other error."""
    worst = 0
    for line in lines:
        worst = max(worst, run(line))
        if worst > Exit.FAILED:
            break
    return worst


def _sim(run: Run, given: dict[str, Any]) -> int:
    """Run `raftdeck sim` without a subcommand."""

    def line(verb: str, options: Sequence[str], *arguments: object) -> list[str]:
        return [verb, *_words(given, "debug", *options), "--", *map(str, arguments)]

    _refuse_odd_pairs(given)
    schedule, first = given["schedule"], given["seed"]
    story = first if schedule is None else schedule if "/" in schedule else f"./{schedule}"
    if given["watch"] or given["record"]:
        return run(line("watch", ["profile"] if given["watch"] else ["profile", "record"], story))
    if given["real"]:
        return run(line("real", ["profile", "json"], story, given["real"]))
    if schedule is not None:
        return _schedule(run, line("replay", ["json"], story), given)
    if given["trace"]:
        seeds = range(first, first + (given["seeds"] or 1))
        options = ["profile", "crash_points", "without"]
        return _in_turn(run, [line("replay", options, seed) for seed in seeds])
    if given["minimise"]:
        return run(line("minimise", ["jobs", "json"], given["corpus"]))
    options = ["seeds", "seed", "profile", "jobs", "crash_points", "out", "no_shrink", "fail_fast"]
    return run(line("run", [*options, "resume", "corpus", "json"]))


def _refuse_odd_pairs(given: dict[str, Any]) -> None:
    if given["minimise"] and (given["corpus"] is None or given["seeds"]):
        raise click.UsageError("--minimise goes with --corpus FILE, and without --seeds.")
    if given["corpus"] and (others := _words(given, "trace", "schedule", "record", "real")):
        raise click.UsageError(f"--corpus does not go with {others[0].partition('=')[0]}.")
    if given["watch"] and (given["seeds"] not in (None, 1) or given["crash_points"]):
        raise click.UsageError("--watch shows one seed or one --schedule.")
    if given["without"] and not given["trace"]:
        raise click.UsageError("--without needs --trace.")


def _schedule(run: Run, line: list[str], given: dict[str, Any]) -> int:
    """Run `--schedule`. It printed the trace only with `--trace`, and its JSON named the file `schedule`."""
    if given["trace"] and not given["json"]:
        return run(line)
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        code = run(line)
    if code in (Exit.HELD, Exit.FAILED) and printed.getvalue():
        if given["json"]:
            click.echo(json.dumps(json.loads(printed.getvalue()) | {"schedule": given["schedule"]}))
        else:
            click.echo(f"{given['schedule']}: {'fails' if code else 'holds'}")
    return code


def _workshop(run: Run, given: dict[str, Any]) -> int:
    """Run the lessons that have replaced some steps of `scripts/workshop`."""
    if given["list"]:
        return run(["--list"])
    if given["records"]:
        click.echo("--records has no effect: each lesson sets the size of its runs", err=True)
    steps = _STEPS[given["step"] - 1 :][: 1 if given["only"] else None]
    return _in_turn(run, [[name, *_words(given, "auto", "data")] for name in dict.fromkeys(steps)])


if __name__ == "__main__":  # `python -m wal` and `python -m cluster.sim`: see `wal.common.moved`
    from importlib import import_module

    _VERB: Final = __spec__.parent.rpartition(".")[2]  # type: ignore[union-attr]  # it runs with -m
    sys.exit(import_module("dashboard.cli.main").main([_VERB, *sys.argv[1:]]))
