"""`raftdeck test`: run scenarios, judge them, and write their reports."""

import os
import random
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import click

from cluster.common.exits import (
    CommandError,
    Exit,
    UsageError,
    is_of_output,
)
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.files import load, names, stages
from cluster.testing.chaos.scenario.kinds import SECONDS_MAX, ClientKind, GuestKind, WorkloadKind
from cluster.testing.check.finding import Verdict
from dashboard.cli.common import completers, guests, own_client, servers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option, on_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.settings import hardware_options, setting_option
from dashboard.cli.common.workloads import NameOrFile
from dashboard.cli.testing import grading, searching, shrinking
from dashboard.cli.testing.results import junit_option
from dashboard.cli.testing.series import Series, run_all
from node.config import ENGINES, GUESTS_MAX

if TYPE_CHECKING:
    from cluster.testing.chaos.plan.plan import Plan


@verb(
    "test",
    example="raftdeck test --list\nraftdeck test one-way-leader\n"
    "raftdeck test all --junit results.xml\nraftdeck test random --seconds 900\n"
    "raftdeck test mine.toml --simulated --repeat 100\n"
    "raftdeck test pause-leader-read --server etcd\nraftdeck test --server etcd --search 20m\n"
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
    help="Stretch each scenario to this length. A run continues if it has not yet tested enough for a pass. [without a scenario: 60]",
)
@click.option(
    "--workload",
    "-w",
    "kind",
    type=NameOrFile(
        tuple(dict.fromkeys(get_args(WorkloadKind) + get_args(GuestKind) + get_args(ClientKind)))
    ),
    help="What the clients do; or FILE.py, a workload of your own. broadcast to unique-ids are for --bin and --client;"
    " --client also has lock, bank and queue. [without a"
    " scenario: lin-kv, or what the methods of the client show]",
)
@click.option(
    "--rate",
    type=click.FloatRange(0, 1e6),
    metavar="N",
    help="Operations per second; 0: as fast as the cluster answers, but none with --bin. [without a scenario: 5; with --client: 50]",
)
@click.option("--engine", type=click.Choice(ENGINES), help="Where the nodes keep the keys.")
@hardware_options
@click.option(
    "--concurrency",
    callback=guests.read_concurrency,
    metavar="N",
    help="Number of clients; 2n: two for each node. With --bin or --client and faults, each node also gets one that only reads. [without a scenario: 1n; with --client: 2n]",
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
    help="Inject the faults into this running cluster, and write test keys to it. Its other clients are not checked: see `raftdeck run`. [a new one]",
)
@click.option(
    "--out",
    type=click.Path(path_type=Path),
    default="raftdeck-runs",
    metavar="DIR",
    help="Where each run gets its directory. [raftdeck-runs]",
)
@junit_option
@click.option(
    "--jobs",
    type=click.IntRange(1, 256),
    metavar="N",
    help="Runs at once. A failure that overload could cause is repeated alone. [1; with --search: as many as the machine carries]",
)
@searching.option
@shrinking.options
@servers.server_options
@setting_option("open_to")
@own_client.client_options
@own_client.timeout_option
@guests.program_options
@guests.test_options
@on_option("the nodes")
@json_option
def test(wanted: tuple[str, ...], *, listing: bool, as_json: bool, **given: Any) -> int:
    """Run scenarios: faults on a real cluster under load. Check each run and write its report.

    An option replaces what the scenario's file says, but --nemesis adds to its steps and its mix.
    docs/how-to/chaos.md explains how to write one.

    With --bin, the nodes are your own program, the flags of `maelstrom test` apply, and no scenario is
    needed. Arguments after -- go to the program. See docs/how-to/own-node.md. The name own-raft runs the
    five required stages for your own Raft, and then fixed seeds of the simulator.

    With --server, the nodes are the real etcd or Kafka. See docs/how-to/real-servers.md. With --client
    too, they are any server, your client sends the requests, and no scenario is needed. See
    docs/how-to/test-with-a-client.md.

    With --search, raftdeck generates random scenarios. See docs/how-to/search.md.

    With --shrink, raftdeck minimises the first failure, and writes a folder for a bug report. The directory
    of a failed run can replace the scenario. See docs/how-to/shrink.md.

    Exit codes: 0 pass, 1 fail, 2 a wrong file or option, 3 unknown. The line `tested:` under a verdict says
    what the run exercised. If a fault had no effect, or no request could see it, the verdict is unknown. See
    docs/reference/chaos-tests.md.
    """
    if listing:
        return _list(as_json=as_json)
    if given.get("search") is not None:
        return searching.search(wanted, _request_of(given), given, as_json=as_json)
    shrink_s = shrinking.limit_of(given)
    request, series = _request_of(given), _series_of(given, is_graded=any(map(_is_track, wanted)))
    if series.is_graded and not request.bin:
        raise UsageError(f"{grading.TRACK} needs your own node; name it with --bin")
    wanted = tuple(
        x for name in wanted for x in (_stages_in_order() if _is_track(name) else [name])
    )
    stored = shrinking.stored_run(wanted, request, series.junit) if shrink_s else None
    plans, left_out = ([], {}) if stored else _plans(wanted, request)
    if request.is_simulated:
        from cluster.testing.sim.scenario import differences

        for text in dict.fromkeys(text for one in plans for text in differences(one.scenario)):
            note(f"warning: in the simulator: {text}")
    show: Callable[[str], None] = note if as_json else click.echo
    try:
        runs = [stored] if stored else run_all(plans, request, series, left_out, show)
        shrunk = (
            shrinking.shrink_first(runs, request, series.out, shrink_s, show) if shrink_s else {}
        )
    except OSError as error:
        if is_of_output(error):
            raise
        raise CommandError(
            Exit.UNFIT, f"{error.filename or series.out}: {error.strerror}"
        ) from None
    verdicts = [run["verdict"] for run in runs]
    verdict = next(one for one in (Verdict.FAIL, Verdict.UNKNOWN, Verdict.PASS) if one in verdicts)
    if as_json:
        document = {"schema": runs[0]["schema"], "verdict": verdict.value, "runs": runs}
        print_json(document | shrunk | ({"left_out": left_out} if left_out else {}))
    elif len(runs) > 1 or left_out:
        counts = ", ".join(f"{verdicts.count(one)} {one}" for one in Verdict)
        counts += f"; left out: {', '.join(left_out)}" if left_out else ""
        click.echo(f"{counts}; reports: {series.out}")
    elif verdict is Verdict.PASS:
        click.echo(f"        report: {runs[0]['report']}")
    if verdict is Verdict.PASS and request.bin and wanted and not series.is_graded:
        _name_next_stage(wanted[-1], request.bin)
    return int(
        Exit.INTERRUPTED if shrunk and shrunk["shrunk"]["interrupted"] else verdict.exit_code
    )


