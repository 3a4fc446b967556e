"""`raftdeck sim`: simulated clusters, one per seed."""

import os
import shlex
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import BrokenExecutor
from contextlib import nullcontext
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
from click.core import ParameterSource

from cluster.common.exits import CommandError, Exit
from cluster.testing.sim.world.plan import DEFAULT_PROFILE, PROFILES, Plan, Profile, draw_plan
from dashboard.cli.common.commands import verb, verb_group
from dashboard.cli.common.guests import logged
from dashboard.cli.common.options import json_option, on_option
from dashboard.cli.common.output import file_errors, note, print_json
from dashboard.cli.common.progress import showing
from dashboard.cli.common.screens import look_of, require_terminal, show_recording
from dashboard.cli.testing import sim_guests

if TYPE_CHECKING:
    from cluster.testing.sim.campaigns.campaign import Campaign, SeedFailure
    from cluster.testing.sim.campaigns.corpus import OnPart
    from cluster.testing.sim.campaigns.parallel import Jobs, Task
    from cluster.testing.sim.campaigns.programs import GuestProfile
    from cluster.testing.sim.campaigns.shrink import Shrunk
    from cluster.testing.sim.guests.plan import GuestPlan
    from cluster.testing.sim.world.world import World

SEEDS: Final = 100
KEPT_MAX: Final = 3
"""Failing seeds that are made smaller and kept; the others are only reported."""
_MARKS_SEEDS: Final = 500
"""In so many seeds every mark must have come."""

_PROFILE: Final = click.option(
    "--profile",
    type=click.Choice(PROFILES),
    default=DEFAULT_PROFILE,
    show_default=True,
    help="How a cluster is generated: lite (short and uniform), swarm (all sizes), soak (long), dlog (with a log), transactions, settings (a log whose settings change), failover (leaders fail), policies (durable sync policies change), syncs (syncs go off and on), timers (they change under lease reads), or hardware (emulated disks, NICs and regions).",
)
_JOBS: Final = click.option(
    "--jobs", type=click.IntRange(1, 256), metavar="N", help="Processes. [the machine's cores]"
)
_CRASH_POINTS: Final = click.option(
    "--crash-points", is_flag=True, help="Instead: stop one node at one operation of its disk."
)
_OUT: Final = click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    default=Path("raftdeck-sim"),
    help="Where failing seeds are kept after shrinking. [raftdeck-sim]",
)
_STORY: Final = click.argument("story", metavar="SEED|FILE")


@verb_group("sim", example="raftdeck sim run --seeds 1000", default="run")
def sim() -> None:
    """Run clusters on a simulated network and simulated disks, with faults.

    A seed decides everything that happens, to the byte, on every machine. A seed that fails can be
    replayed, watched on the dashboard, and tried on real processes.
    """


@verb(
    "run",
    example="raftdeck sim run --seeds 1000 --jobs 2\n"
    "raftdeck sim run --bin ./my_raft.py -w lin-kv --seeds 1000\n"
    "raftdeck sim run --corpus corpus.json --seeds 1000\n"
    "raftdeck sim run --seeds 1000000 --on ray --resume night.json",
)
@click.option(
    "--seeds", type=click.IntRange(min=1), default=SEEDS, metavar="N", help="How many seeds. [100]"
)
@click.option("--seed", "first", type=int, default=1, metavar="FIRST", help="The first seed. [1]")
@_PROFILE
@_JOBS
@_CRASH_POINTS
@_OUT
@click.option("--no-shrink", is_flag=True, help="Only report failing seeds; keep nothing.")
@click.option(
    "--fail-fast", is_flag=True, help="Stop soon after the first seed that fails, and keep only it."
)
@click.option(
    "--resume",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="Save the progress in FILE, and continue from it.",
)
@click.option(
    "--corpus",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Run the seeds in FILE first. Save new seeds that increase coverage.",
)
@sim_guests.program_options
@on_option("the seeds")
@json_option
def run_command(seeds: int, first: int, profile: Profile, jobs: int | None, **options: Any) -> None:
    """Run many seeds, and report those that fail.

    Exits with 1 if a seed fails. raftdeck shrinks a failing seed: it removes faults,
    operations and nodes as long as it still fails in the same way. With --bin, the first
    failure ends the campaign, unless you give --no-shrink. Ctrl-C prints the summary, and keeps
    the smallest failure so far.
    """
    from cluster.testing.sim.campaigns.interrupt import deferred_interrupt

    guest = sim_guests.profile_of(options)
    # Other hosts may never answer, and a corpus would lose the seeds that were not replayed.
    with nullcontext() if options["on"] or options["corpus"] else deferred_interrupt():
        run = partial(_run_guest, guest) if guest else partial(_run_own, profile)
        code = run(first, seeds, jobs, options)
    sys.exit(code)


