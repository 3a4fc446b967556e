"""What the commands of `raftdeck sim` do with `--bin`, which runs a user's program (a guest) as each node.

A `GuestProfile` has the program and the settings that the user chose. A seed draws the other settings at random, which
gives the `GuestPlan` of one run. The story of a run lists its events as lines of text. `json_fields` are extra fields
for the `--json` output, and None without that option.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, get_args

import click
from click.core import ParameterSource

from cluster.common.exits import UsageError
from cluster.testing.chaos.plan.request import CLIENTS_MAX, Overrides, TestRequest
from cluster.testing.chaos.scenario.kinds import GuestKind
from dashboard.cli.common.guests import logged
from dashboard.cli.common.options import all_of
from dashboard.cli.common.output import file_errors, note, print_json
from dashboard.cli.common.spellings import NODE_ARGUMENTS
from dashboard.cli.common.workloads import NameOrFile
from node.config import GUESTS_MAX

if TYPE_CHECKING:
    from cluster.testing.sim.campaigns.programs import GuestProfile
    from cluster.testing.sim.guests.outcome import GuestOutcome
    from cluster.testing.sim.guests.plan import GuestPlan

_AS_IN_TEST: Final = "With --bin: see raftdeck test."
_WORKLOAD_OPTIONS: Final = (
    "rate", "concurrency", "topology", "consistency_models", "key_count", "max_txn_length", "max_writes_per_key",
    "retries",
)  # fmt: skip
_PLAN_OPTIONS: Final = (
    "workload", "nodes", "nemesis", "clock_drift", "majority", "ordered_links", *_WORKLOAD_OPTIONS,
)  # fmt: skip
_BUILT_IN_ONLY: Final = {
    "profile": "choose the cluster with --workload, --nodes and --nemesis",
    "crash_points": "seeds have kills and power cuts anyway",
    "corpus": "raftdeck cannot measure the coverage of your program",
    "resume": "continue a campaign with --seed FIRST",
}
_REAL_TIME_ONLY: Final = {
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
    """Declare an option that needs `--bin`."""
    return click.option(*names, cls=GuestOption, **settings)


def _refuse(_: click.Context, option: click.Parameter, value: str | None) -> None:
    """Reject an option that only `raftdeck test` has, and say why the simulator lacks it. This is a click callback."""
    if value is not None:
        flag = option.opts[0]
        raise click.UsageError(f"{flag} is for raftdeck test; {_REAL_TIME_ONLY[flag]}")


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
        for flag, why in _REAL_TIME_ONLY.items()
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
    """Return the user's program and its workload from `program_options`; None without `--bin`. Raises `UsageError`."""
    context = click.get_current_context()
    typed_options = [
        option
        for option in context.command.params
        if context.get_parameter_source(option.name or "") is ParameterSource.COMMANDLINE
    ]
    if options["program"] is None:
        for option in typed_options:
            if isinstance(option, GuestOption):
                raise UsageError(f"{option.opts[0]} is for your own node; name it with --bin")
        return None
    from cluster.testing.sim.campaigns.programs import GuestProfile
    from cluster.testing.sim.guests.choice import adapted
    from cluster.testing.sim.guests.processes import command_for

    flags = _replay_flags(typed_options, options)
    # The program, and its arguments from after `--`.
    words = (options["program"], *context.meta.get(NODE_ARGUMENTS, ()))
    nemesis = options["nemesis"]
    profile = GuestProfile(
        command_for(words),
        words,
        options["workload"] or "lin-kv",
        _traffic(options, words),
        options["nodes"],
        None if nemesis is None else _nemesis(nemesis),
        flags,
        clock_drift=options["clock_drift"] or 0,
        majority=options["majority"],
        ordered_links=options["ordered_links"],
    )
    # Wrap the program in an adapter, if it needs one to run on virtual time.
    return replace(profile, command=adapted(profile.command, note))


def _replay_flags(
    typed_options: Sequence[click.Parameter], values: Mapping[str, Any]
) -> tuple[str, ...]:
    """Return the flags that a replay needs to draw the same plan.

    Raises `UsageError` if the user typed an option that works only with raftdeck's own node.
    """
    flags: list[str] = []
    for option in typed_options:
        name = option.name or ""
        flag = option.opts[0]
        # Test the type too: `sim minimise` has an argument named "corpus", which is allowed.
        if name in _BUILT_IN_ONLY and isinstance(option, click.Option):
            raise UsageError(f"{flag} cannot be used with --bin; {_BUILT_IN_ONLY[name]}")
        if name in _PLAN_OPTIONS:
            flags.append(flag)
            if values[name] is not True:  # a switch has no value
                flags.append(str(values[name]))
    return tuple(flags)


