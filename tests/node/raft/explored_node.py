"""One node of the search through all states (`explorer`): what it can do, and when two states are the same.

Time is abstract. The clocks stand still, and no timer expires by itself. Only "time passes" moves them, all at once and
by half a promise. Node 1's clock is slower than the others by almost the allowed tenth.

* Nobody waits for an election timeout: a node may campaign whenever no promise binds it. PreVotes promise nothing, so
  they are answered here. With `Bounds.late_votes`, a candidate's timer may also expire without such answers.
* There is no policy. Instead, `VERBS` can happen at any time, so a search with them covers every policy.
* Every node with an entry may campaign, also a learner or a removed node. A real one must first refuse some
  candidates for their logs (`State.may_campaign`), so the search allows more than can happen.
* A node that gets a vote request has not heard its leader for a long time. Otherwise it ignores the
  request, and that is the same as a lost message. Its promise still holds.
* A read's context is the number of entries that any node had committed when it began. No grant may be below that.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum

from msgspec import structs

from node.raft import leader
from node.raft.cause import Reason
from node.raft.messages import Message, PreVoteReply, SnapshotOffer
from node.raft.quiescence import _QUIET_BEATS
from node.raft.state import _BLOCKED_CAMPAIGNS
from node.raft.types import LONG_AGO, Batch, BatchMeta, HardState, Membership, NodeId, Role, Term
from tests.node.raft.kit import MS, Node, make_batch

TIMES = 1 << 45
"""Every number beyond this is a time."""
TIMEOUT = 10**12 * MS
"""A promise. It is far longer than all heartbeats of a run together."""
WAIT_NS = {1: TIMEOUT * 451 // 1000, 2: TIMEOUT // 2, 3: TIMEOUT // 2}

WITHOUT_EFFECT = frozenset(
    (
        *("config", "_config", "_policy", "build", "epoch", "draws", "elections_started", "cause"),
        "hold_share",  # one group has the whole limit
        *("timeouts", "election_timer", "quorum_check", "since", "heard_at"),  # of timers
        *("is_fed", "silent_checks"),  # only a quorum check reads them
        *("remarks", "elected_by", "leaders_seen", "unsynced"),  # no rule reads them
        *(
            "contacts",
            "asked_at",
            "_proven_at",
            "_quiet_beats",
            "heartbeat_at",
        ),  # see `act` and `receive`
        "blocked_campaigns",  # `act` sets it for each campaign
        "probes",  # it only affects Appends that are larger than any here
    )
)
"""Fields in which two states may differ and still be the same. A new field of the core counts until
it is named here.
"""
VALUES = (int, str, bytes, type(None), Enum, Batch, BatchMeta, Message)

CAMPAIGN, PROPOSE, BEAT = "campaigns", "proposes an entry", "sends heartbeats"
TIME_OUT = "times out, and gets no pre-votes"
CHANGE = "begins to change the voters"
WAIT = "sees time pass"
READ, LEASE_READ = "gets a read", "gets a lease read"
TRANSFERS = {f"hands over to {number}": NodeId(number) for number in (1, 2, 3)}
VERBS = {
    "cancels its transfer": lambda core, now: core.cancel_transfer(),
    "resigns": lambda core, now: core.resign(Reason.DISK, now),
    "campaigns again": lambda core, now: core.campaign_again(now),
    "falls silent": lambda core, now: core.fall_silent(now + TIMEOUT // 4),
    **{
        name: lambda core, now, target=target: core.transfer(target, Reason.REQUEST, now)
        for name, target in TRANSFERS.items()
    },
    "wakes": lambda core, now: core.wake(now),
    "forgets its leader": lambda core, now: core.forget_leader(now, 0),
    "finds its disk full": lambda core, now: core.note_disk(now, full=True),
}
PERSIST = "has stored its oldest request"
SNAPSHOT, INSTALL = (
    "stores a snapshot and shortens its log",
    "takes over the snapshot it was offered",
)
CRASHES = (
    "crashes",
    *(f"crashes; of its oldest request, {count} records are on the disk" for count in range(1, 8)),
)


@dataclass(frozen=True)
class Bounds:
    """Where the search begins, and what lies outside of it."""

    term_max: int
    last_max: int
    """The highest index that a client's entry may get."""
    crashes_max: int = 0
    beats: bool = False
    """Whether leaders send heartbeats."""
    logs: tuple[Sequence[int], ...] = ((), (), ())
    """What is on the disks at the start, as terms of one-entry batches."""
    votes: tuple[HardState, ...] = (HardState(), HardState(), HardState())
    committed: int = 0
    """How much of the first node's log was committed before the start."""
    snapshots: tuple[int, ...] = ()
    """Up to which index each node has a snapshot instead of a log. Without: nobody takes snapshots."""
    voters: tuple[NodeId, ...] = (NodeId(1), NodeId(2), NodeId(3))
    """The first voters."""
    memberships: tuple[tuple[int, Membership], ...] = ()
    """The entries of the logs that change the voters, by index."""
    change: tuple[NodeId, ...] = ()
    """The voters to which a leader may change. It needs heartbeats to go on."""
    late_votes: bool = False
    """Whether a candidate may become a pre-candidate again while votes are under way."""
    reads: tuple[str, ...] = ()
    """The kinds of reads that any node can get. With them, PreVotes travel too, and disks take no time."""
    reads_max: int = 0
    waits_max: int = 0
    verbs_max: int = 0
    quiescence: bool = False
    prologue: tuple[str, ...] = ()
    """What node 1 has done before the start, with all that followed. These messages can arrive again."""


