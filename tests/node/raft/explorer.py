"""Visits every state that three nodes can reach within some bounds, and checks each one.

Theory of operation
-------------------
A state is: three nodes (a real `Core`, its disk, its storage requests in flight), and all messages
that were ever sent. A message stays on the network for ever, and may arrive at any time, again and
again, or never. So loss, duplication and reordering need no events of their own.

`explore` is breadth-first, so its first path to a violation is a shortest one. A stale read can need twenty events,
which is too deep for that. So `wander` follows random paths through the same states, each to its end.

An event changes one node only, and nodes repeat their states far more often than clusters do. So a
core runs once for each (state of the node, event); `Local.results` remembers what came of it. The
rest of the search compares small numbers. That visits about 50,000 states per second.

`explored_node` says what one node can do, and how time is left out. `service` is the check of liveness.
"""

import gc
import pickle
import random
from collections import defaultdict
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import combinations, pairwise
from pathlib import Path
from traceback import extract_tb

from msgspec import structs

from node.raft.messages import Append, AppendReply, Heartbeat, Message, PreVoteReply, VoteReply
from node.raft.quorum import is_quorum
from node.raft.types import Batch, Index, LogStart, Membership, MembershipChange, NodeId, Role
from tests.node.raft.explored_node import (
    CAMPAIGN,
    CRASHES,
    LEASE_READ,
    READ,
    TIMEOUT,
    VERBS,
    WAIT,
    Bounds,
    ExploredNode,
    act,
    essence,
    events_of,
    receive,
)
from tests.node.raft.kit import BATCH_BYTES, Disk, Node, check_locally, make_config, make_log
from tests.node.raft.service import ServiceCheck, all_cores
from tests.node.raft.timed_group import TimedGroup
from tests.node.raft.transcript import core_text, message_text

NODES = (1, 2, 3)
START = 1 << 50
State = tuple[int, int, int, int, tuple[int, ...], int]
"""The three nodes (places in `Explorer.locals`), the messages (a set of bits), what is left of each budget,
and the longest log that was ever committed (a place in `Explorer.agreed`).
"""
Event = int | str
"""The number of a message that arrives, or something that a node does by itself."""
Move = tuple[int, Event]
"""A node and its event. Time passes for all nodes, so there it is 0."""
BUDGETS = {
    event: place
    for place, events in enumerate((CRASHES, (READ, LEASE_READ), (WAIT,), VERBS))
    for event in events
}
STEPS_MAX = 20
RECEIVERS = ((), (), (), (1, 2), (1, 3), (2, 3), NODES)
"""The nodes at which the consequences of a random move arrive at once."""
Log = tuple[Batch, ...]
Held = tuple[LogStart, Log]
"""Where a snapshot ends, and the log behind it."""


@dataclass(slots=True)
class Local:
    """One state of one node."""

    frozen: bytes
    """The node, pickled."""
    now: int
    text: str
    events: list[str]
    """What it can do by itself."""
    stored: Held
    """What a restart would find."""
    held: Held
    commit: int
    leads: int
    """The term in which it leads, or 0."""
    membership: Membership
    view: int
    """The same number for all states with equal `stored`, `held`, `commit`, `leads` and `membership`."""
    has_lease: bool
    """Whether it would answer a lease read without asking anybody."""
    results: dict[object, tuple[int, int]] = field(default_factory=dict)
    """For each event: the node's next state, and the messages that leave."""
    deaf_to: int = 0
    """Messages that change nothing here."""


class Broken(AssertionError):
    """A state that must not be. The text tells how it came about."""


