"""The workload queue, for a user's client.

A value may be delivered more than once. The clients keep a backlog, so that each fault finds values to lose.

A fault rarely falls between a delivery and its `ack`, so at the end one consumer crashes there. A right queue may then
hold that value and others back for any time. So this probe is not in the history, and a value that stays away
makes the verdict unknown. It is a failure only if the user has declared `redelivery_s`.
"""

import math
from collections.abc import Iterator, Sequence
from typing import Any, Final, override

from cluster.external.maelstrom.services import ErrorCode
from cluster.testing.chaos.workloads.base import Client, Exchange, Pause, Routine
from cluster.testing.chaos.workloads.messages import ClientWorkload, Outcome, Request, whole_number
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.history import FINAL
from cluster.testing.check.recorder import HistoryRecorder

REDELIVERY_S: Final = 30.0
"""JetStream and SQS wait this long by default before they deliver a message again."""
_BACKLOG_MIN: Final = 10
_DEQUEUE_SHARE: Final = 0.4
_IDLE_S: Final = 0.25
_SLACK_S: Final = 2.0
"""The probe gets this long for its own requests."""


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
        self._draining: set[str] = set()
        self._has_probe = False
        self._probe_end_s = math.inf
        self._abandoned: set[int] = set()
        self._is_redelivered = self._is_overdue = False
        self._taken_s = 0.0
        """When a consumer may last have got a value of the probe."""

    @property
    @override
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return "enqueue", "dequeue"

    @property
    @override
    def reads(self) -> Sequence[str]:
        """See `Workload.reads`. An empty answer does not show that the server takes writes."""
        return "dequeue", "ack"

    @property
    @override
    def final_wait_s(self) -> float:
        """See `Workload.final_wait_s`: one redelivery to empty the queue, and the probe."""
        return self._wait_s + self._probe_s

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        if len(self._missing) >= _BACKLOG_MIN and client.rng.random() < _DEQUEUE_SHARE:
            yield from self._dequeue(client, None)
        else:
            yield from self.look(client)

    @override
    def look(self, reader: Client) -> Exchange:
        """Enqueue. This client is not asked at the end, so it must not get hold of prefetched values."""
        value = next(self._numbers)
        outcome = yield from self._ask(reader, Request({"type": "enqueue", "value": value}, value))
        if outcome.error is None and value not in self._out:
            self._missing.add(value)

    @override
    def final(self, client: Client) -> Exchange:
        """Dequeue until all values are out, or no new one has come for the time of a redelivery.

        Only the request after that wait tells the judge that the queue is empty.
        """
        self._progress_s = self.now()
        self._draining.add(client.name)
        while self._missing:
            is_last = self.now() > self._progress_s + self._wait_s + self.settle_s
            outcome = yield from self._dequeue(client, FINAL if is_last else None)
            if is_last and self.now() > self._progress_s + self._wait_s:
                break
            if outcome.value is None:
                yield Pause(_IDLE_S)
        self._draining.discard(client.name)
        while self._needs_probe and self.now() < self._probe_end_s:
            if not self._draining:
                self._probe_end_s = min(self._probe_end_s, self.now() + self._probe_s)
                yield from self._probe(client)
            yield Pause(_IDLE_S)

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload`."""
        if self._is_redelivered:
            yield Finding("redelivery", Verdict.PASS, "a value without an ack was delivered again")
        elif self._is_overdue:
            reason = (
                "a consumer ended before its ack, but the queue was still empty after"
                f" redelivery_s = {self.redelivery_s:g} and the time to settle"
            )
            advice = "If the queue may take longer, raise workload.redelivery_s."
            yield Finding("redelivery", Verdict.FAIL, reason, advice=advice)
        elif self._needs_probe:
            why = (
                f"a consumer ended before its ack, and the value did not come back in {self._probe_s:g} s"
                if self._abandoned
                else "no consumer got the value that was to test a redelivery"
            )
            advice = (
                "Declare how long the queue may take in a scenario, as in:"
                ' workload = { kind = "queue", redelivery_s = 300 }'
            )
            yield Finding("redelivery", Verdict.UNKNOWN, why, advice=advice)

    @property
    def _needs_probe(self) -> bool:
        """Without `ack`, a `dequeue` removes the value, so no redelivery is promised."""
        return bool(self._has_ack) and not (self._missing or self._is_redelivered)

    @property
    def _probe_s(self) -> float:
        return self._wait_s + (self.redelivery_s or 0) + self.settle_s + _SLACK_S

    @property
    def _wait_s(self) -> float:
        return max(REDELIVERY_S, self.redelivery_s or 0)

    def _probe(self, client: Client) -> Exchange:
        """Enqueue one more value, end the consumer that gets it, and acknowledge its second delivery."""
        if not self._has_probe:
            self._has_probe = True
            put = Request({"type": "enqueue", "value": next(self._numbers)})
            self._has_probe = self._outcome(put, (yield from self._call(client, put))).error is None
        for ends_client in (False, True):
            take = Request(
                {"type": "dequeue"}, result="value", check=_value, ends_client=ends_client
            )
            asked_s = self.now()
            outcome = self._outcome(take, (yield from self._call(client, take)))
            if (value := outcome.value) is not None or outcome.error or ends_client:
                self._taken_s, self._is_overdue = self.now(), False
            elif self._abandoned and self.redelivery_s is not None:
                self._is_overdue |= asked_s > self._taken_s + self.redelivery_s + self.settle_s
            if value is None:
                return
            if value in self._abandoned:
                self._is_redelivered = True
                if not ends_client:
                    yield from self._call(client, Request({"type": "ack", "value": value}))
                return
            self._abandoned.add(value)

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