class OfferedSnapshot(SnapshotOffer, frozen=True):
    """An offer, and the membership that a follower finds in that snapshot."""

    membership: Membership | None = None


class ExploredNode(Node):
    """A node whose offers contain the snapshot, so that an install needs no other node."""

    def hear(self, message: Message, now: int) -> None:
        self.contacts[message.sender] = now
        self.pass_to(self.policy, message, now)

    def pass_to(self, receiver, message: Message, now: int) -> None:
        if not isinstance(message, OfferedSnapshot):
            receiver.step(message, now)
            return
        receiver.step(SnapshotOffer(*structs.astuple(message)[:-1]), now)
        if self.core.outbox.offer is not None:
            self.core.outbox.offer = message

    def install_offer(self) -> None:
        self.install(self.offer.membership)

    def _leave(self, message: Message) -> Message:
        if isinstance(message, SnapshotOffer):
            return OfferedSnapshot(*structs.astuple(message), self.disk.membership)
        return super()._leave(message)


def receive(node: ExploredNode, message: Message, now: int) -> tuple[int, list[Message]]:
    """Let a node take a message. Return its time then, and messages that leave at once: none."""
    node.contacts.clear()
    node.core.heard_at = LONG_AGO
    node.pass_to(node.core, message, now)
    return now, []


def act(
    node: ExploredNode, event: str, now: int, bounds: Bounds, committed: int = 0
) -> tuple[int, list[Message]]:
    """Let a node do something by itself. Return its time then, and messages that leave."""
    core, config, sent = node.core, node.config, []
    node.contacts |= dict.fromkeys(core.peers, now)
    if event == PERSIST:
        sent = node.persist(now)
    elif event == PROPOSE:
        core.wake(now)
        core.propose(make_batch(core.term, core.log.last_index + 1, 1, f"of {config.node}"))
    elif event == BEAT:
        now += config.heartbeat_ns
        core.leadership.offer._quiet_beats = _QUIET_BEATS
        leader.on_heartbeat_timeout(core, core.leadership, now)
    elif event == WAIT:
        now += WAIT_NS[config.node]
    elif event in (READ, LEASE_READ):
        (core.read if event == READ else core.read_by_lease)(committed)
        core.wake(now)
    elif event in VERBS:
        VERBS[event](core, now)
    elif event == CHANGE:
        core.change_voters(bounds.change)
    elif event == SNAPSHOT:
        node.save_snapshot(snapshot_end(node))
    elif event == INSTALL:
        node.install_offer()
    elif event in (TIME_OUT, CAMPAIGN):
        sent = campaign(node, now, is_answered=event == CAMPAIGN, keeps_pre_votes=bounds.reads)
    else:
        crash(node, CRASHES.index(event), now, bounds)
    return now, sent


