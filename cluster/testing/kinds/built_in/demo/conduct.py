"""Plays the demo's scenario in a `Run`, and lets the scenarios' judge conclude it.

The headless demo and the one on the dashboard differ only in who decides when the next step begins.
"""

import contextlib
import secrets
from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from cluster.client.api import Client
from cluster.common.exits import OperationFailedError, UnavailableError
from cluster.common.files.paths import DEMO_RUN_DIR
from cluster.common.scenario_terms import SECONDS_MAX
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.evidence.record import REPORT, Evidence
from cluster.testing.chaos.play import run
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.report.result import RunResult, judge_evidence
from cluster.testing.chaos.scenario.script import ScenarioCluster
from cluster.testing.check.budget import Budget
from cluster.testing.kinds.built_in.demo.inspector import DemoInspector
from cluster.testing.kinds.built_in.demo.summary import DemoSummary
from cluster.testing.kinds.built_in.demo.tour import Countdown, TourPlayer, check_steps, load_tour
from cluster.testing.kinds.built_in.demo.waves import Waves
from cluster.testing.load.demo import DemoPlan, DemoWriter

CLIENT_TIMEOUT_S: Final = 30.0
DRAIN_TIMEOUT_S: Final = 60.0
"""Maximum wait for the last answers."""
SLOW_WRITE_TIMEOUT_S: Final = 50.0
"""In a slow cluster, each split vote delays the next write by up to 8 s."""


class Demo:
    """One demo on a running cluster. Close it at the end."""

    def __init__(self, cluster: LocalCluster, plan: DemoPlan, say: Callable[[str], None]) -> None:
        """Connect. Nothing is written yet. `say` gets a line of text about each step."""
        nodes = cluster.spec.nodes
        tour = load_tour(nodes, slow=cluster.spec.slow)
        scenario = replace(tour, name="demo", cluster=ScenarioCluster(nodes))
        self.cluster = cluster
        self.evidence = Evidence(scenario, secrets.randbits(32), is_attended=True)
        self._open = contextlib.ExitStack()
        client = self._open.enter_context(Client(cluster.endpoints(), CLIENT_TIMEOUT_S))
        self.writer = DemoWriter(client, plan)
        acked = self.writer.acknowledged
        self.waves = Waves(client, nodes, acked)
        """Further load, which a demo on the dashboard starts."""
        self._open.callback(self.waves.finish, 0)
        self.inspector = DemoInspector(
            cluster, self.evidence, say, client=client, acknowledged=acked, waves=self.waves
        )

    def play(self, seconds: float, countdown: Countdown | None = None) -> Iterator[None]:
        """Start writing, and play the tour in about this time, at least 1 s. Yields while it waits."""
        cluster, evidence = self.cluster, self.evidence
        evidence.scenario = scenario = evidence.scenario.lasting(max(1, seconds))
        self._run = run.Run(cluster, evidence, None, inspector=self.inspector)
        self._open.enter_context(self._run)
        self._player = TourPlayer(
            cluster, self.writer, self.inspector.tell, scenario, countdown, evidence=evidence
        )
        if cluster.spec.slow:
            self._player.write_timeout_s = SLOW_WRITE_TIMEOUT_S
        self.writer.start()
        return self._player.play()

    def finish(self) -> DemoSummary:
        """End the writing and all faults, read everything back, and judge.

        `CommandError`: some puts got no answer (no quorum), or one failed.
        """
        self._end_writing()
        self.evidence.seconds = self._run.now()
        self.evidence.found += check_steps(self._player.faults)
        self._run.finish()
        result = self._conclude()
        own = {one.judge for one in result.evidence.found}
        summary = DemoSummary(
            plan=self.writer.plan,
            nodes=self.cluster.spec.nodes,
            seconds=self.evidence.seconds,
            acknowledged=self.writer.acknowledged,
            faults=tuple(self._player.faults),
            findings=self.inspector.audit,
            totals=tuple(self.inspector.totals()),
            leaders=dict(self.evidence.leaders),
            data_dir=self.cluster.spec.data_dir,
            # The demo's own checks keep their places at the beginning of its JSON.
            checks=sorted(result.judgement.findings, key=lambda x: x.judge not in own),
            notes=result.notes,
            returns=tuple(self.evidence.returns),
            began_unix_ms=self.evidence.began_unix_ms,
        )
        with self.cluster.as_step("demo"):
            self.cluster.mark("everything was read back", summary.summary)
        return summary

    def close(self) -> None:
        """Disconnect. The cluster stays."""
        self._open.close()

    def _end_writing(self) -> None:
        self.inspector.tell("writing ends; waiting for the last answers")
        if not (self.writer.finish(DRAIN_TIMEOUT_S) and self.waves.finish(DRAIN_TIMEOUT_S)):
            raise UnavailableError(
                f"puts are unanswered after {DRAIN_TIMEOUT_S:.0f} s; see the logs"
            )
        if self.writer.error is not None:
            raise OperationFailedError(str(self.writer.error))

    def _conclude(self) -> RunResult:
        """Write the evidence and the report beside the nodes' data, so that they stay or go with it."""
        directory = self.cluster.spec.data_dir / DEMO_RUN_DIR
        if self.evidence.scenario.seconds > SECONDS_MAX:  # the limit of a stored scenario
            self.evidence.scenario = self.evidence.scenario.lasting(SECONDS_MAX)
        try:
            directory.mkdir(exist_ok=True)
            self.evidence.save(directory)
            return conclude(directory)
        except OSError as error:
            self.evidence.notes.append(f"no report was written to {directory}: {error.strerror}")
            with contextlib.suppress(OSError):
                (directory / REPORT).unlink()  # it may be incomplete
            return judge_evidence(self.evidence, directory, Budget())
