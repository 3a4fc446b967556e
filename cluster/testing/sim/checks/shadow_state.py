"""What the checker knows about a group: a model of each node's disk, and what happened so far."""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import override

from node.raft.types import (
    LONG_AGO,
    NO_INDEX,
    NO_NODE,
    NO_TERM,
    BatchMeta,
    HardState,
    Index,
    LogStart,
    Membership,
    NodeId,
    Role,
    Term,
)


class InvariantError(AssertionError):
    """A property of the protocol is violated. `name` is that of the rule."""

    def __init__(self, rule: Rule, detail: str) -> None:
        """Take the property and what was observed."""
        self.name = rule.name
        self.detail = detail
        super().__init__(f"{rule.name}: {detail} ({rule.source})")


@dataclass(frozen=True, slots=True)
class Rule:
    """One property, and its source."""

    name: str
    source: str

    def broken(self, detail: str) -> InvariantError:
        """Return the error that describes the violation."""
        return InvariantError(self, detail)


def name_of(batch: BatchMeta) -> str:
    """Return a batch as readable text."""
    return f"{batch.base_index}–{batch.last_index} of term {batch.term}"


Change = BatchMeta | HardState | LogStart | Index | None
"""One stored record: a batch, a hard state, the compaction point, or the index from which the log is
cut. None: it belongs to another group, or to none."""


@dataclass(slots=True)
class StoredLog:
    """The storage of one group, as a model of the disk: hard state and batches."""

    hard_state: HardState = HardState()  # noqa: RUF009 - frozen
    batches: list[BatchMeta] = field(default_factory=list)
    start: LogStart = LogStart()  # noqa: RUF009 - frozen

    def copy(self) -> StoredLog:
        """Return an independent copy."""
        return StoredLog(self.hard_state, list(self.batches), self.start)

    def change(self, change: Change) -> list[BatchMeta]:
        """Apply one record; return the batches that it cut off the end of the log."""
        if change is None:
            return []
        if isinstance(change, BatchMeta):
            self.batches.append(change)
            return []
        if isinstance(change, HardState):
            self.hard_state = change
            return []
        if isinstance(change, LogStart):
            self.start = change
            self.batches = [meta for meta in self.batches if meta.last_index > change.index]
            return []
        keep = len(self.batches)
        while keep and self.batches[keep - 1].base_index >= change:
            keep -= 1
        cut = self.batches[keep:]
        del self.batches[keep:]
        return cut

    def ending_at(self, index: int) -> BatchMeta | None:
        """Return the batch whose last entry is at `index`."""
        for meta in reversed(self.batches):
            if meta.last_index <= index:
                return meta if meta.last_index == index else None
        return None

    def holds(self, wanted: BatchMeta) -> bool:
        """Tell whether the batch (term, base index) is stored. Compacted batches count as stored."""
        if wanted.last_index <= self.start.index:
            return True
        for meta in reversed(self.batches):
            if meta.base_index <= wanted.base_index:
                return meta.base_index == wanted.base_index and meta.term == wanted.term
        return False

    @override
    def __str__(self) -> str:
        """Return a short description of the content."""
        last = name_of(self.batches[-1]) if self.batches else "no batch"
        state = self.hard_state
        return f"term {state.term}, vote {state.vote}, {len(self.batches)}, {last}"


class NodePicture:
    """The last observation of one node, and what is known about its disk."""

    __slots__ = (
        "applied",
        "commit",
        "durable",
        "last_term",
        "log",
        "node",
        "pending",
        "promised_until",
        "role",
        "start",
        "term",
        "unsynced",
        "vote",
    )

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.term = NO_TERM
        self.vote = NO_NODE
        self.last_term = NO_TERM
        self.role = Role.FOLLOWER
        self.commit = NO_INDEX
        self.applied = NO_INDEX
        self.promised_until = LONG_AGO
        """By its own clock: until when a lease may rely on it."""
        self.start = NO_INDEX
        """The compaction point. `log` holds the batches after it."""
        self.log: list[BatchMeta] = []
        self.durable = StoredLog()
        self.pending: list[Change] = []
        """Queued, and not durable yet."""
        self.unsynced: list[Change] = []
        """The pending records at the node's end. A prefix of them may be found at the next start."""

    @property
    def stored_starts(self) -> list[LogStart]:
        """The compaction points that its disk may have."""
        later = [change for change in self.unsynced if isinstance(change, LogStart)]
        return [self.durable.start, *later]

    def holds(self, batch: BatchMeta) -> bool:
        """Tell whether the batch is in the log in the node's memory, or compacted."""
        return StoredLog(batches=self.log, start=LogStart(self.start)).holds(batch)


class GroupPicture:
    """Shared by all checks. Lists and tables grow with the committed batches, and with terms."""

    __slots__ = (
        "commit_terms",
        "committed",
        "durable_votes",
        "leaders",
        "memberships",
        "nodes",
        "outcomes",
        "positions",
        "previous",
        "votes",
    )

    def __init__(self, voters: Sequence[NodeId]) -> None:
        self.nodes = {voter: NodePicture(voter) for voter in voters}
        self.committed: list[BatchMeta] = []
        """Every committed batch, in order, also if the node that committed it has lost it."""
        self.commit_terms: list[int] = []
        """Per committed batch, the term of the first node that committed it."""
        self.positions: dict[int, int] = {}
        """Base index → position in `committed`."""
        self.leaders: dict[int, NodeId] = {}
        """Term → its leader."""
        self.memberships: dict[tuple[Index, Term], Membership] = {}
        """(index, term) of an entry → the membership in it."""
        self.votes: dict[tuple[NodeId, int], NodeId] = {}
        """(voter, term) → the candidate that got this vote."""
        self.durable_votes: dict[tuple[NodeId, int], NodeId] = {}
        self.previous: dict[tuple[int, int], tuple[int, int, int]] = {}
        """(term, base index) → (count, term and base index of the batch before)."""
        self.outcomes: dict[tuple[int, int], object] = {}
        """(term, base index) → the result of applying it."""

    @property
    def committed_index(self) -> Index:
        """The last committed index of the group."""
        return self.committed[-1].last_index if self.committed else NO_INDEX

    def ending_at(self, index: int) -> BatchMeta | None:
        """Return the committed batch that ends at an index."""
        position = bisect_left(self.committed, index, key=lambda batch: batch.last_index)
        found = self.committed[position] if position < len(self.committed) else None
        return found if found is not None and found.last_index == index else None

    def committed_at(self, base_index: int) -> BatchMeta | None:
        """Return the committed batch that begins at an index."""
        position = self.positions.get(base_index)
        return None if position is None else self.committed[position]
