"""The journal of a run of a user's program: its messages, and the steps in which its nodes got and sent them.

The simulator writes one as it runs, and a run on real processes gets one from its recording. Stories read both alike.
"""

import enum
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final, override

import msgspec

from cluster.external.maelstrom.wire import WAL

NO_ENTRY: Final = -1
"""Lies before the first entry of every log, also of one that begins at index 0."""
_CUT: Final = "…".encode()
"""Ends a body of which a recording has only the beginning."""
_TOKEN: Final = re.compile(rb'"(?:[^"\\]|\\.)*"?|[\[\]{},]')
_BODIES: Final = msgspec.json.Decoder(dict[str, Any])
_QUOTE_MAX: Final = 140
_LIST_MAX: Final = 40


class Purpose(enum.Enum):
    """What a request, or the request of a reply, is for in Raft. The reply to a snapshot is that to an append."""

    PRE_VOTE = enum.auto()
    VOTE = enum.auto()
    APPEND = enum.auto()
    HEARTBEAT = enum.auto()
    """A leader's message that compares no logs."""
    SNAPSHOT = enum.auto()
    OTHER = enum.auto()
    """Any other message that has a term."""


OF_LEADER: Final = (Purpose.APPEND, Purpose.HEARTBEAT, Purpose.SNAPSHOT)


class Sent(msgspec.Struct, eq=False):
    """One message, what became of it, and what it seems to mean in Raft.

    `inference.messages.Reader` fills in the fields from `purpose` on; a number stays None if the message does not show it.
    They are a guess. It may aim a fault or explain a failure, and must never decide a verdict.
    """

    id: int
    at_ns: int
    sender: int
    """The node that really sent it; 0 for a client or a service."""
    src: str
    dest: str
    kind: str
    body: bytes
    step: Step | None = None
    """The step in which it was sent, if the run keeps a journal."""
    arrivals: list[int] = []
    dropped: str = ""
    """Why it, or a copy of it, did not arrive."""
    origin: str = ""
    """In a story, the name of who really sent it. A node may forward a request in the client's name."""
    _fields: dict[str, Any] | None = None
    purpose: Purpose | None = None
    """None unless it was read as a message of Raft."""
    ok: bool | None = None
    """What a reply says; None for a request."""
    is_vague: bool = False
    """Whether a reply may say something else, or belong to another term."""
    term: int = 0
    """A reply without a term has that of its request."""
    index: int | None = None
    """The last entry of a candidate or a snapshot, the entry before those of an append, or the one in a reply."""
    index_term: int | None = None
    count: int = 0
    """The number of an append's entries."""
    commit: int | None = None
    request: Sent | None = None
    """What a reply answers, without its body. If no `in_reply_to` says it, the latest such request."""

    @property
    def is_cut(self) -> bool:
        """Whether only its beginning is known."""
        return self.body.endswith(_CUT)

    @property
    def fields(self) -> dict[str, Any]:
        """Its body, as far as it is known; empty if it has a number that is too large."""
        if self._fields is None:
            try:
                self._fields = _BODIES.decode(_closed(self.body) if self.is_cut else self.body)
            except msgspec.DecodeError:
                self._fields = {}
        return self._fields

    @property
    def msg_id(self) -> str | None:
        """Its number, as text."""
        return str(self.fields["msg_id"]) if "msg_id" in self.fields else None

    @property
    def reply_to(self) -> str | None:
        """The number of its request, as text."""
        number = self.fields.get("in_reply_to")
        return None if number is None else str(number)

    @property
    def operation(self) -> object:
        """What a client's request has in common with its retries, and with no other request."""
        session, seq = self.fields.get("session"), self.fields.get("seq")
        return self if session is None else (str(session), str(seq))

    @property
    def is_reply(self) -> bool:
        """Whether it answers a request of Raft."""
        return self.ok is not None

    @property
    def is_of_leader(self) -> bool:
        """Whether it is a request that only a leader sends."""
        return self.ok is None and self.purpose in OF_LEADER

    @property
    def agrees(self) -> bool:
        """Whether it grants a vote or accepts entries. The reply to a heartbeat does neither."""
        return self.ok is True and self.purpose is not Purpose.HEARTBEAT

    @property
    def refuses(self) -> bool:
        """Whether it refuses a vote or entries."""
        return self.ok is False and self.purpose is not Purpose.HEARTBEAT

    @property
    def tip(self) -> tuple[int, int] | None:
        """The term and the index of a candidate's last entry."""
        if self.index is None or self.index_term is None:
            return None
        return self.index_term, self.index

    @property
    def end(self) -> int | None:
        """The index up to which an append compares or brings entries."""
        is_append = self.purpose is Purpose.APPEND and self.ok is None and not self.is_cut
        return self.index + self.count if is_append and self.index is not None else None

    @override
    def __str__(self) -> str:
        """Return its type and its fields. Of a long list, only its length remains."""
        shown = {x: y for x, y in self.fields.items() if x not in ("type", "msg_id", "in_reply_to")}
        records = shown.get("entries") if self.dest == WAL else None
        if isinstance(records, list) and len(records) == 1:  # what a node stores is evidence
            shown = {"record": records[0]}
        text = _quoted(shown, 0 if self.is_cut else 3)
        text = "".join(char if char.isprintable() else " " for char in text[: _QUOTE_MAX + 1])
        if len(text) > _QUOTE_MAX or self.is_cut:
            text = text.rstrip("]}")[:_QUOTE_MAX] + "…"
        return f"{self.kind} {text}".removesuffix(" {}")


@dataclass(slots=True, eq=False)
class Step:
    """One line to a process, and all that the process wrote until it was done."""

    at_ns: int
    node: int
    life: int
    cause: Sent | None = field(repr=False)
    """None for a tick."""
    line: bytes
    output: bytes = b""
    sent: list[Sent] = field(default_factory=list, repr=False)
    stderr: str = ""


@dataclass(frozen=True, slots=True)
class Incident:
    """What happens between the steps, such as start, power, or a gap in a recording."""

    at_ns: int
    kind: str
    nodes: tuple[int, ...] = ()
    lost: str = field(default="", kw_only=True)
    """power: what the node's own files lost, such as "lost 9 bytes in 1 write, without a sync of journal"."""


Journal = Sequence[Step | Incident]


def _closed(body: bytes) -> bytes:
    """Return the complete values of a body that is cut off, as valid JSON."""
    whole, closers = b"", b""
    for token in _TOKEN.finditer(body):
        if token[0] in (b"{", b"["):
            closers = (b"}" if token[0] == b"{" else b"]") + closers
            whole = body[: token.end()] + closers
        elif token[0] in (b"}", b"]"):
            closers = closers[1:]
        elif token[0] == b",":
            whole = body[: token.start()] + closers
    return whole


def _quoted(value: object, depth: int) -> str:
    """Lists are shortened in so many levels of objects, because some programs use an envelope."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{x}: {_quoted(y, depth - 1)}" for x, y in value.items()) + "}"
    if isinstance(value, list) and depth >= 0 and len(str(value)) > _LIST_MAX:
        return f"[{len(value)} item{('s' if len(value) > 1 else '')}]"
    if isinstance(value, list):
        return "[" + ",".join(_quoted(each, -1) for each in value) + "]"
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()