def _words(text: str) -> tuple[str, ...]:
    """Split a list at commas and spaces."""
    return tuple(text.replace(",", " ").split())


def _nemesis(text: str) -> tuple[str, ...]:
    """Return the names of the faults in `--nemesis`; no names for "none". Raises `UsageError`."""
    if (names := _words(text)) == ("none",):
        return ()
    if not names or "none" in names:
        raise UsageError(f"--nemesis {text!r}: give faults, as in partition,kill, or only none")
    return names


def _traffic(options: Mapping[str, Any], command: Sequence[str]) -> dict[str, Any]:
    """Return the workload settings that the user chose, such as the rate. Each seed draws the other ones."""
    from cluster.testing.chaos.plan.planning import plan_test

    given = {name: options[name] for name in _WORKLOAD_OPTIONS if options[name] is not None}
    if "consistency_models" in given:
        given["consistency_models"] = _words(given["consistency_models"])
    overrides = Overrides(kind=options["workload"], nodes=options["nodes"], **given)
    if overrides.concurrency is not None:
        _check_concurrency(overrides.concurrency, overrides.nodes)
    # Plan a test as `raftdeck test` does, only to validate the values and convert them, as "2n" to a number.
    plan = plan_test(TestRequest(overrides=overrides, bin=command, is_simulated=True))
    return {name: getattr(plan.scenario.workload, name) for name in given}


def _check_concurrency(text: str, nodes: int | None) -> None:
    """Raise `UsageError` unless `--concurrency`, such as 6 or 2n (two per node), gives a valid number of clients."""
    digits = text.removesuffix("n")
    # Read at most nine digits: they already exceed the limit, and `int` raises for thousands of digits.
    clients = int(digits[:9]) if digits.isdecimal() else 0
    if text.endswith("n"):
        clients *= nodes or 0
    if not 1 <= clients <= CLIENTS_MAX:
        raise UsageError(
            f"--concurrency {text}: give 1 to {CLIENTS_MAX} clients; a number per node, as 2n, needs --nodes"
        )


def _print_run(
    profile: GuestProfile,
    plan: GuestPlan,
    run: GuestOutcome,
    story: list[str],
    json_fields: Mapping[str, object] | None,
) -> int:
    """Print the story of a run, and return the exit code. With `json_fields`, print JSON that includes these fields."""
    from cluster.testing.sim.campaigns.guest_run import verdict_of

    verdict = verdict_of(run)
    if json_fields is None:
        click.echo("\n".join(story))
    else:
        print_json(
            {
                "schema": "raftdeck.sim-run/1",
                "verdict": verdict.value,
                **json_fields,
                "outcome": asdict(profile.result(plan.seed, run)),
                "story": story,
            }
        )
    return verdict.exit_code


def replay(
    profile: GuestProfile,
    plan: GuestPlan,
    options: Mapping[str, Any],
    json_fields: Mapping[str, object] | None,
) -> int:
    """Run a plan again, perhaps under a debugger, and print all its events. Return the exit code."""
    from cluster.testing.sim.campaigns.guest_run import run_debugged, run_once
    from cluster.testing.sim.guests.story import whole_story

    if options["debugger"] or options["attach"] is not None:
        run = run_debugged(profile, plan, options["attach"], note)
    else:
        run = run_once(profile, plan, note)
    return _print_run(profile, plan, run, whole_story(plan, run, logged(options)), json_fields)


def minimise(
    profile: GuestProfile, plan: GuestPlan, out: Path, json_fields: Mapping[str, object] | None
) -> int:
    """Shrink a failing plan, and print the story of the result. Return the exit code."""
    from cluster.testing.sim.campaigns.guest_run import minimise_failure

    minimised = minimise_failure(profile, plan, out, note)
    if json_fields is not None:
        json_fields = {**json_fields, "kept": minimised.kept}
    return _print_run(profile, plan, minimised.run, minimised.story, json_fields)


def record(profile: GuestProfile, plan: GuestPlan, directory: Path) -> int:
    """Run a plan, and write its recording for the dashboard. Return the exit code."""
    from cluster.testing.sim.campaigns.guest_run import run_once, verdict_of
    from cluster.testing.sim.guests.story import ending
    from cluster.testing.sim.record_guests import record_guest_run

    run = run_once(profile, plan, note)
    with file_errors(directory):
        record_guest_run(plan, run, directory)
    note(ending(run))
    return verdict_of(run).exit_code
