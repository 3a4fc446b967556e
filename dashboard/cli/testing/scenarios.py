"""`raftdeck test`: run scenarios, judge them, and write their reports."""

from __future__ import annotations

import contextlib
import os
import random
import shlex
from collections.abc import Callable, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import click
from msgspec.structs import replace

from cluster.chaos.client_apis import check_apis
from cluster.chaos.scenario import (
    SECONDS_MAX,
    GuestKind,
    Scenario,
    WorkloadKind,
    check,
    load,
    names,
    parse_command,
    stages,
    warnings,
)
from cluster.chaos.workloads import GUEST_WORKLOADS
from cluster.check.verdict import Verdict
from cluster.knobs.steps import is_tune
from cluster.system.exits import (
    CommandError,
    Exit,
    UnsupportedFaultError,
    is_interrupt,
    is_of_output,
)
from dashboard.cli.common import completers, guests, own_client, servers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option, on_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.workloads import NameOrFile
from dashboard.cli.testing import grading
from node.config import ENGINES, GUESTS_MAX

if TYPE_CHECKING:
    from cluster.chaos.result import RunResult
    from cluster.local import LocalCluster
    from cluster.system.endpoints import Api


@verb(
    "test",
    example="raftdeck test --list\nraftdeck test one-way-leader\n"
    "raftdeck test all --junit results.xml\nraftdeck test random --seconds 900\n"
    "raftdeck test mine.toml --simulated --repeat 100\n"
    "raftdeck test pause-leader-read --server etcd\n"
    "raftdeck test --server mongo.toml --client client.py -w g-set --nemesis partition,powercut\n"
    "raftdeck test own-raft --bin ./my_raft.py --junit results.xml\n"
    "raftdeck test --bin ./my_node.py -w lin-kv --time-limit 20 --nemesis partition,kill",
)
@click.argument(
    "wanted", nargs=-1, metavar="NAME|FILE|all ...", shell_complete=completers.scenarios
)
@click.option("--list", "listing", is_flag=True, help="List the scenarios that come with raftdeck.")
@click.option(
    "--nodes",
    "--node-count",
    "--node",
    "-n",
    "size",
    multiple=True,
    callback=guests.read_nodes,
    metavar="N",
    help=f"Number of nodes, 1 to {GUESTS_MAX}. Names such as n1,n2,n3 are counted.",
)
@click.option(
    "--seconds",
    "--time-limit",
    "length",
    type=click.FloatRange(1, SECONDS_MAX),
    metavar="S",
    help="Stretch each scenario to this length. [without a scenario: 60]",
)
@click.option(
    "--workload",
    "-w",
    "kind",
    type=NameOrFile((*get_args(WorkloadKind), *get_args(GuestKind))),
    help="What the clients do; or FILE.py, a workload of your own. broadcast and the workloads after it are for --bin and --client. [without a"
    " scenario: lin-kv, or what the methods of the client show]",
)
@click.option(
    "--rate",
    type=click.FloatRange(0, 1e6),
    metavar="N",
    help="Operations per second; 0: as fast as the cluster answers, but none with --bin. [without a scenario: 5; with --client: 50]",
)
@click.option("--engine", type=click.Choice(ENGINES), help="Where the nodes keep the keys.")
@click.option(
    "--concurrency",
    callback=guests.read_concurrency,
    metavar="N",
    help="Number of clients; 2n: two for each node. [without a scenario: 1n; with --client: 2n]",
)
@click.option(
    "--seed",
    "first",
    type=click.IntRange(0, 1 << 62),
    metavar="N",
    help="Seed for every random choice. [random]",
)
@click.option(
    "--repeat",
    "--test-count",
    type=click.IntRange(1),
    default=1,
    metavar="N",
    help="Run each scenario with N seeds in a row. [1]",
)
@click.option(
    "--simulated", is_flag=True, help="Run in the simulator: faster, and exactly repeatable."
)
@click.option(
    "--cluster",
    "-c",
    "running",
    metavar="NAME|DIR",
    shell_complete=completers.clusters,
    help="Break this running cluster, and write test keys to it. Its other clients are not judged: see `raftdeck run`. [a new one]",
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    default="raftdeck-runs",
    metavar="DIR",
    help="Where each run gets its directory. [raftdeck-runs]",
)
@click.option(
    "--junit",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Also write the verdicts as JUnit XML.",
)
@servers.server_options
@own_client.client_options
@own_client.timeout_option
@guests.program_options
@guests.test_options
@on_option("the nodes")
@json_option
def test(wanted: tuple[str, ...], *, listing: bool, as_json: bool, **given: Any) -> int:  # fmt: skip
    """Run scenarios: faults on a real cluster under load. Check each run and write its report.

    An option replaces what the scenario's file says. docs/how-to/chaos.md explains how to write one.

    With --bin, the nodes are your own program, the flags of `maelstrom test` apply, and no scenario is
    needed. Arguments after -- go to the program. See docs/how-to/own-node.md. The name own-raft runs the
    five required stages for your own Raft, and then fixed seeds of the simulator.

    With --server, the nodes are the real etcd or Kafka. See docs/how-to/test-real-servers.md. With --client
    too, they are any server, your client sends the requests, and no scenario is needed. See
    docs/how-to/test-with-a-client.md.

    Exit codes: 0 pass, 1 fail, 2 a wrong file or option, 3 unknown (a fault had no effect, for example).
    """
    if listing:
        return _list(as_json=as_json)
    given["has_client"] = given["client"] is not None
    given["real_nodes"] = own_client.take_client(given, servers.take_server(given))
    given["command"] = guests.command_of(given, has_client=given["has_client"])
    given["is_graded"] = any(map(_is_track, wanted))
    if given["is_graded"] and given["first"] is None:
        given["first"] = grading.FIRST_SEED
    wanted = tuple(
        x for name in wanted for x in (_stages_in_order() if _is_track(name) else [name])
    )
    _check_options(wanted, given)
    cluster = attach(given["running"]) if given["running"] else None
    if cluster is not None and cluster.spec.guests:
        text = "a test of your own node needs new nodes without state: use --bin, not --cluster"
        raise CommandError(Exit.USAGE, text)
    left_out = given["left_out"] = dict[str, str]()
    scenarios = [one for name in wanted for one in _chosen(name, given, cluster)]
    if not wanted:
        of_flags = guests.scenario_of_client if given["has_client"] else guests.scenario_of_flags
        scenarios = [of_flags(given)]
    if not scenarios:
        raise CommandError(Exit.USAGE, "no scenario fits these options")
    guests.check_program(scenarios, given["command"])
    if given["simulated"]:
        from cluster.sim.scenario import differences

        for text in dict.fromkeys(text for one in scenarios for text in differences(one)):
            note(f"warning: in the simulator: {text}")
    try:
        runs = _run_all(scenarios, given, cluster, note if as_json else click.echo)
    except OSError as error:
        if is_of_output(error):
            raise
        raise CommandError(
            Exit.UNFIT, f"{error.filename or given['out']}: {error.strerror}"
        ) from None
    verdicts = [run["verdict"] for run in runs]
    verdict = next(one for one in (Verdict.FAIL, Verdict.UNKNOWN, Verdict.PASS) if one in verdicts)
    if as_json:
        document = {"schema": runs[0]["schema"], "verdict": verdict.value, "runs": runs}
        print_json(document | ({"left_out": left_out} if left_out else {}))
    elif len(runs) > 1 or left_out:
        counts = ", ".join(f"{verdicts.count(one)} {one}" for one in Verdict)
        counts += f"; left out: {', '.join(left_out)}" if left_out else ""
        click.echo(f"{counts}; reports: {given['out']}")
    elif verdict is Verdict.PASS:
        click.echo(f"        report: {runs[0]['report']}")
    if verdict is Verdict.PASS and given["command"] and wanted and not given["is_graded"]:
        _name_next_stage(wanted[-1], given["command"])
    return int(verdict.exit_code)


