"""The clients' reads of one group, from their arrival to their answer.

A read waits twice. First the core confirms an index at which it may be served (ReadIndex, thesis §6.4); a local read
skips this. Then the read waits until the machine has applied that index.
"""

from bisect import insort
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from node.limits import READS_PENDING_MAX
from node.ports import ReplySink, StateMachine
from node.raft.all_roles import remark
from node.raft.core import Core
from node.raft.ready import ReadGrant
from node.raft.types import Index, ReadContext, Role
from node.runtime.long_polls import LongPolls, TooManyWaitsError
from node.runtime.read_meter import is_of_user
from node.runtime.shared import Shared, refuse
from node.sharing import is_exhausted
from node.wire.client import Consistency, ReadRequest, ReplyOrigin, Status, encode_read_reply
from wal.common.quantities import MS

_index_of: Final = attrgetter("index")


class Granted(msgspec.Struct, frozen=True):
    """A read that may be served once the machine has applied `index`."""

    index: Index
    request: ReadRequest


class Reads:
    """The read requests that one group has admitted and not answered yet."""

    def __init__(
        self, core: Core, machine: StateMachine, replies: ReplySink, shared: Shared
    ) -> None:
        self.unconfirmed: dict[object, ReadRequest] = {}
        """The clients' reads that wait for the core, by their contexts."""
        self.own: dict[object, Callable[[ReadGrant], None]] = {}
        """The node's own reads that wait for the core."""
        self.granted: deque[Granted] = deque()
        """Sorted by index, so that no read waits behind one that needs more of the log."""
        self.long_polls = LongPolls()
        """Only group 0 parks reads, because etcd's model needs a cluster with one group."""
        self._last_context = 0
        """A *context* is the number by which the core's grant names its read. This is the last one given out."""
        self._core = core
        self._machine = machine
        self._replies = replies
        self._meter = shared.meter
        self._pending = shared.pending
        """What waits in all groups of the node, for the limit that they share."""

    @property
    def count(self) -> int:
        """The clients' reads that wait for the core or the machine."""
        return len(self.unconfirmed) + len(self.granted)

    def submit(self, request: ReadRequest, applied: Index) -> bool:
        """Queue a read, or refuse it and return False.

        Even a local read is not answered here: a range may take milliseconds, and the turn limits that time.
        """
        core = self._core
        if request.needs_leader and core.role is not Role.LEADER:
            self._refuse(request, Status.NOT_LEADER)
            return False
        if not self._make_room(request, applied):
            self._refuse(request, Status.BUSY)
            return False
        request = msgspec.structs.replace(request, arrived_ns=self._meter.clock())
        if request.local:
            # A local read needs no confirmation, and may be served at the index that is applied already.
            insort(self.granted, Granted(applied, request), key=_index_of)
            return True
        self._last_context += 1
        context = ReadContext(self._last_context)
        self.unconfirmed[context] = request
        if request.consistency is Consistency.LEASE:
            core.read_by_lease(context)
        else:
            core.read(context, request.max_age_ms * MS)
        return True

    def _make_room(self, request: ReadRequest, applied: Index) -> bool:
        """Return whether another read fits the limits of the group and the node. This may refuse an older read.

        On a lagging node, reads that wait for entries could fill the queue and keep out local reads, which the node
        can answer at once. So a local read displaces the waiting read that needs the highest index.
        """
        # The reads that wait in this group, and in all groups. `total` stays 0 on a node with one group.
        own = len(self.unconfirmed) + len(self.granted)
        total = self._pending.reads
        is_node_full = total > 0 and is_exhausted(READS_PENDING_MAX, total=total, own=own)
        if own < READS_PENDING_MAX and not is_node_full:
            return True
        if request.local and self.granted and self.granted[-1].index > applied:
            self._refuse(self.granted.pop().request, Status.BUSY)
            return True
        return False

    def submit_own(self, on_grant: Callable[[ReadGrant], None]) -> None:
        """Ask the core for the index of a linearizable read. The caller must wait until that index is applied."""
        self._last_context += 1
        context = ReadContext(self._last_context)
        self.own[context] = on_grant
        self._core.read(context)

    def take_grants(self, grants: Sequence[ReadGrant], applied: Index) -> None:
        """Queue the reads that the core has confirmed, and refuse those that it has aborted.

        The grant for one of the node's own reads goes to its callback in either case.
        """
        for grant in grants:
            request = self.unconfirmed.pop(grant.context, None)
            if request is None:
                if on_grant := self.own.pop(grant.context, None):
                    on_grant(grant)
            elif grant.ok:
                # Reads that are due all get the same index. So they keep the order of their arrival,
                # and a stream of reads with old indexes cannot starve the others.
                insort(self.granted, Granted(max(grant.index, applied), request), key=_index_of)
            else:
                self._refuse(request, Status.READ_ABORTED)

    def serve_next(self, applied: Index) -> None:
        """Answer one long poll that has ended, and serve one read whose index is applied.

        If that read is a long poll without new events, it is parked instead of answered.
        """
        if self.long_polls.ended:
            self._answer(self.long_polls.ended.popleft(), applied)
        if not self.granted or self.granted[0].index > applied:
            return
        request = self.granted.popleft().request
        may_park = self._core.config.group == 0
        try:
            if not (may_park and self.long_polls.park(request, self._machine.state)):
                self._answer(request, applied)
        except TooManyWaitsError:
            self._refuse(request, Status.BUSY)

    def _answer(self, request: ReadRequest, applied: Index) -> None:
        """Run the queries of a read on the machine, and send the results."""
        core = self._core
        try:
            results = self._machine.query_all(request.queries)
        except ValueError as error:
            self._refuse(request, Status.BAD_REQUEST, str(error))
            return
        if core.outbox.remarks.watched:
            remark(core, "answer", index=applied)
        if results and is_of_user(request.queries[0]):
            self._meter.reads.add(len(results), request.arrived_ns, self._meter.clock())
        origin = ReplyOrigin(request.request_id, core.config.group, core.leader, core.term)
        self._replies.send_replies([(request.client, encode_read_reply(origin, results))])

    def _refuse(self, request: ReadRequest, status: Status, text: str = "") -> None:
        refuse(self._replies, self._core, (request.client, request.request_id), status, text)
