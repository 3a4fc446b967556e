"""Clusters for somebody's own tests and scripts. The pytest fixture `raftdeck` (`dashboard/public/_plugin.py`) is a `Deck`."""

import contextlib
import logging
import os
import random
import re
import sys
import sysconfig
import traceback
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from cluster.common.arguments import check_integer, check_type
from cluster.common.exits import InconclusiveError, UnsupportedFaultError, UsageError
from cluster.common.files.endpoints import APIS
from cluster.common.text.plain import printable
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.hardware import setting_warnings
from cluster.emulator.knobs.timers import timer_warning, timers_of
from cluster.emulator.local import LocalCluster, set_explorer, set_service_starter
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.external.tracer.outcomes import Model
from cluster.kinds.server.clients.program import ClientArgument, with_client
from cluster.testing.chaos.evidence.record import REPORT, Evidence, new_directory
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.programs import Program, bin_of, in_mirror
from cluster.testing.chaos.plan.request import Overrides, TestRequest
from cluster.testing.chaos.play.inspector import PRELUDE_MS
from cluster.testing.chaos.play.run import Run
from cluster.testing.chaos.report.files import conclude, conclude_after
from cluster.testing.chaos.report.result import RunResult
from cluster.testing.chaos.runner import run_plan
from cluster.testing.chaos.scenario.files import load
from cluster.testing.chaos.workloads.catalog import located
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.crash.alarm import ended_by_alarm
from cluster.testing.crash.plan import (
    TIME_LIMIT_S,
    Check,
    Fault,
    Setup,
    faults_of,
    patterns_of,
    plan_of,
)
from cluster.testing.crash.run import run_crash_test
from cluster.testing.explore.exploration import Exploration
from cluster.testing.kinds.built_in.pool import Borrowed, ClusterPool, can_share
from cluster.testing.kinds.server.settings import take_server
from cluster.testing.service.in_test import ServicesOfTest
from node.config import OWNER
from node.hardware.notation import texts_of
from node.system import cluster_time, forks
from wal import SyncPolicy
from wal.arguments import expand_home
from wal.common.installation import PACKAGES, ROOT

_TEST: Final = "the test"
_OWN_CODE: Final = tuple(f"{ROOT / name}{os.sep}" for name in PACKAGES)
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*m")
"""On a terminal, pytest puts these into the message of a failed assertion."""


class VerdictError(AssertionError):
    """The verdict of a run is not `pass`. `result` has the verdict and the findings."""

    def __init__(self, result: RunResult) -> None:
        super().__init__(str(result))
        self.result = result

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self.result,), vars(self)