def _check_options(wanted: Sequence[str], given: dict[str, Any]) -> None:
    """Raise `CommandError` if the options do not fit together."""
    if given["command"] and (given["simulated"] or given["running"] or given["on"]):
        text = (
            "--bin starts new processes on this machine: leave out --simulated, --cluster and --on"
        )
        raise CommandError(Exit.USAGE, text)
    if given["real_nodes"] and any(given[x] for x in ("simulated", "running", "on", "engine")):
        text = (
            "--server starts real servers on this machine: leave out --simulated, --cluster, --on"
            " and --engine"
        )
        raise CommandError(Exit.USAGE, text)
    if not wanted and not given["command"] and not given["has_client"]:
        text = "name a scenario, a file, or all; see: raftdeck test --list"
        if given["kind"] in GUEST_WORKLOADS:
            text = f"the workload {given['kind']} needs your own node; name it with --bin"
        if given["real_nodes"] and (
            given["kind"] in GUEST_WORKLOADS or not given["real_nodes"].server.recipe.api
        ):
            text = (
                "name your client of this server with --client (docs/how-to/test-with-a-client.md)"
            )
        raise CommandError(Exit.USAGE, text)
    if given["is_graded"] and not given["command"]:
        raise CommandError(Exit.USAGE, f"{grading.TRACK} needs your own node; name it with --bin")
    real_only = ("running", "kind", "rate", "concurrency", "engine")
    if given["simulated"] and any(given[name] is not None for name in real_only):
        text = "--simulated has its own nodes and clients: leave out --cluster, --workload, --rate, --concurrency, --engine"
        raise CommandError(Exit.USAGE, text)
    if given["running"] and given["engine"]:
        raise CommandError(Exit.USAGE, "a running cluster keeps its engine: leave out --engine")
    if given["on"] and (given["simulated"] or given["running"]):
        raise CommandError(
            Exit.USAGE, "--on starts real nodes: leave out --simulated and --cluster"
        )


