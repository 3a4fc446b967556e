"""Copies snapshots between nodes, for a node that needs entries which its leader has released.

Theory of operation
-------------------
The leader only offers its newest snapshot (`SnapshotOffer`). The node that needs it fetches the file
piece by piece and decides the pace: it asks for more only while few pieces are under way and few
wait for its disk. So a slow disk slows down the copying and nothing else. A piece that is still crossing
a narrow link (`node.transport.pacer`) counts as no silence, at either end.

The sender keeps the file open. So it can send the rest of a snapshot that a newer one has replaced,
and also when it no longer leads. The receiver stays with a file as long as its sender is heard.

A damaged file would be fetched and refused for ever. So the sender verifies it in the background when
a copy begins, and writes a damaged one again from its state.

A complete file is checked as at a start, and then gets its name. Only then Raft and the state machine
take it over (`GroupRuntime.install`). If the node dies before that, it fetches the file again; if it
dies after that, the next start finds the snapshot and begins the log behind it.

The first piece is small, and tells the size of the file. The receiver allocates that space before it asks for more, so
a full disk costs the sender almost nothing. After each failure in a row, the receiver pauses twice as long.

A node fetches one snapshot at a time. It *declines* the other offers, also during a pause and while its fetch is stuck.
The leader repeats a declined offer, and postpones neither its snapshots nor the release of its log for it.
"""

from __future__ import annotations

import errno
from collections import deque
from dataclasses import dataclass
from typing import Final

from node.ports import (
    FetchSink,
    IsCrossing,
    Loaded,
    SnapshotDone,
    SnapshotError,
    Snapshots,
    never_crossing,
)
from node.raft.messages import Message, SnapshotOffer
from node.raft.types import NEVER, GroupId, Index, LogStart, NodeId, Term
from node.storage.pieces import FIRST_BYTES, PieceWindow
from node.wire.messages import SnapshotFetch, SnapshotPart
from wal.errors import WalError
from wal.filesystem import ReadFile

PIECE_BYTES: Final = 1 << 20
"""The largest piece. It takes 1 ms to read and to send."""
QUEUED_BYTES_MAX: Final = 8 << 20
"""Bytes that may wait for the receiver's disk. With more, it asks for no further piece."""
REPEAT_NS: Final = 250_000_000
"""After this silence, the receiver sends a probe."""
GIVE_UP_NS: Final = 2_000_000_000
"""After this time without a piece or an offer from the sender, it takes the offer of another node."""
RETRY_NS_MIN: Final = 1_000_000_000
RETRY_NS_MAX: Final = 8_000_000_000
"""Pause after a failure, for example on a full disk."""
SLOW_RETRY_FACTOR: Final = 10
"""On slow hardware, the pause may grow to so many times the length of the failed attempt."""
STUCK_NS: Final = 10_000_000_000
"""A fetch is stuck if nothing has arrived or was written in this time."""
LENT_NS: Final = 10_000_000_000
"""A file that nobody asked for in this time is closed. An open file keeps its space on the disk."""
VERIFY_NS: Final = 10_000_000_000
"""For a peer that begins the same file again, it is verified after this time, which then doubles. 1 GiB takes about a second."""


@dataclass(slots=True)
class _Lent:
    """The snapshot that a peer fetches from us."""

    group: GroupId
    index: Index
    file: ReadFile
    asked_at: int
    verify_at: int = NEVER
    verify_ns: int = VERIFY_NS


@dataclass(slots=True)
class Fetch:
    """The snapshot that we fetch. `size` is 0 until the first piece has told it."""

    group: GroupId
    source: NodeId
    place: LogStart
    sink: FetchSink
    heard_at: int
    window: PieceWindow
    began_at: int
    moved_at: int
    """When a piece last arrived, or was written."""
    queued_bytes: int = 0
    """What waited for the disk at that time."""
    size: int = 0
    offered_at: int = NEVER
    """When the source last offered any snapshot."""
    repeated_at: int = 0
    """When it last sent a probe."""
    finished: bool = False
    """Whether nothing more is needed from the sender. The file may still be written and checked."""

    @property
    def got(self) -> int:
        """Bytes that arrived, without a gap."""
        return self.window.got


def reason_of(error: BaseException | None) -> str:
    """Say why a snapshot could not be stored, without an error number or the path of its temporary file."""
    if isinstance(error, SnapshotError):
        return error.reason
    if isinstance(error, OSError) and error.strerror:
        return "the disk is full" if error.errno == errno.ENOSPC else error.strerror
    return str(error) or type(error).__name__


