"""The interfaces between a node's logic and its disk, network and clock.

The package `node.runtime` calls them. There are two implementations: in a real process
(`node/process/wiring.py`) and in the simulator (`cluster/testing/sim`). Only `LogStore.read` may wait for the disk.
"""

from collections import Counter
from collections.abc import Callable, Container, Generator, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Protocol

import msgspec

from node.kv.outcomes import Outcomes
from node.kv.state import State
from node.raft.messages import Message
from node.raft.ready import PersistToken
from node.raft.types import (
    Batch,
    BatchMeta,
    Buffer,
    GroupId,
    HardState,
    Index,
    LogStart,
    Membership,
    Term,
)
from wal.errors import CorruptLogError
from wal.filesystem import ReadFile

Flow = tuple[type[Message], int]
IsCrossing = Callable[[int, Flow], bool]
"""Tells whether a flow to or from a peer is slow, but moves."""


@dataclass(slots=True)
class Unsent:
    """The bulk frames that wait in this node for its NIC or its links (`node.runtime.backpressure`)."""

    sizes: Counter[tuple[int, Flow]] = field(default_factory=Counter)
    """Bytes by peer and flow."""
    slow_peers: set[int] = field(default_factory=set)
    """Their links carry less than another one, so a NIC that they share is not their limit."""


def never_crossing(_peer: int, _flow: Flow) -> bool:
    """Stand for links without a pacer."""
    return False


class Clock(Protocol):
    """A monotonic clock in ns, never the wall clock."""

    def now_ns(self) -> int:
        """Return the current time. It never goes back."""


class Transport(Protocol):
    """Sends messages to peers. It never blocks: if a queue is full, it drops the message and counts it.

    Appends must contain full `Batch` values.
    """

    def send(self, messages: Sequence[Message]) -> None:
        """Send each message on the connection for its kind. Messages on one connection stay in order."""


class GroupWrite(msgspec.Struct, frozen=True):
    """One group's part of a write to the log. Order: truncation, start, hard state, append."""

    group: GroupId
    truncate_from: Index | None
    append: tuple[Batch, ...]
    hard_state: HardState | None
    token: PersistToken
    start: LogStart | None = None
    """The log begins anew here, because a snapshot replaces all of it."""


class WriteDone(msgspec.Struct, frozen=True):
    """A write to the log is durable. Writes complete in the order in which they were made."""

    number: int


class StoredGroup(msgspec.Struct, frozen=True):
    """What recovery found for one group."""

    group: GroupId
    hard_state: HardState
    start: LogStart
    batches: tuple[BatchMeta, ...]


class WorkingSpace(msgspec.Struct):
    """What the stores of a node must write before they can free anything. Clients' writes leave it free."""

    snapshot_bytes: int = 0
    """The next snapshot of the largest group. Nodes that share a disk can take turns."""
    moved_bytes: int = 0
    """The live records of one segment of the distributed log."""
    nodes: int = 1
    """So many nodes may move their records on this disk at once."""
    problem: str = ""
    """Why deleted records still take space."""

    @property
    def total(self) -> int:
        """All of it, in bytes."""
        return self.snapshot_bytes + self.nodes * self.moved_bytes


class WorkingDisk(Protocol):
    """What tells a slow emulated disk from a stalled one (`wal.faults.emulated_disk`)."""

    is_on: bool
    worked_until_ns: int

    def clock(self) -> int:
        """Return the time on the clock of `worked_until_ns`."""