@dataclass(slots=True)
class Deck:
    """Starts clusters, checks them, and writes their reports below `out`. Many can run at once."""

    out: Path
    name: str = "test"
    seed: int = 1
    """It decides the selectors `random` and `follower`, and every random choice of a fault."""
    results: list[RunResult] = field(default_factory=list)
    pool: ClusterPool | None = field(default=None, kw_only=True)
    """Keeps the cluster of `shared=True` between tests. The pytest plugin has one for each process."""
    real: bool = field(default=False, kw_only=True)
    """Whether a cluster with etcd's or Kafka's API is the real server, unless the test says `real=False`."""
    watches_disks: bool = field(default=False, kw_only=True)
    """Whether the files of a real server are watched for disk faults, unless `power_loss` says it."""
    _exploration: Exploration | None = field(default=None, init=False, repr=False)
    _repeat: tuple[str, str] = field(default=("", ""), init=False, repr=False)
    """See `serve_pytest` for both."""
    _open: dict[Path, Evidence] = field(default_factory=dict, init=False, repr=False)
    """The runs whose `with` block has not ended."""
    _is_skipped: bool = field(default=False, init=False, repr=False)

    def __post_init__(self) -> None:
        """Raise TypeError for a wrong field."""
        check_type("out", self.out, str | os.PathLike, "a path")
        check_type("name", self.name, str, "a str")
        check_integer("seed", self.seed)

    @forks.ended_by_parent
    @contextlib.contextmanager
    def cluster(
        self,
        nodes: int = 3,
        *,
        workload: str | None = None,
        bin: Program | None = None,
        shared: bool = False,
        real: bool | None = None,
        server: Program | None = None,
        properties: Mapping[str, object] | None = None,
        client: ClientArgument | None = None,
        **settings: Any,
    ) -> Iterator[LocalCluster]:
        """Yield a cluster that is ready. At the end of the block it is healed, checked and stopped.

        A `workload` runs beside the test's own clients. `settings` are `hardware` and the fields of `ClusterSpec`.
        With `bin`, the nodes are that program (docs/how-to/own-node.md).
        With `real`, they are the real etcd or Kafka. `server` names a recipe or an installation, perhaps followed
        by flags, and `properties` are further lines of its configuration (docs/how-to/real-servers.md).
        `network="packets"` gives each server its own address on a packet switch.
        With `client`, your client of that server sends the `workload` (docs/how-to/test-with-a-client.md).
        With `shared`, it is not stopped, but emptied for the next test (docs/how-to/test-your-program.md).
        Raises `VerdictError` if the verdict is not `pass`. An error of the block gets the report's path.
        """
        __tracebackhide__ = True
        self._check_sharing(shared=shared)
        server = self._server([api for api in APIS if settings.get(api)], real, server, bin)
        request = TestRequest(
            program=_real_nodes(server, properties, settings, client, workload),
            bin=bin_of(bin),
            overrides=_take_overrides(nodes, workload, settings),
            settings=settings,
            watches_disks=self.watches_disks,
            block=self.name,
        )
        plan = plan_test(request)
        directory = new_directory(Path(expand_home(self.out)), self.name, self.seed)
        evidence = plan.evidence(self.seed)
        spec, program = _warned(plan.spec(self.seed, directory), evidence), plan.program
        pool = self._pool_for(spec, settings, shared=shared)
        with self._opened(directory, evidence), contextlib.ExitStack() as running:
            cluster = running.enter_context(
                _launched(spec, program, directory)
                if pool is None
                else pool.lend(spec, (nodes, settings | texts_of(spec)), evidence)
            )
            cluster.seeds = random.Random(self.seed)
            prelude_ms = 0 if isinstance(cluster, Borrowed) else PRELUDE_MS
            try:
                run = Run(cluster, evidence, directory, prelude_ms=prelude_ms)
            except InconclusiveError:  # the program needs a call that the tracer refuses
                if bin is None or program is None or "power_loss" in settings:
                    raise
                running.close()
                program = program.watching(files=False)
                cluster = running.enter_context(_launched(spec, program, directory))
                cluster.seeds = random.Random(self.seed)
                run = Run(cluster, evidence, directory)
            try:
                with run, _noting_failure(evidence), ServicesOfTest(cluster, run) as services:
                    self._prepare(cluster, run, services, has_workload=workload is not None)
                    with run.observing():
                        yield cluster
                    run.finish(checks_data=not self._is_repeating)
            except BaseException as error:  # `pytest.fail` raises no Exception
                self._annotate(error, directory)
                raise
            if pool is None:
                running.close()  # a pass deletes the data, so the nodes stop first
            self._demand(conclude(directory))

    def etcd(
        self, nodes: int = 3, *, real: bool | None = None, **settings: Any
    ) -> contextlib.AbstractContextManager[LocalCluster]:
        """As `cluster`, with etcd's API on free ports: see `LocalCluster.etcd_endpoints`."""
        defaults: dict[str, Any] = {"etcd": True, "etcd_port": 0, "wal": SyncPolicy()}
        return self.cluster(nodes, real=real, **defaults | settings)

    def kafka(
        self, nodes: int = 3, *, real: bool | None = None, **settings: Any
    ) -> contextlib.AbstractContextManager[LocalCluster]:
        """As `cluster`, with Kafka's API on free ports: see `LocalCluster.kafka_bootstrap`."""
        defaults: dict[str, Any] = {"kafka": True, "kafka_port": 0, "wal": SyncPolicy()}
        return self.cluster(nodes, real=real, **defaults | settings)

    def play(
        self,
        scenario: str | Path,
        *,
        bin: Program | None = None,
        real: bool | None = None,
        server: Program | None = None,
        client: ClientArgument | None = None,
        workload: str | None = None,
        network: str | None = None,
        hardware: str | None = None,
        open_to: str = OWNER,
    ) -> RunResult:
        """Run a scenario, by its name or file. Raises `VerdictError` if the verdict is not `pass`.

        A `client` of the `server` sends the `workload`. The default is that of the scenario, or else the client's.
        `network` is "proxy" or "packets", and overrides the server's recipe. `hardware` is a preset or a file.
        `open_to` names the other users who may use the cluster's ports.
        """
        __tracebackhide__ = True
        if workload is not None and client is None:
            raise UsageError("workload is for a client; without one, name it in the scenario")
        found = load(scenario, server="" if client is None else "a server")
        server = self._server([api for api in APIS if api == found.workload.api], real, server, bin)
        program = _real_nodes(
            server, None, {"network": network} if network else {}, client, workload
        )
        given = Overrides(kind=located(workload) if workload else None, hardware=hardware)
        request = TestRequest(
            scenario=scenario,
            overrides=given,
            bin=bin_of(bin),
            program=program,
            settings={} if open_to == OWNER else {"open_to": open_to},
        )
        plan = plan_test(request)
        directory = new_directory(Path(expand_home(self.out)), found.name, self.seed)
        return self._demand(run_plan(plan, self.seed, directory))

    def crash_test(
        self,
        command: str | Sequence[str | os.PathLike[str]],
        *,
        check: Check | None = None,
        setup: Setup | None = None,
        faults: Fault | Sequence[Fault] = "powercut",
        disposable: str | Sequence[str] = (),
        model: Model = "strict",
        time_limit_s: float = TIME_LIMIT_S,
    ) -> RunResult:
        """As the function `crash_test`, with this deck's seed and directory."""
        __tracebackhide__ = True
        plan = plan_of(command, check, setup, model, time_limit_s)
        plan = replace(plan, faults=faults_of(faults), disposable=patterns_of(disposable))
        with ended_by_alarm():
            result = run_crash_test(plan, self.seed, Path(expand_home(self.out)))
        return self._demand(result)

    def _prepare(
        self, cluster: LocalCluster, run: Run, services: ServicesOfTest, *, has_workload: bool
    ) -> None:
        run.evidence.repeat_in, run.evidence.repeat = self._repeat
        set_service_starter(cluster, services.block)
        if self._exploration is not None:
            set_explorer(cluster, partial(self._exploration.block, cluster, run, services.runner))
        if has_workload:
            run.start_workload().await_writes()

    @property
    def _is_repeating(self) -> bool:
        return self._exploration is not None and self._exploration.is_repeating

    def _check_sharing(self, *, shared: bool) -> None:
        if shared and self.pool is None:
            raise UsageError("shared=True needs the pytest fixture `raftdeck`; leave it out here")

    def _pool_for(
        self, spec: ClusterSpec, settings: Mapping[str, Any], *, shared: bool
    ) -> ClusterPool | None:
        """Return the pool that lends this cluster; None if the block gets a cluster of its own."""
        if (shared or self._is_repeating) and can_share(spec) and "data_dir" not in settings:
            return self.pool
        if self.pool is not None:
            self.pool.close()  # its idle cluster may have the same name or ports
        return None

    def _server(
        self, apis: Sequence[str], real: bool | None, server: Program | None, bin: Program | None
    ) -> Program | None:
        """Return the real server that a test gets, if any."""
        if server is not None and (bin is not None or real is False):
            raise UsageError("server names a real server, so leave out bin and real=False")
        if real and bin is not None:
            raise UsageError("real=True runs a real server, so leave out bin")
        if server is not None or not (self.real and apis and not bin if real is None else real):
            return server
        if len(apis) > 1:
            raise UnsupportedFaultError("no real server has the APIs of both etcd and Kafka")
        if not apis:
            raise UsageError('real=True needs an API: use .etcd() or .kafka(), or server="etcd"')
        return apis[0]

    @contextlib.contextmanager
    def _opened(self, directory: Path, evidence: Evidence) -> Iterator[None]:
        """Let `note_failure` reach a run. Its caller has reported that error, so it is not raised again."""
        __tracebackhide__ = True
        self._open[directory] = evidence
        try:
            yield
        except VerdictError as error:
            result = error.result
            is_excused = self._is_skipped and result.verdict is Verdict.UNKNOWN
            is_excused |= all(x.topic is Topic.TEST for x in self._problems_of(result))
            if result.directory != directory or not is_excused:
                raise
        finally:
            del self._open[directory]

    def _annotate(self, error: BaseException, directory: Path) -> None:
        """Judge a run whose block has raised an error, and add the notes and the report's path to that error."""
        self.results.append(conclude_after(error, directory))
        for note in self.results[-1].notes:
            error.add_note(f"raftdeck: {note}")
        error.add_note(f"raftdeck: seed {self.seed}, report: {directory / REPORT}")
        evidence = self.results[-1].evidence
        if evidence.repeat and not evidence.exploration:  # that has its own line
            error.add_note(f"raftdeck: repeat: {evidence.repeat}")

    def _problems_of(self, result: RunResult) -> list[Finding]:
        return self._exploration.problems_of(result) if self._exploration else result.problems

    def _demand(self, result: RunResult) -> RunResult:
        __tracebackhide__ = True
        self.results.append(result)
        is_excused = self._exploration is not None and not self._problems_of(result)
        if result.verdict is not Verdict.PASS and not is_excused:
            raise VerdictError(result)
        return result