def campaign(node: Node, now: int, *, is_answered: bool, keeps_pre_votes: object) -> list[Message]:
    """Let the election timer expire. Return the PreVotes, or lose them."""
    core, config = node.core, node.config
    core.blocked_campaigns = _BLOCKED_CAMPAIGNS if core.log.last_index else 0
    core.time_out(now)
    core.blocked_campaigns = 0  # the check of liveness must not profit from it
    sent, term = node.take(now), Term(core.term + 1)
    for peer in core.membership.members if is_answered else ():
        if core.role is Role.PRE_CANDIDATE and peer != config.node:
            core.step(PreVoteReply(config.group, peer, config.node, term, granted=True), now)
    return sent if keeps_pre_votes else []


def crash(node: Node, records: int, now: int, bounds: Bounds) -> None:
    if node.in_flight:
        node.disk.store(node.in_flight[0].ready, records)
    if bounds.reads:
        node.config = replace(node.config, incarnation=node.config.incarnation + 100)
    node.boot(now)
    if bounds.reads:
        node.core.keep_earlier_promise(now)


def events_of(node: Node, now: int, bounds: Bounds) -> list[str]:
    """Return what a node can do by itself."""
    core = node.core
    events = [PERSIST] if node.in_flight else []
    events += bounds.reads
    if core.role is Role.LEADER:
        events += [PROPOSE] if core.log.last_index < bounds.last_max and not core.hands_over else []
        events += [BEAT] if bounds.beats and not core.quiescent else []
        events += [CHANGE] if bounds.change else []
    elif core.term < bounds.term_max and not core.is_bound(now):
        events.append(CAMPAIGN)
    if bounds.late_votes and core.role is Role.CANDIDATE and not core.is_bound(now):
        events.append(TIME_OUT)
    if bounds.verbs_max and core.term < bounds.term_max:
        events += VERBS
    if bounds.snapshots and snapshot_end(node) > core.log.start.index:
        events.append(SNAPSHOT)
    if node.offer is not None and core.leadership is None:
        events.append(INSTALL)
    records = 0
    if node.in_flight:
        ready = node.in_flight[0].ready
        records = len(ready.append) + sum(
            part is not None for part in (ready.truncate_from, ready.start, ready.hard_state)
        )
    return [*events, *CRASHES[: records + 1]]


def snapshot_end(node: Node) -> int:
    """Return how far a node may shorten its log now."""
    core = node.core
    return min(core.release_limit, core.commit, core.durable_index)


def essence(part: object, now: int) -> object:
    """Return a value that is equal for two states if nothing can tell them apart."""
    if isinstance(part, int) and abs(part) > TIMES:
        tenths = round(10 * (part - now) / TIMEOUT)  # of a promise
        return "long ago" if tenths <= -10 else (tenths, (part > now) - (part < now))
    if isinstance(part, VALUES):
        return part
    if isinstance(part, dict):
        return tuple((key, essence(value, now)) for key, value in sorted(part.items()))
    if isinstance(part, set):
        return frozenset(part)
    if isinstance(part, list | tuple | deque):
        return tuple(essence(item, now) for item in part)
    names = getattr(part, "__dict__", None) or type(part).__slots__  # type: ignore[attr-defined]  # either of both
    values = {name: getattr(part, name) for name in names if name not in WITHOUT_EFFECT}
    if "last_reply" in values:
        reply = values["last_reply"]
        values["last_reply"] = reply.commit, reply.declines  # only a policy reads the rest
    if values.get("promised_until", now + 1) <= now:
        values["promised_until"] = LONG_AGO
    return tuple(essence(value, now) for value in values.values())
