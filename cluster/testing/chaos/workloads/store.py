"""What the workloads for raftdeck's own nodes share: data types on top of a key-value store, as Jepsen has them.

Every written value is unique. Sets and lists move on to new keys, so that a read stays small in a long run.

The clients change and read through the leader. One more client per node reads only from that node. Without
those, nobody would ask a leader that is cut off, and its old answers would stay unseen.
"""

import hashlib
from abc import abstractmethod
from collections import defaultdict
from collections.abc import Hashable, Iterator
from itertools import accumulate, count
from random import Random
from typing import ClassVar, Final, override

from cluster.client.types import ClientError, Range, RangeResult, prefix_end
from cluster.testing.chaos.workloads.base import Client, Exchange, Pace, Pause, Routine, Workload
from cluster.testing.chaos.workloads.last_reads import CHANGES_MIN, LAST_READS
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.requests import Batch, Put
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.linearizable.refusals import compared
from cluster.testing.check.recorder import HistoryRecorder
from node.kv import model
from node.kv.commands import OutcomeCode
from node.kv.outcomes import Outcome

GENERATION: Final = 100
"""Changes of a set, or of the lists, before the next ones begin."""
CHANGE_SHARE: Final = 0.7
PROBE_S: Final = 0.1
"""Pause between two reads from one node."""

Seen = tuple[Hashable, int | None]
"""What a read returned, and the store's revision if it helps the judge."""


