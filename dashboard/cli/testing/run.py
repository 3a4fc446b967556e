"""`raftdeck run`: test any program against a cluster under faults.

`given` has the values of the command's options, by name. A `Plan` says what to run: the cluster, the faults and the
user's command. An exploration (--explore) repeats that command, once for each fault at each of its requests.
"""

import shlex
import sys
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.common.files.copies import COPIES_MAX
from cluster.common.scenario_terms import SECONDS_MAX
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.summary import run_seeds, seeds_from
from dashboard.cli.common import completers, guests, servers
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import all_of, json_option
from dashboard.cli.common.output import file_errors, fitted, note, print_json
from dashboard.cli.common.settings import hardware_options, setting_option
from dashboard.cli.testing import results
from node.config import NODES_MAX

if TYPE_CHECKING:
    from cluster.testing.chaos.plan.plan import Plan
    from cluster.testing.chaos.report.result import RunResult

_SETTINGS: Final = (
    "realistic", "failover_ms", "strict", "engine", "kafka_partitions", "kafka_dead_brokers", "open_to",
)  # fmt: skip
_LIMIT_S: Final = 600.0
_PER_RUN_FLAGS: Final = "--seed", "--repeat", "--fault"
_EXPLORE_OPTIONS: Final = "setup", "until", "copies", "check", "without", "fault", "keep_going"
_cluster_options: Final = all_of(
    click.option("--etcd", is_flag=True, help="Serve etcd's API, at $ETCD_ENDPOINTS."),
    click.option("--kafka", is_flag=True, help="Serve Kafka's API, at $KAFKA_BOOTSTRAP_SERVERS."),
    click.option(
        "--registry", is_flag=True, help="Also serve a schema registry, at $SCHEMA_REGISTRY_URL."
    ),
    click.option(
        "--server",
        type=click.Path(),
        metavar="etcd|kafka|PATH|RECIPE",
        help="Run a real server as each node (docs/how-to/real-servers.md).",
    ),
    click.option(
        "--server-arg",
        "arguments",
        multiple=True,
        metavar="WORD",
        help="With --server: pass this argument to it. Repeat it for several.",
    ),
    servers.property_option,
    servers.network_option,
    click.option(
        "--nodes",
        "--node-count",
        "-n",
        "size",
        type=click.IntRange(1, NODES_MAX),
        metavar="N",
        help="Number of nodes. [3, or the scenario's]",
    ),
    *map(setting_option, _SETTINGS),
    hardware_options,
)
_fault_options: Final = all_of(
    guests.nemesis_option,
    click.option(
        "--nemesis-interval",
        "interval_s",
        type=click.FloatRange(0.1, SECONDS_MAX),
        metavar="S",
        help="Mean length of such a fault, and the minimum time between two. [2 to 12: long enough for a failover]",
    ),
    click.option(
        "--scenario",
        metavar="NAME|FILE",
        shell_complete=completers.scenarios,
        help="Run the steps of this scenario once (see: raftdeck test --list).",
    ),
    click.option(
        "--seconds",
        "length",
        type=click.FloatRange(1, SECONDS_MAX),
        metavar="S",
        help="Stretch the scenario to this length.",
    ),
)
_explore_options: Final = all_of(
    click.option(
        "--explore",
        is_flag=True,
        help="Repeat the command, once for each fault at each of its requests (docs/how-to/explore.md).",
    ),
    click.option(
        "--setup",
        default="",
        metavar="LINE",
        help="A shell command that runs before the command, without faults.",
    ),
    click.option(
        "--until",
        default="",
        metavar="LINE",
        help="The command is a service: crash and restart it too, until this shell command succeeds (docs/how-to/explore-a-service.md).",
    ),
    click.option(
        "--copies",
        type=click.IntRange(1, COPIES_MAX),
        metavar="N",
        help="Run so many copies of the service, and let them race. Each has its number in $RAFTDECK_COPY. [1]",
    ),
    click.option(
        "--check",
        default="",
        metavar="LINE",
        help="A shell command that checks each run. It gets the command's output on stdin, and $RAFTDECK_EXIT_CODE. [the command must exit with 0, or the service reach --until]",
    ),
    click.option(
        "--without",
        default="",
        metavar="FAULT,…",
        help="Leave out these faults, such as kill or expire-lease.",
    ),
    click.option(
        "--fault",
        default="",
        metavar="LINE",
        help="Try only this fault of an earlier failure, up to ten times.",
    ),
    click.option(
        "--keep-going", is_flag=True, help="Try all faults, and group the failures by their cause."
    ),
)
_run_options: Final = all_of(
    click.option(
        "--time-limit",
        "--timeout",
        "limit_s",
        type=click.FloatRange(0.1, SECONDS_MAX),
        metavar="S",
        help="End the command and fail after this time, counted from its start. With --explore: begin no run after it. [600; with --explore, 1800]",
    ),
    results.seed_option,
    click.option(
        "--repeat",
        type=click.IntRange(1),
        default=1,
        metavar="N",
        help="Run with N seeds in a row, each on a new cluster. [1]",
    ),
    results.out_option,
    results.junit_option,
)