def _run_own(
    profile: Profile, first: int, seeds: int, jobs: int | None, options: dict[str, Any]
) -> int:
    from cluster.emulator.supervisor.hosts.connection import pool_on
    from cluster.testing.sim.campaigns.parallel import Task, run_task

    task = Task(first, seeds, profile, options["crash_points"])
    corpus, resume = options["corpus"], options["resume"]
    if corpus is not None and (resume or task.crash_points):
        raise click.UsageError("--corpus cannot be used with --resume or --crash-points")

    def run(on_chunk: OnPart) -> tuple[Campaign, dict[str, Any]]:
        if corpus is not None:
            return _with_corpus(corpus, task, workers, on_chunk, options["fail_fast"])
        fail_fast = options["fail_fast"]
        total = run_task(task, workers, on_chunk, progress=resume, fail_fast=fail_fast)
        return total, {}

    keep = None if options["no_shrink"] or task.crash_points else options["out"]
    with pool_on(options["on"], jobs) as pool:
        if pool is not None:
            note(f"Ray has {pool.cpus} CPUs; the first results come when its workers have started")
        workers: Jobs = pool or jobs or _cores()
        most = 1 if options["fail_fast"] else KEPT_MAX
        total, story, kept = _campaign(run, seeds, keep, resume or corpus, workers, kept_max=most)
    missing = total.coverage.missing() if not task.crash_points else []
    if options["as_json"]:
        print_json(_document(total, first, kept) | ({"corpus_file": story} if story else {}))
    else:
        if total.seeds:
            click.echo(_summary(total, first))
        _tell(story, kept)
    if missing and total.seeds >= _MARKS_SEEDS:
        note("never seen: " + "; ".join(mark.value for mark in missing))
    return Exit.FAILED if total.failures else Exit.HELD


def _run_guest(
    guest: GuestProfile, first: int, seeds: int, jobs: int | None, options: dict[str, Any]
) -> int:
    from cluster.emulator.supervisor.hosts.connection import pool_on
    from cluster.testing.sim.campaigns.grading import examine
    from cluster.testing.sim.campaigns.parallel import run_task

    out = None if options["no_shrink"] else options["out"]
    guest = replace(guest, fail_fast=options["fail_fast"] or out is not None)

    def run(task: Task) -> Campaign:
        with pool_on(options["on"], jobs) as pool:
            work = partial(run_task, task, pool or jobs or _cores(), fail_fast=guest.fail_fast)
            total, _, _ = _campaign(lambda tell: (work(tell), {}), seeds, None, None, guest=guest)
        if total.exercised.caveat and not total.failures:
            total.warnings.append(total.exercised.caveat)
        for warning in total.warnings:
            note(f"warning: {warning}")
        for text in total.exercised.notes:
            note(text)
        return total

    total, kept, story = examine(guest, range(first, first + seeds), run, out, note)
    if options["as_json"]:
        print_json(_document(total, first, kept) | {"coverage": None, "story": story})
    else:
        idle = "" if total.failures else ",".join(total.exercised.idle)
        verdict = f"{total.verdict} ({idle} had no effect)" if idle else total.verdict
        summary = f"{verdict}: {_summary(total, first)}"  # its sums lack the failed seeds
        summary = "\n  ".join([summary, *total.exercised.lines()])
        click.echo("\n".join([*story, summary.partition(";")[0] if total.failures else summary]))
        if total.undecided and not total.failures:
            click.echo(total.undecided_text)
        _tell({}, kept)
    return total.verdict.exit_code


