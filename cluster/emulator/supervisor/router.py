"""Passes each request of `cluster.emulator.supervisor.protocol` to the part of the supervisor that serves it.

An *operation* is a generator that yields while it waits. The *load* is the cluster's own writer, and a *knob* is a
setting that can change while the cluster runs.
"""

import os
from collections.abc import Generator, Sequence
from dataclasses import dataclass, field
from typing import assert_never

from cluster.common.exits import UnsupportedFaultError
from cluster.common.release import VERSION
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.table import read_changes
from cluster.emulator.recording.schema import RecordedCommand
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.supervisor import protocol
from cluster.emulator.supervisor.children.sidecars import Sidecar
from cluster.emulator.supervisor.dispatch import Dispatcher
from cluster.emulator.supervisor.gateway_tasks import run_gateway_task
from cluster.emulator.supervisor.inject.faults import Faults
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.observe.messages import MessageCollector
from cluster.emulator.supervisor.observe.publisher import Publisher
from cluster.emulator.supervisor.operations import Operation, Operations
from cluster.emulator.supervisor.own_load import OwnLoad
from cluster.emulator.supervisor.questions import relay_question
from cluster.emulator.supervisor.rolling import RollingRestarts
from cluster.emulator.supervisor.sweeper import Sweeper
from cluster.emulator.supervisor.tuning import Tuning
from cluster.emulator.supervisor.write_times import WriteTimes
from node.system import cluster_time


@dataclass(frozen=True, slots=True)
class Immediate:
    """An encoded reply that needs no operation."""

    payload: object