def _is_track(name: str) -> bool:
    return name == grading.TRACK and not os.path.isfile(name)


def _stages_in_order() -> list[str]:
    return sorted(stages(), key=lambda name: load(name).title)  # each title has the stage's number


def _name_next_stage(passed: str, command: Sequence[str]) -> None:
    if following := dict(pairwise([*_stages_in_order(), grading.TRACK])).get(passed):
        program, *arguments = command
        words = [following, "--bin", program, *(["--", *arguments] if arguments else [])]
        note(f"the next stage: raftdeck test {shlex.join(words)}")


def _list(*, as_json: bool) -> int:
    from cluster.chaos.scenario import OPTIONAL_STAGES, SCENARIOS, STAGES

    titles = {name: load(name).title for name in names()}
    if as_json:
        print_json({"schema": "raftdeck.scenarios/1", "scenarios": titles})
    else:
        click.echo("\n".join(f"{name:<28} {title}" for name, title in titles.items()))
        note(f"their files: {SCENARIOS}")
        note(f"for your own Raft, with --bin: {', '.join(_stages_in_order())}")
        note(f"their files: {STAGES}")
        note(f"all of these, and the simulator: {grading.TRACK}")
        note(f"optional, and not part of {grading.TRACK}: {', '.join(OPTIONAL_STAGES)}")
    return int(Exit.HELD)


def _loaded(name: str, given: dict[str, Any]) -> list[Scenario]:
    """Return the scenarios of one argument. With `--bin`, it may have been meant for the program."""
    server = given["real_nodes"].server.name if given["has_client"] else ""
    try:
        return [load(one, server=server) for one in (names() if name == "all" else [name])]
    except CommandError as error:
        if not given["command"] or name.endswith(".toml") or not os.path.isfile(name):
            raise
        text = f"{error}\n{guests.misplaced(given['program'], name, 'a scenario')}"
        raise CommandError(Exit.USAGE, text) from None


def _chosen(name: str, given: dict[str, Any], cluster: LocalCluster | None) -> list[Scenario]:
    """Return the scenarios of one argument, with the options applied."""
    from cluster.chaos.plan import for_nodes
    from cluster.kinds.server.fitting import unsuited
    from cluster.kinds.server.settings import server_of

    def leave_out(scenario: Scenario, reason: str) -> None:
        note(f"left out: {reason}")
        given["left_out"][scenario.name] = reason

    chosen, server = [], server_of(given["real_nodes"], cluster)
    traffic = {key: given[key] for key in ("kind", "rate") if given[key] is not None}
    for loaded in _loaded(name, given):
        found = _for_server(loaded, given, server[1]) if server else loaded
        shape = replace(
            found.cluster,
            nodes=given["size"] or found.cluster.nodes,
            engine=given["engine"] or found.cluster.engine,
        )
        if cluster is not None:
            found = _for_running(replace(found, cluster=shape), cluster)
            shape = found.cluster
        if name == "all" and shape.nodes < shape.nodes_min:
            leave_out(found, f"{found.name} needs at least {shape.nodes_min} nodes")
            continue
        if shape.hold and (cluster or given["simulated"] or shape.nodes != found.cluster.nodes):
            text = (
                f"{found.name} delivers messages by hand, on {loaded.cluster.nodes} new real nodes"
            )
            if name != "all":
                raise CommandError(
                    Exit.USAGE, f"{text}: leave out --cluster, --simulated and --nodes"
                )
            leave_out(found, text)
            continue
        mix = found.mix
        if given["on"] or (cluster is not None and cluster.spec.on):
            mix = {line: weight for line, weight in mix.items() if not _needs_files(line)}
            if any(_needs_files(step.do) for step in found.step):
                text = f"{found.name} damages the files of stopped nodes, which works only on this machine"
                if name != "all":
                    raise CommandError(Exit.USAGE, text)
                leave_out(found, text)
                continue
            if local := [line for line in found.mix if line not in mix]:
                found = found.noting(f"left out, as they need this machine: {', '.join(local)}")
        scenario = replace(
            found, mix=mix, cluster=shape, workload=replace(found.workload, **traffic)
        )
        try:
            scenario = for_nodes(guests.with_flags(scenario, given), given["real_nodes"], cluster)
        except CommandError as error:
            if name != "all" or not (
                scenario.has_guests or isinstance(error, UnsupportedFaultError)
            ):
                raise
            leave_out(found, f"{found.name}: {error}")
            continue
        if name == "all" and server and (why := unsuited(scenario, server[1])):
            leave_out(found, f"{found.name}: {why}; name the scenario to run it")
            continue
        chosen.append(scenario.lasting(given["length"] or scenario.seconds))
        check(chosen[-1])
        if cluster is None and not given["simulated"]:
            check_apis(scenario)
        for text in warnings(chosen[-1]):
            note(f"warning: {text}")
    return chosen


