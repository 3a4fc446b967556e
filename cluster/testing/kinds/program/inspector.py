"""Follows a user's nodes during a run: their mistakes, their output, and whether raftdeck keeps up with them."""

import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import chain
from typing import Final, override

from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import FAULTS
from cluster.emulator.supervisor.control import MessageFeed
from cluster.external.maelstrom.client import GuestClient
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.inspector import TICK_S, Inspector
from cluster.testing.chaos.play.player import Player
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.kinds.program.catching_up import catch_up
from cluster.testing.kinds.program.directed import DirectedPlayer
from cluster.testing.kinds.program.judges import broken_rule
from cluster.testing.kinds.program.output import Output
from cluster.testing.kinds.program.overload import overload_at, watch_hosts
from cluster.testing.kinds.program.transport import GuestTransport

MANY_NODES: Final = 9
CALM_SAMPLE_S: Final = 1.0


@dataclass
class GuestInspector(Inspector):
    """raftdeck cannot read the state of a user's program, so it judges its answers."""

    def __post_init__(self) -> None:
        """Have the messages recorded that precede the run."""
        self._directed: DirectedPlayer | None = None
        self._pids: list[int] = []
        self._events_seen = 0
        self._stopping = threading.Event()
        self._output = Output(self.cluster.spec, self.tell, self.log)
        self.cluster.messages(watch_s=self.prelude_ms / 1000)

    @property
    @override
    def sample_s(self) -> float:
        """See `Inspector`. A look wakes every host, so many nodes get few of them unless there are faults."""
        scenario = self.evidence.scenario
        has_faults = (
            scenario.step or scenario.mix or scenario.nemesis.faults or self.evidence.faults
        )
        is_calm = scenario.cluster.nodes > MANY_NODES and not (has_faults or self.log)
        return CALM_SAMPLE_S if is_calm else super().sample_s

    @override
    def begin(self) -> None:
        """See `Inspector`."""
        self.resources.callback(self._take_report)
        self._measuring = self.resources.enter_context(ThreadPoolExecutor(1)).submit(
            watch_hosts,
            self.evidence,
            self.cluster.spec.data_dir,
            lambda: self._pids,
            self.now,
            self._stopping,
        )
        self.resources.callback(self._stopping.set)

    @override
    def connect(self) -> Transport:
        """See `Inspector`."""
        return GuestTransport(self.cluster.run_dir, self.cluster.spec.nodes)

    @override
    def player(self) -> Player:
        """See `Inspector`. If the steps send requests, `check` reads their keys."""
        scenario = self.evidence.scenario
        is_idle = scenario.workload.kind == "lin-kv" and not scenario.workload.rate
        if is_idle or any(step.is_directed for step in scenario.step):
            client = GuestClient(self.cluster.run_dir, self.cluster.spec.nodes)
            self._directed = DirectedPlayer(
                super().player(),
                self.resources.enter_context(client),
                report=self.cluster.guest_report,
                stop_workload=self._stop_workload,
            )
        return self._directed or super().player()

    @override
    def refresh(self) -> None:
        """See `Inspector`."""
        with contextlib.suppress(CommandError):  # the end asks again, and reports the error
            self.evidence.guests = self.cluster.guest_report()

    @override
    def recover(self) -> str:
        """See `Inspector`. The workload stops first, because --availability counts every request."""
        self._stop_workload()
        self.evidence.seconds = self.now()  # a step may have stopped the workload earlier
        return super().recover()

    @override
    def check(self, recovery: Verdict) -> None:
        """See `Inspector`."""
        for _ in chain(self._directed.read_back() if self._directed else (), self._check_calm()):
            time.sleep(TICK_S)
        self._stopping.set()
        self._measuring.result()

    @override
    def see(self, cluster: LocalCluster, frame: ClusterFrame) -> None:
        """See `Inspector`."""
        started = {part.process.pid for part in frame.nodes if part.fresh}.union(self._pids)
        self._pids = [pid for part in frame.nodes if (pid := part.process.pid) and pid in started]
        running = {part.node for part in frame.nodes if part.fresh}
        for fault in frame.faults:
            if any(running.issuperset(link) for link in fault.links):
                known = self.evidence.fault_links.get(fault.number, ())
                self.evidence.fault_links[fault.number] = sorted({*known, *fault.links})
        events = self.evidence.events[self._events_seen :]
        self._events_seen += len(events)
        mistakes = [event.text for event in events if event.kind == "mistake"]
        for text in mistakes:
            self.say(text)
        if mistakes:
            # After a flood, the supervisor may be too slow for the report at the end.
            self.evidence.guests = report = cluster.guest_report()
            if self.clients is not None and any(one.kind == "flood" for one in report.mistakes):
                self.clients.scheduler.give_up()

    @override
    def listen(self, feed: MessageFeed) -> None:
        """Have all messages recorded. The report reads those around a failure from the recording."""
        if self._output.shows_messages:
            self._output.show_messages(feed.take())
        elif not overload_at(self.evidence, self.now()):  # recording would make it worse
            feed.renew()
        self._output.show_stderr()

    def _stop_workload(self) -> None:
        if self.clients is not None:
            self.clients.scheduler.stop()

    def _check_calm(self) -> Iterator[None]:
        """Without faults, the followers of a Raft must catch up. After faults, a repair may take any time."""
        evidence, report = self.evidence, self.cluster.guest_report
        if (
            evidence.scenario.workload.kind == "lin-kv"
            and not (evidence.faults or any(one.kind in FAULTS for one in evidence.events))
            and all(one.verdict is Verdict.PASS for one in evidence.found)
        ):
            rafts = [one.node for one in report().latest if one.vote is not None]
            if breach := (yield from catch_up(report, rafts, evidence.names, self.now)):
                evidence.found.append(broken_rule(breach, None))

    def _take_report(self) -> None:
        try:
            self.evidence.guests = self.cluster.guest_report()
        except CommandError as error:
            self.evidence.found.append(Finding("protocol", Verdict.UNKNOWN, str(error)))
