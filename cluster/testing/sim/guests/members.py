"""Asks a user's Raft to add and remove members, and knows which voters it may have as a result.

A program may use new voters from their append or from their commit, in one step or through joint consensus. A
request without an answer may take effect at any later time. So everything here is a bound, and not a prediction.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, replace
from typing import Final

import msgspec

from cluster.external.maelstrom.journal import Sent
from cluster.external.maelstrom.rules import Claim, has_majority, newest_voters
from cluster.external.maelstrom.services import DEFINITE
from cluster.external.maelstrom.wire import envelope_of, quoted
from cluster.testing.sim.guests.context import Run
from cluster.testing.sim.guests.exercised import count
from cluster.testing.sim.guests.network import OPERATOR, GuestNetwork
from cluster.testing.sim.guests.schedule import GuestFault
from cluster.testing.sim.world.schedule import FaultKind
from node.raft.types import NodeId
from wal.common.quantities import SECOND
from wal.faults.draws import Stream

REQUESTS: Final = ("remove_member", "add_member")
"""By the `amount` of a fault."""
_VOTERS_MIN: Final = 2
"""Libraries that apply a change at its commit can get stuck if one of two voters is removed."""


@dataclass(slots=True)
class _Change:
    """A request that was not refused."""

    node: int
    is_addition: bool
    sent_ns: int
    acked_ns: int | None = None


class Members:
    """The faults of the kind `members` in one run."""

    def __init__(self, run: Run, post: GuestNetwork, leaders: Callable[[], list[NodeId]]) -> None:
        self._run, self._post, self._leaders = run, post, leaders
        self._waiting: defaultdict[str, deque[GuestFault]] = defaultdict(deque)
        self._changes: dict[int, _Change] = {}
        """By `msg_id`."""
        self._last_id = 0
        self._has_skipped = self._has_seen_voters = False
        """Whether a change found no voters in the leader's status, and whether any leader has named some."""
        post.to_operator = self._take_reply
        for fault in run.plan.faults:
            if fault.kind is FaultKind.MEMBERS:
                run.heap.at(fault.at_ns, self._arm, fault)

    def release(self, event: str) -> None:
        """Send the oldest request that waits for this event, after the other faults that wait for it."""
        if self._waiting[event]:
            fault = self._waiting[event].popleft()
            self._run.heap.after(fault.delay_ns + 2, self._ask, fault)

    def see(self, claim: Claim) -> None:
        """Take a node's status."""
        self._has_seen_voters |= claim.role == "leader" and bool(claim.voters)

    def conclude(self) -> None:
        """Doubt a run in which no change could be made. A leader may name its voters only some time after its election."""
        if self._has_skipped and not self._has_seen_voters:
            self._run.leave_untested(
                "the members were not changed: the program offers changes_members, but its leader's"
                " status has no list of node names as voters"
            )

    def can_go_on(self, present: Collection[int]) -> bool:
        """Tell whether these nodes are a majority of all voters that a node may still use.

        A node that may have been removed need not help, even if the others do not know of its removal yet.
        """
        helpers = [node for node in present if False not in self._outcomes(node)]
        return all(has_majority(helpers, voters) for voters in self._electorates(present))

    def lost_change(self) -> str:
        """Describe an acknowledged change that the newest voters lack; empty if there is none."""
        voters, name = newest_voters(self._run.rules.latest.values()), self._run.name_of
        for change in reversed(self._changes.values()):
            if voters is None or change.acked_ns is None:
                continue
            if (change.node in voters) not in self._outcomes(change.node):
                return (
                    f"{REQUESTS[change.is_addition]} {name(change.node)} was acknowledged at"
                    f" {change.acked_ns / SECOND:.3f} s, but the voters are {','.join(sorted(map(name, voters)))}"
                )
        return ""

    def _outcomes(self, node: int) -> set[bool]:
        """Return whether a node is a voter after each of its requests that may be the last to take effect."""
        own = [change for change in self._changes.values() if change.node == node]
        newest_ns = max((x.sent_ns for x in own if x.acked_ns is not None), default=0)
        return {x.is_addition for x in own if x.acked_ns is None or x.acked_ns >= newest_ns}

    def _reported(self, present: Collection[int]) -> Collection[tuple[int, ...]]:
        """Return the voters of the nodes that have every committed entry, since only they can lead.

        If a node must restart first, it may return to any earlier voters.
        """
        rules, nodes = self._run.rules, self._post.nodes
        claims = rules.latest.values()
        commit = max((claim.commit or 0 for claim in claims), default=0)
        able = [claim for claim in claims if (claim.last or 0) >= commit]
        is_known = all(
            claim.voters
            and claim.commit is not None
            and claim.last is not None
            and nodes[NodeId(claim.node)].up
            and nodes[NodeId(claim.node)].life == claim.life
            for claim in claims
        )
        if not is_known or not any(claim.node in present for claim in able):
            return rules.electorates
        return {voters for claim in able for voters in claim.electorates(len(nodes))}

    def _electorates(self, present: Collection[int]) -> Iterator[Collection[int]]:
        for voters in self._reported(present):
            yield voters
            for change in self._changes.values():
                if change.acked_ns is None and (change.node in voters) != change.is_addition:
                    yield {*voters} ^ {change.node}

    def _arm(self, fault: GuestFault) -> None:
        if fault.after:
            self._waiting[fault.after].append(fault)
        else:
            self._ask(fault)

    def _ask(self, fault: GuestFault) -> None:
        run, leader = self._run, next(iter(self._leaders()), None)
        if leader is None or not run.changes_members or run.heap.now >= run.plan.safety_ns:
            return
        claim = run.rules.latest.get(leader)
        if claim is None or not claim.voters:
            self._has_skipped = True
            return
        if not fault.nodes:
            fault = self._choose(fault, leader, claim.voters)
        if not fault.nodes or (fault.nodes[0] in claim.voters) == bool(fault.amount):
            return
        if fault.amount or self._may_remove(fault.nodes[0], claim.voters):
            self._send(replace(fault, at_ns=run.heap.now, after="", delay_ns=0), leader)

    def _may_remove(self, node: int, voters: Collection[int]) -> bool:
        """Tell whether enough voters stay, even if all removals that are still open take effect."""
        staying = [x for x in voters if x != node and False not in self._outcomes(x)]
        return bool(staying) and len(voters) > _VOTERS_MIN

    def _choose(self, fault: GuestFault, leader: int, voters: Collection[int]) -> GuestFault:
        """Name the victim. If no node can be added, one is removed instead, and the other way round."""
        plan = self._run.plan
        order = Stream(plan.seed, "victims", fault.number).shuffled(list(range(1, plan.nodes + 1)))
        outside = [node for node in order if node not in voters]
        inside = [node for node in order if node in voters and self._may_remove(node, voters)]
        if outside and (fault.amount or not inside):
            return replace(fault, amount=1, nodes=(outside[0],))
        if not inside:
            return fault
        is_leader = fault.victims == "leader" and leader in inside
        return replace(fault, amount=0, nodes=(leader if is_leader else inside[0],))

    def _send(self, fault: GuestFault, leader: NodeId) -> None:
        run, post, (member,) = self._run, self._post, fault.nodes
        kind, node = REQUESTS[fault.amount], post.nodes[leader]
        run.note("fault", member, fault=fault)
        run.outcome.struck += (fault,)
        self._last_id += 1
        self._changes[self._last_id] = _Change(member, bool(fault.amount), run.heap.now)
        post.requests.add(kind)
        post.forwarding.asked(node.name, OPERATOR, self._last_id)
        body = {"type": kind, "node": run.name_of(member), "msg_id": self._last_id}
        node.receive(run.enter(envelope_of(OPERATOR, node.name, body), kind), "client")

    def _take_reply(self, sent: Sent) -> None:
        """A reply that cannot be read leaves the outcome open."""
        try:
            reply = msgspec.json.decode(sent.body, type=_Reply)
        except msgspec.DecodeError as error:
            sent.dropped = f"the reply cannot be read: {error}"
            self._leave_unchecked(sent)
            return
        sent.arrivals.append(self._run.heap.now)
        self._post.forwarding.answered(OPERATOR, reply.in_reply_to)
        if (change := self._changes.get(reply.in_reply_to)) is None or change.acked_ns is not None:
            return
        if sent.kind == f"{REQUESTS[change.is_addition]}_ok":
            change.acked_ns = self._run.heap.now
            count(self._run.outcome.exercised.effects, "members")
        elif sent.kind == "error" and reply.code in DEFINITE:
            del self._changes[reply.in_reply_to]
        elif sent.kind != "error":
            self._leave_unchecked(sent)

    def _leave_unchecked(self, reply: Sent) -> None:
        self._run.leave_untested(
            f"a membership change was not checked, because its reply was {quoted(bytes(reply.body))};"
            " send the request's type with _ok or an error with a numeric code, and in_reply_to",
        )


class _Reply(msgspec.Struct):
    in_reply_to: int
    code: int | None = None
