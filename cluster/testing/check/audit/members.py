"""What the messages so far prove about one node: its term, its promises, and its open requests.

A node may hold a reply back until its sync has ended, so the messages lag behind its state. All that is
kept here is therefore a lower bound: the node has at least this term and these entries.
"""

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple, override

from cluster.external.maelstrom.journal import NO_ENTRY, Purpose, Sent
from cluster.external.maelstrom.rules import Rule
from cluster.testing.check.audit.words import clock
from wal.common.quantities import SECOND

_OPEN_NS: Final = 5 * SECOND
"""A request without a reply for so long was ignored."""
_OPEN_MAX: Final = 500


class Tip(NamedTuple):
    """The last entry of a log. Tips compare as logs do in an election."""

    term: int
    number: int

    @override
    def __str__(self) -> str:
        return f"entry {self.number} of term {self.term}"


class Receipt(NamedTuple):
    """A request, and the state of the node when it arrived."""

    message: Sent
    at_ns: int
    writes: int
    tip: Tip
    previous: int | None
    """The term of the node's entry at the request's previous index, if that is known."""
    highest: Sent | None
    """The node's message with the highest term so far in its life."""


class Promise(NamedTuple):
    """A message with which a node vouched for a term, a vote or an entry."""

    message: Sent
    life: int
    writes: int
    """The node's writes to wal until then."""
    record: Sent | None
    """The last of them, if it followed the request."""
    is_synced: bool


class Entry(NamedTuple):
    """An entry that a node has. Without a promise, a crash may take it."""

    term: int
    promise: Promise | None = None
    replaces: int | None = None
    """The term of the node's earlier entry at this index."""


class Cut(NamedTuple):
    """A leader has replaced some of a node's entries."""

    at_ns: int
    entries: frozenset[Tip]


class Write(NamedTuple):
    """A request to wal, and the message that the node had just got."""

    message: Sent
    cause: Sent | None


@dataclass(slots=True)
class Member:
    """One node."""

    name: str
    starts: list[int] = field(default_factory=list)
    """The times of its restarts."""
    power_cut_life: int = -1
    """The last life that a power cut ended."""
    file_loss: tuple[int, str] | None = None
    """The last life whose power cut changed its own files, and what they lost."""
    writes: list[Write] = field(default_factory=list)
    restored: int = 0
    """The records that it has read from wal in this life."""
    synced: int = 0
    syncing: deque[int] = field(default_factory=deque)
    """For each sync under way, the number of writes that it covers."""
    heard: Sent | None = None
    heard_ns: int = 0
    peer_ns: int = -1
    """When it last got a message of another node, or of a service that can stand for one."""
    highest: Sent | None = None
    """Its message with the highest term in this life."""
    unread_ns: int = -1
    """When it last got a message that may be a step of Raft, but is not understood."""
    has_sent_unread: bool = False
    forwarded_ns: int = -1
    """When it last sent a message that may hand a client's request to another node."""
    reported: int | None = None
    """The last entry of its latest status in this life."""
    log: dict[int, Entry] = field(default_factory=dict)
    last: int = 0
    """The highest index in `log`."""
    spare: int | None = None
    """From this index on, a leader is known to lack its entries. So it may have removed them, or not."""
    removed: dict[int, int] = field(default_factory=dict)
    """By index, the term of an entry that a leader's entry has replaced."""
    cuts: list[Cut] = field(default_factory=list)
    shorter: tuple[Receipt, int] | None = None
    """An accepted request and its last entry, which lay before the log's end, since the log's end was last shown."""
    shown_life: int = 0
    """The life in which that end was last shown."""
    open: defaultdict[str, deque[Receipt]] = field(
        default_factory=lambda: defaultdict(lambda: deque(maxlen=_OPEN_MAX))
    )
    """By peer, the requests that it has not answered."""

    @property
    def life(self) -> int:
        """The number of its restarts."""
        return len(self.starts)

    @property
    def tip(self) -> Tip:
        """The last entry that it is known to have."""
        last = self.last
        if self.spare is not None and self.spare <= last:
            last = max((at for at in self.log if at < self.spare), default=NO_ENTRY)
        return Tip(self.log[last].term, last) if last in self.log else Tip(0, NO_ENTRY)

    def has_promised_more(self, tip: Tip) -> bool:
        """Tell whether it has vouched for a newer log. Other entries may still wait for their sync."""
        end = self.tip.number
        return any(x.promise and at <= end and Tip(x.term, at) > tip for at, x in self.log.items())

    def put(self, index: int, entry: Entry) -> None:
        """Note an entry."""
        self.last = max(self.last, index) if self.log else index
        self.log[index] = entry
        if self.spare is not None:
            self.spare = max(self.spare, index + 1)

    def cut(self, index: int) -> None:
        """Forget the entries from an index on."""
        self.log = {at: entry for at, entry in self.log.items() if at < index}
        self.last = max(self.log, default=0)
        if self.spare is not None and index <= self.spare:
            self.spare = None

    def receive(self, message: Sent, at_ns: int) -> None:
        """Note a request that may get a reply."""
        waiting = self.open[message.origin]
        while waiting and waiting[0].at_ns < at_ns - _OPEN_NS:
            waiting.popleft()
        entry = None if message.index is None else self.log.get(message.index)
        previous = None if entry is None else entry.term
        waiting.append(Receipt(message, at_ns, len(self.writes), self.tip, previous, self.highest))

    def asked(self, reply: Sent) -> list[Receipt]:
        """Return the requests that a reply may answer, oldest first."""
        if reply.request and reply.request.purpose is Purpose.SNAPSHOT:
            return []
        found = [x for x in self.open[reply.dest] if x.message.purpose is reply.purpose]
        if reply.reply_to is not None:
            return [x for x in found if x.message.msg_id == reply.reply_to]
        return found

    def promise(self, message: Sent, request: Receipt | None) -> Promise:
        """Return the promise of a message that leaves now."""
        count, since = len(self.writes), request.writes if request else 0
        record = self.writes[-1].message if count > since else None
        needed = min(count, since + 1) if request else count
        return Promise(message, self.life, count, record, self.synced >= needed)

    def why_lost(self, promise: Promise, stored: Rule) -> tuple[str, tuple[Rule, ...]]:
        """Explain how a restart has taken a promise. `stored` is the rule if no sync was missing."""
        text = f"{self.name} started again at {clock(self.starts[-1])}"
        was_cut = self.power_cut_life >= promise.life
        if not self.writes and self.file_loss and self.file_loss[0] >= promise.life:
            text += f". In a power cut after that message, its files {self.file_loss[1]}"
            return text, (Rule.SYNCED, stored)
        if not self.writes:  # it may have files of its own
            text += ", after a power cut" if was_cut else ""
            return f"{text}. It writes nothing to wal", (stored, Rule.SYNCED)[: 1 + was_cut]
        if was_cut and not promise.is_synced:
            return f"{text}, after a power cut. It had not waited for its sync", (Rule.SYNCED,)
        if promise.record:
            text += f", and read {self.restored} records from wal"
            return f"{text}. Its last write before that message: {promise.record}", (stored,)
        return f"{text}. It had written nothing to wal for that message", (stored,)

    def restart(self, at_ns: int) -> None:
        """Keep only what the node has promised."""
        self.starts.append(at_ns)
        self.restored, self.reported, self.highest = 0, None, None
        self.open.clear()
        self.syncing.clear()
        promised = [index for index, entry in self.log.items() if entry.promise]
        self.cut(max(promised, default=NO_ENTRY) + 1)