@dataclass(slots=True, kw_only=True)
class RequestRouter:
    """Answers requests, and records those that a user may want to replay. Main thread."""

    operations: Operations
    members: Members
    faults: Faults
    dispatcher: Dispatcher
    tuning: Tuning
    rolls: RollingRestarts
    sweeper: Sweeper
    load: OwnLoad
    write_times: WriteTimes
    messages: MessageCollector
    publisher: Publisher
    sidecars: Sequence[Sidecar]
    _changes: int = field(default=0, init=False)
    """See `Greeting.changes`."""

    def serve(  # noqa: PLR0912 - one case for each request
        self, request: protocol.AnyRequest, counts: protocol.RequestCounts
    ) -> Immediate | Operation:
        """Return the reply, or an operation that returns it later. Raises `CommandError` to refuse."""
        operations = self.operations
        if _may_change_cluster(request):
            self._changes += 1
        match request:
            case protocol.Act():
                return _later(request, self._act(request))
            case protocol.EndFault():
                return _later(request, self._end_fault(request))
            case protocol.AddNodes():
                return _later(request, self._add_nodes(request))
            case protocol.RunGatewayTask():
                return _later(request, run_gateway_task(operations, request.task))
            case protocol.Tune():
                return _later(request, self._tune(request))
            case protocol.FollowRoll():
                return _now(request, self.rolls.follow(request))
            case protocol.StartSweep():
                return _now(request, self.sweeper.start(request))
            case protocol.GetSweep():
                return _now(request, self.sweeper.find(request.number))
            case protocol.StopSweep():
                return _now(request, self.sweeper.stop())
            case protocol.Hello():
                return _now(request, self._greeting(counts))
            case protocol.GetSpec():
                spec = self.members.spec
                return _now(request, protocol.SpecDocument(spec.to_json(), str(spec.data_dir)))
            case protocol.GetFrame():
                if request.fresh:
                    return _later(request, operations.fresh_frame())
                return _now(request, operations.observer.frame(os.getpid()))
            case protocol.GetEvents():
                return _now(request, tuple(operations.events.since(request.since)))
            case protocol.GetFaults():
                return _now(request, tuple(self.faults.known(request.since)))
            case protocol.GetMessages():
                return _later(request, self.messages.serve(request))
            case protocol.GetGuestReport():
                return _now(request, operations.supervision.report())
            case protocol.AskNodes():
                return _later(request, relay_question(operations, request))
            case protocol.Mark():
                event = operations.events.mark(request.text, request.effect, request.step)
                return _now(request, event)
            case protocol.ReportStart():
                for sidecar in self.sidecars:
                    sidecar.note_start(request.pid)
                return _now(request, None)
            case protocol.ReportLoad():
                return _now(request, self._steer_load(request))
            case protocol.ReportClients():
                operations.observer.note_clients(request.figures)
                return _now(request, None)
            case _:
                assert_never(request)

    def _act(self, request: protocol.Act) -> Generator[None, None, ActionResult]:
        """Apply a fault or another action, and record it as a command line for a replay."""
        unix_ms = cluster_time.unix_ms()
        result = yield from self.dispatcher.act(request, self.rolls.restart)
        verb = ACTIONS_BY_NAME[request.action]
        if verb.word != "show":  # "show" changes nothing
            line = verb.line(request.selector, verb.checked(request.options))
            nodes = self.operations.spec.names.join(result.nodes)
            seed = request.seed and request.seed % (1 << 63)  # fits SQLite's integers
            self.publisher.note(RecordedCommand(unix_ms, line, nodes, result.fault, seed))
        return result

    def _end_fault(self, request: protocol.EndFault) -> Generator[None, None, str]:
        """End a fault, and record that for a replay. Return a line with the evidence of its effect."""
        unix_ms = cluster_time.unix_ms()
        evidence = yield from self.faults.end(request.number)
        self.publisher.note(RecordedCommand(unix_ms, fault=request.number))
        return evidence

    def _add_nodes(self, request: protocol.AddNodes) -> Generator[None, None, tuple[int, ...]]:
        """Add nodes to the cluster, and return their numbers. Refuse if this kind of node cannot be added."""
        spec = self.operations.spec
        if why := spec.kind.lacks_verb("add"):
            raise UnsupportedFaultError(f"node add: {why}")
        unix_ms = cluster_time.unix_ms()
        joining = Joining(request.count, request.learner, request.region)
        added = yield from self.members.join(joining, logs=request.logs, step=request.step)
        # A plain addition needs no command in the recording, because it shows as a change of the knob `nodes`.
        if joining.learner or joining.region:
            self.publisher.note(RecordedCommand(unix_ms, str(joining), spec.names.join(added)))
        return added

    def _tune(self, request: protocol.Tune) -> Generator[None, None, Knobs]:
        """Change knobs for a user. During a sweep, only switching the load off is allowed, and stops the sweep."""
        self.sweeper.before_user_change(read_changes(request.options, self.operations.spec.kind))
        return (yield from self.tuning.tune(request))

    def _steer_load(self, report: protocol.ReportLoad) -> protocol.LoadOrders:
        """Take a report of the load, and reply with its next orders: the knobs, the epoch and the writes to time."""
        self.load.take(report, self.tuning.knobs)
        if report.stop:
            self.tuning.stop_load(report.stop)
        sampled = self.write_times.take_client_times(report.times)
        return protocol.LoadOrders(self.tuning.knobs, self.load.epoch, sampled)

    def _greeting(self, counts: protocol.RequestCounts) -> protocol.Greeting:
        gateways = self.operations.gateways
        return protocol.Greeting(
            name=self.operations.spec.name,
            data_dir=str(self.operations.spec.data_dir),
            version=VERSION,
            pid=os.getpid(),
            run_dir=str(gateways.run_dir),
            failures={sidecar.name: sidecar.failure for sidecar in self.sidecars}
            | gateways.failures,
            starting=tuple(sidecar.name for sidecar in self.sidecars if not sidecar.has_started),
            changes=self._changes,
            control=counts,
        )


def _may_change_cluster(request: protocol.AnyRequest) -> bool:
    """Tell whether a request counts for `Greeting.changes`. A `Tune` without options only reads the knobs."""
    match request:
        case protocol.Act() | protocol.AddNodes() | protocol.EndFault() | protocol.StartSweep():
            return True
        case protocol.Tune():
            return bool(request.options)
        case _:
            return False


def _now[R](request: protocol.Request[R], reply: R) -> Immediate:
    return Immediate(request.encode_reply(reply))


def _later[R](request: protocol.Request[R], operation: Generator[None, None, R]) -> Operation:
    return request.encode_reply((yield from operation))