class DiskSpace(Protocol):
    """What a node may still write, as of the last `LogStore.check_disk`."""

    @property
    def share_bytes(self) -> int:
        """How much a node may keep for later or accept at once: a small part of the free space."""

    @property
    def takes_bytes(self) -> int:
        """How many bytes of a leader's entries may be stored now. This is always less than the free space.

        Otherwise the nodes that share the disk could not record that they release their logs.
        """

    @property
    def free_bytes(self) -> int:
        """Free space for operations that will free more, with the whole reserve."""

    @property
    def write_bytes_max(self) -> int:
        """Largest write for which all nodes that share this disk have space.

        If a leader stored a larger one, it could never commit it, and could not answer reads.
        """

    @property
    def delete_bytes_max(self) -> int:
        """Largest write of deletes that is accepted although the disk is full.

        The log keeps space for them (`wal.reserve`), and a quarter of it for terms, votes and first entries.
        """

    @property
    def disk_full(self) -> bool:
        """Whether the disk has no space for clients' writes: only the reserve is left."""


class LogStore(Protocol):
    """The log of all groups of a node (implemented with `wal`)."""

    def append(self, writes: Sequence[GroupWrite]) -> int:
        """Queue one write for all groups of a turn. Return its number, counted from 1."""

    def completions(self) -> Sequence[WriteDone]:
        """Return the completions since the last call."""

    def always_sync(self, groups: Container[int]) -> None:
        """Sync the entries of these groups even while syncs are off (`node.storage.syncs`)."""

    @property
    def is_buffered(self) -> bool:
        """Whether syncs are off, or this process has ever completed a write without one."""

    def sync(self, done: Callable[[], None]) -> None:
        """Make the completed writes durable. `done` is called at once, or within `completions`."""

    def uncache(self, group: GroupId, base_index: Index) -> None:
        """Note that a batch will probably not be read again. It stays readable."""

    def read(self, group: GroupId, base_index: Index) -> Batch:
        """Return a batch by its base index, from memory or from the disk, where its checksums are verified."""

    def release(self, group: GroupId, index: Index, term: Term) -> None:
        """Release a group's log up to a batch end. A durable snapshot must contain these entries."""

    def pinned_segments(self, group: GroupId) -> int:
        """Return how many segments a group keeps from reuse, without the current segment."""

    def append_again(self, group: GroupId, bases: Sequence[Index]) -> None:
        """Append copies of batches, so that their old segments can be reused."""

    @property
    def copying(self) -> bool:
        """Whether such copies are not durable yet."""

    @property
    def segment_bytes(self) -> int:
        """Approximate size of a log segment."""

    @property
    def head_number(self) -> int:
        """Number of the current segment, as of the last completed write."""

    def end_segment(self) -> None:
        """Begin a new segment with one of the next writes, so that the current one can be released."""

    def check_disk(self, now: int) -> None:
        """Check the free space, if the last check is old enough. Called once per turn."""

    @property
    def working(self) -> WorkingSpace:
        """The other stores of the node keep this up to date."""

    @property
    def older_bytes(self) -> int:
        """Size of all segments before the current one."""

    @property
    def problem(self) -> str:
        """Why deleting data cannot free space now, and what to do; else empty."""

    @property
    def space(self) -> DiskSpace:
        """The limits that follow from the free space."""

    @property
    def queued_bytes(self) -> int:
        """Bytes that were submitted and are not durable yet."""


class StateMachine(Protocol):
    """Applies committed entries. It must be deterministic and never raise."""

    def load(self, chunks: Iterator[bytes]) -> Iterator[None]:
        """Replace the state by that of a snapshot, one chunk per step. Raises ValueError if it is malformed."""

    def apply_in_steps(
        self, meta: BatchMeta, leader_time_ms: int, body: Buffer
    ) -> Generator[None, None, Outcomes]:
        """Apply a whole batch, a few ms per step. Return one outcome per entry. Never raises for any input.

        Between two steps, the caller must not query or freeze the machine. It may drop the steps, and `load`.
        """

    def query_all(self, queries: Sequence[object]) -> list[object]:
        """Answer read queries (`node.wire.client`) from the current state. Raises ValueError if one is malformed.

        If the reply would be too large, only the first queries are answered.
        """

    @property
    def state(self) -> State:
        """The keys and their history, for reads that wait."""

    @property
    def leader_time_ms(self) -> int:
        """Replicated time: the highest `leader_time_ms` of all applied batches."""

    @property
    def due_ms(self) -> int | None:
        """The replicated time at which the machine needs a batch, so that leases can end; None: never."""

    @property
    def state_bytes(self) -> int:
        """Size of the keys and values. It decides how often snapshots are taken."""

    @property
    def snapshot_bytes(self) -> int:
        """Approximate size of a snapshot, which also has the history, the leases and the sessions."""

    def freeze(self) -> FrozenState:
        """Return the current state for a snapshot. Only one can be open at a time."""


