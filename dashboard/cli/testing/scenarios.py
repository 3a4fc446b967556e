"""`raftdeck test`: run scenarios, check each run, and write the reports.

`given` has the values of the command's options, by name, and `wanted` has the scenarios that the user named.
A `TestRequest` says which nodes to test, and overrides settings of the scenarios. A `Series` says how to run them:
seeds, parallel jobs and output files. `own-raft` grades a user's Raft: fixed scenarios (stages), then the simulator.
"""

import os
import shlex
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import click

from cluster.common.exits import (
    CommandError,
    Exit,
    UsageError,
    is_of_output,
)
from cluster.common.scenario_terms import SECONDS_MAX
from cluster.testing import own_raft
from cluster.testing.chaos.plan.request import TestRequest
from cluster.testing.chaos.scenario.files import load, names
from cluster.testing.chaos.scenario.kinds import ClientKind, GuestKind, WorkloadKind
from cluster.testing.check.finding import Verdict
from cluster.testing.series import Series, SeriesOutput, run_series
from cluster.testing.summary import Summary, seeds_from
from dashboard.cli.common import completers, guests, own_client, progress, servers
from dashboard.cli.common.clusters import attach
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option, on_option
from dashboard.cli.common.output import fitted, note, print_json
from dashboard.cli.common.settings import hardware_options, setting_option
from dashboard.cli.common.workloads import NameOrFile
from dashboard.cli.testing import results, searching, shrinking
from node.config import ENGINES, GUESTS_MAX

if TYPE_CHECKING:
    from cluster.testing.chaos.plan.plan import Plan
    from cluster.testing.shrink.session import ShrinkResult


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
@results.seed_option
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
@results.out_option
@results.junit_option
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
    if given["search"] is not None:
        return searching.search(wanted, _request_of(given), given, as_json=as_json)
    shrink_s = shrinking.limit_of(given)
    request = _request_of(given)
    series = _series_of(given, is_own_raft=any(map(own_raft.is_track, wanted)))
    if series.ends_with_simulator and not request.bin:
        raise UsageError(f"{own_raft.TRACK} needs your own node; name it with --bin")
    scenarios = own_raft.with_stages(wanted)  # replaces `own-raft` by its stages
    show: Callable[[str], None] = note if as_json else click.echo
    # --shrink can start from the directory of an earlier failed run, without running the scenario first.
    stored = _stored_failure(scenarios, request, series) if shrink_s else None
    summary = stored or _run_scenarios(scenarios, request, series, show)
    shrunk = _shrink(summary, request, series.out, shrink_s, show) if shrink_s else None
    if as_json:
        shrunk_field = {"shrunk": shrinking.as_document(shrunk)} if shrunk else {}
        print_json(summary.document() | shrunk_field)
    else:
        results.print_summary(summary, series.out, click.echo)
    has_passed = summary.verdict is Verdict.PASS
    if has_passed and request.bin and scenarios and not series.ends_with_simulator:
        _name_next_stage(scenarios[-1], request.bin)
    if shrunk and shrunk.best.is_interrupted:
        return int(Exit.INTERRUPTED)
    return int(summary.verdict.exit_code)


def _stored_failure(
    scenarios: Sequence[str], request: TestRequest, series: Series
) -> Summary | None:
    """For `--shrink`: if the first argument names an earlier failed run, return a summary of that run; else None."""
    from cluster.testing.shrink.session import stored_run

    run = stored_run(scenarios, request, series.junit)
    return Summary([run]) if run else None


def _run_scenarios(
    scenarios: Sequence[str], request: TestRequest, series: Series, show: Callable[[str], None]
) -> Summary:
    """Plan and run the scenarios, and print each verdict with `show`. Raises `CommandError`."""
    plans, left_out = _plans(scenarios, request)
    if request.is_simulated:
        from cluster.testing.sim.scenario import differences

        warnings = [text for plan in plans for text in differences(plan.scenario)]
        for warning in dict.fromkeys(warnings):  # without duplicates
            note(f"warning: in the simulator: {warning}")
    output = SeriesOutput(
        say=note,
        show_verdict=lambda verdict: show(fitted(verdict)),
        show_story=show,  # the simulator's result, whose lines must not be wrapped
        progress=progress.step,
    )
    with _naming_failed_file(series.out):
        return run_series(plans, request, series, left_out, output)


def _shrink(
    summary: Summary, request: TestRequest, out: Path, seconds: float, show: Callable[[str], None]
) -> ShrinkResult | None:
    """Shrink the first failed run, if there is one, and print the result with `show`."""
    from cluster.testing.shrink.session import shrink_first_failure

    with _naming_failed_file(out):
        shrunk = shrink_first_failure(summary.runs, request, out, seconds, note)
    if shrunk is None:
        note("no scenario failed, so there is nothing to shrink")
    else:
        show(shrinking.as_text(shrunk))
    return shrunk


