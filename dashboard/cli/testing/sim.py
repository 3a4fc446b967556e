"""`raftdeck sim`: simulated clusters, one per seed.

A seed and a profile (a kind of cluster and of faults) generate a plan: the nodes, clients and faults of one run.
A schedule is a plan in a JSON file. A campaign runs many seeds. A coverage mark is a rare situation that seeds should
reach, and a corpus is a file of seeds that increased the coverage. A guest is a user's program (--bin) that runs in
place of raftdeck's own node.
"""

import os
import shlex
import sys
import tempfile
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
from dashboard.cli.common.options import json_option, on_option
from dashboard.cli.common.output import file_errors, note, print_json
from dashboard.cli.common.progress import showing
from dashboard.cli.common.screens import look_of, require_terminal, show_recording
from dashboard.cli.testing import sim_guests

if TYPE_CHECKING:
    from cluster.testing.sim.campaigns.campaign import Campaign, SeedFailure
    from cluster.testing.sim.campaigns.programs import GuestProfile
    from cluster.testing.sim.campaigns.run import CampaignResult
    from cluster.testing.sim.guests.plan import GuestPlan
    from cluster.testing.sim.world.world import World

SEEDS: Final = 100
_FULL_COVERAGE_SEEDS: Final = 500
"""A campaign of this many seeds is expected to reach every coverage mark."""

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
_SEED_OR_FILE: Final = click.argument("seed_or_file", metavar="SEED|FILE")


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
    from cluster.testing.sim.campaigns.run import (
        CampaignRequest,
        run_guest_campaign,
        run_own_campaign,
    )

    guest = sim_guests.profile_of(options)
    request = CampaignRequest(
        first_seed=first,
        seeds=seeds,
        jobs=jobs,
        on=options["on"],
        out=None if options["no_shrink"] else options["out"],
        fail_fast=options["fail_fast"],
        crash_points=options["crash_points"],
        corpus=options["corpus"],
        resume=options["resume"],
    )
    if request.corpus is not None and (request.resume or request.crash_points):
        raise click.UsageError("--corpus cannot be used with --resume or --crash-points")
    # Ctrl-C normally waits for the running seeds, so that a summary can be printed. But other hosts
    # may never answer, and a corpus would lose the seeds that were not replayed.
    with nullcontext() if request.on or request.corpus else deferred_interrupt():
        if guest:
            result = run_guest_campaign(request, guest, note)
            code = _print_guest_campaign(result, first, as_json=options["as_json"])
        else:
            result = run_own_campaign(request, profile, note)
            code = _print_own_campaign(result, first, as_json=options["as_json"])
            if not request.crash_points:
                _note_missing_coverage(result.total)
    sys.exit(code)


def _print_own_campaign(result: CampaignResult, first_seed: int, *, as_json: bool) -> int:
    """Print the result of a campaign with raftdeck's own node, and return the exit code."""
    from cluster.testing.sim.campaigns.run import summary_line

    if as_json:
        print_json(_document(result, first_seed))
    else:
        if result.total.seeds:
            click.echo(summary_line(result.total, first_seed))
        _print_files(result)
    return Exit.FAILED if result.total.failures else Exit.HELD


def _note_missing_coverage(total: Campaign) -> None:
    """Name the coverage marks that no seed reached, if the campaign was long enough to expect them."""
    missing = total.coverage.missing()
    if missing and total.seeds >= _FULL_COVERAGE_SEEDS:
        note("never seen: " + "; ".join(mark.value for mark in missing))


def _print_guest_campaign(result: CampaignResult, first_seed: int, *, as_json: bool) -> int:
    """Print the result of a campaign with a user's program, and return the exit code."""
    if as_json:
        # raftdeck cannot measure a guest's coverage. The story is the text that explains the first failure.
        print_json(_document(result, first_seed) | {"coverage": None, "story": result.story})
    else:
        click.echo("\n".join([*result.story, _guest_summary(result.total, first_seed)]))
        if result.total.undecided and not result.total.failures:
            click.echo(result.total.undecided_text)
        _print_files(result)
    return result.total.verdict.exit_code


