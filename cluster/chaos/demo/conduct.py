"""Conducts the demo in a `Run`: the tour is its player, and the writer its load.

The headless demo and the one on the dashboard differ only in who decides when the next step begins.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

from cluster.chaos import run
from cluster.chaos.built_in.inspector import BuiltInInspector
from cluster.chaos.built_in.judges import one_leader
from cluster.chaos.demo.judges import judge_demo, verify
from cluster.chaos.demo.report import NodeTotals, Report
from cluster.chaos.demo.tour import Countdown, Tour, load_tour
from cluster.chaos.demo.waves import Waves
from cluster.chaos.evidence import Evidence
from cluster.check.verdict import Verdict
from cluster.client.api import Client
from cluster.load.demo import DemoWriter, Plan
from cluster.local import LocalCluster
from cluster.supervisor.control import MessageFeed
from cluster.system.exits import CommandError, OperationFailedError, UnavailableError
from cluster.view.frames import ClusterFrame
from node.status.metrics import WalSnapshot

CLIENT_TIMEOUT_S: Final = 30.0
DRAIN_TIMEOUT_S: Final = 60.0
"""Maximum wait for the last answers."""
SLOW_WRITE_TIMEOUT_S: Final = 50.0
"""In a slow cluster, each split vote delays the next write by up to 8 s."""
CATCH_UP_TIMEOUT_S: Final = 60.0


class Demo(BuiltInInspector):
    """One demo on a running cluster. Close it at the end.

    A person may cause any fault beside the tour, so crashes and faults without effect are not judged.
    """

    recovery_s = CATCH_UP_TIMEOUT_S
    needs_every_sample = False  # a person may suspend the demo

    def __init__(self, cluster: LocalCluster, plan: Plan, say: Callable[[str], None]) -> None:
        """Connect. Nothing is written yet. `say` gets a line of text about each step."""
        super().__init__(cluster, Evidence(load_tour(cluster.spec.nodes), cluster.spec.seed), say)
        self._open = contextlib.ExitStack()
        self._client = self._open.enter_context(Client(cluster.endpoints(), CLIENT_TIMEOUT_S))
        self.writer = DemoWriter(self._client, plan)
        self.waves = Waves(self._client, cluster.spec.nodes, self.writer.acknowledged)
        """Further load, which a demo on the dashboard starts."""
        self._open.callback(self.waves.finish, 0)
        self._lives: dict[int, dict[tuple[int, int], WalSnapshot]] = {}
        """By node, the last counters of each of its processes. They begin at 0 after a restart."""

    def play(self, seconds: float, countdown: Countdown | None = None) -> Iterator[None]:
        """Start writing, and play the tour in about this time. Yields while it waits."""
        self._run = run.Run(self.cluster, self.evidence, None, inspector=self)
        self._open.enter_context(self._run)
        scenario = self.evidence.scenario.lasting(seconds)
        self._tour = Tour(self.cluster, self.writer, self.tell, scenario, countdown)
        if self.cluster.spec.slow:
            self._tour.write_timeout_s = SLOW_WRITE_TIMEOUT_S
        self.writer.start()
        return self._tour.play()

    def finish(self) -> Report:
        """End the writing and all faults, read everything back, and judge.

        `CommandError`: some puts got no answer (no quorum), or one failed.
        """
        self.tell("writing ends; waiting for the last answers")
        if not (self.writer.finish(DRAIN_TIMEOUT_S) and self.waves.finish(DRAIN_TIMEOUT_S)):
            raise UnavailableError(
                f"puts are unanswered after {DRAIN_TIMEOUT_S:.0f} s; see the logs"
            )
        if self.writer.error is not None:
            raise OperationFailedError(str(self.writer.error))
        elapsed, spec = self.now(), self.cluster.spec
        self._run.finish()
        report = Report(
            plan=self.writer.plan,
            nodes=spec.nodes,
            seconds=elapsed,
            acknowledged=self.writer.acknowledged,
            faults=tuple(self._tour.faults),
            findings=self._findings,
            totals=tuple(self._totals()),
            leaders=dict(self.evidence.leaders),
            data_dir=spec.data_dir,
            checks=[*self.evidence.found, one_leader(self.evidence)],
        )
        with self.cluster.as_step("demo"):
            self.cluster.mark("everything was read back", report.summary)
        return report

    def close(self) -> None:
        """Disconnect. The cluster stays."""
        self._open.close()

    def first_frame(self) -> ClusterFrame:
        """Do not wait for all nodes: a person may have stopped some since the cluster was ready."""
        return self.cluster.frame()

    def see(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        """Keep the counters of each node's log, and the newest sample only if its leaders have changed."""
        self.waves.see(frame)
        samples = self.evidence.samples
        if len(samples) > 1 and samples[-1].leaders == samples[-2].leaders:
            samples.pop()  # a person may pause the tour for days
        for part in frame.nodes:
            if (snapshot := part.snapshot) is not None:
                self._lives.setdefault(part.node, {})[snapshot.pid, snapshot.incarnation] = (
                    snapshot.wal
                )

    def listen(self, feed: MessageFeed) -> None:
        """Do nothing: the report has no diagrams."""

    def explain(self, error: CommandError) -> list[str]:
        """End the demo with the error, because the replicas cannot be read back."""
        raise error

    def check(self, recovery: Verdict) -> None:
        """See `Inspector`."""
        self.tell("reading everything back, through the leader and from every replica")
        acked = self.writer.acknowledged
        self._findings = verify(
            self._client,
            tuple(part.node for part in self.cluster.frame().nodes),
            acked,
            lambda source: self.tell(f"reading everything back, now from {source}"),
        )
        self.evidence.found[:0] = judge_demo(self._findings, acked, self._tour.faults)

    def _totals(self) -> Iterator[NodeTotals]:
        for node, lives in sorted(self._lives.items()):
            logs = lives.values()
            yield NodeTotals(
                node,
                len(logs),
                sum(log.fsyncs for log in logs),
                sum(log.entries for log in logs),
                sum(log.bytes_written for log in logs),
            )