@verb(
    "run",
    example="raftdeck run --etcd --explore --setup ./open.sh --check ./verify.sh -- ./deposit 10\n"
    "raftdeck run --kafka --explore --until ./drained.sh --check ./verify.sh -- ./worker\n"
    "raftdeck run --kafka --nemesis kill,partition -- mvn test\n"
    "raftdeck run --server etcd --scenario one-way-leader -- go test\n"
    "raftdeck run --etcd -- npm test   # the tests inject their own faults",
)
@click.argument("command", nargs=-1, type=click.Path(readable=False), metavar="-- COMMAND ...")
@_cluster_options
@_explore_options
@_fault_options
@_run_options
@json_option
def run(command: tuple[str, ...], *, as_json: bool, **given: Any) -> int:
    """Run a command against a new cluster under faults, and give one verdict for both.

    The command finds the addresses in its environment, and the faults begin when it first connects. It can
    also cause faults itself, as with `raftdeck node kill leader`. See docs/how-to/run.md.

    raftdeck prints its own lines on stderr. With --json, the command's output goes there too.

    Exit codes: 0 pass, 1 fail (the command failed or took too long), 2 a wrong option, 3 unknown (it never
    connected, the faults did not take effect while it ran, or no request met the faults).
    """
    from cluster.testing.chaos.command.streams import STDERR, STDOUT

    _check_exploring(given)
    plan = _plan(command, given)
    if given["explore"]:
        run_seed = partial(_explore, plan, given)
    else:
        run_seed = partial(_run_once, plan, given["out"], STDERR if as_json else STDOUT)
    seeds = seeds_from(given["first"], given["repeat"])
    summary = run_seeds(
        run_seed, seeds, given["junit"], show=lambda verdict: note(fitted(verdict)), say=note
    )
    results.print_summary(summary, given["out"], note)
    if as_json:
        print_json(summary.document())
    return int(summary.verdict.exit_code)


run.allow_interspersed_args = False  # the options after the command's name are its own


def _check_exploring(given: Mapping[str, Any]) -> None:
    """Raise `CommandError` for options that do not go with --explore, or that need it."""
    if not given["explore"]:
        if misplaced := [name for name in _EXPLORE_OPTIONS if given[name]]:
            raise UsageError(f"--{misplaced[0].replace('_', '-')} needs --explore")
        return
    from cluster.testing.explore.exploration import REAL_SERVER, checked_faults

    if given["server"] is not None:
        raise UnsupportedFaultError(REAL_SERVER)
    if given["scenario"] or guests.overrides_of(given).faults:
        raise UsageError("--explore chooses the faults itself; leave out --nemesis and --scenario")
    if given["copies"] and not given["until"]:
        raise UsageError("--copies is for a service; say with --until when its work is done")
    checked_faults(_excluded_faults(given))  # raises for an unknown name


def _excluded_faults(given: Mapping[str, Any]) -> list[str]:
    """Return the names in `--without`."""
    return [name.strip() for name in given["without"].split(",") if name.strip()]