class FrozenState(Protocol):
    """The state of a machine at one moment, which is read while the machine continues."""

    def next_chunk(self, bytes_target: int) -> bytes | None:
        """Return the next chunk; None at the end."""

    def close(self) -> None:
        """Release the frozen state."""


class SnapshotSink(Protocol):
    """A snapshot that is being written in the background."""

    @property
    def queued_bytes(self) -> int:
        """Bytes that are not written yet."""

    @property
    def failed(self) -> bool:
        """Whether a part could not be written. Then the caller stops."""

    @property
    def done(self) -> SnapshotDone | None:
        """How it ended: durable, or failed; None before that."""

    def write(self, chunk: bytes) -> None:
        """Queue one chunk."""

    def finish(self) -> None:
        """Queue the end of the snapshot. `done` follows."""

    def drop(self) -> None:
        """Give up, and remove what was written."""


class FetchSink(SnapshotSink, Protocol):
    """Another node's snapshot that is being written."""

    is_allocating: bool
    """Whether the outcome of `allocate` is still unknown."""

    def allocate(self, size: int) -> None:
        """Take the space for the whole file, after its first piece. Without that space, it has `failed`."""


class SnapshotDone(msgspec.Struct, frozen=True):
    """A snapshot became durable or failed (`error`)."""

    group: GroupId
    place: LogStart
    error: Exception | None


class SnapshotError(CorruptLogError):
    """A snapshot that the log needs is missing or damaged, so the node cannot start."""

    def __init__(self, path: str, reason: str) -> None:
        """Take the file and what is wrong with it."""
        super().__init__(path, 0, reason)
        text = (
            f"{path}: {reason}; the log before this snapshot was released, so this node cannot"
            " rebuild its state and cannot join the cluster; restore the file"
        )
        self.args = (text,)


class Loaded(msgspec.Struct, frozen=True):
    """A snapshot that is on the disk. `chunks` reads and checks the file step by step."""

    path: str
    place: LogStart
    membership: Membership | None
    """None: a file of an earlier version, when members could not change."""
    chunks: Iterator[bytes]


class Snapshots(Protocol):
    """Stores snapshots."""

    def begin(self, group: GroupId, place: LogStart, membership: Membership) -> SnapshotSink:
        """Start to write a snapshot of `group` at `place` (a batch end)."""

    def refill_reserve(self) -> None:
        """Take back the space for a snapshot on a full disk, if some of it was used."""

    def receive(self, group: GroupId, place: LogStart) -> FetchSink:
        """Start to write the file of another node's snapshot, piece by piece as it was sent."""

    def open_file(self, group: GroupId, index: Index) -> ReadFile | None:
        """Open a snapshot for another node; None if there is none at `index`, or it cannot be opened.

        An open file stays readable when a newer snapshot replaces it.
        """

    def verify(
        self, group: GroupId, index: Index, done: Callable[[Exception | None], None]
    ) -> None:
        """Read a whole snapshot in the background. `done` gets what is wrong with it, on any thread."""

    def newest(self, group: GroupId, released: Index) -> Loaded | None:
        """Open the newest snapshot of a group to load it."""


type AddressedReply = tuple[bytes, Sequence[Buffer]]
"""The identity of a client, and the parts of a reply to it."""


class ReplySink(Protocol):
    """Sends replies to clients."""

    def send_replies(self, replies: Sequence[AddressedReply]) -> None:
        """Send each reply to its client. Never blocks: if a queue is full, the reply is dropped."""