@verb(
    "minimise",
    example="raftdeck sim minimise corpus.json\nraftdeck sim minimise 196 --bin ./my_raft.py",
)
@click.argument("corpus", type=click.Path(path_type=Path), metavar="FILE|SEED")
@_JOBS
@sim_guests.program_options
@_OUT
@json_option
def minimise_command(corpus: Path, jobs: int | None, *, as_json: bool, **options: Any) -> None:
    """Minimise a corpus, or a failure of your own node.

    A corpus keeps only the seeds that its coverage needs.

    With --bin: shrink a failing seed or schedule, for up to five minutes, and describe it.
    """
    from cluster.testing.sim.campaigns.corpus import minimise, read_corpus
    from cluster.testing.sim.campaigns.interrupt import deferred_interrupt

    if guest := sim_guests.profile_of(options):
        if jobs is not None:
            text = "--jobs cannot be used with --bin; a single process shrinks the failure"
            raise CommandError(Exit.USAGE, text)
        plan, named = _guest_plan(str(corpus), guest), {"replayed": str(corpus)}
        with deferred_interrupt():
            code = sim_guests.minimise(guest, plan, options["out"], named if as_json else None)
        sys.exit(code)
    if click.get_current_context().get_parameter_source("out") is ParameterSource.COMMANDLINE:
        raise CommandError(Exit.USAGE, "--out is for your own node; name it with --bin")
    if not corpus.exists():
        raise CommandError(
            Exit.USAGE,
            f"{corpus}: no such file; raftdeck sim run --corpus makes one, and a seed needs --bin",
        )

    def run(on_chunk: OnPart) -> tuple[Campaign, dict[str, Any]]:
        seeds = read_corpus(corpus)
        before = len(seeds.seeds)
        total = minimise(seeds, corpus, jobs or _cores(), on_chunk)
        return total, _corpus_story(corpus, total, before, len(seeds.seeds))

    total, story, _ = _campaign(run, 0, None, corpus)
    if as_json:
        print_json(_document(total, 0, []) | {"corpus_file": story})
    else:
        _tell(story, [])
    sys.exit(Exit.FAILED if total.failures else Exit.HELD)


@verb(
    "replay",
    example="raftdeck sim replay 196\nraftdeck sim replay 196 --without 2,5\n"
    "raftdeck sim replay raftdeck-sim/lite-196/schedule.json\n"
    "raftdeck sim replay 196 --bin ./my_raft.py",
)
@_STORY
@_PROFILE
@_CRASH_POINTS
@click.option("--without", default="", metavar="N,…", help="Leave out these faults, by number.")
@sim_guests.program_options
@sim_guests.log_options
@sim_guests.debugger_options
@json_option
def replay_command(
    story: str, profile: Profile, *, crash_points: bool, without: str, as_json: bool, **options: Any
) -> None:
    """Run one seed or schedule again, and print every change of state."""
    from cluster.testing.sim.campaigns.campaign import SeedFailure, traced

    if guest := sim_guests.profile_of(options):
        plan, named = _without(_guest_plan(story, guest), _numbers(without)), {"replayed": story}
        run = sim_guests.run_once
        if options["debugger"] or options["attach"] is not None:
            run = partial(sim_guests.run_debugged, attach=options["attach"])
        sys.exit(sim_guests.replay(guest, plan, logged(options), named if as_json else None, run))
    outcome, text = traced(_world(story, profile, _numbers(without), crash_points=crash_points))
    failed = isinstance(outcome, SeedFailure)
    if as_json:
        document = {"schema": "raftdeck.sim-run/1", "verdict": "fail" if failed else "pass"}
        print_json(document | {"replayed": story, "outcome": asdict(outcome)})
    else:
        click.echo(text, nl=False)
    if isinstance(outcome, SeedFailure):
        _tell_failure(outcome, story)
    sys.exit(Exit.FAILED if failed else Exit.HELD)


