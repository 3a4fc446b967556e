"""The workload queue, for a user's client.

A value may be delivered more than once. The clients keep a backlog, so that each fault finds values to lose.
A fault rarely falls between a delivery and its `ack`, so after the first error, one consumer crashes there.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from cluster.chaos.workloads.base import Client, Exchange, Pause, Routine
from cluster.chaos.workloads.messages import ClientWorkload, Outcome, Request, whole_number
from cluster.chaos.workloads.options import Options
from cluster.check.anomalies import FINAL
from cluster.check.recorder import HistoryRecorder
from node.guest.services import Body, ErrorCode

REDELIVERY_S: Final = 30.0
"""JetStream and SQS wait this long by default before they deliver a message again."""
_BACKLOG_MIN: Final = 10
_DEQUEUE_SHARE: Final = 0.4
_ABANDONED: Final = "raftdeck ended the client before its ack"
_IDLE_S: Final = 0.25


def _value(value: Any) -> int | None:
    return None if value is None else whole_number(value)


class Queue(ClientWorkload):
    """Each client both produces and consumes. At the end, all of them empty the queue."""

    model = "at-least-once"
    requests = "`enqueue {value}`, `dequeue` → `{value}`, `ack {value}`"
    promise = "Each acknowledged value comes out at least once, and no other value does."

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._missing: set[int] = set()
        """The acknowledged values that have not come out."""
        self._out: set[int] = set()
        self._progress_s = 0.0
        self._has_ack: bool | None = None
        """None until the client has shown it."""
        self._has_error = False
        """Whether a request has had an unknown outcome since the first `ack`."""
        self._has_abandoned = False
        self._consumers: set[str] = set()
        """The clients whose last dequeue got a value. To end any other one would be in vain."""

    @property
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return "enqueue", "dequeue"

    @property
    def reads(self) -> Sequence[str]:
        """See `Workload.reads`. An empty answer does not show that the server takes writes."""
        return "dequeue", "ack"

    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        if len(self._missing) >= _BACKLOG_MIN and client.rng.random() < _DEQUEUE_SHARE:
            if self._has_error and not self._has_abandoned and client.name in self._consumers:
                yield from self._abandon(client)
            else:
                yield from self._dequeue(client, None)
        else:
            yield from self.look(client)

    def look(self, reader: Client) -> Exchange:
        """Enqueue. This client is not asked at the end, so it must not get hold of prefetched values."""
        value = next(self._numbers)
        outcome = yield from self._ask(reader, Request({"type": "enqueue", "value": value}, value))
        if outcome.error is None and value not in self._out:
            self._missing.add(value)

    def final(self, client: Client) -> Exchange:
        """Dequeue until all values are out, or no new one has come for the time of a redelivery.

        Only the request after that wait tells the judge that the queue is empty.
        """
        self._progress_s = self.now()
        while self._missing:
            is_last = self.now() > self._progress_s + REDELIVERY_S + self.settle_s
            outcome = yield from self._dequeue(client, FINAL if is_last else None)
            if is_last and self.now() > self._progress_s + REDELIVERY_S:
                return
            if outcome.value is None:
                yield Pause(_IDLE_S)

    def _abandon(self, client: Client) -> Exchange:
        """Take a value and never acknowledge it. It counts as not delivered."""
        self._has_abandoned = True
        request = Request(
            {"type": "dequeue"}, result="value", check=_value, is_read=True, ends_client=True
        )
        self._has_abandoned = (yield from self._ask(client, request)).error == _ABANDONED

    def _answer(self, client: Client, request: Request, reply: Body | None) -> Outcome:
        outcome = super()._answer(client, request, reply)
        if request.body["type"] == "dequeue":
            (self._consumers.discard if outcome.value is None else self._consumers.add)(client.name)
        self._has_error |= bool(self._has_ack and outcome.error and not outcome.is_definite)
        return (
            Outcome(error=_ABANDONED)
            if request.ends_client and outcome.value is not None
            else outcome
        )

    def _dequeue(self, client: Client, argument: str | None) -> Routine[Outcome]:
        # Where only `ack` removes a value, a dequeue without an answer has no lasting effect.
        request = Request(
            {"type": "dequeue"}, argument, result="value", check=_value, is_read=bool(self._has_ack)
        )
        outcome = yield from self._ask(client, request)
        if (value := outcome.value) is None:
            return outcome
        if value not in self._out:
            self._progress_s = self.now()
        self._out.add(value)
        self._missing.discard(value)
        if self._has_ack is not False:
            reply = yield from self._call(client, Request({"type": "ack", "value": value}))
            if reply and reply.get("type") == "ack_ok":
                self._has_ack = True
            elif reply and reply.get("code") == ErrorCode.NOT_SUPPORTED:
                self._has_ack = False
        return outcome
