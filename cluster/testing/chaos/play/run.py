"""One test on real processes: watch a cluster, heal it, and write the evidence.

`play` plays the steps of a scenario in a `Run`. A user's test causes its own faults instead.
"""

import contextlib
import os
import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final, override

import psutil

from cluster.common.closing import Closing, close_before_exit
from cluster.common.exits import CommandError
from cluster.common.files.arrivals import (
    DIRECT,
    FRESH_RECORDS,
    OBSERVED_FILE,
    QUEUED,
    SMALL_TALK,
    open_arrivals,
)
from cluster.common.files.own_client import CLIENT_LOGS
from cluster.common.files.requests import RequestRecord
from cluster.common.names import NUMBERED
from cluster.emulator.local import LocalCluster, observe_clients
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.control import LateSupervisorError, MessageFeed
from cluster.testing.chaos.evidence.exposure import ENDING, Exposure, has_sides, nemesis_of
from cluster.testing.chaos.evidence.record import HISTORY, Evidence, Scope
from cluster.testing.chaos.plan.by_kind import setup_for
from cluster.testing.chaos.play.clients import Clients
from cluster.testing.chaos.play.extra_faults import ExtraFaults
from cluster.testing.chaos.play.inspector import PRELUDE_MS, RECOVERY_S, TICK_S, Inspector
from cluster.testing.chaos.play.player import heal_all
from cluster.testing.chaos.play.silent_nodes import RefusalWatcher
from cluster.testing.chaos.workloads.catalog import is_file
from cluster.testing.check.finding import Finding, Topic, Verdict
from cluster.testing.profile_lookup import load_profile
from node.config import BADGER
from node.system import cluster_time
from node.system.family import children_of
from wal.common.system.clock import monotonic_ns

LAST_STEP: Final = "final checks"
"""What the events name as the cause when a run heals and restarts nodes at its end."""
POWER_CUT_DELAY_S_MAX: Final = 3.0
"""How long the end waits for a fault that has not struck yet."""


def play(run: Run, inspector: Inspector) -> None:
    """Play the steps beside the workload, and finish the run."""
    cluster, evidence = inspector.cluster, inspector.evidence
    scenario = evidence.scenario
    has_faults = bool(scenario.faults or scenario.nemesis.faults)
    clients = None if scenario.cluster.hold else run.start_workload(expects_faults=has_faults)
    is_cut_short = False
    with cluster.as_step(scenario.name[:60]):
        for _ in _all_steps(run, inspector):
            if clients is not None and clients.is_broken:
                break
            if is_cut_short := inspector.ends_steps():
                run.leave_out("the remaining steps")
                break
            time.sleep(TICK_S)
        if scenario.tunes and cluster.tune().load:
            cluster.tune(load=False)  # followers with slow syncs could never catch up with it
    ending = "All faults end" if evidence.faults else "The time is over"
    if clients is not None and clients.is_broken:
        ending = "The clients cannot go on"
    if is_cut_short:
        ending = "The failure is certain"
    inspector.say(f"{ending}. The last requests and the checks follow.")
    if clients is None:
        with cluster.as_step(LAST_STEP):
            heal_all(cluster)
        run.start_workload().await_writes()
    run.finish()


def _all_steps(run: Run, inspector: Inspector) -> Iterator[None]:
    player = inspector.player()
    yield from player.play()
    scenario = inspector.evidence.scenario
    if inspector.clients is not None and (scenario.nemesis.faults or scenario.mix):
        inspector.refresh()
        faults = partial(inspector.cluster.faults, inspector.evidence.began_unix_ms)
        clients = inspector.clients
        hold = clients.scheduler.held if clients.has_steady_readers else None
        yield from ExtraFaults(player, clients.attempts, faults, run.calm, hold=hold).play()