@contextmanager
def _naming_failed_file(out: Path) -> Iterator[None]:
    """Turn an OSError into a `CommandError` that names the error's file, or `out` if the error has no file name."""
    try:
        yield
    except OSError as error:
        if is_of_output(error):  # printing has failed, so no file is to blame
            raise
        raise CommandError(Exit.UNFIT, f"{error.filename or out}: {error.strerror}") from None


def _request_of(given: Mapping[str, Any]) -> TestRequest:
    """Build the test request from the options. With --cluster, connect to that cluster. Raises `CommandError`."""
    running = given["running"]  # the value of --cluster
    remaining = dict(given)  # a copy, because `take_client` and `take_server` remove their options
    request = TestRequest(
        program=own_client.take_client(remaining, servers.take_server(remaining)),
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


def _series_of(given: Mapping[str, Any], *, is_own_raft: bool) -> Series:
    """Read the options of the series. `own-raft` has a fixed first seed, so that its grade is repeatable."""
    first_seed = given["first"]
    if first_seed is None and is_own_raft:
        first_seed = own_raft.FIRST_SEED
    return Series(
        seeds=seeds_from(first_seed, given["repeat"]),
        out=given["out"],
        junit=given["junit"],
        log=guests.logged(given),
        ends_with_simulator=is_own_raft,
        jobs=given["jobs"] or 1,
    )


def _check_options(request: TestRequest, running: str | None) -> None:
    """Raise `UsageError` if the options do not fit together. `running` is the value of --cluster."""
    overrides = request.overrides
    starts_no_local_nodes = request.is_simulated or running or request.on
    if request.bin and starts_no_local_nodes:
        raise UsageError(
            "--bin starts new processes on this machine: leave out --simulated, --cluster and --on"
        )
    if request.program and (starts_no_local_nodes or overrides.engine):
        raise UsageError(
            "--server starts real servers on this machine: leave out --simulated, --cluster, --on"
            " and --engine"
        )
    real_only = (running, overrides.kind, overrides.rate, overrides.concurrency, overrides.engine)
    if request.is_simulated and any(value is not None for value in real_only):
        raise UsageError(
            "--simulated has its own nodes and clients: leave out --cluster, --workload, --rate, --concurrency, --engine"
        )
    if running and overrides.engine:
        raise UsageError("a running cluster keeps its engine: leave out --engine")
    if request.on and (request.is_simulated or running):
        raise UsageError("--on starts real nodes: leave out --simulated and --cluster")


def _name_next_stage(passed: str, command: Sequence[str]) -> None:
    """After a stage of `own-raft` has passed, print the command for the next one."""
    next_stage = own_raft.stage_after(passed)
    if next_stage is None:
        return
    program, *arguments = command
    words = [next_stage, "--bin", program]
    if arguments:
        words += ["--", *arguments]
    note(f"the next stage: raftdeck test {shlex.join(words)}")


def _list(*, as_json: bool) -> int:
    """Print the scenarios that come with raftdeck, and return the exit code."""
    from cluster.testing.chaos.scenario.files import OPTIONAL_STAGES, SCENARIOS, STAGES

    titles = {name: load(name).title for name in names()}
    if as_json:
        print_json({"schema": "raftdeck.scenarios/1", "scenarios": titles})
    else:
        click.echo("\n".join(f"{name:<28} {title}" for name, title in titles.items()))
        note(f"their files: {SCENARIOS}")
        note(f"for your own Raft, with --bin: {', '.join(own_raft.stages_in_order())}")
        note(f"their files: {STAGES}")
        note(f"all of these, and the simulator: {own_raft.TRACK}")
        note(f"optional, and not part of {own_raft.TRACK}: {', '.join(OPTIONAL_STAGES)}")
    return int(Exit.HELD)


def _plans(wanted: Sequence[str], request: TestRequest) -> tuple[list[Plan], dict[str, str]]:
    """Return a plan for each scenario, and the reason for each one that is left out, by name. Raises `CommandError`.

    Only the word `all` leaves out scenarios: those that do not fit the options.
    """
    from cluster.testing.chaos.plan.planning import LeftOutError, plan_test

    if not wanted:  # the options alone describe the test
        return [plan_test(request, note)], {}
    plans = []
    left_out = {}
    for word in wanted:
        if request.bin and os.path.isfile(word) and not word.endswith(".toml"):
            _check_is_scenario(word, request.bin[0])
        for name in names() if word == "all" else [word]:
            named_request = replace(request, scenario=name, is_optional=word == "all")
            try:
                plans.append(plan_test(named_request, note))
            except LeftOutError as error:
                note(f"left out: {error}")
                left_out[error.name] = str(error)
    if not plans:
        raise UsageError("no scenario fits these options")
    return plans, left_out


def _check_is_scenario(word: str, program: str) -> None:
    """Raise `UsageError` if the file `word` is not a scenario, with a hint on how to pass it to the user's program."""
    try:
        load(word)
    except CommandError as error:
        raise UsageError(f"{error}\n{guests.misplaced(program, word, 'a scenario')}") from None
