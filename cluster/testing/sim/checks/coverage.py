"""Coverage: which combinations of state and event the runs have reached.

For each turn of a group it records (role before, event, role after). For each fault it records its kind and
the state of the cluster when it began. `MARKS` are important moments, such as the cut of a conflicting tail.
A long campaign must reach every mark, because a simulator that never cuts a tail does not test that cut.
`Coverage.merge` returns how many combinations are new. A seed with a new one is worth keeping.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Any, Final

from node.raft.messages import AppendReply, Message, PreVoteReply, TimeoutNow, VoteReply
from node.raft.types import GroupId, Index, Membership, NodeId, Role
from wal import Kind

if TYPE_CHECKING:
    from cluster.testing.sim.world.node import SimNode
    from node.raft.core import Core


class Mark(Enum):
    """Situations that a campaign must reach."""

    TAIL_CUT = "a follower cuts a conflicting tail"
    RELEASED = "a log's prefix is released"
    COPIED = "a quiet tail is appended again"
    TORN_TAIL = "a start cuts a torn tail"
    FROM_SNAPSHOT = "a node starts from a snapshot"
    FETCHED = "a node takes over another node's snapshot"
    PROMOTED = "a learner becomes a voter"
    LEADER_REMOVED = "a leader leaves the group"
    CHANGE_UNDONE = "a joint membership is undone, because another leader did not have it"
    NODE_REPLACED = "a node that lost its data is replaced"
    POWER_IN_RECOVERY = "power fails during a recovery"
    EXITED = "a process ends by itself"
    TWO_LEADERS = "two nodes believe that they lead"
    DEPOSED = "a leader becomes a follower in its own life"
    CANDIDACY_LOST = "a candidate becomes a follower"
    QUIESCENT = "a group is quiescent"
    HANDED_OVER = "a leader hands the lead over"
    VOTE_REFUSED = "a vote is refused"
    APPEND_REFUSED = "an Append is refused"
    CORRUPT_DROPPED = "a frame with a flipped bit is dropped"
    UNKNOWN = "a client does not know what became of an operation"
    REFUSED = "an operation is refused for certain"
    NO_LEADER = "a fault begins while nobody leads"
    SHORT_MENDED = "a write that was cut short is made again"
    ROT_REFUSED = "a start refuses bits that turned over"
    ROT_READ = "a running node reads bits that turned over, and ends"
    WIPE_REFUSED = "a wiped node stays out"
    SWAP_REFUSED = "a start refuses another node's directory"
    HELD_TO = "a held frame goes to a later life of its receiver"
    HELD_FROM = "a held frame leaves after its sender has restarted"
    RESET = "a connection breaks between living nodes"
    LOWER_LIFE = "a node restarts with a lower number of its life"
    RESTORED = "the whole cluster is restored under open clients"
    WRITE_UNDONE = "a restore takes an acknowledged write back"
    LEASE_RENEWED = "a lease is renewed"
    LEASE_REVOKED = "a lease with keys is revoked"
    LEASE_EXPIRED = "a lease with keys expires"
    LEASE_GONE = "a request names a lease that has ended"
    CORE_SERVED = "a majority serves while the other nodes keep their faults"


MARKS: Final = tuple(Mark)


@dataclass(slots=True)
class Coverage:
    """The coverage of any number of worlds."""

    turns: set[tuple[str, str, str]] = field(default_factory=set)
    faults: set[tuple[str, str]] = field(default_factory=set)
    marks: Counter[Mark] = field(default_factory=Counter)

    @property
    def tuples(self) -> int:
        """How many different tuples."""
        return len(self.turns) + len(self.faults)

    @property
    def size(self) -> int:
        """How many different tuples and marks."""
        return self.tuples + len(+self.marks)

    def sometimes(self, mark: Mark) -> None:
        """Note that a situation was reached."""
        self.marks[mark] += 1

    def missing(self) -> list[Mark]:
        """Return the situations that were not reached."""
        return [mark for mark in MARKS if not self.marks[mark]]

    def turned(self, before: str, came: Iterable[str], after: str) -> None:
        """Note one turn of a group."""
        self.turns.update((before, what, after) for what in came)

    def merge(self, other: Coverage) -> int:
        """Add another coverage; return how many of its tuples and marks were new."""
        known = self.size
        self.turns |= other.turns
        self.faults |= other.faults
        self.marks += other.marks
        return self.size - known

    def beyond(self, known: Coverage) -> Coverage:
        """Return what is in this coverage and not in `known`. A new mark counts once."""
        return Coverage(
            self.turns - known.turns,
            self.faults - known.faults,
            Counter(mark for mark in +self.marks if not known.marks[mark]),
        )

    def encode(self) -> dict[str, Any]:
        """Return the content for a file, in a stable order."""
        return {
            "turns": sorted(self.turns),
            "faults": sorted(self.faults),
            "marks": {mark.name: self.marks[mark] for mark in MARKS if self.marks[mark]},
        }

    @staticmethod
    def decode(document: Mapping[str, Any]) -> Coverage:
        """Read what `encode` returned. Raises ValueError, TypeError, KeyError, AttributeError."""
        return Coverage(
            {(before, came, after) for before, came, after in document["turns"]},
            {(kind, phase) for kind, phase in document["faults"]},
            Counter({Mark[name]: int(count) for name, count in document["marks"].items()}),
        )


class CoverageWatch:
    """Observes one world, and fills a `Coverage`."""

    def __init__(self, coverage: Coverage) -> None:
        """Fill `coverage`."""
        self.coverage = coverage
        self._lives: dict[NodeId, int] = {}
        self._roles: dict[tuple[NodeId, GroupId], Role] = {}
        self._memberships: dict[tuple[NodeId, GroupId], tuple[Membership, Index]] = {}
        """The membership in force, and the index of its entry."""

    def started(self, node: SimNode) -> None:
        """Called when a node has been assembled."""
        if node.life < self._lives.get(node.node, 0):
            self.coverage.sometimes(Mark.LOWER_LIFE)
        self._lives[node.node] = node.life
        if node.tore:
            self.coverage.sometimes(Mark.TORN_TAIL)
        for number, group in node.multi.groups.items():
            self._roles[node.node, number] = group.core.role
            self._memberships[node.node, number] = _membership_of(group.core)
            if group.snapshot_index > 0:
                self.coverage.sometimes(Mark.FROM_SNAPSHOT)

    def turned(self, node: SimNode, messages: Sequence[Message], requests: int) -> None:
        """Called after a node's turn, with its messages and client requests."""
        coverage = self.coverage
        transfer = node.multi.snapshot_transfer
        if transfer is not None and transfer.fetched:
            coverage.sometimes(Mark.FETCHED)
        for number, group in node.multi.groups.items():
            core, place = group.core, (node.node, number)
            before, after = self._roles.get(place, core.role), core.role
            came = {type(message).__name__ for message in messages if message.group == number}
            if requests:
                came.add("request")
            coverage.turned(before.value, came or ("timer",), after.value)
            if core.quiescent:
                coverage.sometimes(Mark.QUIESCENT)
            if core.membership is not self._memberships[place][0]:
                self._members_changed(core, self._memberships[place])
                self._memberships[place] = _membership_of(core)
            if before is not after:
                self._roles[place] = after
                if before is Role.LEADER:
                    coverage.sometimes(Mark.DEPOSED)
                    if not core.membership.may_vote(node.node):
                        coverage.sometimes(Mark.LEADER_REMOVED)
                elif before in (Role.CANDIDATE, Role.PRE_CANDIDATE) and after is Role.FOLLOWER:
                    coverage.sometimes(Mark.CANDIDACY_LOST)
                if after is Role.LEADER and self._others_lead(place):
                    coverage.sometimes(Mark.TWO_LEADERS)

    def _members_changed(self, core: Core, before: tuple[Membership, Index]) -> None:
        membership, index = before
        if any(node in core.membership.voters for node in membership.learners):
            self.coverage.sometimes(Mark.PROMOTED)
        cut = core.memberships.last_index < index and core.log.start.index < index
        if cut and membership.outgoing:
            self.coverage.sometimes(Mark.CHANGE_UNDONE)

    def _others_lead(self, place: tuple[NodeId, GroupId]) -> bool:
        return any(
            role is Role.LEADER
            for (node, group), role in self._roles.items()
            if group == place[1] and node != place[0]
        )

    def stopped(self, node: SimNode) -> None:
        """Forget the state of a node whose process ends."""
        for place in [place for place in self._roles if place[0] == node.node]:
            del self._roles[place]

    def sending(self, message: Message) -> None:
        """Called for each message that is sent."""
        if isinstance(message, TimeoutNow):
            self.coverage.sometimes(Mark.HANDED_OVER)
        elif isinstance(message, VoteReply | PreVoteReply) and not message.granted:
            self.coverage.sometimes(Mark.VOTE_REFUSED)
        elif isinstance(message, AppendReply) and not message.ok:
            self.coverage.sometimes(Mark.APPEND_REFUSED)

    def stored(self, kind: Kind, again: bool) -> None:
        """Called for each record that is written to a log."""
        if again:
            self.coverage.sometimes(Mark.COPIED)
        elif kind is Kind.TRUNCATE:
            self.coverage.sometimes(Mark.TAIL_CUT)
        elif kind is Kind.RELEASE:
            self.coverage.sometimes(Mark.RELEASED)

    def completed(self, status: str) -> None:
        """Called when an operation has ended."""
        if status == "unknown":
            self.coverage.sometimes(Mark.UNKNOWN)
        elif status == "refused":
            self.coverage.sometimes(Mark.REFUSED)

    def hit(self, kind: str, nodes: Collection[SimNode]) -> None:
        """Called when a fault begins; notes the phase of the first group."""
        phase = _phase(nodes)
        self.coverage.faults.add((kind, phase))
        if phase == "election":
            self.coverage.sometimes(Mark.NO_LEADER)


def _membership_of(core: Core) -> tuple[Membership, Index]:
    return core.membership, core.memberships.last_index


def _phase(nodes: Collection[SimNode]) -> str:
    """Name the phase of the cluster: that of its least stable group."""
    up = [node for node in nodes if node.up]
    if len(up) < len(nodes):
        return "recovery"
    cores = [next(iter(node.multi.groups.values())).core for node in up]
    leaders = [core for core in cores if core.role is Role.LEADER]
    if not leaders:
        return "election"
    if any(node.snapshotting for node in up):
        return "snapshot"
    newest = max(leaders, key=lambda core: core.term)
    if newest.log.last_index > newest.commit:
        return "replication"
    return "rest" if newest.quiescent else "idle"
