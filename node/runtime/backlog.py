"""Forms a leader's batches from the clients' requests. Pure.

Usually each turn empties the backlog, and a batch has whole requests. A policy may limit the writes per sync instead.
A batch is one record in every log, so only the leader can give it that size. It then cuts the requests, proposes just
enough to keep the disks busy, and the rest waits here. So a vote never waits behind seconds of syncs, and a new policy
applies to the backlog at once. Clients take turns, so that a single put does not wait behind a load.

A request of 128 KiB or more becomes a batch without being copied.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator, Sequence
from struct import unpack_from
from typing import Final, NamedTuple

import msgspec

from node.kv.commands import is_reserved, renews_lease
from node.kv.outcomes import Outcomes
from node.limits import BATCH_BYTES_TARGET, BATCH_ENTRIES_MAX, JOIN_BYTES_MAX
from node.runtime.retries import WriteKey
from node.wire.client import Status, WriteRequest

SYNCS_AHEAD: Final = 4
"""The leaders of all groups together propose for so many syncs ahead, and each for at least one."""
_SYNCS_WAITING_MAX: Final = 1_024
"""A client whose waiting writes need more syncs is refused as busy: 4 s at 4 ms each."""


class Queued(msgspec.Struct):
    """A request, of which `taken` entries have been proposed. The next cut begins `taken_bytes` into its entries."""

    request: WriteRequest
    key: WriteKey | None
    arrived_ns: int
    taken: int = 0
    taken_bytes: int = 0
    outcomes: Outcomes | None = None
    """Of the applied pieces."""
    is_refused: bool = False
    renews: bool | None = None
    """Whether it renews a lease; None until somebody asks."""

    @property
    def refusal(self) -> Status:
        """The answer of a former leader. It is definite only if no entry was proposed."""
        return Status.LEAD_LOST if self.taken else Status.NOT_LEADER

    def cut(self, writes_max: int) -> WriteRequest:
        """Take the next entries, as a request of their own."""
        whole = self.request
        if not self.taken and whole.count <= writes_max:
            self.taken = whole.count
            return whole
        body, count = memoryview(whole.body), min(writes_max, whole.count - self.taken)
        lengths = body[4 * self.taken : 4 * (self.taken + count)]
        start, size = 4 * whole.count + self.taken_bytes, sum(unpack_from(f"<{count}I", lengths))
        self.taken += count
        self.taken_bytes += size
        part = b"".join((lengths, body[start : start + size]))
        if is_reserved(count, part):  # alone in a batch, it would take effect
            part = bytes(4)  # an empty entry, which is a bad operation too
        return WriteRequest(whole.request_id, whole.cluster_id, whole.group, count, part)


class Piece(NamedTuple):
    """The part of a request that is in one batch."""

    whole: Queued
    part: WriteRequest


def completed(pieces: Sequence[Piece], outcomes: Outcomes) -> Iterator[tuple[Queued, Outcomes]]:
    """Share out a batch's outcomes. Yield each request that is complete now, with all its outcomes."""
    start = 0
    for whole, part in pieces:
        share = outcomes.cut(start, start := start + part.count)
        if part is not whole.request:
            whole.outcomes = whole.outcomes or Outcomes()
            for outcome in share:
                whole.outcomes.add(outcome)
            if len(share := whole.outcomes) < whole.request.count:
                continue
        if not whole.is_refused:
            yield whole, share


class Backlog:
    """The requests of one group with entries that are not proposed yet."""

    def __init__(self) -> None:
        self.bytes = 0
        self.clients: OrderedDict[bytes, deque[Queued]] = OrderedDict()
        self._owed_bytes = 0
        """What has gone out of turn since the last ordinary batch, less what the others got for it."""

    def is_full(self, client: bytes, writes_max: int) -> bool:
        """Tell whether a client must wait before it sends more."""
        waiting = sum(x.request.count - x.taken for x in self.clients.get(client, ()))
        return 0 < _SYNCS_WAITING_MAX * writes_max <= waiting

    def add(self, queued: Queued) -> None:
        """Queue a request behind the others of its client."""
        self.clients.setdefault(queued.request.client, deque()).append(queued)
        self.bytes += len(queued.request.body)

    def prefer_renewal(self) -> bool:
        """Give the next turn to a client whose renewal of a lease waits. Return whether there is one.

        A request keeps its turn once more than its own size has passed it. Otherwise a client that
        fills the NIC and keeps renewing, such as a gateway, would starve all others.
        """
        for client, queue in self.clients.items():
            for queued in queue:
                if queued.renews is None:
                    queued.renews = renews_lease(queued.request.body, queued.request.count)
                if queued.renews:
                    self._prefer(client)
                    return True
        return False

    def _prefer(self, client: bytes) -> None:
        due, queue = next(iter(self.clients.items()))
        if due == client:
            return
        if self._owed_bytes > (size := len(queue[0].request.body)):
            self._owed_bytes -= size
        else:
            self._owed_bytes += len(self.clients[client][0].request.body)
            self.clients.move_to_end(client, last=False)

    def take(self, writes_max: int, *, only_first: bool = False) -> list[Piece]:
        """Remove the writes of the next batch: at most `writes_max`, or with 0 only whole requests.

        Their entries are limited too, because a batch is applied as a whole.
        """
        if not only_first:
            self._owed_bytes = 0
        pieces: list[Piece] = []
        size, room = 0, writes_max or BATCH_ENTRIES_MAX
        while self.clients and room:
            client, queue = self.clients.popitem(last=False)
            first = queue[0]
            length = len(first.request.body)
            is_alone = only_first or (not writes_max and length > JOIN_BYTES_MAX)
            fits = size + length - first.taken_bytes <= BATCH_BYTES_TARGET
            if pieces and (is_alone or not fits or (not writes_max and first.request.count > room)):
                self.clients[client] = queue
                self.clients.move_to_end(client, last=False)  # it keeps its turn
                break
            if not first.is_refused:
                part = first.cut(room)
                pieces.append(Piece(first, part))
                room = 0 if is_alone else room - part.count
                size += len(part.body)
            if first.is_refused or first.taken == first.request.count:
                self.bytes -= length
                del queue[0]
            if queue:
                self.clients[client] = queue
        return pieces

    def clear(self) -> list[Queued]:
        """Remove and return all requests."""
        requests = [queued for queue in self.clients.values() for queued in queue]
        self.clients.clear()
        self.bytes = 0
        return requests