def _guest_summary(total: Campaign, first_seed: int) -> str:
    """Return the verdict for a user's program, and what the seeds have exercised."""
    from cluster.testing.sim.campaigns.run import summary_line

    sums = summary_line(total, first_seed)
    if total.failures:
        # The totals exclude the failed seeds, so keep only the first part: "seeds 1 to 9: 2 failed".
        return f"{total.verdict}: {sums.partition(';')[0]}"
    verdict = str(total.verdict)
    if total.exercised.idle:  # the requested faults that had no effect
        verdict += f" ({','.join(total.exercised.idle)} had no effect)"
    return "\n  ".join([f"{verdict}: {sums}", *total.exercised.lines()])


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
    from cluster.testing.sim.campaigns.interrupt import deferred_interrupt
    from cluster.testing.sim.campaigns.run import minimise_corpus

    if guest := sim_guests.profile_of(options):
        if jobs is not None:
            text = "--jobs cannot be used with --bin; a single process shrinks the failure"
            raise CommandError(Exit.USAGE, text)
        seed_or_file = str(corpus)  # with --bin, the argument is not a corpus
        plan = _guest_plan(seed_or_file, guest)
        json_fields = {"replayed": seed_or_file} if as_json else None
        with deferred_interrupt():
            code = sim_guests.minimise(guest, plan, options["out"], json_fields)
        sys.exit(code)
    if click.get_current_context().get_parameter_source("out") is ParameterSource.COMMANDLINE:
        raise CommandError(Exit.USAGE, "--out is for your own node; name it with --bin")
    if not corpus.exists():
        raise CommandError(
            Exit.USAGE,
            f"{corpus}: no such file; raftdeck sim run --corpus makes one, and a seed needs --bin",
        )
    result = minimise_corpus(corpus, jobs, note)
    if as_json:
        print_json(_document(result, first_seed=0))  # a corpus has no first seed
    else:
        _print_files(result)
    sys.exit(Exit.FAILED if result.total.failures else Exit.HELD)


@verb(
    "replay",
    example="raftdeck sim replay 196\nraftdeck sim replay 196 --without 2,5\n"
    "raftdeck sim replay raftdeck-sim/lite-196/schedule.json\n"
    "raftdeck sim replay 196 --bin ./my_raft.py",
)
@_SEED_OR_FILE
@_PROFILE
@_CRASH_POINTS
@click.option("--without", default="", metavar="N,…", help="Leave out these faults, by number.")
@sim_guests.program_options
@sim_guests.log_options
@sim_guests.debugger_options
@json_option
def replay_command(
    seed_or_file: str,
    profile: Profile,
    *,
    crash_points: bool,
    without: str,
    as_json: bool,
    **options: Any,
) -> None:
    """Run one seed or schedule again, and print every change of state."""
    from cluster.testing.sim.campaigns.campaign import SeedFailure, traced

    if guest := sim_guests.profile_of(options):
        plan = _without(_guest_plan(seed_or_file, guest), _fault_numbers(without))
        json_fields = {"replayed": seed_or_file} if as_json else None
        sys.exit(sim_guests.replay(guest, plan, options, json_fields))
    world = _world(seed_or_file, profile, _fault_numbers(without), crash_points=crash_points)
    outcome, trace = traced(world)
    failed = isinstance(outcome, SeedFailure)
    if as_json:
        document = {"schema": "raftdeck.sim-run/1", "verdict": "fail" if failed else "pass"}
        print_json(document | {"replayed": seed_or_file, "outcome": asdict(outcome)})
    else:
        click.echo(trace, nl=False)
    if isinstance(outcome, SeedFailure):
        _tell_failure(outcome, seed_or_file)
    sys.exit(Exit.FAILED if failed else Exit.HELD)


@verb(
    "watch",
    example="raftdeck sim watch 196\nraftdeck sim watch 196 --record run-196\n"
    "raftdeck sim watch 196 --bin ./my_raft.py",
)
@_SEED_OR_FILE
@_PROFILE
@click.option(
    "--record",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Only write the recording to DIR; open it with: raftdeck dash --replay DIR.",
)
@sim_guests.program_options
def watch_command(
    seed_or_file: str, profile: Profile, *, record: Path | None, **options: Any
) -> None:
    """Show one seed or schedule on the dashboard."""
    if guest := sim_guests.profile_of(options):
        write_recording = partial(sim_guests.record, guest, _guest_plan(seed_or_file, guest))
    else:
        write_recording = partial(
            _record, plan_of(seed_or_file, profile), seed_or_file=seed_or_file
        )
    # Show a progress line while the simulation runs.
    write_recording = showing("simulating")(write_recording)
    if record is not None:
        _require_new(record)
        code = write_recording(record)
        click.echo(f"recorded; see: raftdeck dash --replay {record}")
        sys.exit(code)
    require_terminal("raftdeck sim replay SEED|FILE")  # the error suggests this command
    with tempfile.TemporaryDirectory(prefix="raftdeck-sim-") as scratch:
        code = write_recording(Path(scratch))
        show_recording(scratch, look_of())
    sys.exit(code)