def _request_of(given: Mapping[str, Any]) -> TestRequest:
    """Read the options, find the nodes, and attach to a running cluster. Raises `CommandError`."""
    rest, running = dict(given), given["running"]
    request = TestRequest(
        program=own_client.take_client(rest, servers.take_server(rest)),
        bin=guests.command_of(given) or (),
        overrides=guests.overrides_of(given),
        settings={"open_to": given["open_to"]} if given["open_to"] else {},
        on=given["on"],
        is_simulated=given["simulated"],
    )
    _check_options(request, running)
    if running and (given.get("jobs") or 1) > 1:
        raise UsageError(
            "runs on one cluster would disturb each other: leave out --jobs or --cluster"
        )
    return replace(request, cluster=attach(running)) if running else request


def _series_of(given: Mapping[str, Any], *, is_graded: bool) -> Series:
    if (first := given["first"]) is None:
        first = grading.FIRST_SEED if is_graded else random.SystemRandom().randrange(1_000_000)
    seeds = range(first, first + given["repeat"])
    return Series(
        seeds, given["out"], given["junit"], guests.logged(given), is_graded, given["jobs"] or 1
    )


def _check_options(request: TestRequest, running: str | None) -> None:
    """Raise `UsageError` if the options do not fit together."""
    given, is_elsewhere = request.overrides, request.is_simulated or running or request.on
    if request.bin and is_elsewhere:
        raise UsageError(
            "--bin starts new processes on this machine: leave out --simulated, --cluster and --on"
        )
    if request.program and (is_elsewhere or given.engine):
        raise UsageError(
            "--server starts real servers on this machine: leave out --simulated, --cluster, --on"
            " and --engine"
        )
    real_only = (running, given.kind, given.rate, given.concurrency, given.engine)
    if request.is_simulated and any(value is not None for value in real_only):
        raise UsageError(
            "--simulated has its own nodes and clients: leave out --cluster, --workload, --rate, --concurrency, --engine"
        )
    if running and given.engine:
        raise UsageError("a running cluster keeps its engine: leave out --engine")
    if request.on and (request.is_simulated or running):
        raise UsageError("--on starts real nodes: leave out --simulated and --cluster")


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
    from cluster.testing.chaos.scenario.files import OPTIONAL_STAGES, SCENARIOS, STAGES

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


def _plans(wanted: Sequence[str], request: TestRequest) -> tuple[list[Plan], dict[str, str]]:
    """Plan every test. Also return why scenarios of `all` are left out, by name. Raises `CommandError`."""
    from cluster.testing.chaos.plan.planning import LeftOutError, plan_test

    plans, left_out = [] if wanted else [plan_test(request, note)], {}
    for word in wanted:
        if request.bin and os.path.isfile(word) and not word.endswith(".toml"):
            _check_is_scenario(word, request.bin[0])
        for name in names() if word == "all" else [word]:
            try:
                plans.append(
                    plan_test(replace(request, scenario=name, is_optional=word == "all"), note)
                )
            except LeftOutError as error:
                note(f"left out: {error}")
                left_out[error.name] = str(error)
    if not plans:
        raise UsageError("no scenario fits these options")
    return plans, left_out


def _check_is_scenario(word: str, program: str) -> None:
    """Raise `UsageError` for a file that was probably meant for the program."""
    try:
        load(word)
    except CommandError as error:
        raise UsageError(f"{error}\n{guests.misplaced(program, word, 'a scenario')}") from None