class Explorer:
    """One search."""

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.locals: list[Local] = []
        self.agreed: list[Log] = [tuple(self._log_of(1))[: bounds.committed]]
        self.depth = 0
        self.complete = False
        """Whether all states within the bounds were visited."""
        self.service = ServiceCheck(all_cores)
        self._places: dict[object, int] = {}
        self._views: dict[object, int] = {}
        self._messages: list[Message] = []
        self._bits: dict[Message, int] = {}
        self._to = dict.fromkeys(NODES, 0)
        self._claims: dict[object, dict[object, int]] = {}
        self._claiming = 0
        self._judged: set[tuple[int, ...]] = set()
        self._trying: tuple[int, Event] = (0, 0)
        first, second, third = (self._first(number) for number in NODES)
        budgets = bounds.crashes_max, bounds.reads_max, bounds.waits_max, bounds.verbs_max
        self.start: State = (first, second, third, 0, budgets, 0)
        for event in bounds.prologue:
            self.start = self._follow(self.start, (1, event), NODES)[-1]
        self.seen: dict[State, State | None] = {self.start: None}
        """Each visited state, and the one before it."""

    # ---- the search ------------------------------------------------------------------------

    def explore(self, states_max: int) -> int:
        """Visit `states_max` states, or all that there are; return how many. Raise `Broken`."""
        collects = gc.isenabled()
        gc.disable()  # a collection would look at all states, and find nothing
        try:
            border = [self.start]
            while border and len(self.seen) < states_max:
                border = self._next(border, states_max)
                self.depth += 1
            self.complete = not border
        finally:
            if collects:
                gc.enable()
        return len(self.seen)

    def _next(self, border: list[State], states_max: int) -> list[State]:
        """Return the new states that are one event behind `border`."""
        seen, found = self.seen, []
        for state in border:
            try:
                for after in self._behind(state):
                    if after not in seen:
                        self._judge(after)
                        seen[after] = state
                        found.append(after)
            except AssertionError as error:
                raise Broken(self._story(state, error)) from error
            self._try_lease(state)
            if len(seen) >= states_max:
                break
        return found

    def wander(self, paths: int, seed: int = 1) -> int:
        """Follow random paths; return how many states were visited. Raise `Broken`.

        Each path favours other kinds of events, nodes and links, so that some messages stay away for long.
        """
        draw = random.Random(seed)
        for _ in range(paths):
            state, weights = self.start, defaultdict(lambda: draw.choice((1, 1, 5, 25)))
            for _ in range(STEPS_MAX):
                if not (moves := list(self._moves(state))):
                    break
                (move,) = draw.choices(moves, [self._weight(move, weights) for move in moves])
                path = self._follow(state, move, draw.choice(RECEIVERS))
                self._remember(path)
                self._try_lease(state := path[-1])
        return len(self.seen)

    def _follow(self, state: State, move: Move, receivers: Collection[int]) -> list[State]:
        """Return the path of a move, and then of the arrival of each new message for `receivers`."""
        path, moves = [state], [move]
        try:
            for each in moves:
                if after := self._after(path[-1], *each):
                    self._judge(after)
                    new = ((self._messages[x].to, x) for x in numbers_in(after[3] & ~path[-1][3]))
                    moves += [arrival for arrival in new if arrival[0] in receivers]
                    path.append(after)
        except AssertionError as error:
            self._remember(path)
            raise Broken(self._story(path[-1], error)) from error
        return path

    def _remember(self, path: list[State]) -> None:
        for before, after in pairwise(path):
            self.seen.setdefault(after, before)

    def _weight(self, move: Move, weights: dict[object, int]) -> int:
        number, event = move
        if type(event) is str:
            return weights[event] * weights[number]
        message = self._messages[event]
        return 5 * weights[message.sender, number] * weights[type(message)]

    def _behind(self, state: State) -> Iterator[State]:
        """Yield the states that one event makes of this one. `_trying` is the event."""
        for move in self._moves(state):
            if (after := self._after(state, *move)) is not None:
                yield after

    def _moves(self, state: State) -> Iterator[Move]:
        network, budgets = state[3:5]
        for number in NODES:
            local = self.locals[state[number - 1]]
            for event in local.events:
                if event not in BUDGETS or budgets[BUDGETS[event]]:
                    yield number, event
            for event in numbers_in(network & self._to[number] & ~local.deaf_to):
                yield number, event
        if budgets[BUDGETS[WAIT]]:
            yield 0, WAIT

    def _after(self, state: State, number: int, event: Event) -> State | None:
        """Return the state after a move; None if it changes nothing."""
        *nodes, network, budgets, agreed = state
        self._trying = number, event
        known = len(self.agreed[agreed]) if event in (READ, LEASE_READ) else 0
        for position in (number - 1,) if number else range(len(NODES)):
            place = nodes[position]
            result = self.locals[place].results.get((event, known) if known else event)
            nodes[position], sent = result or self._happen(place, event, known)
            if sent & ~network & self._claiming:
                self._check_claims(network, sent & ~network)
            network |= sent
            if self.locals[nodes[position]].commit > len(self.agreed[agreed]):
                agreed = self._agree(agreed, self.locals[nodes[position]])
        if network == state[3] and tuple(nodes) == state[:3]:
            return None
        if (spent := BUDGETS.get(event)) is not None:
            budgets = tuple(left - (place == spent) for place, left in enumerate(budgets))
        return (*nodes, network, budgets, agreed)

    # ---- one node --------------------------------------------------------------------------

    def _first(self, number: int) -> int:
        config = make_config(
            number,
            len(NODES),
            election_ns_min=TIMEOUT,
            election_ns_max=2 * TIMEOUT,
            message_bytes_max=BATCH_BYTES,
            hold_bytes_max=0,
        )
        config = replace(config, voters=self.bounds.voters)
        log = self._log_of(number)
        changes = tuple(
            MembershipChange(batch.meta.base_index, batch.meta.term, batch.membership)
            for batch in log
            if batch.membership is not None
        )
        disk = Disk(structs.replace(self.bounds.votes[number - 1], changes=changes), log)
        if self.bounds.snapshots and self.bounds.snapshots[number - 1]:
            last = log[self.bounds.snapshots[number - 1] - 1].meta
            disk.snapshot = LogStart(last.base_index, last.term)
            for change in changes:
                if change.index <= last.base_index:
                    disk.membership = change.membership
            disk.release(disk.snapshot)
        node = ExploredNode(config, disk, START, quiescence=self.bounds.quiescence)
        node.take(START)  # it may have to store that the snapshot has replaced memberships
        return self._place_of(node, START)

    def _log_of(self, number: int) -> list[Batch]:
        """Return the log on a node's disk at the start."""
        memberships = dict(self.bounds.memberships)
        return [
            structs.replace(batch, membership=memberships.get(batch.meta.base_index))
            for batch in make_log(self.bounds.logs[number - 1])
        ]

    def _happen(self, place: int, event: Event, committed: int) -> tuple[int, int]:
        """Let an event happen to a real core, and remember what comes of it."""
        local = self.locals[place]
        node: ExploredNode = pickle.loads(local.frozen)
        now = local.now
        if isinstance(event, int):
            now, sent = receive(node, self._messages[event], now)
        else:
            now, sent = act(node, event, now, self.bounds, committed)
        sent += node.take(now)
        while node.in_flight and self.bounds.reads:
            sent += node.persist(now) + node.take(now)
        for grant in node.grants:
            assert not grant.ok or grant.index >= grant.context, (
                f"a stale read: at index {grant.index}, but {grant.context} was committed before it began"
            )
        check_locally(node)
        leaving = 0
        for message in sent:
            if not (self.bounds.reads and is_needless(message)):
                leaving |= self._bit_of(message)
        result = self._place_of(node, now), leaving
        local.results[(event, committed) if committed else event] = result
        if result == (place, 0) and isinstance(event, int):
            local.deaf_to |= 1 << event
        return result

    def _place_of(self, node: Node, now: int) -> int:
        """Return the place of this state in `locals`; add it if it is new."""
        node.grants.clear()
        for request in node.in_flight:
            request.messages = sorted(set(request.messages), key=repr)
            stored = request.ready
            request.ready = structs.replace(
                stored, send_now=(), send_after_sync=(), reads=(), commit=Index(0)
            )
        vars(node).pop("ready", None)
        key = (
            node.config.node,
            *(essence(part, now) for part in (node.core, node.disk, node.in_flight, node.offer)),
        )
        place = self._places.setdefault(key, len(self.locals))
        if place == len(self.locals):
            core, frozen = node.core, pickle.dumps(node)
            events = events_of(node, now, self.bounds)
            leads = core.term if core.role is Role.LEADER else 0
            held, text = held_by(node), core_text(core)
            if leads and self.bounds.reads:
                act(node, LEASE_READ, now, self.bounds)
                node.take(now)
            has_lease = any(grant.ok for grant in node.grants)
            node.boot(now)
            view = (held_by(node), held, core.commit, leads, core.membership)
            number = self._views.setdefault(view, len(self._views))
            self.locals.append(Local(frozen, now, text, events, *view, number, has_lease))
        return place

    def _bit_of(self, message: Message) -> int:
        bit = self._bits.get(message)
        if bit is None:
            bit = self._bits[message] = 1 << len(self._messages)
            self._messages.append(message)
            self._to[message.to] |= bit
            for promise, to in claims_of(message):
                rivals = self._claims.setdefault(promise, {})
                rivals[to] = rivals.get(to, 0) | bit
                self._claiming |= bit
        return bit

    # ---- what must hold --------------------------------------------------------------------

    def _check_claims(self, network: int, sent: int) -> None:
        """One leader per term, and one vote per node and term (Raft §5.2), over the whole history."""
        everything = network | sent
        for message in self._messages_of(sent & self._claiming):
            for promise, to in claims_of(message):
                for other, bits in self._claims[promise].items():
                    assert other == to or not bits & everything, f"{promise}: {other} and {to}"

    def _try_lease(self, state: State) -> None:
        """Cut off a leader with a lease, let the others do one thing with all that follows, and then read from it."""
        for leader in (x for x in NODES if self.locals[state[x - 1]].has_lease):
            others = set(NODES) - {leader}
            for number, event in self._moves(state):
                if number in others and (event == CAMPAIGN or type(event) is int):
                    path = self._follow(state, (number, event), others)
                    if path[-1][5] != state[5]:  # they have committed an entry
                        self._remember(path)
                        self._follow(path[-1], (leader, LEASE_READ), ())

    def _agree(self, agreed: int, local: Local) -> int:
        """Return the place of what a node has committed, in `agreed`."""
        committed = whole(local.held, self.agreed[agreed])[: local.commit]
        if committed not in self.agreed:
            self.agreed.append(committed)
        return self.agreed.index(committed)

    def _judge(self, state: State) -> None:
        nodes = [self.locals[place] for place in state[:3]]
        question = (*(node.view for node in nodes), state[5])
        if question in self._judged:
            return
        self._judged.add(question)
        agreed = self.agreed[state[5]]
        logs = [whole(node.held, agreed) for node in nodes]
        voters = [last_of(whole(node.stored, agreed)) for node in nodes]
        for number, (node, log) in enumerate(zip(nodes, logs, strict=True), 1):
            both = min(node.commit, len(agreed))
            assert log[:both] == agreed[:both], f"{number} committed something else (Raft §5.4.3)"
            if log[: len(agreed)] == agreed:
                continue
            # Leader completeness (Raft §5.4): who lacks a committed entry isn't elected, and can't be.
            assert node.leads <= last_of(agreed)[0], f"{number} leads without a committed entry"
            friends = [
                NodeId(voter) for voter, last in enumerate(voters, 1) if last_of(log) >= last
            ]
            assert not is_quorum(node.membership, friends), (
                f"{number} lacks a committed entry, and could be elected (Raft §5.4)"
            )
        for one, other in combinations(logs, 2):
            check_log_matching(one, other)

    def check_service(self, state: State) -> None:
        """Raise `Broken` unless every core of this state serves (see `service`)."""
        parts = [self.locals[place] for place in state[:3]]
        nodes = [(pickle.loads(local.frozen), local.now) for local in parts]
        try:
            self.service.check(TimedGroup(nodes, self.agreed[state[5]], self.bounds.change))
        except AssertionError as error:
            raise Broken("\n".join(["", *self.way_to(state), f"→ {error}"])) from error

    # ---- telling what happened ---------------------------------------------------------------

    def _messages_of(self, bits: int) -> list[Message]:
        return [self._messages[number] for number in numbers_in(bits)]

    def way_to(self, state: State) -> list[str]:
        """Tell every event from the start to a state."""
        path = [state]
        while (before := self.seen[path[-1]]) is not None:
            path.append(before)
        path.reverse()
        lines: list[str] = []
        for before, after in pairwise(path):
            for move in self._moves(before):
                with suppress(AssertionError):  # of another move
                    if self._after(before, *move) == after:
                        break
            lines += self._told(*move, before, after)
        return lines

    def _story(self, state: State, error: AssertionError) -> str:
        """Tell how a violation came about, and what it is."""
        number, event = self._trying
        frame = extract_tb(error.__traceback__)[-1]
        reason = str(error) or f"{Path(frame.filename).name}: {frame.line}"
        return "\n".join(
            ["", *self.way_to(state), f"{number or 'each'} {self._name(event)}", f"→ {reason}"]
        )

    def _told(self, number: int, event: Event, before: State, after: State) -> Iterator[str]:
        yield f"{number or 'each'} {self._name(event)}"
        for message in self._messages_of(after[3] & ~before[3]):
            yield f"    {message_text(message)}"
        place = after[number - 1]
        if number and place != before[number - 1]:
            yield f"    = {number} {self.locals[place].text}"

    def _name(self, event: Event) -> str:
        return event if isinstance(event, str) else f"gets {message_text(self._messages[event])}"