@verb("real", example="raftdeck sim real 196 run-196")
@_SEED_OR_FILE
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path), metavar="DIR")
@_PROFILE
@json_option
def real_command(seed_or_file: str, directory: Path, profile: Profile, *, as_json: bool) -> None:
    """Try the faults of one seed or schedule on real processes.

    Their report goes to DIR.
    """
    from cluster.testing.chaos.runner import run_scenario
    from cluster.testing.sim.real import scenario_of

    plan = plan_of(seed_or_file, profile)
    if plan.dlog_groups:
        raise CommandError(Exit.USAGE, "a seed with a distributed log cannot run on real processes")
    _require_new(directory)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    result = run_scenario(scenario_of(plan), plan.seed, directory, note)
    if as_json:
        print_json(result.document())
    else:
        click.echo(str(result))
    sys.exit(result.verdict.exit_code)


for _command in (run_command, replay_command, watch_command, real_command, minimise_command):
    sim.add_command(_command)


def _print_files(result: CampaignResult) -> None:
    """Print how the corpus has changed, and where failures are kept."""
    if corpus := result.corpus:
        click.echo(
            f"corpus {corpus.path}: {corpus.replayed} seeds replayed, {corpus.failed} failed;"
            f" it held {corpus.before} seeds and now holds {corpus.after}"
        )
    for path in result.kept:
        click.echo(f"kept: {path}")


def _world(seed_or_file: str, profile: Profile, without: list[int], *, crash_points: bool) -> World:
    """Return the simulated cluster of a seed or schedule, with tracing on, and print its faults.

    `without` has the numbers of faults to leave out. With `crash_points`, the seed instead chooses one disk operation
    at which one node crashes.
    """
    from cluster.testing.sim.world.world import World

    if crash_points:
        from cluster.testing.sim.campaigns.crash_points import CrashPointWorld, draw_point

        if without:
            raise CommandError(Exit.USAGE, "--without: a crash point has no faults to leave out")
        point = draw_point(_seed(seed_or_file))
        note(str(point))
        return CrashPointWorld(point, tracing=True)
    plan = plan_of(seed_or_file, profile)
    world = World(_without(plan, without), tracing=True)
    for fault in plan.faults:
        note(f"{'without ' if fault.number in without else ''}{fault}")
    return world


def _without[PlanT: (Plan, GuestPlan)](plan: PlanT, numbers: list[int]) -> PlanT:
    """Return a plan without the faults that have these numbers. Raises `CommandError`."""
    if unknown := set(numbers) - {fault.number for fault in plan.faults}:
        raise CommandError(Exit.USAGE, f"--without: there is no fault {min(unknown)}")
    remaining = tuple(fault for fault in plan.faults if fault.number not in numbers)
    return replace(plan, faults=remaining)


def _is_seed(text: str) -> bool:
    return text.removeprefix("-").isdecimal()


def _seed(text: str) -> int:
    """Parse a seed. Raises `CommandError`."""
    if not _is_seed(text):
        raise CommandError(Exit.USAGE, f"{text!r} is not a seed; expected a number")
    return int(text)


def plan_of(seed_or_file: str, profile: Profile) -> Plan:
    """Draw the plan of a seed, or read a schedule. Raises `CommandError`."""
    if _is_seed(seed_or_file):
        return draw_plan(int(seed_or_file), profile)
    return _read_schedule(seed_or_file, Plan)


