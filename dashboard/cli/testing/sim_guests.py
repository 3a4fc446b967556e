"""What the verbs of `raftdeck sim` do with `--bin`."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, get_args

import click
from click.core import ParameterSource

from cluster.common.exits import UsageError
from cluster.testing.chaos.plan.request import CLIENTS_MAX, Overrides, TestRequest
from cluster.testing.chaos.scenario.kinds import GuestKind
from cluster.testing.check.finding import Verdict
from dashboard.cli.common.options import all_of
from dashboard.cli.common.output import file_errors, note, print_json
from dashboard.cli.common.spellings import NODE_ARGUMENTS
from dashboard.cli.common.workloads import NameOrFile
from node.config import GUESTS_MAX

if TYPE_CHECKING:
    from cluster.testing.sim.campaigns.campaign import SeedFailure
    from cluster.testing.sim.campaigns.programs import GuestProfile
    from cluster.testing.sim.guests.outcome import GuestOutcome
    from cluster.testing.sim.guests.plan import GuestPlan

_MINIMISE_S: Final = 300.0
_AS_IN_TEST: Final = "With --bin: see raftdeck test."
_TRAFFIC: Final = (
    "rate", "concurrency", "topology", "consistency_models", "key_count", "max_txn_length", "max_writes_per_key",
    "retries",
)  # fmt: skip
_OF_PLAN: Final = (
    "workload", "nodes", "nemesis", "clock_drift", "majority", "ordered_links", *_TRAFFIC,
)  # fmt: skip
_OF_OWN_NODE: Final = {
    "profile": "choose the cluster with --workload, --nodes and --nemesis",
    "crash_points": "seeds have kills and power cuts anyway",
    "corpus": "raftdeck cannot measure the coverage of your program",
    "resume": "continue a campaign with --seed FIRST",
}
_OF_REAL_TIME: Final = {
    "--time-limit": "each seed has its own length, so give more --seeds",
    "--test-count": "give --seeds",
    "--latency": "each seed draws its own latencies",
    "--latency-dist": "each seed draws its own latencies",
    "--nemesis-interval": "each seed draws the times of its faults",
    "--availability": "the faults of a seed may stop every request",
    "--settle": "the simulator chooses that time",
}


class GuestOption(click.Option):
    """An option that needs `--bin`."""


def _option(*names: str, **settings: Any) -> Any:
    return click.option(*names, cls=GuestOption, **settings)


def _refuse(_: click.Context, option: click.Parameter, value: str | None) -> None:
    if value is not None:
        flag = option.opts[0]
        raise click.UsageError(f"{flag} is for raftdeck test; {_OF_REAL_TIME[flag]}")


program_options: Final = all_of(
    _option(
        "--bin",
        "program",
        type=click.Path(),
        metavar="FILE",
        help="Run this program as each node. Arguments after -- go to it. [raftdeck's own node]",
    ),
    _option(
        "--workload",
        "-w",
        type=NameOrFile(get_args(GuestKind)),
        metavar="NAME|FILE.py",
        help="With --bin: what the clients do. [lin-kv]",
    ),
    _option(
        "--nodes",
        "--node-count",
        "-n",
        type=click.IntRange(1, GUESTS_MAX),
        metavar="N",
        help="With --bin: the number of nodes. [3 to 5]",
    ),
    _option(
        "--nemesis",
        metavar="LIST",
        help="With --bin: only these faults, separated by commas: partition, kill, pause, delay, loss, duplicate, one-way, powercut, members; or none. [all that fit the workload]",
    ),
    _option(
        "--clock-drift",
        type=int,
        metavar="PERCENT",
        help="With --bin: each node's clock runs up to this percentage too fast or too slow; at most 90. [0]",
    ),
    _option(
        "--majority",
        is_flag=True,
        help="With --bin: fail if a bare majority of the nodes makes no progress. [only if a status shows elections]",
    ),
    _option(
        "--ordered-links",
        is_flag=True,
        help="With --bin: each link delivers its messages in order and at most once, as TCP does. Faults can still lose them.",
    ),
    _option("--rate", type=click.FloatRange(0, 1000, min_open=True), metavar="N", help=_AS_IN_TEST),
    *(
        _option(flag, help=_AS_IN_TEST)
        for flag in ("--concurrency", "--topology", "--consistency-models")
    ),
    *(
        _option(flag, type=click.IntRange(1), metavar="N", help=_AS_IN_TEST)
        for flag in ("--key-count", "--max-txn-length", "--max-writes-per-key")
    ),
    _option("--retries", is_flag=True, default=None, help=_AS_IN_TEST),
    *(
        _option(flag, hidden=True, expose_value=False, callback=_refuse, help=why)
        for flag, why in _OF_REAL_TIME.items()
    ),
)
log_options: Final = all_of(
    _option(
        "--log-stderr", is_flag=True, help="With --bin: also show what the nodes print on stderr."
    ),
    _option(
        "--log-net-send", is_flag=True, help="With --bin: also show messages as they are sent."
    ),
    _option("--log-net-recv", is_flag=True, help="With --bin: also show messages as they arrive."),
)
debugger_options: Final = all_of(
    _option(
        "--debugger",
        is_flag=True,
        help="With --bin: let a node stop for any time, show its stderr at once, and open pdb at Python's breakpoint().",
    ),
    _option(
        "--attach",
        metavar="NODE",
        help="Like --debugger, and each start of this node waits until you have attached a debugger.",
    ),
)


def profile_of(options: Mapping[str, Any]) -> GuestProfile | None:
    """Return what `program_options` say; None without `--bin`. Raises `UsageError`."""
    context = click.get_current_context()
    flags: list[str] = []
    for option in context.command.params:
        name, flag = option.name or "", option.opts[0]
        if context.get_parameter_source(name) is not ParameterSource.COMMANDLINE:
            continue
        if options["program"] is None:
            if isinstance(option, GuestOption):
                raise UsageError(f"{flag} is for your own node; name it with --bin")
        elif name in _OF_OWN_NODE and isinstance(option, click.Option):
            raise UsageError(f"{flag} cannot be used with --bin; {_OF_OWN_NODE[name]}")
        elif name in _OF_PLAN:
            flags += [flag] if options[name] is True else [flag, str(options[name])]
    if options["program"] is None:
        return None
    from cluster.testing.sim.campaigns.programs import GuestProfile
    from cluster.testing.sim.guests.choice import adapted
    from cluster.testing.sim.guests.processes import command_for

    words = (options["program"], *context.meta.get(NODE_ARGUMENTS, ()))
    nemesis = options["nemesis"]
    profile = GuestProfile(
        command_for(words),
        words,
        options["workload"] or "lin-kv",
        _traffic(options, words),
        options["nodes"],
        None if nemesis is None else _nemesis(nemesis),
        tuple(flags),
        clock_drift=options["clock_drift"] or 0,
        majority=options["majority"],
        ordered_links=options["ordered_links"],
    )
    return replace(profile, command=adapted(profile.command, note))


def _words(text: str) -> tuple[str, ...]:
    return tuple(text.replace(",", " ").split())


def _nemesis(text: str) -> tuple[str, ...]:
    if (names := _words(text)) == ("none",):
        return ()
    if not names or "none" in names:
        raise UsageError(f"--nemesis {text!r}: give faults, as in partition,kill, or only none")
    return names


def _traffic(options: Mapping[str, Any], command: Sequence[str]) -> dict[str, Any]:
    """Return the keys of `[workload]` that the options give. Each seed draws the others, and its faults."""
    from cluster.testing.chaos.plan.planning import plan_test

    given = {name: options[name] for name in _TRAFFIC if options[name] is not None}
    if "consistency_models" in given:
        given["consistency_models"] = _words(given["consistency_models"])
    overrides = Overrides(kind=options["workload"], nodes=options["nodes"], **given)
    if (text := overrides.concurrency) is not None:
        count, each = text.removesuffix("n"), (overrides.nodes or 0) if text.endswith("n") else 1
        if not (count.isdecimal() and 1 <= int(count[:9]) * each <= CLIENTS_MAX):
            raise UsageError(
                f"--concurrency {text}: give 1 to {CLIENTS_MAX} clients; a number per node, as 2n, needs --nodes"
            )
    plan = plan_test(TestRequest(overrides=overrides, bin=command, is_simulated=True))
    return {name: getattr(plan.scenario.workload, name) for name in given}


def headline(failure: SeedFailure, *, has_story: bool = True) -> str:
    """Return a failure without its evidence, if a story or a replay can give that.

    Without a story, a crash keeps the program's last output.
    """
    from cluster.testing.sim.campaigns.programs import can_shrink

    first = failure.text.partition("\n")[0]
    is_told_later = can_shrink(failure) and (has_story or failure.kind != "no crash")
    return str(replace(failure, text=first) if is_told_later else failure)


def run_once(profile: GuestProfile, plan: GuestPlan) -> GuestOutcome:
    """Run a plan in fresh processes, and a second time if it fails."""
    from cluster.testing.sim.campaigns.programs import confirmed

    run = profile.run_fresh(plan)
    run = confirmed(profile, plan, run) if run.failure else run
    idle = [name for name in profile.nemesis or () if name not in run.exercised.effects]
    if idle and not run.failure:
        run.warnings.append(f"--nemesis {','.join(idle)} had no effect in this seed")
    for warning in run.warnings:
        note(f"warning: {warning}")
    for text in run.exercised.notes:
        note(text)
    return run


def run_debugged(profile: GuestProfile, plan: GuestPlan, attach: str | None) -> GuestOutcome:
    """Run a plan under a debugger, only once. Raises `UsageError`."""
    from cluster.external.maelstrom.wire import guest_numbers
    from cluster.testing.sim.guests.debugger import DebuggedProcesses
    from cluster.testing.sim.guests.world import run_guest

    numbers = guest_numbers(plan.nodes)
    if attach is not None and attach not in numbers:
        raise UsageError(f"--attach {attach}: give one of this run's nodes: {', '.join(numbers)}")
    with DebuggedProcesses(profile.command, numbers.get(attach or "")) as processes:
        run = run_guest(plan, processes, journal=True)
    for text in run.exercised.notes:
        note(text)
    return run


def verdict_of(run: GuestOutcome) -> Verdict:
    """Return the verdict of one run."""
    return Verdict.FAIL if run.failure else Verdict.UNKNOWN if run.unknown else Verdict.PASS


def tell(
    profile: GuestProfile,
    plan: GuestPlan,
    run: GuestOutcome,
    story: list[str],
    document: dict[str, Any] | None,
) -> int:
    """Print a story, or with further fields the JSON of its run. Return the exit code."""
    if document is None:
        click.echo("\n".join(story))
    else:
        head = {"schema": "raftdeck.sim-run/1", "verdict": verdict_of(run).value}
        outcome = asdict(profile.result(plan.seed, run))
        print_json(head | document | {"outcome": outcome, "story": story})
    return verdict_of(run).exit_code


def replay(
    profile: GuestProfile,
    plan: GuestPlan,
    logs: list[str],
    document: dict[str, Any] | None,
    run_plan: Callable[[GuestProfile, GuestPlan], GuestOutcome] = run_once,
) -> int:
    """Run `sim replay`."""
    from cluster.testing.sim.guests.story import whole_story

    run = run_plan(profile, plan)
    return tell(profile, plan, run, whole_story(plan, run, logs), document)


def minimise(
    profile: GuestProfile, plan: GuestPlan, out: Path, document: dict[str, Any] | None
) -> int:
    """Run `sim minimise`."""
    from cluster.testing.sim.campaigns.artefacts import keep_guest
    from cluster.testing.sim.campaigns.campaign import SeedFailure
    from cluster.testing.sim.guests.story import ending

    run = run_once(profile, plan)
    failure = profile.result(plan.seed, run)
    kept, story = (
        keep_guest(out, profile, plan, failure, note, seconds=_MINIMISE_S)
        if isinstance(failure, SeedFailure)
        else ([], [])
    )
    story = story or [ending(run), "there is nothing to shrink"]
    return tell(profile, plan, run, story, document and document | {"kept": kept})


def record(profile: GuestProfile, plan: GuestPlan, directory: Path) -> int:
    """Run a plan and record it."""
    from cluster.testing.sim.guests.story import ending
    from cluster.testing.sim.record_guests import record_guest_run

    run = run_once(profile, plan)
    with file_errors(directory):
        record_guest_run(plan, run, directory)
    note(ending(run))
    return verdict_of(run).exit_code