class SnapshotTransfer:
    """Lends snapshots to other nodes, and fetches one. Main thread; called by `multiraft`."""

    def __init__(
        self,
        node: NodeId,
        snapshots: Snapshots,
        piece_bytes: int = PIECE_BYTES,
        is_crossing: IsCrossing = never_crossing,
    ) -> None:
        """Use the snapshots of `node`. `piece_bytes`: the most that a message carries."""
        self.fetch: Fetch | None = None
        """What is being fetched now."""
        self.fetched = 0
        """Snapshots that were fetched and are durable."""
        self.failed = 0
        self.last_failure: SnapshotDone | None = None
        self.damaged: deque[tuple[GroupId, Index, str]] = deque()
        """Our snapshots that could not be read, and why. The thread of the snapshots adds to it."""
        self.last_damage = ""
        """What was wrong with the last snapshot that had to be written again."""
        self._node = node
        self.snapshots = snapshots
        self._piece_bytes = piece_bytes
        self._is_crossing = is_crossing
        self.lent: dict[NodeId, _Lent] = {}
        self._offered_at = NEVER
        self._pauses: dict[GroupId, tuple[int, int]] = {}
        """For each group whose last fetch failed: the length of its pause, and when it ends (ns)."""
        self._begin_at = NEVER
        """Until then no group fetches, because a failed attempt has used the network."""
        self.refusal = ""
        """Why the last fetched snapshot could not be stored."""

    # ---- sending -------------------------------------------------------------------------

    def lend(self, message: SnapshotFetch, now: int, *, is_newest: bool = True) -> SnapshotPart:
        """Return the piece that a peer asks for; an empty one if we do not have it, or cannot read it.

        Only the newest snapshot of a group is opened. Any other one is removed or damaged.
        """
        group, index = message.group, message.index
        head = (group, self._node, message.sender, Term(0), index, message.offset)

        def note(error: object) -> None:
            if error is not None:
                self.damaged.append((group, index, str(error)))

        lent = self.lent.get(message.sender)
        if lent is None or (lent.group, lent.index) != (group, index):
            self._take_back(message.sender)
            file = self.snapshots.open_file(group, index) if is_newest else None
            if file is None:
                note("it cannot be opened" if is_newest else None)
                return SnapshotPart(*head, 0, b"")
            lent = self.lent[message.sender] = _Lent(group, index, file, now)
        lent.asked_at = now
        if not message.offset and now >= lent.verify_at:
            lent.verify_at, lent.verify_ns = now + lent.verify_ns, 2 * lent.verify_ns
            self.snapshots.verify(group, index, note)
        try:
            length = min(message.length or self._piece_bytes, self._piece_bytes)
            return SnapshotPart(*head, lent.file.size(), lent.file.pread(length, message.offset))
        except OSError as error:  # a bad sector here is no reason to stop this node
            note(error)
            self._take_back(message.sender)
            return SnapshotPart(*head, 0, b"")

    def withdraw(self, group: GroupId, index: Index, why: str) -> None:
        """Stop lending a damaged snapshot."""
        self.last_damage = f"group {group}: its snapshot at {index} is damaged ({why})"
        for peer, lent in list(self.lent.items()):
            if (lent.group, lent.index) == (group, index):
                self._take_back(peer)

    def close(self) -> None:
        """Close the lent files. Open ones would keep their space after a restart within the process."""
        for peer in list(self.lent):
            self._take_back(peer)

    def _take_back(self, peer: NodeId) -> None:
        lent = self.lent.pop(peer, None)
        if lent is not None:
            lent.file.close()

    # ---- fetching ------------------------------------------------------------------------

    def take_offer(self, offer: SnapshotOffer, now: int) -> bool:
        """Begin to fetch a snapshot, unless another one is on its way. Return False to decline the offer."""
        fetch = self.fetch
        self._offered_at = now
        _, retry_at = self._pauses.get(offer.group, (0, NEVER))
        if now < max(self._begin_at, retry_at):
            return False
        if fetch is not None:
            if offer.sender == fetch.source:
                fetch.offered_at = now
            if fetch.finished or now - max(fetch.heard_at, fetch.offered_at) < GIVE_UP_NS:
                if fetch.queued_bytes != fetch.sink.queued_bytes:
                    fetch.queued_bytes, fetch.moved_at = fetch.sink.queued_bytes, now
                return fetch.group == offer.group and now - fetch.moved_at < STUCK_NS
            fetch.sink.drop()
        place = LogStart(offer.index, offer.last_term)
        sink, window = self.snapshots.receive(offer.group, place), PieceWindow(self._piece_bytes)
        self.fetch = Fetch(offer.group, offer.sender, place, sink, now, window, now, now)
        return True

    def take_part(self, part: SnapshotPart, now: int) -> None:
        """Take a piece, and write those that continue the file."""
        fetch = self.fetch
        if fetch is None or fetch.finished or part.offset < fetch.got:
            return
        if (part.group, part.index, part.sender) != (fetch.group, fetch.place.index, fetch.source):
            return
        if not part.content:  # the sender no longer has it
            fetch.sink.drop()
            self.fetch = None
            return
        try:
            for piece in fetch.window.take(part.offset, bytes(part.content)):
                fetch.sink.write(piece)
        except WalError as error:
            self._failed(SnapshotDone(fetch.group, fetch.place, error), now)
            return
        if not fetch.size and fetch.got < part.size:
            fetch.sink.allocate(part.size)
        fetch.heard_at = fetch.moved_at = now
        fetch.size = part.size
        if fetch.got >= fetch.size:
            self._finish(fetch)

    def step(self, now: int) -> list[Message]:
        """Return the requests for further pieces, and close files that nobody needs.

        Call it in each turn while there is a `fetch`, or a file is `lent`.
        """
        if self.lent:
            for peer, lent in list(self.lent.items()):
                if self._is_crossing(peer, (SnapshotPart, lent.group)):
                    lent.asked_at = now
                elif now - lent.asked_at > LENT_NS:
                    self._take_back(peer)
        fetch = self.fetch
        if fetch is None or fetch.finished:
            return []
        if fetch.sink.failed:
            self._finish(fetch)
            return []
        if fetch.sink.is_allocating or fetch.sink.queued_bytes > QUEUED_BYTES_MAX:
            fetch.heard_at = now  # the silence is ours
            return []
        if self._is_crossing(fetch.source, (SnapshotPart, fetch.group)):
            fetch.heard_at = fetch.moved_at = now
        wanted = fetch.window.requests(fetch.size)
        if not wanted and now - max(fetch.heard_at, fetch.repeated_at) >= REPEAT_NS:
            wanted, fetch.repeated_at = [fetch.window.probe()], now
        head = (fetch.group, self._node, fetch.source, Term(0), fetch.place.index)
        return [SnapshotFetch(*head, offset, length) for offset, length in wanted]

    def take_done(self, now: int) -> Loaded | None:
        """Return the snapshot that is checked and durable now, once; None if there is none."""
        fetch = self.fetch
        if fetch is None or fetch.sink.done is None:
            return None
        done = fetch.sink.done
        if done.error is not None:
            self._failed(done, now)
            return None
        self.fetch = None
        self.fetched += 1
        self._pauses.pop(done.group, None)
        self.refusal = ""
        return self.snapshots.newest(done.group, done.place.index)

    def problem(self, now: int) -> str:
        """Say what keeps a snapshot that is still offered from arriving; empty if nothing does."""
        fetch = self.fetch
        if now - self._offered_at >= GIVE_UP_NS:
            return ""
        if fetch is not None and not fetch.finished and now - fetch.heard_at >= GIVE_UP_NS:
            return f"receives no snapshot data from n{fetch.source}"
        if fetch is not None and now - fetch.moved_at >= STUCK_NS:
            return (
                f"cannot store the snapshot of n{fetch.source}: the disk is stalled, or very slow"
            )
        return self.refusal

    def _finish(self, fetch: Fetch) -> None:
        fetch.finished = True
        fetch.sink.finish()

    def _failed(self, done: SnapshotDone, now: int) -> None:
        assert self.fetch is not None
        # An attempt that failed at its first piece has cost nothing, so other groups need not wait.
        took_ns = now - self.fetch.began_at if self.fetch.got > FIRST_BYTES else 0
        last_pause, _ = self._pauses.get(done.group, (0, 0))
        pause = min(
            max(RETRY_NS_MIN, 2 * last_pause), max(RETRY_NS_MAX, SLOW_RETRY_FACTOR * took_ns)
        )
        self._pauses[done.group] = pause, now + pause
        self._begin_at = now + min(pause, SLOW_RETRY_FACTOR * took_ns)
        which = f"n{self.fetch.source}" + (f" for group {done.group}" if done.group else "")
        self.refusal = f"cannot store the snapshot of {which}: {reason_of(done.error)}"
        self.fetch = None
        self.failed += 1
        self.last_failure = done