@verb(
    "watch",
    example="raftdeck sim watch 196\nraftdeck sim watch 196 --record run-196\n"
    "raftdeck sim watch 196 --bin ./my_raft.py",
)
@_STORY
@_PROFILE
@click.option(
    "--record",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Only write the recording to DIR; open it with: raftdeck dash --replay DIR.",
)
@sim_guests.program_options
def watch_command(story: str, profile: Profile, *, record: Path | None, **options: Any) -> None:
    """Show one seed or schedule on the dashboard."""
    if guest := sim_guests.profile_of(options):
        write = partial(sim_guests.record, guest, _guest_plan(story, guest))
    else:
        write = partial(_record, plan_of(story, profile), story=story)
    write = showing("simulating")(write)
    if record is not None:
        _require_new(record)
        code = write(record)
        click.echo(f"recorded; see: raftdeck dash --replay {record}")
        sys.exit(code)
    require_terminal("raftdeck sim replay SEED|FILE")
    with tempfile.TemporaryDirectory(prefix="raftdeck-sim-") as name:
        code = write(Path(name))
        show_recording(name, look_of())
    sys.exit(code)


@verb("real", example="raftdeck sim real 196 run-196")
@_STORY
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path), metavar="DIR")
@_PROFILE
@json_option
def real_command(story: str, directory: Path, profile: Profile, *, as_json: bool) -> None:
    """Try the faults of one seed or schedule on real processes.

    Their report goes to DIR.
    """
    from cluster.testing.chaos.runner import run_scenario
    from cluster.testing.sim.real import scenario_of

    plan = plan_of(story, profile)
    if plan.dlog_groups:
        raise CommandError(Exit.USAGE, "a seed with a distributed log cannot run on real processes")
    _require_new(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    found = run_scenario(scenario_of(plan), plan.seed, directory, note)
    if as_json:
        print_json(found.document())
    else:
        click.echo(str(found))
    sys.exit(found.verdict.exit_code)


for _command in (run_command, replay_command, watch_command, real_command, minimise_command):
    sim.add_command(_command)


def _cores() -> int:
    return os.cpu_count() or 1


def _campaign(
    run: Callable[[OnPart], tuple[Campaign, dict[str, Any]]],
    seeds: int,
    out: Path | None,
    place: Path | None,
    jobs: Jobs = 1,
    *,
    guest: GuestProfile | None = None,
    kept_max: int = KEPT_MAX,
) -> tuple[Campaign, dict[str, Any], list[str]]:
    """Run a campaign, report its failures as they come, and keep the first few in `out`."""
    from cluster.testing.sim.campaigns.corpus import CorpusError
    from cluster.testing.sim.campaigns.parallel import ProgressError
    from cluster.testing.sim.campaigns.progress import Progress

    kept: list[Callable[[], str]] = []
    so_far: Campaign | None = None
    progress = Progress(seeds, note, has_coverage=guest is None)

    def on_chunk(total: Campaign, failed: list[SeedFailure]) -> None:
        nonlocal so_far
        so_far = total
        for failure in failed:
            note(sim_guests.headline(failure, has_story=bool(out)) if guest else str(failure))
            if out is not None and len(kept) < kept_max:
                kept.append(_keep(out, failure, jobs))
        progress.tell(total)

    try:
        return *run(on_chunk), [finish() for finish in kept]
    except KeyboardInterrupt:
        if so_far is not None:
            note(_summary(replace(so_far, interrupted=True), 0))
        raise
    except BrokenExecutor:
        text = "a worker was killed, perhaps for lack of memory; run it again with fewer --jobs"
        raise CommandError(Exit.UNFIT, text) from None
    except (ProgressError, CorpusError) as error:
        raise CommandError(Exit.USAGE, str(error)) from None
    except OSError as error:
        if not (where := place or error.filename):
            raise
        raise CommandError(
            Exit.UNFIT, f"{where}: {error.strerror}; nothing is kept there"
        ) from None


def _with_corpus(
    path: Path, task: Task, jobs: Jobs, on_chunk: OnPart, fail_fast: bool
) -> tuple[Campaign, dict[str, Any]]:
    """Replay the seeds of a corpus, then run fresh ones and save those that increase coverage."""
    from cluster.testing.sim.campaigns.campaign import Campaign
    from cluster.testing.sim.campaigns.corpus import (
        grow,
        in_order,
        read_corpus,
        replay,
        write_corpus,
    )

    assert isinstance(task.profile, str)
    corpus = read_corpus(path)
    before = len(corpus.seeds)
    replayed, reached = replay(task.profile, corpus.of(task.profile), jobs, on_chunk)
    corpus.put(task.profile, in_order(task.profile, reached))
    write_corpus(path, corpus)
    total = Campaign()
    if not (fail_fast and replayed.failures):
        total = grow(corpus, path, task, jobs, on_chunk, fail_fast=fail_fast)
    total.failures[:0] = replayed.failures
    return total, _corpus_story(path, replayed, before, len(corpus.seeds))


def _corpus_story(path: Path, replayed: Campaign, before: int, after: int) -> dict[str, Any]:
    counts = {"replayed": replayed.seeds, "failed": len(replayed.failures)}
    return {"path": str(path), "before": before, "after": after, **counts}


def _tell(story: dict[str, Any], kept: list[str]) -> None:
    if story:
        click.echo(
            f"corpus {story['path']}: {story['replayed']} seeds replayed, {story['failed']} failed;"
            f" it held {story['before']} seeds and now holds {story['after']}"
        )
    for path in kept:
        click.echo(f"kept: {path}")


def _keep(out: Path, failure: SeedFailure, jobs: Jobs) -> Callable[[], str]:
    """Shrink a failing seed: here and now, or on a pool beside the campaign. The result waits for that."""
    from cluster.testing.sim.campaigns.artefacts import described, keep_original, keep_shrunk
    from cluster.testing.sim.campaigns.shrink import shrink

    profile = failure.profile or DEFAULT_PROFILE
    directory, plan = out / f"{profile}-{failure.seed}", draw_plan(failure.seed, profile)

    def write(work: Callable[..., Any], *arguments: object) -> Any:
        try:
            return work(directory, *arguments)
        except OSError as error:
            text = f"{directory}: {error.strerror}; give --out DIR"
            raise CommandError(Exit.UNFIT, text) from None

    def finish(shrunk: Shrunk[Plan]) -> str:
        note(described(write(keep_shrunk, shrunk)).rstrip())
        return str(directory)

    write(keep_original, plan, failure, note)
    if isinstance(jobs, int):
        kept = finish(shrink(plan, failure))
        return lambda: kept
    task = jobs.submit(shrink, plan, failure)
    return lambda: finish(task.result())


def _world(story: str, profile: Profile, without: list[int], *, crash_points: bool) -> World:
    """Return the world of a seed or schedule, with its trace on; say which faults it will have."""
    from cluster.testing.sim.world.world import World

    if crash_points:
        from cluster.testing.sim.campaigns.crash_points import CrashPointWorld, draw_point

        point = draw_point(_seed(story))
        note(str(point))
        return CrashPointWorld(point, tracing=True)
    plan = plan_of(story, profile)
    world = World(_without(plan, without), tracing=True)
    for fault in plan.faults:
        note(f"{'without ' if fault.number in without else ''}{fault}")
    return world


def _without[PlanT: (Plan, GuestPlan)](plan: PlanT, without: list[int]) -> PlanT:
    if unknown := set(without) - {fault.number for fault in plan.faults}:
        raise CommandError(Exit.USAGE, f"--without: there is no fault {min(unknown)}")
    return replace(plan, faults=tuple(each for each in plan.faults if each.number not in without))


def _seed(story: str) -> int:
    if not story.lstrip("-").isdecimal():
        raise CommandError(Exit.USAGE, f"{story!r} is not a seed; expected a number")
    return int(story)


def plan_of(story: str, profile: Profile) -> Plan:
    """Draw the plan of a seed, or read a schedule. CommandError if it is neither."""
    if story.lstrip("-").isdecimal():
        return draw_plan(int(story), profile)
    return _schedule(story, Plan)


def _guest_plan(story: str, guest: GuestProfile) -> GuestPlan:
    from cluster.testing.sim.guests.plan import GuestPlan

    if story.removeprefix("-").isdecimal():
        return guest.plan(int(story))
    plan = _schedule(story, GuestPlan)
    if guest.flags not in ((), ("--workload", plan.traffic.kind)):
        text = (
            f"{story} has its own nodes, workload and faults; leave out {shlex.join(guest.flags)}"
        )
        raise CommandError(Exit.USAGE, text)
    if late := [str(x.number) for x in plan.faults if x.at_ns > plan.safety_ns]:
        remedy = "give them an at_ns below safety_ns"
        note(f"warning: {story}: these faults are never injected: {', '.join(late)}; {remedy}")
    return plan


def _schedule[PlanT: (Plan, GuestPlan)](story: str, kind: type[PlanT]) -> PlanT:
    from cluster.common.text.plain import parse_json, read_text
    from cluster.testing.sim.world.plan_file import ScheduleError, decode_as

    schedule = Path(story)
    if not schedule.is_file():
        text, kept = (
            f"{story}: neither a seed (a number) nor a schedule's file",
            schedule / "schedule.json",
        )
        raise CommandError(
            Exit.USAGE, f"{text}; did you mean {kept}?" if os.path.isfile(kept) else text
        )
    try:
        text = read_text(schedule)
        parse_json(text, schedule)  # names the line of an error, and limits the nesting
        return decode_as(kind, text)
    except ScheduleError as error:
        raise CommandError(Exit.USAGE, f"{schedule}: {error}") from None
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{schedule}: {error.strerror}") from None


def _require_new(directory: Path) -> None:
    if directory.exists() and any(directory.iterdir()):
        raise CommandError(Exit.USAGE, f"{directory} is not empty; give a new directory")


def _tell_failure(failure: SeedFailure, story: str) -> None:
    """Report a failure. A schedule may differ from its seed's plan, so its hint names the file."""
    text = str(failure)
    if not story.lstrip("-").isdecimal():
        text = f"{text.removesuffix(failure.command)}raftdeck sim replay {shlex.quote(story)}"
    note(text)


def _record(plan: Plan, directory: Path, story: str) -> int:
    """Run a plan and record it."""
    from cluster.testing.sim.campaigns.campaign import SeedFailure
    from cluster.testing.sim.record import record_run

    with file_errors(directory):
        outcome = record_run(plan, directory)
    if isinstance(outcome, SeedFailure):
        _tell_failure(outcome, story)
        return Exit.FAILED
    return Exit.HELD


def _numbers(text: str) -> list[int]:
    try:
        return [int(number) for number in text.split(",") if number]
    except ValueError:
        raise click.BadParameter(
            f"--without {text!r}: expected numbers separated by commas, such as 2,5"
        ) from None


def _summary(campaign: Campaign, first: int) -> str:
    seeds = f"seeds {first} to {first + campaign.seeds - 1}"
    if campaign.interrupted:
        seeds = f"interrupted after {campaign.seeds:,} seed{('s' if campaign.seeds != 1 else '')}"
    # Only a status shows the elections of a user's program, so a count of 0 means nothing.
    elections = f" {campaign.elections:,} elections," if campaign.elections else ""
    return (
        f"{seeds}: {len(campaign.failures)} failed;"
        f" {campaign.operations:,} operations ({campaign.acked:,} acknowledged,"
        f" {campaign.unknown:,} unknown), {campaign.faults:,} faults,{elections}"
        f" {campaign.turns:,} loop iterations, {campaign.virtual_ns / 1e9:,.0f} virtual s;"
        f" {campaign.ms_per_seed:.0f} ms of CPU per seed"
    )


def _document(campaign: Campaign, first: int, kept: list[str]) -> dict[str, Any]:
    values = asdict(replace(campaign, brought={}))
    del values["brought"]
    values["failures"] = [
        {**asdict(failure), "command": failure.command} for failure in campaign.failures
    ]
    coverage = campaign.coverage
    values["coverage"] = {
        "turns": sorted(map(list, coverage.turns)),
        "faults": sorted(map(list, coverage.faults)),
        "marks": {mark.value: coverage.marks[mark] for mark in sorted(coverage.marks, key=str)},
        "missing": [mark.value for mark in coverage.missing()],
    }
    verdict = campaign.verdict.value
    return {"schema": "raftdeck.sim/1", "verdict": verdict, "first": first, "kept": kept, **values}