def _for_server(scenario: Scenario, given: dict[str, Any], api: Api | None) -> Scenario:
    """Return the scenario for a real server, with the workload of its API or of the user's client."""
    from cluster.kinds.server.clients.scenarios import for_client
    from cluster.kinds.server.fitting import adapted

    if given["has_client"]:
        return for_client(scenario, given["real_nodes"], given["kind"])
    return adapted(scenario, api)


def _for_running(scenario: Scenario, cluster: LocalCluster) -> Scenario:
    """Return the scenario with the size of a running cluster. Raises `CommandError`."""
    if any(parse_command(step.do).verb.name == "remove" for step in scenario.step if step.fault):
        text = f"{scenario.name} removes nodes permanently, so it needs a cluster of its own"
        raise CommandError(Exit.USAGE, text)
    if any("nodes" in tune.changes for tune in scenario.tunes):
        text = f"{scenario.name} changes the number of nodes, so it needs a cluster of its own"
        raise CommandError(Exit.USAGE, text)
    sizes = {"nodes": len(cluster.frame().nodes), "groups": cluster.spec.groups}
    changes = [
        f"{key}: the running cluster has {size}, not {wanted}"
        for key, size in sizes.items()
        if size != (wanted := getattr(scenario.cluster, key))
    ]
    return replace(scenario, cluster=replace(scenario.cluster, **sizes)).noting(*changes)


def _needs_files(line: str) -> bool:
    return bool(line) and not is_tune(line) and parse_command(line).verb.group == "file"


def _run_all(
    scenarios: Sequence[Scenario],
    given: dict[str, Any],
    cluster: LocalCluster | None,
    show: Callable[[str], None],
) -> list[dict[str, Any]]:
    """Run every scenario with every seed. Return the documents of the runs. Raises OSError."""
    from cluster.chaos.evidence import new_directory
    from cluster.chaos.plan import check_features
    from cluster.chaos.report import conclude, junit
    from cluster.chaos.runner import run_scenario
    from cluster.sim.scenario import simulate_scenario

    run: Callable[..., RunResult] = (
        simulate_scenario
        if given["simulated"]
        else partial(
            run_scenario,
            cluster=cluster,
            program=given["real_nodes"],
            on=given["on"],
            bin=given["command"],
            log=guests.logged(given),
        )
    )
    first = random.SystemRandom().randrange(1_000_000) if given["first"] is None else given["first"]
    total = len(scenarios) * given["repeat"] + given["is_graded"]
    is_told = total == 1 or guests.logged(given)
    runs: list[dict[str, Any]] = []

    def write_junit() -> None:
        """The file is never green before all runs have ended."""
        if given["junit"]:
            given["junit"].write_bytes(
                junit(runs, missing=total - len(runs), left_out=given["left_out"])
            )

    write_junit()
    for scenario in () if given["simulated"] else scenarios:
        for text in check_features(scenario):
            note(f"left out: {text}")
    for seed in range(first, first + given["repeat"]):
        for scenario in scenarios:
            if total == 1 or not given["simulated"]:
                note(f"[{len(runs) + 1}/{total}] {scenario.name}, seed {seed}: {scenario.title}")
            directory = new_directory(given["out"], scenario.name, seed)
            try:
                result = run(scenario, seed, directory, note if is_told else lambda _: None)
            except BaseException as error:
                if not is_interrupt(error) and not isinstance(error, CommandError):
                    raise
                note(f"ended early; what was recorded is in {directory}")
                if cluster is not None:
                    with contextlib.suppress(CommandError):  # its faults end by themselves too
                        cluster.act("heal", "all")
                with contextlib.suppress(CommandError):  # it may have ended before it began
                    conclude(directory)
                raise
            show(str(result))
            runs.append(result.document())
            write_junit()
    if given["is_graded"]:
        note(f"[{total}/{total}] {grading.NAME}: {grading.SEEDS} seeds on virtual time")
        runs.append(grading.simulate(given["command"], first, given["out"], show))
        write_junit()
    return runs
