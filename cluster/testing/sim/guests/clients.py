"""Drives the workloads of `raftdeck test` and their scheduler on virtual time."""

import io
import sys
from collections import Counter
from typing import Final

import msgspec

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.services import Body
from cluster.external.maelstrom.wire import envelope_of
from cluster.testing.chaos.evidence.attempts import AttemptRecorder
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.last_writes import LastWrites
from cluster.testing.chaos.play.scheduler import Phase, Scheduler, recorder_for
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster
from cluster.testing.chaos.scenario.traffic import options_of
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.base import Client, Exchange, Pause
from cluster.testing.chaos.workloads.guest.lin_kv import LinKv
from cluster.testing.chaos.workloads.messages import MessageWorkload
from cluster.testing.chaos.workloads.sessions import HINT, ONCE
from cluster.testing.sim.guests.context import Run
from cluster.testing.sim.guests.network import GuestNetwork
from node.raft.types import NodeId
from wal.common.quantities import SECOND

_REREADS: Final = 3
_HOME_EVERY: Final = 5
"""One of so many requests goes to the client's own node, whoever leads."""


class Clients:
    """The clients of one run. See `workloads.messages` for what their routines yield and get."""

    def __init__(self, run: Run, post: GuestNetwork) -> None:
        """Raises `UsageError` for wrong options of the workload."""
        plan, heap = run.plan, run.heap
        scenario = Scenario("", cluster=ScenarioCluster(plan.nodes), workload=plan.traffic)
        self.evidence = Evidence(scenario, plan.seed)
        self.options = options_of(scenario, plan.seed)
        self.history = io.StringIO()
        recorder = recorder_for(self.options, self.history, lambda: heap.now, AttemptRecorder)
        assert isinstance(recorder, AttemptRecorder)
        self._attempts = recorder.attempts
        workload = GUEST_WORKLOADS[plan.traffic.kind](self.options, recorder)
        assert isinstance(workload, MessageWorkload)
        self.scheduler = Scheduler(self.evidence, workload, lambda: heap.now / SECOND)
        self._workload = workload
        self._sessions = workload.sessions if isinstance(workload, LinKv) else None
        self.running = 0
        """Clients that have not finished the current phase."""
        self.is_quiet = False
        """Whether all requests are left out."""
        self.requests: list[tuple[int, int]] = []
        self._post, post.to_client = post, self.receive
        self.answers: set[str] = set()
        """The types of the replies that came in time."""
        self._homes = [client.node for client in workload.clients]
        self._leaders: list[str] = []
        self._run, self._heap = run, heap
        self._timeout_ns = round(workload.timeout_s * SECOND)
        self._skipped = set(plan.skipped)
        self._burst_end_ns = 0
        self._last_ids = Counter[str]()
        self._open: dict[tuple[str, int], tuple[Client, Exchange]] = {}

    def begin(self, phase: Phase) -> None:
        """Begin a phase for all clients."""
        for client in self.scheduler.clients:
            self.running += 1
            self._heap.after(0, self._resume, client, phase(client), None)

    def last_writes(self) -> LastWrites:
        """Return the phase that asks for a write after the last fault."""
        first_ns = min(fault.at_ns for fault in self._run.outcome.struck)
        return LastWrites(
            self.scheduler,
            self._workload,
            self._attempts,
            lambda: self._heap.now / SECOND,
            [(first_ns / SECOND, self._heap.now / SECOND)],
        )

    def prefer(self, leaders: list[str]) -> None:
        """Send most requests to these nodes. Otherwise followers refuse nearly all, and the logs stay short."""
        self._leaders = leaders
        for client in self.scheduler.clients:
            self._aim(client)

    def burst(self) -> None:
        """Send requests without waiting for their turns, for `GuestPlan.burst_ns`."""
        plan = self._run.plan
        if plan.burst_ns and (end_ns := self._heap.now + plan.burst_ns) < plan.safety_ns:
            self.scheduler.writes_min, self._burst_end_ns = sys.maxsize, end_ns
            self._heap.at(end_ns, self._end_burst)
            self._reread()

    def _reread(self) -> None:
        """A new leader, or a deposed one, may not know the latest write."""
        plan = self._run.plan
        if plan.burst_ns and self._heap.now < plan.safety_ns and isinstance(self._workload, LinKv):
            self._workload.rereads = _REREADS

    def _end_burst(self) -> None:
        if self._heap.now == self._burst_end_ns:
            self.scheduler.writes_min = 0

    def _aim(self, client: Client) -> None:
        turn, leaders = client.number + self._last_ids[client.name], self._leaders
        is_home = not leaders or turn % _HOME_EVERY == 0
        client.node = self._homes[client.number] if is_home else leaders[turn % len(leaders)]

    def receive(self, sent: Sent) -> None:
        """Take a reply. One that cannot be read leaves its request to the timeout."""
        try:
            body = msgspec.json.decode(sent.body)
        except msgspec.DecodeError as error:
            sent.dropped = f"the reply cannot be read: {error}"
            return
        sent.arrivals.append(self._heap.now)
        if type(number := body.get("in_reply_to")) is not int:
            return
        self._post.forwarding.answered(sent.dest, number)
        if (sent.dest, number) in self._open:
            self.answers.add(sent.kind)
            if len(self._leaders) > 1 and sent.kind in ("write_ok", "cas_ok"):
                self._reread()
            self._end((sent.dest, number), body)

    def _end(self, key: tuple[str, int], reply: Body | None) -> None:
        if (waiting := self._open.pop(key, None)) is not None:
            self._resume(*waiting, reply)
            if self._sessions is not None and self._sessions.wrong:
                self._run.fail(ONCE, self._sessions.wrong, advice=HINT)

    def _resume(self, client: Client, routine: Exchange, reply: Body | Exception | None) -> None:
        try:
            request = routine.throw(reply) if isinstance(reply, Exception) else routine.send(reply)
        except StopIteration:
            self.running -= 1
            return
        if isinstance(request, Pause):
            self._heap.after(int(request.seconds * SECOND) + 1, self._resume, client, routine, None)
        else:
            self._send(client, routine, request)

    def _send(self, client: Client, routine: Exchange, request: Body) -> None:
        run, timeout_ns = self._run, self._timeout_ns
        node = self._post.nodes[NodeId(run.numbers[client.node])]
        number = self._last_ids[client.name] = self._last_ids[client.name] + 1
        self._aim(client)
        refusal = "" if node.up else f"{node.name} is down"
        if self._heap.now < run.plan.safety_ns and request["type"] != "topology":
            timeout_ns = run.plan.timeout_ns or timeout_ns
            if (client.number + 1, number) in self._skipped:
                refusal = "the schedule leaves this request out"
            elif any(start <= self._heap.now < end for start, end in run.plan.lulls):
                refusal = "the schedule has a lull"
            elif node.up:
                self.requests.append((client.number + 1, number))
        if self.is_quiet:
            refusal = "the clients wait until the followers have caught up"
        elif node.node in run.absent:
            refusal = f"{node.name} is outside the majority"
        if refusal:
            self._resume(client, routine, ConnectionError(refusal))
            return
        self._post.requests.add(request["type"])
        self._post.forwarding.asked(node.name, client.name, number)
        self._open[client.name, number] = client, routine
        self._heap.after(timeout_ns, self._end, (client.name, number), None)
        message = envelope_of(client.name, node.name, request | {"msg_id": number})
        node.receive(run.enter(message, request["type"]), "client")
