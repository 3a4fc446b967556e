"""The checks of real servers. raftdeck sees only their answers, their roles and their connections."""

import heapq
import math
import time
from functools import cached_property
from typing import override

from cluster.common.exits import CommandError, WaitTimeoutError
from cluster.emulator.local import LocalCluster, node_error
from cluster.emulator.spec import require_kafka_client
from cluster.emulator.status import kafka
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.servers import title_of, why_not_ready
from cluster.emulator.status.states import ProcessState
from cluster.kinds.server.cut_off import restart_notes
from cluster.kinds.server.starting import STATUS_S
from cluster.testing.chaos.judge.judges import certain_failure
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.etcd_transport import GatewayTransport
from cluster.testing.chaos.play.inspector import RECOVERY_S, Inspector
from cluster.testing.chaos.play.player import Player, heal_all
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.replicas import NAME as REPLICAS
from cluster.testing.kinds.server.log_warnings import LogWarnings
from cluster.testing.kinds.server.queries import declared_versions
from cluster.testing.kinds.server.replicas import compare_replicas
from cluster.testing.kinds.server.split_brain import Overlaps
from node.system.backoff import backoff_s
from wal.common.system import clock


class ServerInspector(Inspector):
    """See `Inspector`."""

    _healed_ns = 0
    """Only a check that began after this time shows that a server has come back."""

    @property
    def _timeout_s(self) -> float:
        return RECOVERY_S + self.cluster.spec.start_timeout_ms / 1000

    @cached_property
    def _overlaps(self) -> Overlaps:
        return Overlaps("".join(self.cluster.spec.apis))

    @cached_property
    def _warnings(self) -> LogWarnings:
        return LogWarnings()

    @override
    def begin(self) -> None:
        """See `Inspector`."""
        evidence = self.evidence
        self.resources.callback(lambda: evidence.notes.extend(restart_notes(evidence.events)))
        self.resources.callback(self._add_warnings)

    def _add_warnings(self) -> None:
        """Only at the end, because the run asks the supervisor for what follows its last event."""
        events = self.evidence.events
        events[:] = heapq.merge(events, self._warnings.events, key=lambda event: event.unix_ms)

    @override
    def see(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        """See `Inspector`."""
        self._overlaps.see(frame, clock.monotonic_ns())
        for part in frame.nodes:
            log = cluster.spec.node_dir(part.node) / "node.log"
            self._warnings.read(part.node, frame.names(part.node), log, frame.unix_ms)
        self.note_waiting(cluster, frame)
        self.note_arrivals(part.node for part in frame.nodes)

    @override
    def first_frame(self) -> ClusterFrame:
        """See `Inspector`."""
        self.cluster.wait_ready(self._timeout_s)
        frame = self._await_all()
        self.evidence.system = title_of(frame)
        try:
            if versions := declared_versions(self.cluster):
                self.evidence.system = f"{frame.server} {', '.join(versions)}"
        except ValueError as error:
            self.evidence.notes.append(f"[version] has failed: {error}")
        self.evidence.actions = [one.name for one in frame.declared if one.is_action]
        return frame

    @override
    def connect(self) -> Transport:
        """See `Inspector`."""
        if self.cluster.spec.kafka:
            require_kafka_client("a workload with Kafka's API")
            from cluster.testing.chaos.play.kafka_client import KafkaTransport

            return KafkaTransport(self.cluster)
        addresses = self.cluster.server_endpoints().values()
        return GatewayTransport(
            [int(x.rpartition(":")[2]) for x in addresses],
            answer_s=self.evidence.scenario.answer_s,
            expensive_percent=self.evidence.scenario.workload.expensive_percent,
            roaming=self.evidence.scenario.workload.roaming,
        )

    @override
    def player(self) -> Player:
        """Wait for writes that a fault could lose. The first transactions of a new Kafka take seconds."""
        player = super().player()
        player.look_s = STATUS_S
        if self.cluster.spec.apis == ["etcd"] and not self.cluster.spec.parts:
            player.compare = self._compare
        if self.clients is not None:
            self.clients.await_writes()
            player.count_from_now()
        return player

    @override
    def has_failed(self) -> bool:
        """See `Inspector`. The evidence may have a crash before it has the fault that explains it."""
        if certain_failure(self.evidence) is None:
            return False
        self.evidence.take(self.cluster.faults(self.evidence.began_unix_ms))
        return certain_failure(self.evidence) is not None

    @override
    def ends_steps(self) -> bool:
        """See `Inspector`. After a missing write, only the final checks tell a loss from a diverged replica."""
        return bool(self.clients and self.clients.has_missed_write) or self.has_failed()

    @override
    def recover(self) -> str:
        """See `Inspector`."""
        began = self.now()
        heal_all(self.cluster)
        self._healed_ns = clock.monotonic_ns()
        retry_s = self._backoff_s()
        retried_s = self.now() + retry_s
        frame = self._await_all(retry_s)
        state = "replicas were in sync" if self.cluster.spec.kafka else "nodes were ready"
        text = f"all {state} after the faults; the run waited {self.now() - began:.1f} s for that"
        if (left_s := retried_s - self.now()) > 0:
            time.sleep(left_s)  # nodes that cannot hear each other yet must not seem to disagree
        if retry_s >= 1:
            text += f"; TCP's last retransmission came {retry_s:.1f} s after them"
        if any(part.server and part.server.is_only_knocked for part in frame.nodes):
            text += "; without a question in [ready], that means only an open port"
        if once := [x.node for x in frame.nodes if x.server and x.server.has_held_once]:
            self.evidence.notes.append(
                f"[ready] held only once after the start of {frame.names.join(once)}, so it is not a"
                " test of health; ask there for what a working server always says, and use [[init]] for the rest"
            )
        return text

    @override
    def explain(self, error: CommandError) -> list[str]:
        """See `Inspector`."""
        frame = self.cluster.frame()
        lines = [problem] if (problem := self._problem(frame)) else []
        is_failing = any(x.server and x.server.is_failing for x in frame.nodes)
        if is_failing and not (self.evidence.faults or self.cluster.spec.apis):
            lines.append(
                "[ready] is asked for as long as the server runs; if it holds only for a while after"
                " the start, move it to [[init]]"
            )
        return lines

    @override
    def check(self, recovery: Verdict) -> None:
        """Judge the claims to lead, and compare the replicas."""
        self._overlaps.judge_terms(self.evidence)
        self._overlaps.judge(self.evidence)
        if all(one.judge != REPLICAS for one in self.evidence.found):
            self.evidence.found += self._compare(recovery)

    def _compare(self, recovery: Verdict = Verdict.PASS) -> list[Finding]:
        self.asking_ns = (first_ns := clock.monotonic_ns(), math.inf)
        found = [*compare_replicas(self.cluster, self.evidence, recovery)]
        self.asking_ns = first_ns, clock.monotonic_ns()
        return found

    def _backoff_s(self) -> float:
        """Return how much longer the kernel lets the faults of the switch last."""
        if not self.cluster.spec.kind.has_switch:
            return 0.0
        return backoff_s(x.process.pid for x in self.cluster.frame().nodes if x.process.pid)

    def _await_all(self, extra_s: float = 0.0) -> ClusterFrame:
        def is_whole(frame: ClusterFrame) -> bool:
            for part in frame.nodes:
                if part.process.state is ProcessState.CRASHED:
                    raise node_error(part, names=frame.names)
            return not self._problem(frame)

        try:
            return self.cluster.wait_for(
                is_whole, self._timeout_s + extra_s, "not all nodes are ready"
            )
        except WaitTimeoutError as error:
            if problem := self._problem(self.cluster.frame()):
                raise WaitTimeoutError(f"{error}: {problem}") from None
            raise

    def _problem(self, frame: ClusterFrame) -> str:
        if waiting := why_not_ready(frame):
            return waiting[1]
        for part in frame.nodes:
            if part.server and part.process.state.alive and part.server.ready_ns < self._healed_ns:
                return f"{frame.names(part.node)} has not answered since the faults ended"
        is_behind = self.cluster.spec.kafka and not kafka.is_replicated(frame)
        return kafka.summary(frame) if is_behind else ""
