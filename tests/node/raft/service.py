"""The check of liveness: from a given state, every core of the group must serve by itself.

Theory of operation
-------------------
Here a core is a set of nodes with a majority of every membership that can still be in force: the last committed one,
and the later ones in the logs of these nodes. A search tries the `minimal_cores`, or `all_cores`: a node that is
not needed can still disturb the others, and it must catch up.

All other nodes die for good, and all messages under way are lost. Full disks get space again. Nodes of the core that
are down return a few election timeouts later. Within `SERVICE_TIMEOUTS` from then, the core must

1. elect a leader, and grant or refuse the reads that were pending,
2. finish the membership change, if it has a majority of the new voters and all learners,
3. commit a new entry on all its members, and grant a read on each.

After an idle time it must do all that again, and no term may have risen.

A leader cannot know at once that a node has died. If it begins a joint membership that needs such a node within
`NOTICE_TIMEOUTS`, the set is no longer a core, and the run ends without a verdict. Later, that is a failure.
"""

import pickle
from collections.abc import Callable, Iterator
from itertools import combinations

from node.raft.quorum import is_quorum
from node.raft.types import Batch, LogStart, Membership, NodeId
from tests.node.raft.timed_group import ELECTION_TIMEOUT, TimedGroup
from tests.node.raft.transcript import core_text, membership_text

SERVICE_TIMEOUTS = 20
NOTICE_TIMEOUTS = 2
"""A leader's second quorum check after a node's death is the first that has heard nothing of it."""
IDLE_TIMEOUTS = 4
"""Long enough for a leader to notice the dead nodes, and for every timer to expire after that."""
MESSAGES_MAX = 1000
"""Between two timers. Catching up takes two messages for each entry and follower."""

Cores = Callable[[TimedGroup], Iterator[tuple[NodeId, ...]]]


class ServiceCheck:
    """Checks the states of one search. It runs a core once for each summary of its nodes."""

    def __init__(self, cores: Cores) -> None:
        self._cores = cores
        self.served = 0
        self.without_verdict = 0
        self.timeouts_max = 0.0
        """The longest time that a core has needed."""
        self._seen: set[object] = set()

    def __str__(self) -> str:
        return (
            f"{self.served:,} cores served within {self.timeouts_max:.1f} timeouts,"
            f" {self.without_verdict:,} without a verdict"
        )

    def check(self, group: TimedGroup) -> None:
        """Raise an `AssertionError` if a core does not serve. The group stays as it is."""
        summaries = {number: group.summary(number) for number in group.nodes}
        frozen = b""
        for core in self._cores(group):
            key = tuple(summaries[number] for number in core)
            if key not in self._seen:
                self._seen.add(key)
                frozen = frozen or pickle.dumps(group)
                self._run(CoreRun(pickle.loads(frozen), core))

    def _run(self, run: CoreRun) -> None:
        try:
            self.timeouts_max = max(self.timeouts_max, run.check())
            self.served += 1
        except NoLongerACoreError:
            self.without_verdict += 1
        except AssertionError as error:
            raise AssertionError(f"with only the nodes {run.core}: {error}\n{run}") from error


def all_cores(group: TimedGroup) -> Iterator[tuple[NodeId, ...]]:
    """Yield all cores, the smallest first."""
    nodes = group.nodes
    committed = Membership(nodes[NodeId(1)].config.voters)
    for batch in group.committed:
        committed = batch.membership or committed
    later = {
        number: [
            x.membership for x in node.core.memberships.changes if x.index > len(group.committed)
        ]
        for number, node in nodes.items()
    }
    for size in range(1, len(nodes) + 1):
        for core in combinations(nodes, size):
            possible = {committed}.union(*(later[number] for number in core))
            if all(is_quorum(membership, core) for membership in possible):
                yield core


def minimal_cores(group: TimedGroup) -> Iterator[tuple[NodeId, ...]]:
    """Yield the cores that contain no other."""
    cores = list(all_cores(group))
    return (core for core in cores if not any(set(other) < set(core) for other in cores))


class NoLongerACoreError(Exception):
    """A leader has begun to rely on nodes whose death it could not have noticed yet."""