class StoreWorkload(Workload):
    """One data type. Its objects (registers, sets, …) have numbers."""

    pace = Pace(jitter=0, backlog_s=0.5, retry_s_max=PROBE_S, has_closed_loop=True)
    writes_finally = True
    _overwrites: ClassVar[bool] = False
    """The last change would hide a lost write, so everything is read before it too."""

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        """Raises `WorkloadError`."""
        super().__init__(options, recorder)
        self._used = {0}
        """The objects that the final reads must cover."""
        self._confirmed: set[int] = set()
        self._has_last_change = False
        self._numbers = count(1)
        self._newest = 0
        self._added: defaultdict[int, int] = defaultdict(int)
        """By set or counter, the acknowledged adds."""
        self.has_missed_write = False
        """Whether a set or counter was read with fewer adds than were acknowledged before."""
        self._weights = list(accumulate(n**-options.skew for n in range(1, options.keys + 1)))

    @abstractmethod
    def change(self, rng: Random) -> Routine[bool]:
        """Make one change. Tell whether the store has acknowledged it."""

    @abstractmethod
    def _look(self, which: int) -> Routine[Seen]:
        """Read one object."""

    def pick(self, rng: Random) -> int:
        """Choose an object to read."""
        return self._skewed(rng)

    @property
    @override
    def writes_min(self) -> int:
        """See `Workload`."""
        return CHANGES_MIN

    @property
    @override
    def last_writers(self) -> list[Client]:
        """See `Workload`. The others only read."""
        return [client for client in self.clients if not client.node]

    def read(self, which: int, name: str | None = None) -> Routine[bool]:
        """Read one object. Tell whether the store has answered. The history shows `name` as the process."""
        process = self._begin_read(which, name)
        try:
            self._recorder.ok(process, *(yield from self._look(which)))
        except ClientError as error:
            self._recorder.fail(process, str(error))
            return False
        return True

    @override
    def set_up(self, client: Client) -> Exchange:
        """See `Workload`. The bank's judge takes its total from the first read."""
        if not client.number:
            yield from self._open()
            yield from self.read(0)

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload`."""
        if client.rng.random() < CHANGE_SHARE:
            client.writes += yield from self._try_change(client.rng)
        else:
            yield from self.read(self.pick(client.rng))

    @override
    def stand_by(self, client: Client) -> Exchange:
        """Read from one node, or from several if the cluster has grown."""
        yield Pause(PROBE_S)
        readers = len(self.options.nodes)
        for node in self.members[client.number % readers :: readers]:
            client.node = node
            name = f"{client.name}@{node}" if self.asks_each_node else None
            yield from self.read(self.pick(client.rng), name)

    @override
    def final(self, client: Client) -> Exchange:
        """Let the first client make a last change and read everything, until a request fails."""
        while not client.number and self.unconfirmed():
            for which in self._unread():
                if not (yield from self.read(which)):
                    return
                self._confirmed.add(which)
            if self._has_last_change:
                return
            self._has_last_change = yield from self._try_change(client.rng)
            if not self._has_last_change:
                self._confirmed |= self._used  # a failed change to a new object is no progress
                return
            self._confirmed.clear()

    @override
    def unconfirmed(self) -> str:
        """See `Workload`."""
        if unread := self._unread():
            return f"{len(unread)} objects were not read"
        return "" if self._has_last_change else "the last change is missing"

    @override
    def repeats_final(self, client: Client) -> bool:
        """See `Workload`."""
        return not client.number

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload`."""
        if self._unread():
            yield Finding(LAST_READS, Verdict.FAIL, "the healed cluster does not answer reads")
        elif not self._has_last_change:
            yield Finding(LAST_READS, Verdict.FAIL, "the healed cluster does not accept writes")
        else:
            yield Finding(
                LAST_READS,
                Verdict.PASS,
                "the healed cluster accepted a write, and all data was read",
            )

    @override
    def _nodes_of_clients(self, concurrency: int) -> list[str]:
        return [""] * concurrency + list(self.options.nodes)

    def _open(self) -> Exchange:
        """Create what the first operation needs."""
        yield from ()

    def _unread(self) -> list[int]:
        """Return the objects that `final` must read next."""
        is_due = self._has_last_change or self._overwrites
        return sorted(self._used - self._confirmed) if is_due else []

    def _try_change(self, rng: Random) -> Routine[bool]:
        try:
            return (yield from self.change(rng))
        except ClientError:  # the read before the change has failed, so nothing was sent
            return False

    def _begin_read(self, which: int, name: str | None) -> int:
        return self._recorder.invoke("read", which, name=name)

    def _write(self, f: str, which: int, value: Hashable, send: Routine[Outcome]) -> Routine[bool]:
        self._used.add(which)
        process = self._recorder.invoke(f, which, value)
        try:
            outcome = yield from send
        except ClientError as error:
            self._recorder.answered(process, error)
            return False
        if f == "cas" and outcome.code == OutcomeCode.BATCH_ABORTED:
            self._recorder.fail(process, compared("batch_aborted"))
        else:
            self._recorder.answered(process, outcome)
        if f == "add" and outcome.code == OutcomeCode.OK:
            self._added[which] += 1
        return outcome.code == OutcomeCode.OK

    def _skewed(self, rng: Random) -> int:
        return rng.choices(range(self.options.keys), cum_weights=self._weights)[0]

    def _key(self, *numbers: int) -> bytes:
        return self.options.prefix + b"".join(b"%d/" % number for number in numbers)

    def _value(self, number: int) -> bytes:
        sizes = self.options.value_bytes
        return (b"%d" % number).ljust(sizes[number % len(sizes)])

    def _parts(self, which: int) -> Routine[dict[int, bytes]]:
        """Read an object of several keys: the value of each by its number."""
        start = self._key(which)
        found: RangeResult = yield Range(start, prefix_end(start))
        assert not found.more, "an object fits into one reply"
        return {int(item.key[len(start) : -1]): item.value for item in found.items}


def ask(request: Put | Batch | model.Txn) -> Routine[Outcome]:
    """Send a change that is a single request."""
    reply: Outcome | model.StoreResult = yield request
    if isinstance(reply, Outcome):
        return reply
    return Outcome(OutcomeCode.OK if reply.succeeded else OutcomeCode.CONFLICT, reply.revision)


def digest(value: bytes) -> str:
    """Return a short name for a value."""
    return hashlib.sha256(value).hexdigest()[:16]