def _command_to_repeat(plan: Plan, seed: int) -> str:
    """Return the command line that repeats one run: the user's own line, with only this seed.

    The user's --seed, --repeat and --fault are dropped. An exploration later adds the --fault that failed.
    """
    # The arguments end with the command under test. Take the words before it.
    words = iter(sys.argv[1 : len(sys.argv) - len(plan.command)])
    options = []
    for word in words:
        if word in _PER_RUN_FLAGS:
            next(words, None)  # also drop the flag's value
        elif word.partition("=")[0] not in (*_PER_RUN_FLAGS, "--"):  # also drops --seed=7
            options.append(word)
    return shlex.join(["raftdeck", *options, "--seed", str(seed), "--", *plan.command])


def _plan(command: tuple[str, ...], given: Mapping[str, Any]) -> Plan:
    """Turn the options into a plan, and warn of settings without an effect. Raises `CommandError`."""
    from cluster.emulator.local import EXPLORE_S
    from cluster.testing.chaos.plan.command import check_command
    from cluster.testing.chaos.plan.planning import plan_test
    from cluster.testing.kinds.server.settings import take_server

    check_command(command)
    overrides = replace(guests.overrides_of(given), engine=None)  # `settings` has the engine
    if overrides.seconds and given["scenario"] is None:
        raise UsageError("--seconds stretches a --scenario; for the command, use --time-limit")
    settings = {name: given[name] for name in _SETTINGS if given[name] is not None}
    settings |= {api: True for api in ("etcd", "kafka", "registry") if given[api]}
    properties = servers.properties_of(given["server"], given["properties"])
    if network := servers.network_of(given["server"], given["network"]):
        settings["network"] = network
    server = None
    if given["server"] is not None:
        server = take_server([given["server"], *given["arguments"]], properties, settings)
        servers.check_nodes(server, overrides.nodes)
    elif given["arguments"]:
        raise UsageError("--server-arg is for a real server; name it with --server")
    request = TestRequest(
        scenario=given["scenario"],
        overrides=overrides,
        program=server,
        settings=settings,
        command=command,
        limit_s=given["limit_s"] or (EXPLORE_S if given["explore"] else _LIMIT_S),
    )
    plan = plan_test(request, note)
    if overrides.interval_s and not plan.scenario.nemesis.faults:
        raise UsageError("--nemesis-interval needs kinds of faults; name them with --nemesis")
    # The spec only validates the settings and finds those without an effect, so any seed will do.
    spec = plan.spec(0, given["out"])
    if not server:
        for text in spec.idle_settings():
            note(f"warning: {text}")
    return plan


def _run_once(plan: Plan, out: Path, stdout: int, seed: int) -> RunResult:
    """Run the command against a new cluster. Its output goes to the descriptor `stdout`."""
    from cluster.testing.chaos.command.run import run_command
    from cluster.testing.chaos.evidence.record import new_directory

    repeat_command = _command_to_repeat(plan, seed)
    directory = new_directory(out, plan.scenario.name, seed)
    with file_errors(directory):
        return run_command(plan, seed, directory, _tell, stdout=stdout, repeat=repeat_command)


def _explore(plan: Plan, given: Mapping[str, Any], seed: int) -> RunResult:
    """Run the command once for each fault at each of its requests."""
    from cluster.emulator.explored_block import BlockSettings
    from cluster.testing.explore.command import ExploredCommand
    from cluster.testing.explore.exploration import Exploration, schedule_for

    settings = BlockSettings(_excluded_faults(given), plan.limit_s, given["keep_going"])
    command = ExploredCommand(
        plan, given["setup"], given["check"], settings, given["until"], given["copies"] or 1
    )
    # With --fault, try only that fault. The last argument is the flag for the command that repeats a failure.
    exploration = Exploration(schedule_for(given["fault"]), _tell, "--fault")
    try:
        with file_errors(given["out"]):
            return command.explore(exploration, seed, given["out"], _command_to_repeat(plan, seed))
    except KeyboardInterrupt:
        exploration.tell_interruption()
        raise


def _tell(text: str) -> None:
    """Print a note with a prefix, which tells it apart from the output of the user's command."""
    note(f"raftdeck: {text}")