def crash_test(
    command: str | Sequence[str | os.PathLike[str]],
    *,
    check: Check | None = None,
    setup: Setup | None = None,
    faults: Fault | Sequence[Fault] = "powercut",
    disposable: str | Sequence[str] = (),
    model: Model = "strict",
    time_limit_s: float = TIME_LIMIT_S,
    seed: int | None = None,
    out: str | os.PathLike[str] = "raftdeck-runs",
) -> RunResult:
    """Try disk faults at every operation of a program, as `raftdeck crash-test` does (docs/how-to/crash-test.md).

    `command` is a list of words, or a line of the shell. `setup` and `check` are lines of the shell, or functions:
    `setup(directory)` and `check(directory, printed)`. A check with a third parameter `exit_code` gets the program's,
    or None after a power cut. Without a check, each file of the setup must have its complete old or new content.
    `faults` is "powercut", "full" or "error", or a list of them. The report is written below `out`.
    `disposable` has glob patterns for the files that may be lost, such as caches.
    Raises `VerdictError` if the verdict is not `pass`, `UsageError` if the check fails without a fault, and
    `UnsupportedFaultError` on a system that cannot watch a program's disk.
    """
    __tracebackhide__ = True
    seed = random.SystemRandom().randrange(1_000_000) if seed is None else seed
    return Deck(Path(out), seed=seed).crash_test(
        command,
        check=check,
        setup=setup,
        faults=faults,
        disposable=disposable,
        model=model,
        time_limit_s=time_limit_s,
    )


