"""Turns the journal of a run into sentences, without knowing what a program's messages mean.

The verbs come from the changes of each node's status. The message that caused a change is quoted in the
program's own words. A change is *odd* if it undoes something, or if its message is a duplicate or from an older
term. That is where most mistakes in a Raft first show. A right Raft has such changes too, so only the audit
(`cluster.testing.check.audit`) says that a rule is broken.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, override

import msgspec

from cluster.common.names import NodeNames
from cluster.external.maelstrom.addresses import INIT_CLIENT
from cluster.external.maelstrom.journal import Purpose, Sent, Step
from cluster.external.maelstrom.wire import RAFTDECK, WAL, is_client
from cluster.testing.check.audit.words import clock, listed, times
from cluster.testing.kinds.program.panics import panic_in
from cluster.testing.sim.guests.clock import TRUE_RATE
from cluster.testing.sim.guests.outcome import GuestOutcome, Note
from cluster.testing.sim.guests.plan import GuestPlan
from cluster.testing.sim.guests.schedule import ALL_TYPES, HEALING, GuestFault
from cluster.testing.sim.world.network import LOST
from cluster.testing.sim.world.schedule import FaultKind
from wal.common.quantities import MS

LATE_NS: Final = 50 * MS
"""Without a fault, no message takes so long."""
_DYING_NS: Final = 5 * MS
_TYPES_MAX: Final = 4
_OF_ONE_STEP: Final = ("no crash", "hang", "protocol")
_OF_ITS_OWN: Final = ("vote", "cut", "undo", "commit")
"""An odd change of these is told as one of "its" vote, log or commit index."""
_FAULTS: Final = {
    FaultKind.CRASH: "{who} {are} killed",
    FaultKind.POWER: "The power of {who} fails",
    FaultKind.PAUSE: "{who} {are} frozen {until}",
    FaultKind.CUT: "{who} {are} cut off {until}",
    FaultKind.CUT_IN: "No message of the others reaches {who} {until}",
    FaultKind.CUT_OUT: "No message of {who} reaches the others {until}",
    FaultKind.BRIDGE: "The network is split, and one node reaches both halves, {until}",
    FaultKind.RING: "Each node reaches only {neighbours} neighbours {until}",
    FaultKind.STAR: "Only the links of {first} work{but}, {until}",
    FaultKind.MEMBERS: "The leader is asked to {change} {who}",
    FaultKind.SLOW_DISK: "The syncs of {who} are slow {until}",
    FaultKind.CLOCK_RATE: "The clock of {who} runs at {rate:.1%} of true speed {until}",
    FaultKind.LOSS: "{messages} are lost {until}",
    FaultKind.LATE: "{messages} are delayed {until}",
    FaultKind.DUPLICATE: "{messages} arrive twice {until}",
}


class Weight(IntEnum):
    """How much a story needs a sentence."""

    DETAIL = 0
    ROUTINE = 1
    NOTABLE = 2
    ODD = 3


@dataclass(slots=True, eq=False)
class Sentence:
    """`text` is about the nodes in `who`, and begins with a regular verb. Without any, it is complete."""

    at_ns: int
    weight: Weight
    topic: str
    who: list[str]
    text: str
    step: Step | None = None
    quoted: list[Sent] = field(default_factory=list)
    term: int = 0
    repeats: list[Sentence] = field(default_factory=list)
    """Later sentences that a short story folds into this one."""
    candidate: str = field(default="", kw_only=True)
    """For a vote: who gets it."""
    has_pronoun: bool = field(default=False, kw_only=True)
    """It says "it" or "its", so it cannot be about several nodes."""

    @override
    def __str__(self) -> str:
        verb, _, rest = self.text.partition(" ")
        verb = verb.removesuffix("s") if len(self.who) > 1 else verb
        text = f"{listed(self.who)} {verb} {rest}".strip()
        if self.repeats:
            last = self.repeats[-1]
            term = f", up to term {last.term}" if last.term != self.term else ""
            text += f" ({times(len(self.repeats) + 1)} until {clock(last.at_ns)}{term})"
        return f"{text}."


class _Status(msgspec.Struct):
    role: str = "follower"
    term: int = 0
    vote: str | None = None
    leader: str | None = None
    last: int | None = None
    commit: int | None = None
    grown_in: int = 0
    """Ours: the term in which `last` rose to its value; 0 if it fell to it."""


@dataclass(slots=True)
class _Node:
    status: _Status = field(default_factory=_Status)
    heard_ns: int = 0
    inherited: int = 0
    """The last entry that it had when it won its term."""
    heard: list[Step] = field(default_factory=list)
    """Messages of peers since it took its role, or last committed as the leader."""
    unsynced: list[Step] = field(default_factory=list)
    """Steps that wrote to wal. The first `syncing` of them are covered by the sync under way."""
    syncing: int = 0
    has_panicked: bool = False
    latest: Step | None = None
    start: Sentence | None = None
    """Its restart, until its first status adds what it has kept."""


class Narrator:
    """Reads one journal."""

    def __init__(self, plan: GuestPlan, run: GuestOutcome) -> None:
        self.sentences: list[Sentence] = []
        self._plan, self._names = plan, NodeNames(plan.nodes)
        self._nodes: defaultdict[int, _Node] = defaultdict(_Node)
        self._terms: dict[Step | None, int] = {}
        """The term of the node after each step."""
        self._requests: dict[tuple[str, str], Step] = {}
        self._sent = [x for step in run.journal if isinstance(step, Step) for x in step.sent]
        for entry in run.journal:
            if isinstance(entry, Step):
                self._step(entry)
                if entry is not run.journal[-1]:  # a crash shows stderr by itself
                    self._panic(entry)
            else:
                self._note(entry)
        if (
            run.failure
            and run.failure.kind in _OF_ONE_STEP
            and isinstance(last := run.journal[-1], Step)
        ):
            self._last_step(last, run)

    def _panic(self, step: Step) -> None:
        node = self._nodes[step.node]
        if not node.has_panicked and (panic := panic_in(step.stderr)):
            node.has_panicked = True
            cause = f"{step.cause.src}'s {step.cause}" if step.cause else "a tick"
            self._say(step, Weight.ODD, "panic", f"gets {cause}. It {panic}").has_pronoun = True

    def _last_step(self, last: Step, run: GuestOutcome) -> None:
        """Say what the failed node got. After a panic, Go sleeps for some ms, and so exits on a tick."""
        steps = (x for x in run.journal if isinstance(x, Step) and x.node == last.node)
        recent = [x.cause for x in steps if x.cause and last.at_ns - x.at_ns < _DYING_NS][-1:]
        causes = (["a tick"] if last.cause is None else []) + [f"{x.src}'s {x}" for x in recent]
        self._say(last, Weight.ODD, "end", f"gets {', just after '.join(causes)}", *recent)

    def _note(self, note: Note) -> None:
        if (fault := note.fault) is None:
            if note.lost:  # it follows the note of its fault
                cut = next(x for x in reversed(self.sentences) if x.topic == "fault")
                cut.text += f".\n{self._names(note.nodes[0])} {note.lost}"
            return
        text = f"{self._fault(note, fault)} (fault {fault.number}){self._hits(fault)}"
        step = self._nodes[note.nodes[0]].latest if fault.operations else None
        if step and step.sent and step.sent[-1].dest == WAL:
            request = str(step.sent[-1])
            text += f".\n{self._names(step.node)} dies just after its {request} to wal"
        if fault.kind is FaultKind.POWER:
            for node in note.nodes:
                unsynced = self._nodes[node].unsynced
                early = [x for step in unsynced for x in step.sent if x.dest not in (WAL, RAFTDECK)]
                # A leader may send entries while it syncs them (thesis §10.2.1), and a pre-vote promises nothing.
                early = [x for x in early if not (x.is_of_leader or x.purpose is Purpose.PRE_VOTE)]
                for sent in early[-1:]:
                    text += f".\n{self._names(node)} has sent {sent} to {sent.dest} before its sync"
        is_quoted = fault.kind in (FaultKind.LATE, FaultKind.DUPLICATE)  # where it matters
        weight = Weight.DETAIL if is_quoted else Weight.NOTABLE
        self.sentences.append(Sentence(note.at_ns, weight, "fault", [], text))

    def _fault(self, note: Note, fault: GuestFault) -> str:
        who, is_last = listed(map(self._names, note.nodes)), fault.after == HEALING
        end = clock(min(self._plan.safety_ns, note.at_ns + fault.duration_ns))
        is_wide = self._plan.rings == "majority" and self._plan.nodes > 5
        text = _FAULTS[fault.kind].format(
            who=who,
            first=self._names(note.nodes[0]),
            but="".join(f", except to {self._names(node)}" for node in note.nodes[1:]),
            change="add" if fault.amount else "remove",
            are="are" if len(note.nodes) > 1 else "is",
            until="until the others acknowledge a write" if is_last else f"until {end}",
            messages=("Some messages" if fault.types == ALL_TYPES else "Some types of messages")
            + (f" from or to {who}" if len(note.nodes) < self._plan.nodes else ""),
            rate=fault.amount / TRUE_RATE,
            neighbours="its nearest" if is_wide else "two",
        )
        return (
            f"All other faults end, and a majority must go on alone.\n{text}" if is_last else text
        )

    def _hits(self, fault: GuestFault) -> str:
        """Count by type the messages that were lost or duplicated during such a fault."""
        if fault.kind not in (FaultKind.LOSS, FaultKind.DUPLICATE):
            return ""
        victims = set(map(self._names, fault.nodes))
        kinds = Counter(
            sent.kind
            for sent in self._sent
            if 0 <= sent.at_ns - fault.at_ns < fault.duration_ns
            and (sent.sender in fault.nodes or sent.dest in victims)
            and (sent.dropped == LOST if fault.kind is FaultKind.LOSS else len(sent.arrivals) > 1)
        )
        counts = ", ".join(f"{count} {kind}" for kind, count in kinds.most_common(_TYPES_MAX))
        return counts and f": {counts}" + (" and others" if len(kinds) > _TYPES_MAX else "")

    def _step(self, step: Step) -> None:
        node, cause = self._nodes[step.node], step.cause
        if node.latest and node.latest.life != step.life:
            node.start = self._say(step, Weight.ROUTINE, "start", "starts again")
        node.latest = step
        synced: list[Step] = []
        if cause and cause.sender:
            node.heard.append(step)
            node.heard_ns = step.at_ns
        elif cause and cause.src == INIT_CLIENT:
            node.unsynced, node.syncing = [], 0
        elif cause and is_client(cause.src):
            self._requests[cause.src, str(cause.fields.get("msg_id"))] = step
        elif cause and (cause.src, cause.kind) == (WAL, "sync_ok"):
            synced, node.unsynced = node.unsynced[: node.syncing], node.unsynced[node.syncing :]
            node.syncing = 0
        statuses = list(_statuses(step))
        # A status may wait for a sync. Its cause is then the step that wrote, if there is no doubt which.
        origins: list[Step | None] = [None if cause and cause.src == WAL else step] * len(statuses)
        writers = [each for each in synced if not any(_statuses(each))]
        for status, origin in zip(
            statuses, writers if len(writers) == len(statuses) else origins, strict=True
        ):
            self._change(step, status, origin)
        self._terms[step] = node.status.term
        for sent in step.sent:
            if sent.dest == WAL and sent.kind == "sync":
                node.syncing = len(node.unsynced)
            elif sent.dest == WAL and sent.kind != "read" and step not in node.unsynced[-1:]:
                node.unsynced.append(step)
            elif is_client(sent.dest):
                self._answer(step, sent)
            elif sent.dropped and not sent.arrivals and node.status == _Status():
                self._say(
                    step,
                    Weight.ROUTINE,
                    "loss",
                    f"sends {sent} to {sent.dest}, but {sent.dropped}",
                    sent,
                )

    def _answer(self, step: Step, reply: Sent) -> None:
        fields = reply.fields
        asked = self._requests.get((reply.dest, str(fields.get("in_reply_to"))))
        if (
            asked
            and (request := asked.cause)
            and request.kind != "topology"
            and fields.get("code") != 11
        ):
            text = f"answers {request.src}'s {request} with {reply}"
            node = self._nodes[step.node]
            has_peers = node.status.term or (node.heard_ns and self._plan.traffic.kind == "lin-kv")
            if has_peers and (asked is step or node.heard_ns < asked.at_ns):
                text += ", without waiting for another node"
            self._say(step, Weight.ROUTINE, "answer", text, request, reply)

    def _change(self, step: Step, new: _Status, origin: Step | None) -> None:
        node = self._nodes[step.node]
        old, node.status = node.status, new
        has_grown = (new.last or 0) > (old.last or 0) and node.start is None
        new.grown_in = old.grown_in if new.last == old.last else new.term * has_grown
        if node.start is not None:
            node.start.weight, node.start.text = _restart(old, new)
            node.start, node.heard = None, []
            return
        changes = [*_of_role(old, new), *_of_log(old, new, node.inherited)]
        cause = origin.cause if origin else None
        for weight, topic, text in changes:
            reasons = [origin] if origin and cause and cause.sender else []
            if topic == "win" and new.term > old.term and origin and not cause and node.heard_ns:
                self._say(
                    step, Weight.ODD, topic, f"{text} on a tick, without a status as its candidate"
                ).has_pronoun = True
                continue
            if new.role == "leader" and topic in ("win", "commit"):
                reasons, node.heard = self._counted(node, topic, cause), []
            elif topic == "append" and cause and is_client(cause.src):
                self._say(step, weight, topic, f"{text} for {cause.src}'s {cause}", cause)
                continue
            is_odd = any(self._is_stale(each, old.term) for each in reasons)
            is_odd |= topic != "commit" and any(map(_got_copy, reasons))
            if is_odd or weight > Weight.ROUTINE:
                got = "".join(
                    f"\n{'and' if at else 'after'} {self._got(each, old.term)}"
                    for at, each in enumerate(reasons)
                )
                causes = [each.cause for each in reasons if each.cause]
                said = self._say(step, Weight.ODD if is_odd else weight, topic, text + got, *causes)
                said.has_pronoun = weight is Weight.ODD and topic in _OF_ITS_OWN
            else:
                self._say(step, weight, topic, text)
        if (old.role, old.term) != (new.role, new.term):
            since_ns = (origin or step).at_ns
            node.heard = [each for each in node.heard if each.at_ns > since_ns]
            node.inherited = old.last or 0

    def _counted(self, node: _Node, topic: str, cause: Sent | None) -> list[Step]:
        """Return the replies that may have made a majority: those of the same type as the last one."""
        last = cause if cause and cause.sender else node.heard[-1].cause if node.heard else None
        alike = [
            each for each in node.heard if each.cause and last and each.cause.kind == last.kind
        ]
        if last and not _says_no(last):
            alike = [each for each in alike if each.cause and not _says_no(each.cause)]
        if topic == "commit":
            term = node.status.term
            alike = [each for each in alike if each.cause is cause or self._is_stale(each, term)]
        return alike[-self._plan.nodes :]

    def _term_of(self, sent: Sent) -> int:
        term = sent.fields.get("term")
        return term if type(term) is int else self._terms.get(sent.step, 0)

    def _is_stale(self, step: Step, term: int) -> bool:
        assert step.cause is not None
        return self._term_of(step.cause) < term

    def _got(self, step: Step, term: int) -> str:
        sent = step.cause
        assert sent is not None
        words = "a second copy of " * _got_copy(step)
        words += f"{self._names(sent.sender)}'s {sent}"
        if self._is_stale(step, term):
            words += f", which is from term {self._term_of(sent)}"
        if step.at_ns - sent.at_ns > LATE_NS:
            words += f" (sent at {clock(sent.at_ns)})"
        return words

    def _say(self, step: Step, weight: Weight, topic: str, text: str, *shown: Sent) -> Sentence:
        who, status = [self._names(step.node)], self._nodes[step.node].status
        said = Sentence(step.at_ns, weight, topic, who, text, step, list(shown), status.term)
        said.candidate = (status.vote or "") if topic == "vote" else ""
        self.sentences.append(said)
        return said


def _of_role(old: _Status, new: _Status) -> Iterator[tuple[Weight, str, str]]:
    is_new, term = (old.role, old.term) != (new.role, new.term), f"term {new.term}"
    # In a pre-vote, a candidate may report the term that it asks for.
    if new.term < old.term - (old.role == "candidate"):
        yield Weight.ODD, "term", f"falls back from term {old.term} to {term}"
    elif is_new and new.role == "leader":
        yield Weight.NOTABLE, "win", f"becomes the leader of {term}"
    elif is_new and new.role == "candidate":
        yield Weight.ROUTINE, "campaign", f"asks for votes in {term}{_with_log(new)}"
    elif new.leader and old.leader not in (None, new.leader) and old.term == new.term:
        yield Weight.ODD, "follow", f"follows {new.leader} instead of {old.leader} in {term}"
    elif old.vote and new.leader and new.vote == new.leader != old.vote and old.term == new.term:
        yield (
            Weight.DETAIL,
            "follow",
            f"follows {new.leader} in {term}",
        )  # some note it as their vote
    elif new.vote and old.vote not in (None, new.vote) and old.term == new.term:
        yield Weight.ODD, "vote", f"changes its vote in {term} from {old.vote} to {new.vote}"
    elif new.vote and (old.vote, old.term) != (new.vote, new.term):
        yield Weight.ROUTINE, "vote", f"votes for {new.vote} in {term}{_with_log(new)}"
    elif old.vote and not new.vote and old.term == new.term:
        yield Weight.ODD, "vote", f"drops its vote for {old.vote} in {term}"
    elif new.leader and (old.leader, old.term) != (new.leader, new.term):
        yield Weight.DETAIL, "follow", f"follows {new.leader} in {term}"
    elif is_new and old.role == "leader":
        yield Weight.ROUTINE, "follow", f"steps down in {term}"


def _of_log(old: _Status, new: _Status, inherited: int) -> Iterator[tuple[Weight, str, str]]:
    last, commit, leads = old.last or 0, old.commit or 0, new.role == "leader"
    if new.last is not None and new.last < last:
        yield Weight.ODD, "cut", f"cuts its log back from entry {last} to {new.last}"
    elif new.last and new.last > last and leads:
        yield Weight.ROUTINE, "append", f"appends entry {new.last}"
    elif new.last and new.last > last:
        yield Weight.ROUTINE, "store", f"stores entries up to {new.last}"
    if new.commit is not None and new.commit < commit:
        yield Weight.ODD, "undo", f"lowers its commit index from {commit} to {new.commit}"
    elif new.commit and commit < new.commit <= inherited and leads:
        yield (
            Weight.ODD,
            "commit",
            f"commits entry {new.commit}, which it had before it won term {new.term}",
        )
    elif new.commit and new.commit > commit:
        yield (
            Weight.ROUTINE if leads else Weight.DETAIL,
            "commit",
            f"commits up to entry {new.commit}",
        )


def _restart(old: _Status, new: _Status) -> tuple[Weight, str]:
    lost = [f"term {old.term}"] if new.term < old.term else []
    if old.vote and (lost or (not new.vote and new.term == old.term)):
        lost.append(f"the vote for {old.vote}")
    if new.last is not None and new.last < (old.last or 0):
        lost.append(f"the entries from {new.last + 1} on")
    text = f"starts again in term {new.term}{_with_log(new)}"
    return (Weight.ODD, f"{text}. Lost: {', '.join(lost)}") if lost else (Weight.ROUTINE, text)


def _got_copy(step: Step) -> bool:
    return step.cause is not None and step.at_ns > step.cause.arrivals[0]


def _says_no(reply: Sent) -> bool:
    return any(value is False for value in reply.fields.values())


def _with_log(status: _Status) -> str:
    since = f" (stored in term {status.grown_in})" if status.grown_in else ""
    return f", with last entry {status.last}{since}" if status.last else ""


def _statuses(step: Step) -> Iterator[_Status]:
    for sent in step.sent:
        if sent.dest == RAFTDECK:
            try:
                yield msgspec.json.decode(sent.body, type=_Status)
            except msgspec.DecodeError:
                return  # the run has failed with it
