"""Copies snapshots between nodes, for a node that needs entries which its leader has released.

Theory of operation
-------------------
The leader only offers its newest snapshot (`SnapshotOffer`). The node that needs it fetches the file
piece by piece and decides the pace: it asks for more only while few pieces are under way and few
wait for its disk. So a slow disk slows down the copying and nothing else. A piece that is still crossing
a slow link (`node.transport.pacer`) keeps the timeouts of both ends from expiring.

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

import errno
from collections import deque
from dataclasses import dataclass
from typing import Final, NamedTuple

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
from node.raft.types import LONG_AGO, GroupId, Index, LogStart, NodeId, Term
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
"""On slow hardware, the pause may grow to this multiple of the duration of the failed attempt."""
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
    verify_at: int = LONG_AGO
    """The earliest time at which a fetch from the start causes another verification."""
    verify_ns: int = VERIFY_NS


class _Backoff(NamedTuple):
    """The pause of a group whose last fetch failed."""

    pause_ns: int
    retry_at: int


_NO_BACKOFF: Final = _Backoff(0, LONG_AGO)


@dataclass(slots=True)
class Fetch:
    """The snapshot that we fetch. `size` is 0 until the first piece has told it."""

    group: GroupId
    source: NodeId
    place: LogStart
    sink: FetchSink
    heard_at: int
    """When a piece last arrived, or the receiver itself held back its requests."""
    window: PieceWindow
    began_at: int
    moved_at: int
    """When a piece last arrived, or was written."""
    queued_bytes: int = 0
    """What waited for the disk at that time."""
    size: int = 0
    offered_at: int = LONG_AGO
    """When the source last offered any snapshot."""
    repeated_at: int = 0
    """When the receiver last sent a probe."""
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
        """For each peer that fetches a snapshot from us, the file that we keep open for it."""
        self._offered_at = LONG_AGO
        """When any leader last offered us a snapshot."""
        self._backoffs: dict[GroupId, _Backoff] = {}
        """For each group whose last fetch failed, its pause before the next attempt."""
        self._begin_at = LONG_AGO
        """Until then no group fetches, because a failed attempt has used the network."""
        self.refusal = ""
        """Why the last fetched snapshot could not be stored."""

    # ---- sending -------------------------------------------------------------------------

    def lend(self, message: SnapshotFetch, now: int, *, is_newest: bool = True) -> SnapshotPart:
        """Return the piece that a peer asks for; an empty one if we do not have it, or cannot read it.

        Only the newest snapshot of a group is opened. Any other one is removed or damaged.
        """
        size, content = self._read_piece(message, now, is_newest=is_newest)
        return SnapshotPart(
            message.group,
            self._node,
            message.sender,
            Term(0),
            message.index,
            message.offset,
            size,
            content,
        )

    def _read_piece(
        self, message: SnapshotFetch, now: int, *, is_newest: bool
    ) -> tuple[int, bytes]:
        """Return the size of the requested snapshot file and the requested piece; (0, b"") if it is not available.

        The file stays open for the peer's next request. A request for its start also begins a verification in the
        background, at growing intervals. A file that cannot be opened, read or verified is added to `damaged`.
        """
        group = message.group
        index = message.index
        peer = message.sender

        def note_damage(error: Exception | str | None) -> None:
            if error is not None:
                self.damaged.append((group, index, str(error)))

        lent = self.lent.get(peer)
        if lent is None or (lent.group, lent.index) != (group, index):
            self._take_back(peer)
            if not is_newest:
                return 0, b""
            file = self.snapshots.open_file(group, index)
            if file is None:
                note_damage("it cannot be opened")
                return 0, b""
            lent = _Lent(group, index, file, asked_at=now)
            self.lent[peer] = lent
        lent.asked_at = now
        # A peer that starts again may have refused the file as damaged.
        if message.offset == 0 and now >= lent.verify_at:
            lent.verify_at = now + lent.verify_ns
            lent.verify_ns *= 2
            self.snapshots.verify(group, index, note_damage)
        length = min(message.length or self._piece_bytes, self._piece_bytes)
        try:
            return lent.file.size(), lent.file.pread(length, message.offset)
        except OSError as error:  # a bad sector here is no reason to stop this node
            note_damage(error)
            self._take_back(peer)
            return 0, b""

    def withdraw(self, group: GroupId, index: Index, reason: str) -> None:
        """Stop lending a damaged snapshot."""
        self.last_damage = f"group {group}: its snapshot at {index} is damaged ({reason})"
        for peer, lent in list(self.lent.items()):
            if (lent.group, lent.index) == (group, index):
                self._take_back(peer)

    def close(self) -> None:
        """Close the lent files. Open ones would keep their space after a restart within the process."""
        for peer in list(self.lent):
            self._take_back(peer)

    def _take_back(self, peer: NodeId) -> None:
        """Close the file that a peer was fetching, if there is one."""
        lent = self.lent.pop(peer, None)
        if lent is not None:
            lent.file.close()

    # ---- fetching ------------------------------------------------------------------------

    def take_offer(self, offer: SnapshotOffer, now: int) -> bool:
        """Handle a leader's offer of a snapshot. Return True if we fetch a snapshot of that group, or False to decline.

        All offers are declined during the pause after a failure. A fetch in progress continues while its source is
        alive or it has all its bytes. Otherwise it is dropped, and a fetch of the offered snapshot begins.
        """
        fetch = self.fetch
        self._offered_at = now
        backoff = self._backoffs.get(offer.group, _NO_BACKOFF)
        if now < max(self._begin_at, backoff.retry_at):
            return False
        if fetch is not None:
            if offer.sender == fetch.source:
                fetch.offered_at = now
            is_source_alive = now - max(fetch.heard_at, fetch.offered_at) < GIVE_UP_NS
            if fetch.finished or is_source_alive:
                # Continue the current fetch. Accept the offer if that fetch is for the same group, and not stuck.
                if fetch.queued_bytes != fetch.sink.queued_bytes:  # the disk makes progress
                    fetch.queued_bytes = fetch.sink.queued_bytes
                    fetch.moved_at = now
                is_stuck = now - fetch.moved_at >= STUCK_NS
                return fetch.group == offer.group and not is_stuck
            fetch.sink.drop()
        place = LogStart(offer.index, offer.last_term)
        self.fetch = Fetch(
            group=offer.group,
            source=offer.sender,
            place=place,
            sink=self.snapshots.receive(offer.group, place),
            heard_at=now,
            window=PieceWindow(self._piece_bytes),
            began_at=now,
            moved_at=now,
        )
        return True

    def take_part(self, part: SnapshotPart, now: int) -> None:
        """Handle a piece of the snapshot that we fetch, and write the pieces that continue the file without a gap.

        Old pieces and those of another fetch are ignored. The first piece tells the size of the file, which is then
        allocated. After the last piece, the file is finished.
        """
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
        is_first_piece = not fetch.size
        # Unless the first piece is the whole file, take the space now, so that a full disk fails the fetch early.
        if is_first_piece and fetch.got < part.size:
            fetch.sink.allocate(part.size)
        fetch.heard_at = now
        fetch.moved_at = now
        fetch.size = part.size
        if fetch.got >= fetch.size:
            self._finish(fetch)

    def step(self, now: int) -> list[Message]:
        """Return the requests for further pieces, and close files that nobody needs.

        Call it in each turn while there is a `fetch`, or a file is `lent`.
        """
        if self.lent:
            self._close_idle_files(now)
        fetch = self.fetch
        if fetch is None or fetch.finished:
            return []
        # Finishing makes the sink remove its file and report the error.
        if fetch.sink.failed:
            self._finish(fetch)
            return []
        if fetch.sink.is_allocating or fetch.sink.queued_bytes > QUEUED_BYTES_MAX:
            fetch.heard_at = now  # we wait for our own disk, so the source must not time out
            return []
        # A piece is still crossing a slow link, which counts as progress.
        if self._is_crossing(fetch.source, (SnapshotPart, fetch.group)):
            fetch.heard_at = now
            fetch.moved_at = now
        wanted = fetch.window.requests(fetch.size)
        silence_ns = now - max(fetch.heard_at, fetch.repeated_at)
        # Pieces may be lost. Ask for a few bytes only, in case the pieces are merely slow.
        if not wanted and silence_ns >= REPEAT_NS:
            wanted = [fetch.window.probe()]
            fetch.repeated_at = now
        index = fetch.place.index
        return [
            SnapshotFetch(fetch.group, self._node, fetch.source, Term(0), index, offset, length)
            for offset, length in wanted
        ]

    def _close_idle_files(self, now: int) -> None:
        """Close the lent files that no peer has asked for in `LENT_NS`, unless a piece is still in transit."""
        for peer, lent in list(self.lent.items()):
            if self._is_crossing(peer, (SnapshotPart, lent.group)):
                lent.asked_at = now
            elif now - lent.asked_at > LENT_NS:
                self._take_back(peer)

    def take_done(self, now: int) -> Loaded | None:
        """End the fetch if its file is durable or has failed. Return the snapshot after a success, else None."""
        fetch = self.fetch
        if fetch is None or fetch.sink.done is None:
            return None
        done = fetch.sink.done
        if done.error is not None:
            self._failed(done, now)
            return None
        self.fetch = None
        self.fetched += 1
        self._backoffs.pop(done.group, None)
        self.refusal = ""
        return self.snapshots.newest(done.group, done.place.index)

    def problem(self, now: int) -> str:
        """Return a message for the user on why an offered snapshot is not arriving or cannot be stored.

        It is empty if there is no such problem, or if no snapshot was offered recently.
        """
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
        """Stop asking for pieces, and let the sink check the file and report its outcome."""
        fetch.finished = True
        fetch.sink.finish()

    def _failed(self, done: SnapshotDone, now: int) -> None:
        """End a failed fetch, record the reason, and pause before the next attempt.

        The pause of this group doubles with each failure in a row. Other groups pause too, in proportion to the
        time for which the failed attempt has used the network.
        """
        fetch = self.fetch
        assert fetch is not None
        # An attempt that failed at its first piece has cost nothing, so other groups need not wait.
        cost_ns = now - fetch.began_at if fetch.got > FIRST_BYTES else 0
        last_pause_ns = self._backoffs.get(done.group, _NO_BACKOFF).pause_ns
        # After a long attempt, pauses may grow to ten times its length, so that failures use little of the network.
        pause_ns_max = max(RETRY_NS_MAX, SLOW_RETRY_FACTOR * cost_ns)
        pause_ns = min(max(RETRY_NS_MIN, 2 * last_pause_ns), pause_ns_max)
        self._backoffs[done.group] = _Backoff(pause_ns, now + pause_ns)
        self._begin_at = now + min(pause_ns, SLOW_RETRY_FACTOR * cost_ns)
        origin = f"n{fetch.source} for group {done.group}" if done.group else f"n{fetch.source}"
        self.refusal = f"cannot store the snapshot of {origin}: {reason_of(done.error)}"
        self.fetch = None
        self.failed += 1
        self.last_failure = done