@contextlib.contextmanager
def _launched(
    spec: ClusterSpec, program: NodeProgram | None, directory: Path
) -> Iterator[LocalCluster]:
    with in_mirror(program, spec, directory) as own, LocalCluster.launch(spec, own) as cluster:
        yield cluster


def _take_overrides(nodes: int, workload: str | None, settings: dict[str, Any]) -> Overrides:
    """The hardware moves from `settings` into the scenario, so that the judges and the report know it."""
    hardware = {name: settings.pop(name) for name in sorted(OF_HARDWARE & settings.keys())}
    return Overrides(nodes=nodes, kind=located(workload) if workload else None, **hardware)


def _warned(spec: ClusterSpec, evidence: Evidence) -> ClusterSpec:
    """Warn the caller of `Deck.cluster` of settings that have no effect, cannot work, or may be mistakes.

    The two Python warnings are as old as their settings. Any further one would fail a test under `-W error`.
    """
    if not spec.server:
        for idle in spec.idle_settings():
            warnings.warn(f"raftdeck: {idle}", stacklevel=4)
    if spec.keeps_timers and (too_short := timer_warning(timers_of(spec), spec.hardware)):
        warnings.warn(f"raftdeck: {too_short}", stacklevel=4)
    for advice in setting_warnings(spec):
        logging.getLogger(__name__).warning("warning: %s", advice)
        evidence.notes.append(f"warning: {advice}")
    return spec