class Run(Closing):
    """Watches a cluster from a thread of its own. `close` writes the evidence, however the run ended."""

    def __init__(
        self,
        cluster: LocalCluster,
        evidence: Evidence,
        directory: Path | None,
        *,
        prelude_ms: int = PRELUDE_MS,
        inspector: Inspector | None = None,
    ) -> None:
        """Wait until the cluster is ready, and begin. Without a directory it writes no file. Raises `CommandError`."""
        if inspector is None:
            of_kind = load_profile(evidence.scenario.kind).inspector
            inspector = of_kind(cluster, evidence, prelude_ms=prelude_ms)
        self._inspector = inspector
        self._cluster = cluster
        self._evidence = evidence
        self.directory = directory
        self._scope = evidence.scope = Scope()
        evidence.relaxed = cluster.spec.relaxed_settings()
        self.record: RequestRecord | None = None
        """The gateways keep it from `observing` to the end of the user's program."""
        self._history = directory / HISTORY if directory else Path(os.devnull)
        frame = inspector.first_frame()
        self._is_finished = self._is_cut_short = self._is_observing = False
        self._event = max((event.sequence for event in frame.events), default=0)
        self._looked_ms = frame.unix_ms
        # Both origins are the same instant, so that operations and messages are drawn in their order.
        evidence.began_unix_ms, rest_ns = divmod(cluster_time.unix_ns(), 1_000_000)
        inspector.began_ns = monotonic_ns() - rest_ns
        self._look(cluster)
        self._stopping = threading.Event()
        self._open = contextlib.ExitStack()
        if directory is not None:
            self._open.callback(self._save, directory)
        self._open.enter_context(inspector.resources)
        inspector.begin()
        self._watching = self._open.enter_context(ThreadPoolExecutor(1)).submit(self._watch)
        self._open.callback(self._stopping.set)
        close_before_exit(self)

    @property
    def evidence(self) -> Evidence:
        """What the run has gathered so far."""
        return self._evidence

    def now(self) -> float:
        """Return the seconds since the run began."""
        return self._inspector.now()

    def start_workload(self, *, expects_faults: bool = True) -> Clients:
        """Run the workload of the scenario until `finish`. Raises `CommandError`."""
        inspector = self._inspector
        stream = self._open.enter_context(self._history.open("w", 1, encoding="utf-8"))
        transport = self._open.enter_context(inspector.connect())
        clients = Clients(self._evidence, transport, stream, inspector.began_ns)
        inspector.clients = self._open.enter_context(clients)
        if problem := clients.start(self._cluster.frame(), expects_faults=expects_faults):
            inspector.say(problem)
            self._evidence.found.append(
                Finding("set-up", Verdict.FAIL, problem, topic=Topic.SERVICE)
            )
        return clients

    @contextlib.contextmanager
    def observing(self) -> Iterator[None]:
        """Observe the requests of a user's program, so that the verdict demands that they meet the faults.

        That needs the API of etcd or Kafka, or a command beside a real server. Other tests of a server judge the server
        itself, as does a recipe with parts or with a limit for split brains.
        """
        cluster, spec, is_command = (
            self._cluster,
            self._cluster.spec,
            self._evidence.client is not None,
        )
        parts = cluster.frame().parts if spec.server else ()
        is_among_nodes = parts[1:] or any(x.overlap_s is not None for x in parts)
        if spec.apis and not spec.server:
            self.record = RequestRecord(cluster.run_dir, self._inspector.began_ns)
        if is_among_nodes or self._evidence.model or not (spec.apis or is_command):
            yield
            return
        (mark := cluster.run_dir / OBSERVED_FILE).touch()
        # A shared cluster has had the records of another program.
        open_arrivals(cluster.run_dir)[FRESH_RECORDS] = 0
        observe_clients(cluster, is_on=not is_command)
        self._is_observing = True
        try:
            with RefusalWatcher(cluster, self._note_refusals).watching():
                yield
        finally:
            self._is_observing = False
            observe_clients(cluster, is_on=False)
            mark.unlink(missing_ok=True)
        self._note_requests(cluster, cluster.frame())
        self._scope.observed_s = round(self.now() + 0.001, 3)

    def calm(self) -> bool:
        """End all faults while the workload goes on. Tell whether the nodes have recovered."""
        self._await_strikes()
        try:
            heal_all(self._cluster)
            self._cluster.wait_ready(RECOVERY_S)
        except LateSupervisorError:
            raise
        except CommandError:
            return False  # `finish` meets the same problem, and reports it
        return True

    def leave_out(self, what: str) -> None:
        """Note what the run skips because its failure is certain."""
        self._evidence.notes.append(f"not checked: {what}, because the run had failed")
        self._is_cut_short = True

    def finish(self, *, checks_data: bool = True) -> None:
        """End all faults and the workload, and make the checks that need the cluster, such as of its data."""
        with self._cluster.as_step(LAST_STEP):
            self._finish(checks_data=checks_data)

    def _take_requests(self) -> None:
        record, self.record = self.record, None
        if record is not None:
            record.stop()
            self._evidence.requests, self._evidence.request_cuts = record.read(), record.cuts

    def _finish(self, *, checks_data: bool) -> None:
        self._take_requests()
        if not self._inspector.has_failed():
            self._await_strikes()
        recovery = self._recover()
        if recovery.verdict is not Verdict.UNKNOWN:
            self._evidence.found.append(recovery)
        if recovery.verdict is Verdict.PASS:
            self._evidence.take(self._cluster.faults(self._evidence.began_unix_ms))
            self._scope.healed_s = self.now()
        if (clients := self._inspector.clients) is not None:
            clients.scheduler.see(self._cluster.frame())
            clients.finish(self._inspector.say, has_failed=self._inspector.has_failed)
            if kinds := self._total_crashes(clients):
                clients.read_across(partial(self._crash_again, kinds))
        if checks_data:
            self._inspector.check(recovery.verdict)
        self._stopping.set()
        self._watching.result()
        # A run that was cut short must not pass if later evidence has excused its failure.
        self._is_finished = not self._is_cut_short or self._inspector.ends_steps()

    @override
    def close(self) -> None:
        """End the threads, and write the evidence. The cluster keeps running."""
        self._open.close()

    # --- watching -----------------------------------------------------------------------

    def _watch(self) -> None:
        run_dir = self._cluster.run_dir
        with LocalCluster(run_dir) as own, MessageFeed(run_dir) as feed:
            is_over = False
            while not is_over:
                is_over = self._stopping.wait(self._inspector.sample_s)
                try:
                    self._look(own)
                    self._inspector.listen(feed)
                except LateSupervisorError:
                    if self._inspector.needs_every_sample:
                        raise

    def _look(self, cluster: LocalCluster) -> None:
        evidence, frame = self._evidence, cluster.frame()
        sample = evidence.sample(frame)
        processes = {NUMBERED(part.node): part.process for part in frame.nodes if part.fresh}
        pids = {name: process.pid for name, process in processes.items() if not process.host}
        setup = setup_for(frame.kind)
        if not setup.measures_processes:
            pids = {}
        for name, truth in processes.items():
            if name not in pids and truth.rss_bytes:  # the supervisor adds up a server's processes
                sample.memory_mb[name] = round(truth.rss_bytes / 1e6, 1)
        for name, pid in (pids | {"supervisor": cluster.supervisor_pid}).items():
            with contextlib.suppress(psutil.Error):  # it has just ended
                process = psutil.Process(pid)
                members = [process]
                if name in pids and setup.wraps_program:
                    members = children_of(process.pid)
                elif name in pids and cluster.spec.engine == BADGER:
                    members += children_of(process.pid)
                if members:
                    rss_bytes = sum(x.memory_info().rss for x in members)
                    sample.descriptors[name] = max(x.num_fds() for x in members)
                    sample.memory_mb[name] = round(rss_bytes / 1e6, 1)
        evidence.events += cluster.events(self._event)
        self._event = evidence.events[-1].sequence if evidence.events else self._event
        evidence.take(cluster.faults(self._looked_ms))
        self._looked_ms = frame.unix_ms
        if self._inspector.clients is not None:
            self._inspector.clients.scheduler.see(frame)
        self._inspector.see(cluster, frame)
        if self._is_observing:
            self._note_requests(cluster, frame)

    def _note_refusals(self, nodes: set[int]) -> None:
        """Also look at the requests, because a fault can begin and end between two samples."""
        for node in nodes:
            self._scope.refusals.setdefault(node, []).append(round(self.now(), 3))
        self._inspector.note_arrivals(list(self._scope.arrivals))

    def _note_requests(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        self._inspector.note_waiting(cluster, frame)
        nodes = [part.node for part in frame.nodes]
        self._inspector.note_arrivals([SMALL_TALK, DIRECT, QUEUED, *nodes])

    def _save(self, directory: Path) -> None:
        evidence = self._evidence
        self._take_requests()
        evidence.seconds = evidence.seconds or self._inspector.now()
        if not self._is_finished:
            evidence.found.append(
                Finding(
                    "complete", Verdict.UNKNOWN, "the run was ended early", topic=Topic.EARLY_END
                )
            )
        evidence.save(directory)
        data_dir, logs = self._cluster.spec.data_dir, directory / "logs"
        logs.mkdir(exist_ok=True)
        for path in data_dir.glob("n[1-9]*/node.log"):
            with contextlib.suppress(FileNotFoundError):  # a fault of files moves it
                shutil.copyfile(path, logs / f"{path.parent.name}.log")
        for path in data_dir.glob(f"{CLIENT_LOGS}/*.log"):
            shutil.copyfile(path, logs / path.name)
        shutil.copyfile(data_dir / "supervisor.log", logs / "supervisor.log")

    # --- the end ------------------------------------------------------------------------

    def _await_strikes(self) -> None:
        """Give the standing faults a little time to strike, and to meet requests."""
        clients = self._inspector.clients

        def have_struck(frame: ClusterFrame) -> bool:
            if not all(one.strikes for one in frame.faults):
                return False
            splits = [x for x in frame.faults if has_sides(x) and x.ended_unix_ms is None]
            if not splits or clients is None or clients.scheduler.is_stopped:
                return True
            exposure = Exposure(self._evidence, clients.attempts())
            return not self._evidence.model or all(map(exposure.is_asked, splits))

        with contextlib.suppress(CommandError):  # the judges name a fault without effect
            self._cluster.wait_for(have_struck, POWER_CUT_DELAY_S_MAX)

    def _total_crashes(self, clients: Clients) -> set[str]:
        """Return the kinds of fault that ended all nodes at once, if a user's workload may need another one."""
        evidence, scenario = self._evidence, self._evidence.scenario
        is_open = all(one.verdict is Verdict.PASS for one in evidence.found)
        if (
            not (is_open and is_file(scenario.workload.kind))
            or scenario.invariants.elections_max is not None
        ):
            return set()
        exposure, nodes = Exposure(evidence, clients.attempts()), len(self._cluster.frame().nodes)
        total = [one for one in [*evidence.faults.values()] if len(one.nodes) >= nodes]
        return {nemesis_of(one) for one in total if exposure.is_seen(one)}.intersection(ENDING)

    def _crash_again(self, kinds: set[str]) -> bool:
        """End all nodes, and start them. Tell whether they have recovered."""
        cluster, evidence = self._cluster, self._evidence
        self._inspector.say("All nodes crash once more, and then the last reads are repeated.")
        (cluster.disk.powercut if "powercut" in kinds else cluster.node.kill)("all")
        seconds, recovery = evidence.seconds, self._recover()
        evidence.seconds, evidence.notes[:] = seconds, dict.fromkeys(evidence.notes)
        if recovery.verdict is not Verdict.PASS:
            evidence.found[:] = [
                recovery if x.judge == recovery.judge else x for x in evidence.found
            ]
        return recovery.verdict is Verdict.PASS

    def _recover(self) -> Finding:
        try:
            if self._inspector.has_failed():
                heal_all(self._cluster)  # this shows whether a crashed node can start again
                self.leave_out("the recovery")
                return Finding("recovery", Verdict.UNKNOWN, "not checked")
            return Finding("recovery", Verdict.PASS, self._inspector.recover())
        except LateSupervisorError:
            raise
        except CommandError as error:
            lines = self._inspector.explain(error)
            return Finding(
                "recovery", Verdict.FAIL, f"after the faults: {error}", lines, topic=Topic.RECOVERY
            )
