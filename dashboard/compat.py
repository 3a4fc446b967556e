"""The commands of earlier releases. Old module paths are in `wal.common.moved`.

Their options are hidden, so the help and the manual know only today's. They call today's verbs.
"""

from __future__ import annotations

import contextlib
import io
import json
from collections.abc import Callable, Iterable
from functools import partial, wraps
from pathlib import Path
from typing import Any, Final

import click

from cluster.system.exits import CommandError, Exit
from cluster.system.text import printable

_STEPS: Final = (
    "write-ahead-log", "write-ahead-log", "littles-law", "fsync-cost", "buffered-writes", "group-commit",
    "pre-allocation", "pre-allocation", "sector-alignment", "fsync-thread", "page-cache", "all-together",
    "all-together", "all-together", "all-together",
)  # fmt: skip
"""The lesson that has taken the place of each step of `scripts/workshop`."""


def sim_options(sim: click.Group) -> list[click.Parameter]:
    """Return the options of `raftdeck sim` without a verb: those of its verbs, and those that choose one."""
    options = {
        each.name: each
        for verb in sim.commands.values()
        for each in verb.params
        if isinstance(each, click.Option) and each.name not in ("first", "on")
    }
    return [
        *options.values(),
        click.Option(["--seed"], default="1", hidden=True),
        click.Option(["--schedule"], hidden=True),
        click.Option(
            ["--real", "directory"], type=click.Path(file_okay=False, path_type=Path), hidden=True
        ),
        *(
            click.Option([flag], is_flag=True, hidden=True)
            for flag in ("--trace", "--minimise", "--watch")
        ),
    ]


def run_sim(sim: click.Group, **given: Any) -> int:
    """Run `raftdeck sim` without a verb."""
    ctx = click.get_current_context()
    has_seeds = ctx.get_parameter_source("seeds") is click.core.ParameterSource.COMMANDLINE
    seeds = given["seeds"] if has_seeds else None
    _refuse_odd_pairs(given, seeds)
    seed = next(each for each in ctx.command.params if each.name == "seed")
    schedule, first = given["schedule"], click.INT(given["seed"], seed)
    story = str(first) if schedule is None else schedule if "/" in schedule else f"./{schedule}"

    def run(name: str, **changes: object) -> int:
        verb, values = sim.commands[name], given | {"story": story} | changes
        names = {each.name for each in verb.params}
        try:
            ctx.invoke(verb, **{key: value for key, value in values.items() if key in names})
        except SystemExit as end:
            return int(end.code or 0)
        return Exit.HELD

    if given["watch"] or given["record"]:
        return run("watch", record=None if given["watch"] else given["record"])
    if given["directory"]:
        return run("real")
    if schedule is not None:
        return _schedule(partial(run, "replay", crash_points=False), given)
    if given["trace"]:
        numbers = range(first, first + (seeds or 1))
        return _in_turn(partial(run, "replay", story=str(n), as_json=False) for n in numbers)
    if given["minimise"]:
        return run("minimise")
    return run("run", on="", first=click.IntRange(0, (1 << 64) - 1)(first, seed))


def _refuse_odd_pairs(given: dict[str, Any], seeds: int | None) -> None:
    if given["minimise"] and (given["corpus"] is None or seeds):
        raise click.UsageError("--minimise needs --corpus FILE, and cannot be used with --seeds.")
    if given["corpus"] and any(
        given[name] for name in ("trace", "schedule", "record", "directory")
    ):
        raise click.UsageError(
            "--corpus cannot be used with --trace, --schedule, --record or --real."
        )
    if given["watch"] and (seeds not in (None, 1) or given["crash_points"]):
        raise click.UsageError("--watch shows one seed or one --schedule.")
    if given["without"] and not given["trace"]:
        raise click.UsageError("--without needs --trace.")


def _schedule(replay: Callable[[], int], given: dict[str, Any]) -> int:
    """Run `--schedule`. It printed the trace only with `--trace`, and its JSON named the file `schedule`."""
    if given["trace"] and not given["as_json"]:
        return replay()
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        code = replay()
    if given["as_json"]:
        click.echo(json.dumps(json.loads(printed.getvalue()) | {"schedule": given["schedule"]}))
    else:
        click.echo(f"{given['schedule']}: {'fails' if code else 'holds'}")
    return code


def workshop_options(lesson: Callable[..., int]) -> Callable[..., int]:
    """Add the options of `scripts/workshop` to `raftdeck lesson`. They choose lessons by step."""

    @click.option("--step", type=click.IntRange(1, len(_STEPS)), hidden=True)
    @click.option("--only", is_flag=True, hidden=True)
    @click.option("--records", type=click.IntRange(min=1), hidden=True)
    @wraps(lesson)
    def by_step(*, step: int | None, only: bool, records: int | None, **given: Any) -> int:
        if given["listing"] or not (step or only or records):
            return lesson(**given)
        if any(value for key, value in given.items() if key not in ("auto", "data")):
            raise click.UsageError(
                "--step, --only and --records can only be used with --auto and --data."
            )
        if records:
            click.echo("--records has no effect: each lesson sets the size of its runs", err=True)
        names = dict.fromkeys(_STEPS[(step or 1) - 1 :][: 1 if only else None])
        return _in_turn(partial(lesson, **given | {"name": name}) for name in names)

    return by_step


def _in_turn(calls: Iterable[Callable[[], int]]) -> int:
    """Make all calls, also after one that failed. Stop at any other error."""
    worst = 0
    for call in calls:
        try:
            worst = max(worst, call())
        except CommandError as error:
            if error.exit_code != Exit.FAILED:
                raise
            click.echo(printable(f"Error: {error}", keep="\n\t"), err=True)
            worst = Exit.FAILED
    return worst
