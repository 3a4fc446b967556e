"""What the messages so far prove about one node: its term, its promises, and its open requests.

A node may hold a reply back until its sync has ended, so the messages lag behind its state. All that is
kept here is therefore a lower bound: the node has at least this term and these entries.
"""

from __future__ import annotations

from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from cluster.check.audit.letters import NO_ENTRY, Letter, clock
from node.guest.rules import Rule
from wal.common.quantities import SECOND

_OPEN_NS: Final = 5 * SECOND
"""A request without a reply for so long was ignored."""
_OPEN_MAX: Final = 500


class Tip(NamedTuple):
    """The last entry of a log. Tips compare as logs do in an election."""

    term: int
    number: int

    def __str__(self) -> str:
        return f"entry {self.number} of term {self.term}"


class Receipt(NamedTuple):
    """A request, and the state of the node when it arrived."""

    letter: Letter
    at_ns: int
    writes: int
    tip: Tip
    previous: int | None
    """The term of the node's entry at the request's previous index, if that is known."""


class Promise(NamedTuple):
    """A message with which a node vouched for a term, a vote or an entry."""

    letter: Letter
    life: int
    writes: int
    """The node's writes to wal until then."""
    record: Letter | None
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

    letter: Letter
    cause: Letter | None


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
    heard: Letter | None = None
    heard_ns: int = 0
    peer_ns: int = -1
    """When it last got a message of another node."""
    reported: int | None = None
    """The last entry of its latest status in this life."""
    log: dict[int, Entry] = field(default_factory=dict)
    last: int = 0
    """The highest index in `log`."""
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
        return Tip(self.log[self.last].term, self.last) if self.log else Tip(0, NO_ENTRY)

    def put(self, index: int, entry: Entry) -> None:
        """Note an entry."""
        self.last = max(self.last, index) if self.log else index
        self.log[index] = entry

    def cut(self, index: int) -> None:
        """Forget the entries from an index on."""
        self.log = {at: entry for at, entry in self.log.items() if at < index}
        self.last = max(self.log, default=0)

    def receive(self, letter: Letter, at_ns: int) -> None:
        """Note a request that may get a reply."""
        waiting = self.open[letter.src]
        while waiting and waiting[0].at_ns < at_ns - _OPEN_NS:
            waiting.popleft()
        entry = None if letter.index is None else self.log.get(letter.index)
        previous = None if entry is None else entry.term
        waiting.append(Receipt(letter, at_ns, len(self.writes), self.tip, previous))

    def asked(self, reply: Letter) -> list[Receipt]:
        """Return the requests that a reply may answer, oldest first."""
        found = [x for x in self.open[reply.dest] if x.letter.purpose is reply.purpose]
        if reply.reply_to is not None:
            return [x for x in found if x.letter.msg_id == reply.reply_to]
        return found

    def promise(self, letter: Letter, request: Receipt | None) -> Promise:
        """Return the promise of a message that leaves now."""
        count, since = len(self.writes), request.writes if request else 0
        record = self.writes[-1].letter if count > since else None
        needed = min(count, since + 1) if request else count
        return Promise(letter, self.life, count, record, self.synced >= needed)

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
        self.restored, self.reported = 0, None
        self.open.clear()
        self.syncing.clear()
        promised = [index for index, entry in self.log.items() if entry.promise]
        self.cut(max(promised, default=NO_ENTRY) + 1)