class CoreRun:
    """One core alone, with a client and an operator."""

    def __init__(self, group: TimedGroup, core: tuple[NodeId, ...]) -> None:
        self.group, self.core = group, core
        self._noticed_at = group.now + NOTICE_TIMEOUTS * ELECTION_TIMEOUT
        self._written: Batch | None = None
        group.network.clear()
        group.running = {number: node for number, node in group.running.items() if number in core}
        group.reading &= set(core)
        for node in group.running.values():
            node.core.disk_full = False
        self._known = {
            change for node in group.nodes.values() for change in node.core.memberships.changes
        }

    def __str__(self) -> str:
        return "\n".join(
            f"    = {number} {core_text(node.core)}, {membership_text(node.core.membership)}"
            for number, node in sorted(self.group.running.items())
        )

    def check(self) -> float:
        """Demand service twice. Return the longer wait, in election timeouts."""
        group = self.group
        for node in group.running.values():
            group.turn(node)
        returning = [number for number in self.core if number in group.stopped]
        if returning and group.running:
            self._idle(NOTICE_TIMEOUTS)
        for number in returning:
            group.start(number)
        first = self._await_service()
        term = self._highest_term()
        self._idle(IDLE_TIMEOUTS)
        second = self._await_service()
        assert self._highest_term() == term, "terms keep rising"
        return max(first, second)

    def _highest_term(self) -> int:
        return max(node.core.term for node in self.group.running.values())

    def _idle(self, timeouts: int) -> None:
        end = self.group.now + timeouts * ELECTION_TIMEOUT
        while self.group.now < end:
            self._advance()

    def _await_service(self) -> float:
        group, begin = self.group, self.group.now
        self._written = None
        group.granted.clear()
        while lack := self._lack():
            self._advance()
            assert group.now - begin <= SERVICE_TIMEOUTS * ELECTION_TIMEOUT, lack
        return (group.now - begin) / ELECTION_TIMEOUT

    def _lack(self) -> str:
        """Make the client's next request. Return what it still waits for, if anything."""
        group, leader = self.group, self.group.leader
        if leader is None:
            return "no leader"
        if leader.config.node in group.reading:  # a new read would hide that one was forgotten
            return "a read is never answered"
        state, membership = leader.core, leader.core.membership
        wish = group.wish or membership.incoming or membership.voters
        if membership.outgoing or (membership != Membership(wish) and self._can_reach(wish)):
            return "the membership change does not end"
        if state.hands_over or not membership.may_vote(leader.config.node):
            return "the leadership transfer does not end"
        if self._written is None or self._written.meta.term != state.term:
            self._written = group.write(leader)
            group.granted.clear()
            self._deliver()
        members = {n: node for n, node in group.running.items() if n in membership.members}
        for number in sorted(members.keys() - group.granted):
            group.read(members[number])
        self._deliver()
        for number, node in members.items():
            if node.core.commit < max(self._written.meta.base_index, state.commit):
                return f"{number} does not commit the latest entry"
        return "" if members.keys() <= group.granted else "a read is not granted"

    def _can_reach(self, voters: tuple[NodeId, ...]) -> bool:
        learners = set(voters) - set(self.group.leader.core.membership.voters)
        return is_quorum(Membership(voters), self.core) and learners <= set(self.core)

    def _advance(self) -> None:
        """Run until the next timer has expired, and its messages have arrived."""
        group = self.group
        self._deliver()
        group.step()
        # An early request for dead voters would only end the run without a verdict.
        if group.wish and (
            group.now > self._noticed_at or is_quorum(Membership(group.wish), self.core)
        ):
            group.repeat_wish()
        self._check_new_voters()
        self._deliver()
        if any(node.offer for node in group.running.values()):
            self._write_during_fetch()
            group.install_offers()
            self._deliver()

    def _deliver(self) -> None:
        for _ in range(MESSAGES_MAX):
            if not self.group.network:
                return
            self.group.step()
        raise AssertionError("the messages never end")

    def _write_during_fetch(self) -> None:
        """Fetching a snapshot takes long. Meanwhile the leader stores a newer one, but keeps its log."""
        leader = self.group.leader
        if leader is None or leader.core.hands_over:
            return
        self.group.write(leader)
        self._deliver()
        state, disk = leader.core, leader.disk
        disk.snapshot = state.log.snapshot = LogStart(state.commit, state.log.term_at(state.commit))
        disk.membership = state.memberships.committed(state.commit)

    def _check_new_voters(self) -> None:
        for node in self.group.running.values():
            changes = node.core.memberships.changes
            if not changes or changes[-1] in self._known:
                continue
            self._known.add(changes[-1])
            new = changes[-1].membership
            if new.outgoing and self.group.now > self._noticed_at:
                assert set(new.voters) <= {*new.outgoing, *self.core}, "a dead learner is promoted"
                assert is_quorum(new, self.core), "the new quorum needs dead nodes"
            if not is_quorum(new, self.core):
                raise NoLongerACoreError