def _real_nodes(
    server: Program | None,
    properties: Mapping[str, object] | None,
    settings: dict[str, Any],
    client: ClientArgument | None,
    workload: str | None,
) -> NodeProgram | None:
    """Return the real server of a test, with its client. See `take_server` for `settings`."""
    check_type("workload", workload, str | None, "a str")
    if server is None and properties:
        raise UsageError("properties are for a real server; add real=True, or name a server")
    if server is None and "network" in settings:
        raise UsageError("network is for a real server; add real=True, or name a server")
    program = None if server is None else take_server(server, properties, settings)
    return program if client is None else with_client(program, client, located(workload or ""))


def serve_pytest(deck: Deck, directory: Path, repeat: str, exploration: Exploration) -> None:
    """Give a deck the line that repeats its test in `directory`, and the state of `explore` in that test."""
    deck._repeat, deck._exploration = (str(directory), repeat), exploration


def note_failure(deck: Deck, error: BaseException) -> None:
    """Fail the open runs. A `with` block in a pytest fixture does not see the error of the test."""
    for evidence in list(deck._open.values()):
        evidence.found.append(_failure(error, evidence))


def note_skip(deck: Deck) -> None:
    """Let the open runs end as `unknown`: the test was skipped before its faults could strike."""
    deck._is_skipped = True


def cluster_has_passed(result: RunResult) -> bool:
    """Tell whether all checks have held, apart from the user's test."""
    return all(one.topic is Topic.TEST for one in result.problems)


def cause_of(error: BaseException) -> str:
    """Return the first line of a test's error, after the place in the user's code."""
    return ": ".join([*_place_of(error)[:1], _text_of(error).partition("\n")[0]])


def _text_of(error: BaseException) -> str:
    return printable(_COLOUR.sub("", f"{type(error).__name__}: {error}"), keep="\n\t")


def _place_of(error: BaseException) -> list[str]:
    """Return the file and the text of the last line of the user's code that an error has passed."""
    others = sysconfig.get_path("stdlib"), sysconfig.get_path("purelib"), "<", *_OWN_CODE
    own = [
        x for x in traceback.extract_tb(error.__traceback__) if not x.filename.startswith(others)
    ]
    lines = [
        y for x in own[-1:] for y in (f"{os.path.relpath(x.filename)}:{x.lineno}", x.line) if y
    ]
    return [*map(printable, lines)]


def _failure(error: BaseException, evidence: Evidence) -> Finding:
    """Return the finding on a test's error, with its time and place."""
    finding = Finding(_TEST, Verdict.FAIL, _text_of(error), _place_of(error), topic=Topic.TEST)
    return finding.with_facts(at_s=evidence.at(cluster_time.unix_ms()))


@contextlib.contextmanager
def _noting_failure(evidence: Evidence) -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        pytest = sys.modules.get("pytest")  # its `fail` and `raises` raise no Exception
        if isinstance(error, Exception) or (pytest and isinstance(error, pytest.fail.Exception)):
            evidence.found.append(_failure(error, evidence))
        raise