def _guest_plan(seed_or_file: str, guest: GuestProfile) -> GuestPlan:
    """Draw the plan of a seed for a user's program, or read its schedule. Raises `CommandError`."""
    from cluster.testing.sim.guests.plan import GuestPlan

    if _is_seed(seed_or_file):
        return guest.plan(int(seed_or_file))
    plan = _read_schedule(seed_or_file, GuestPlan)
    # A schedule fixes the whole plan. The only option allowed is a --workload that agrees with it.
    if guest.flags and guest.flags != ("--workload", plan.traffic.kind):
        problem = f"{seed_or_file} has its own nodes, workload and faults"
        raise CommandError(Exit.USAGE, f"{problem}; leave out {shlex.join(guest.flags)}")
    # All faults end at `safety_ns`, so a later one never begins.
    too_late = [str(fault.number) for fault in plan.faults if fault.at_ns > plan.safety_ns]
    if too_late:
        problem = f"these faults are never injected: {', '.join(too_late)}"
        note(f"warning: {seed_or_file}: {problem}; give them an at_ns below safety_ns")
    return plan


def _read_schedule[PlanT: (Plan, GuestPlan)](name: str, kind: type[PlanT]) -> PlanT:
    """Read a plan from a JSON file. Raises `CommandError`."""
    from cluster.common.text.plain import parse_json, read_text
    from cluster.testing.sim.world.plan_file import ScheduleError, decode_as

    schedule = Path(name)
    if not schedule.is_file():
        problem = f"{name}: neither a seed (a number) nor a schedule's file"
        if os.path.isfile(inner_file := schedule / "schedule.json"):
            problem += f"; did you mean {inner_file}?"
        raise CommandError(Exit.USAGE, problem)
    try:
        text = read_text(schedule)
        parse_json(text, schedule)  # only validates: it locates syntax errors and limits nesting
        return decode_as(kind, text)
    except ScheduleError as error:
        raise CommandError(Exit.USAGE, f"{schedule}: {error}") from None
    except OSError as error:
        raise CommandError(Exit.UNFIT, f"{schedule}: {error.strerror}") from None


def _require_new(directory: Path) -> None:
    """Raise `CommandError` if a directory already has files."""
    if directory.exists() and any(directory.iterdir()):
        raise CommandError(Exit.USAGE, f"{directory} is not empty; give a new directory")


def _tell_failure(failure: SeedFailure, seed_or_file: str) -> None:
    """Print a failure, and the command that replays it.

    For a schedule, that command names the file instead of the seed, because the seed may generate a different plan.
    """
    text = str(failure)
    if not _is_seed(seed_or_file):
        text = (
            f"{text.removesuffix(failure.command)}raftdeck sim replay {shlex.quote(seed_or_file)}"
        )
    note(text)


def _record(plan: Plan, directory: Path, seed_or_file: str) -> int:
    """Run a plan, and write its recording for the dashboard. Return the exit code."""
    from cluster.testing.sim.campaigns.campaign import SeedFailure
    from cluster.testing.sim.record import record_run

    with file_errors(directory):
        outcome = record_run(plan, directory)
    if isinstance(outcome, SeedFailure):
        _tell_failure(outcome, seed_or_file)
        return Exit.FAILED
    return Exit.HELD


def _fault_numbers(text: str) -> list[int]:
    """Parse the fault numbers of `--without`."""
    try:
        return [int(number) for number in text.split(",") if number]
    except ValueError:
        raise click.BadParameter(
            f"--without {text!r}: expected numbers separated by commas, such as 2,5"
        ) from None


def _document(result: CampaignResult, first_seed: int) -> dict[str, object]:
    """Return the result of a campaign for `--json`."""
    total = result.total
    # Leave out `brought`, the coverage that each seed added. Empty it first, because it is slow to copy.
    sums = asdict(replace(total, brought={}))
    del sums["brought"]
    sums["failures"] = [
        {**asdict(failure), "command": failure.command} for failure in total.failures
    ]
    coverage = total.coverage
    sums["coverage"] = {
        "turns": sorted(map(list, coverage.turns)),
        "faults": sorted(map(list, coverage.faults)),
        "marks": {mark.value: coverage.marks[mark] for mark in sorted(coverage.marks, key=str)},
        "missing": [mark.value for mark in coverage.missing()],
    }
    document = {
        "schema": "raftdeck.sim/1",
        "verdict": total.verdict.value,
        "first": first_seed,
        "kept": result.kept,
        **sums,
    }
    if result.corpus:
        document["corpus_file"] = asdict(result.corpus)
    return document
