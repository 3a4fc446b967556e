"""The workload lin-kv: read, write and compare-and-set on registers that must be linearizable.

No value is written twice, so a stale read cannot look right by chance. A read that finds no key is an
answer like any other, so a node that has forgotten a key is caught.
"""

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from typing import Final, override

from cluster.external.maelstrom.services import Body, ErrorCode
from cluster.testing.chaos.workloads.base import Client, Exchange, Routine
from cluster.testing.chaos.workloads.keys import Keys, ReadBack
from cluster.testing.chaos.workloads.messages import MessageWorkload, Outcome, Request, outcome_of
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.sessions import Sessions
from cluster.testing.check.finding import Finding
from cluster.testing.check.linearizable.refusals import compared
from cluster.testing.check.recorder import HistoryRecorder

_MISMATCHES: Final = (ErrorCode.KEY_DOES_NOT_EXIST, ErrorCode.PRECONDITION_FAILED)
_KEYS: Final = 3
_WRITES_MAX: Final = 100
_UNKNOWN_MAX: Final = 10
"""Writes of unknown outcome after which a key is replaced. Each may double the work of the search."""
_STUCK_S: Final = 0.5
"""An error that takes so long counts as a timeout."""
_PROBES: Final = 8
"""After a timeout, a client sends up to so many cas in a row. Any other request would wait at a cut-off node again."""
_REPEATED_SHARE: Final = 0.3
"""With retries, so many operations follow a copy of an earlier request."""


def _read(key: int) -> Request:
    return Request({"type": "read", "key": key}, key=key, result="value", is_read=True)


class LinKv(MessageWorkload):
    """Half of the operations read, a third compare and set, and a sixth write."""

    model = "cas"
    requests = "`read {key}` → `{value}`, `write {key, value}`, `cas {key, from, to}`"
    promise = (
        "Each key is linearizable. Error 20: no such key; 22: another value. A refused `cas` must have no "
        "effect, and the key must not have held `from`."
    )

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        # More clients get more keys, since the search is exponential in the operations that overlap.
        self._keys = Keys(options.key_count or max(_KEYS, len(self.clients) // 5), _WRITES_MAX)
        self._seen: dict[int, deque[int]] = {}
        """The last values that each key had."""
        self._unknown: Counter[int] = Counter()
        self._probes: Counter[int] = Counter()
        """By client, how many of them are left."""
        self._read_back = ReadBack()
        self.rereads = 0
        """So many next operations read the key that changed last, where a stale value is most likely."""
        self._changed: int | None = None
        self.sessions: Sessions | None = None
        """Only if the clients retry."""
        if options.retries:
            self.sessions = Sessions(len(self.clients), options.nodes, super()._call)

    @property
    @override
    def timeout_s(self) -> float:
        """See `MessageWorkload.timeout_s`: a second, or ten times the latency."""
        options = self.options
        return options.timeout_s or max(1.0, 10 * options.latency_ms / 1000) + 4 * options.answer_s

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        if self.sessions is not None and client.rng.random() < _REPEATED_SHARE:
            yield from self.sessions.repeat(client)
        request, began_s = self._next(client), self.now()
        outcome = yield from self._ask(client, request)
        if left := self._probes.pop(client.number, 0):
            self._probes[client.number] = left - 1 if outcome.error and outcome.is_definite else 0
        elif self.delivery.is_strict and outcome.error and self.now() - began_s >= _STUCK_S:
            self._probes[client.number] = _PROBES
        key = request.body["key"]
        if outcome.error is None:
            if not request.is_read:
                self._changed = key
            value = request.body.get("to", outcome.value)
            seen = self._seen.setdefault(key, deque(maxlen=2))
            if type(value) is int and value not in seen:
                seen.append(value)
                self._read_back.wrote(key)
        elif not (outcome.is_definite or request.is_read):
            self._unknown[key] += 1
            if self._unknown[key] >= _UNKNOWN_MAX:
                self._keys.retire(key)

    @property
    @override
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return "read", "write", "cas"

    @property
    @override
    def forbids_stale_reads(self) -> bool:
        """See `MessageWorkload.forbids_stale_reads`."""
        return True

    @override
    def look(self, reader: Client) -> Exchange:
        """Read the key that changed last, which a node that is cut off cannot know. Sometimes read another."""
        is_newest = self._changed is not None and reader.rng.randrange(4)
        key = (self._changed or 0) if is_newest else self._keys.recent(reader.rng)
        yield from self._ask(reader, _read(key))

    @override
    def spare_written(self) -> None:
        """See `Workload.spare_written`."""
        self._keys.retire_all()

    @override
    def final(self, client: Client) -> Exchange:
        """Read every key that has had a value, until a read fails."""
        if self.sessions is not None:
            yield from self.sessions.repeat_all(client)
        for (key,) in self._read_back.batches(client.node, 1):
            if (yield from self._ask(client, _read(key))).error is not None:
                return
            self._read_back.read(key)

    @override
    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`."""
        return self._read_back.unconfirmed()

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload.judge_final`."""
        yield from super().judge_final()
        if self.sessions is not None:
            yield from self.sessions.judge()

    @override
    def _call(self, client: Client, request: Request) -> Routine[Body | None]:
        if self.sessions is None or request.is_read:
            return super()._call(client, request)
        return self.sessions.change(client, request)

    def _next(self, client: Client) -> Request:
        if self.rereads and self._changed is not None:
            self.rereads -= 1
            return _read(self._changed)
        rng = client.rng
        kind = rng.choice(("read", "read", "read", "cas", "cas", "write"))
        if self._probes[client.number]:
            kind = "cas"
        if kind == "read":
            return _read(self._keys.recent(rng))
        key = rng.choice(self._keys.active)
        value, seen = self._keys.write(key), self._seen.get(key)
        if kind == "write" or (not seen and rng.randrange(4)):
            return Request({"type": "write", "key": key, "value": value}, value, key)
        old = 0 if not seen else seen[-1] if rng.randrange(4) else seen[0]
        return Request({"type": kind, "key": key, "from": old, "to": value}, [old, value], key)

    @override
    def _outcome(self, request: Request, reply: Body | None) -> Outcome:
        outcome = outcome_of(request, reply)
        code = reply["code"] if reply and outcome.is_definite else None
        if request.body["type"] == "cas" and code in _MISMATCHES:
            return Outcome(error=compared(outcome.error or ""), is_definite=True)
        return Outcome() if request.is_read and code == ErrorCode.KEY_DOES_NOT_EXIST else outcome