def is_needless(message: Message) -> bool:
    """Tell whether a search for stale reads can lose a message. These only shorten campaigns and terms."""
    if isinstance(message, VoteReply):
        return not message.granted
    if isinstance(message, AppendReply):
        return not message.ok and not message.index
    return isinstance(message, PreVoteReply)


def numbers_in(bits: int) -> Iterator[int]:
    """Yield the members of a set of bits."""
    while bits:
        lowest = bits & -bits
        yield lowest.bit_length() - 1
        bits ^= lowest


def held_by(node: Node) -> Held:
    log = node.core.log
    return log.start, tuple(node.log_of(log.batches))


def whole(held: Held, agreed: Log) -> Log:
    """Return a log from its first entry on. Snapshots contain only committed entries."""
    start, log = held
    if start.index:
        assert start.index <= len(agreed), "a snapshot contains uncommitted entries"
        assert agreed[start.index - 1].meta.term == start.term, "a snapshot of other entries"
    return agreed[: start.index] + log


def claims_of(message: Message) -> Iterator[tuple[str, NodeId]]:
    """Yield what a message claims that no other message may claim of another node."""
    match message:
        case Append() | Heartbeat():
            yield f"the leader of term {message.term}", message.sender
        case VoteReply(granted=True):
            yield f"the vote of node {message.sender} in term {message.term}", message.to


def last_of(log: Log) -> tuple[int, int]:
    """Return term and index of the last entry: what voters compare."""
    return (log[-1].meta.term, log[-1].meta.base_index) if log else (0, 0)


def check_log_matching(one: Log, other: Log) -> None:
    """Two logs with an entry of the same index and term are equal up to there (Raft §5.3)."""
    same = [mine.meta == theirs.meta for mine, theirs in zip(one, other, strict=False)]
    equal = len(same) - same[::-1].index(True) if True in same else 0
    assert one[:equal] == other[:equal], f"logs differ before index {equal} (Raft §5.3)"
