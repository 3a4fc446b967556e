"""Reads a message between the nodes of an unknown program as a message of Raft. No I/O.

Names are split into words, so `prev_log_index`, `PrevLogIndex` and `{"prev": {"log-index": 1}}` are alike. Three
things say what a message is, in this order: the request that its `in_reply_to` names, the words of its type, and
its fields. Only a vote request has two terms and an index, but neither entries nor a commit index.
"""

import re
from collections import Counter
from collections.abc import Iterator, Set
from functools import lru_cache
from types import NoneType
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from cluster.external.maelstrom.journal import NO_ENTRY, Purpose, Sent
from cluster.external.maelstrom.wire import decode_line


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_TERM: Final = _words("term epoch view ballot generation gen era reign")
_PREVIOUS: Final = _words("prev previous prior preceding prefix after base")
_OF_ENTRY: Final = _PREVIOUS | _words("last log included snapshot snap entry top tail")
_OF_CONFLICT: Final = _words("conflict conflicting hint x retry reject")
_INDEX: Final = _words(
    "index idx offset pos position slot len length lsn op match matched ack acked"
)
_COMMIT: Final = _words("commit committed commited decided")
_NO_INDEX: Final = _TERM | _COMMIT | _OF_CONFLICT | _words("next id reply")
_TYPE: Final = _words("type kind op rpc method tag action cmd t")
_CARGO: Final = _words("key value values state")
"""Fields that hold the data of clients, whose names mean nothing."""
_CAMPAIGN: Final = _words("elect election campaign candidate candidacy rv")
_VOTE: Final = _CAMPAIGN | _words("vote votes voting")
_PRE: Final = _words("pre poll straw trial")
_APPEND: Final = _words("append app ae entries replicate replication heartbeat beat hb alive")
_SNAPSHOT: Final = _words("snapshot snap")
_ASK: Final = _words("request req ask")
_YES: Final = _words(
    "granted grant accepted success successful succeeded ok yes ack agree agreed approved"
)
_NO: Final = _words(
    "reject rejected rejection refuse refused refusal deny denied nack nak no fail failed failure error stale outdated"
)
_REPLY: Final = _words("res resp response reply result ret answer rsp") | _YES | _NO
_NOT_RAFT: Final = _words(
    "read write cas txn forward forwarded proxy relay client transfer promise phase"
)
_WORD: Final = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_JOINED: Final = re.compile(
    "request|response|reply|result|append|entries|heartbeat|install|snapshot|vote|granted|candidate|leader|current"
    "|commit|match|next|prev|pre|last|log|index|idx|term|epoch|id|resp|res|req|ok"
)
"""The words that are also found without any separator, as in `prevlogindex`."""
_BEAT: Final = _words("heartbeat beat hb alive")
_OUTCOME: Final = _YES | _NO | _words("vote voted result status outcome code")
_DEPTH_MAX: Final = 3
_FIELDS_MAX: Final = 24
"""A larger object holds data, and is not searched."""
_NAME_MAX: Final = 64
_NUMBER_MAX: Final = (1 << 63) - 1
_REQUESTS_MAX: Final = 4096
"""Requests that are remembered for their replies: some seconds of a busy leader, in less than 2 MB."""
_MISSES_MAX: Final = 16
_RETRY_EVERY: Final = 61
"""After `_MISSES_MAX` messages of a type without any meaning, one in so many is read. So gossip costs little."""
_KINDS_MAX: Final = 256

_Path = tuple[str, ...]


class _Layout(msgspec.Struct, eq=False):
    """All messages with the same type and fields. Each number is a place among the values of such a message."""

    term: int | None
    index: int | None
    log_term: int | None
    entries: int | None
    commit: int | None
    yes: tuple[int, ...]
    """Flags. One struct for all messages has several, of which it sets one at most."""
    no: int | None
    pre: int | None
    says_no: bool
    """Whether its name, or a hint for the next attempt, shows a refusal."""
    is_vague: bool = False
    """Whether a field may hold an answer that is not understood, such as `"result": "denied"`."""
    request: Purpose | None = None
    """The kind of request that it is, or that it answers by its name."""
    is_reply: bool = False
    is_foreign: bool = False
    """Whether its name is that of a client's request, a read, or the like."""
    is_plain: bool = False
    """Whether it is Raft by itself. Other messages count only after a plain one."""


class Reader:
    """Reads the messages of one cluster, or those from and to one node, in the order in which they pass."""

    def __init__(self) -> None:
        self.is_raft = False
        """Whether a message has shown that the program is a Raft. Until then, there are no readings."""
        self._misses = Counter[str]()
        self._meaningful: set[str] = set()
        self._flagged: set[tuple[str, Purpose, bool]] = set()
        """The sorts of replies that have had a flag for yes. Go leaves out a flag that is false."""
        self._answers: dict[_Layout, Purpose] = {}
        """What a reply whose name says nothing has answered the first time, when the network was calm."""
        self._by_id: dict[tuple[int, int, object], Sent] = {}
        self._latest: dict[tuple[int, int, Purpose | None], Sent] = {}
        """By sender and receiver, the latest request of each kind, and under None that of any kind."""

    def read(self, sent: Sent, dest: int) -> None:
        """Fill in what a message from one node to another means, if it is one of Raft."""
        if sent.kind in self._meaningful or self._is_sampled(sent.kind):
            self._read(sent, dest)

    def read_line(self, src: int, dest: int, line: bytes) -> Sent | None:
        """As `read`, for a valid line that nobody has decoded. Returns None for a line that it skips."""
        if not (self.is_raft or self._is_sampled("")):
            return None
        message, head = decode_line(line)
        self._read(sent := Sent(0, 0, src, "", "", head.kind, bytes(message.body)), dest)
        return sent

    def _is_sampled(self, kind: str) -> bool:
        kind = kind if kind in self._misses or len(self._misses) < _KINDS_MAX else ""
        misses = self._misses[kind] = self._misses[kind] + 1
        return misses <= _MISSES_MAX or misses % _RETRY_EVERY == 0

    def _read(self, sent: Sent, dest: int) -> None:
        fields, src = sent.fields, sent.sender
        layout, values = _parse(fields)
        self.is_raft = self.is_raft or layout.is_plain
        if not self.is_raft:
            return
        answers, named = fields.get("in_reply_to"), None
        if type(answers) in (int, str) and not layout.is_foreign:
            named = self._by_id.get((dest, src, answers))
        if named is None and layout.term is None and layout.request is None:
            return
        if len(self._meaningful) < _KINDS_MAX:
            self._meaningful.add(sent.kind)
        sent.is_vague = layout.is_vague or (named is None and layout.term is None)
        if named is None and not layout.is_foreign and (answers or layout.is_reply):
            self._reply(sent, layout, values, self._asked(dest, src, layout))
        elif (asked := named or self._asked_for_vote(dest, src, layout)) is not None:
            self._reply(sent, layout, values, asked)
        elif layout.term is not None:
            _request(sent, layout, values)
            if sent.purpose is not Purpose.OTHER:
                self._remember(sent, dest, fields.get("msg_id"))

    def _remember(self, sent: Sent, dest: int, msg_id: object) -> None:
        src, request = sent.sender, replace(sent, body=b"", _fields=None)
        self._latest[src, dest, None] = self._latest[src, dest, _family(request)] = request
        if type(msg_id) in (int, str):
            if len(self._by_id) >= _REQUESTS_MAX:
                self._by_id = dict(list(self._by_id.items())[_REQUESTS_MAX // 2 :])
            self._by_id[src, dest, msg_id] = request

    def _asked(self, src: int, dest: int, layout: _Layout) -> Sent | None:
        """Return the request that a reply most likely answers, if no `in_reply_to` says it."""
        latest, named = self._latest.get((src, dest, None)), layout.request
        if latest is None:
            return None
        if named is None and len(self._answers) < _KINDS_MAX:
            named = self._answers.setdefault(layout, _family(latest))
        elif (named, latest.purpose) == (Purpose.VOTE, Purpose.PRE_VOTE):
            has_own_type = any(words_of(each) & _PRE for each in self._meaningful)
            named = named if has_own_type else latest.purpose
        return self._latest.get((src, dest, named))

    def _asked_for_vote(self, src: int, dest: int, layout: _Layout) -> Sent | None:
        """A message that is only called "vote" is a reply, if the requests have a log's end and it has none."""
        if layout.request is not Purpose.VOTE or layout.is_plain:
            return None
        request = self._latest.get((src, dest, Purpose.VOTE))
        return request if request and request.index is not None else None

    def _reply(self, sent: Sent, layout: _Layout, values: list[Any], request: Sent | None) -> None:
        kind = _family(request) if request else layout.request
        term = _at(values, layout.term)
        if term is None and request is not None:
            term = request.term
        if term is None:
            return
        sent.term = term
        if kind is None:
            sent.purpose = Purpose.OTHER
            return
        sort = sent.kind, kind, request is None or request.index is None
        if layout.yes:
            sent.ok = any(values[place] for place in layout.yes)
            if len(self._flagged) < _KINDS_MAX:
                self._flagged.add(sort)
        elif layout.no is not None:
            sent.ok = not values[layout.no]
        else:
            is_older = request is not None and request.term < term
            sent.ok = not (layout.says_no or is_older or sort in self._flagged)
        sent.index, sent.request = _at(values, layout.index, NO_ENTRY), request
        sent.purpose = Purpose.APPEND if kind is Purpose.SNAPSHOT else kind
        if kind is Purpose.APPEND and sent.index is None:
            if request is not None and sent.fields.get("in_reply_to") is not None:
                sent.purpose = request.purpose
            elif words_of(sent.kind) & _BEAT:
                sent.purpose = Purpose.HEARTBEAT


def _family(request: Sent) -> Purpose:
    """One kind of reply may answer both appends and heartbeats."""
    assert request.purpose is not None
    return Purpose.APPEND if request.purpose is Purpose.HEARTBEAT else request.purpose


def names_reply(kind: str) -> bool:
    """Tell whether the type of a message is that of a reply, by its words."""
    return not _REPLY.isdisjoint(words_of(kind))


def names_other_work(kind: str) -> bool:
    """Tell whether the type of a message is that of a client's request, a read, or the like."""
    return not _NOT_RAFT.isdisjoint(words_of(kind))


def _request(sent: Sent, layout: _Layout, values: list[Any]) -> None:
    sent.purpose, sent.term = layout.request or Purpose.OTHER, _at(values, layout.term) or 0
    sent.is_vague = False
    if sent.purpose is Purpose.OTHER:
        return
    sent.index, sent.index_term = _at(values, layout.index, NO_ENTRY), _at(values, layout.log_term)
    sent.count = 0 if layout.entries is None else len(values[layout.entries] or ())
    sent.commit = _at(values, layout.commit, NO_ENTRY)
    if sent.purpose is Purpose.VOTE and _at(values, layout.pre):
        sent.purpose = Purpose.PRE_VOTE
    elif sent.purpose is Purpose.APPEND and sent.index is None and not (sent.count or sent.is_cut):
        sent.purpose = Purpose.HEARTBEAT


def _at(values: list[Any], place: int | None, least: int = 0) -> int | None:
    """Some programs call an empty log's last entry -1."""
    return None if place is None else min(max(values[place], least), _NUMBER_MAX)


def entries_of(append: Sent) -> list[object]:
    """Return the entries of an append, as far as its body is known."""
    if not append.count or append.purpose is not Purpose.APPEND:
        return []
    layout, values = _parse(append.fields)
    return [] if layout.entries is None else values[layout.entries]


def terms_of(append: Sent) -> dict[int, int] | None:
    """Return the terms of an append's entries by their indexes; None unless the message shows them all."""
    if append.purpose is Purpose.HEARTBEAT:
        return {}
    if append.index is None or append.end is None:
        return None
    terms = [term for term in map(_entry_term, entries_of(append)) if term is not None]
    return dict(enumerate(terms, append.index + 1)) if len(terms) == append.count else None


def _entry_term(entry: object) -> int | None:
    fields = entry.items() if isinstance(entry, dict) else ()
    return next((x for name, x in fields if type(x) is int and words_of(name) & _TERM), None)


def positions_in(reply: Sent) -> list[int]:
    """Return every number of a reply whose name fits a place in the log."""
    wanted = _INDEX | _OF_ENTRY | {"next", "durable", "synced", "stored"}
    return [
        value
        for (path, kind), value in zip(*_flattened(reply.fields), strict=True)
        if kind is int and words_of(path[-1]) & wanted and not words_of(path[-1]) & _TERM
    ]


def marks_of(sent: Sent) -> tuple[frozenset[object], frozenset[_Path]]:
    """Return what may tell one sort of message from another: its types, and its flags that are true."""
    shape, values = _flattened(sent.fields)
    types = frozenset((path, kind) for path, kind in shape if isinstance(kind, str))
    return types, frozenset(x[0] for x, value in zip(shape, values, strict=True) if value is True)


@lru_cache(maxsize=1024)
def words_of(name: str) -> frozenset[str]:
    """Return the words of a name in any of the usual styles, in lower case."""
    words: set[str] = set()
    for word in map(str.lower, _WORD.findall(name[:_NAME_MAX])):
        parts = _JOINED.findall(word)
        words.update(parts if "".join(parts) == word else (word,))
    return frozenset(words)


def _parse(fields: dict[str, Any]) -> tuple[_Layout, list[Any]]:
    shape, values = _flattened(fields)
    return _layout(tuple(shape)), values


def _flattened(fields: dict[str, Any]) -> tuple[list[tuple[_Path, object]], list[Any]]:
    shape: list[tuple[_Path, object]] = []
    values: list[Any] = []
    _flatten(fields, (), shape, values)
    return shape, values


def _flatten(
    fields: dict[str, Any], parents: _Path, shape: list[tuple[_Path, object]], values: list[Any]
) -> None:
    """Add each field's value, and its path with its class. A type has its text instead of its class."""
    if len(fields) > _FIELDS_MAX:
        return
    for name, value in fields.items():
        if len(name) > _NAME_MAX:
            continue
        if (kind := type(value)) is not dict:
            is_type = name == "type" or (kind is str and not _TYPE.isdisjoint(words_of(name)))
            shape.append(((*parents, name), str(value)[:_NAME_MAX] if is_type else kind))
            values.append(value)
        elif len(parents) < _DEPTH_MAX and _CARGO.isdisjoint(words_of(name)):
            _flatten(value, (*parents, name), shape, values)


class _Field(NamedTuple):
    place: int
    path: _Path
    kind: object
    words: frozenset[str]
    """Of its own name, and of the objects between it and the message's term."""


@lru_cache(maxsize=512)
def _layout(shape: tuple[tuple[_Path, object], ...]) -> _Layout:
    fields = [_Field(at, path, kind, words_of(path[-1])) for at, (path, kind) in enumerate(shape)]
    fields.sort(key=lambda one: (len(one.path), len(one.words)))
    terms = (one for one in fields if one.kind is int and one.words & _TERM)
    term = next((one for one in terms if not one.words & (_OF_ENTRY | _OF_CONFLICT)), None)
    home = term.path[:-1] if term else ()
    name = frozenset[str]().union(*map(words_of, _names(fields, home)))
    rest = [
        one._replace(words=one.words.union(*map(words_of, one.path[len(home) :])))
        for one in fields
        if one is not term
    ]
    # One struct for all messages has the fields of a candidate, of a leader and of a reply.
    own = {"match"} if name & _REPLY else _PREVIOUS if name & _APPEND else {"last"}
    rest.sort(key=lambda one: not one.words & own)

    def first(kind: type, wanted: Set[str] | None, unwanted: Set[str] = frozenset()) -> int | None:
        found = (one for one in rest if one.kind is kind and not one.words & unwanted)
        return next((one.place for one in found if wanted is None or one.words & wanted), None)

    layout = _Layout(
        term=term.place if term else None,
        index=_either(first(int, _INDEX, _NO_INDEX), first(int, _OF_ENTRY | {"up"}, _NO_INDEX)),
        log_term=first(int, _TERM),
        entries=_either(first(list, {"entries"}), first(NoneType, {"entries"}), first(list, None)),
        commit=first(int, _COMMIT),
        yes=tuple(one.place for one in rest if one.kind is bool and one.words & _YES),
        no=first(bool, _NO),
        pre=first(bool, _PRE),
        says_no=bool(name & _NO) or any(one.words & _OF_CONFLICT for one in rest),
        is_foreign=bool(name & _NOT_RAFT),
    )
    flag = first(bool, None, _PRE)
    if not layout.yes and layout.no is None:
        layout.yes = () if flag is None else (flag,)
        outcomes = [x for x in rest if x.words & _OUTCOME and not isinstance(x.kind, str)]
        is_named = flag is None or any(one.place == flag for one in outcomes)
        is_read = all(one.place in (flag, layout.index) for one in outcomes)
        layout.is_vague = not (name & _NO or (is_named and is_read))
    if not layout.is_foreign:
        _classify(layout, name, term.words if term else frozenset())
    return layout


def _either(*places: int | None) -> int | None:
    return next((place for place in places if place is not None), None)


def _names(fields: list[_Field], home: _Path) -> Iterator[str]:
    """Yield what names a message: its types, and the objects around its term, as in {"RequestVote": {…}}."""
    yield from home
    for one in fields:
        if isinstance(one.kind, str) and one.path[:-1] == home[: len(one.path) - 1]:
            yield one.kind


def _classify(layout: _Layout, name: frozenset[str], term: frozenset[str]) -> None:
    """Fill in what a message is. `name` has the words of its name, and `term` those of its term's field."""
    has_position = None not in (layout.term, layout.index, layout.log_term)
    has_log = layout.entries is not None or layout.commit is not None
    has_flag = bool(layout.yes) or layout.no is not None
    is_request = has_log or (has_position and name & _VOTE) or name & _SNAPSHOT
    layout.is_reply = bool(name & _REPLY) or (has_flag and not is_request)
    is_nameless = has_position and not layout.is_reply
    if name & _SNAPSHOT:
        layout.request = Purpose.SNAPSHOT
    elif name & _VOTE or (is_nameless and not (has_log or name & _APPEND)):
        layout.request = Purpose.PRE_VOTE if name & _PRE else Purpose.VOTE
        layout.is_plain = has_position or bool(name & (_ASK | _CAMPAIGN))
    elif name & _APPEND or is_nameless:
        layout.request = Purpose.APPEND
        # Stores with a fixed primary replicate too, and some of them count views or epochs.
        layout.is_plain = ("term" in term and layout.commit is not None) or (
            has_position and ("view" not in term or bool(name & _APPEND))
        )
    layout.is_plain = layout.is_plain and layout.term is not None and not layout.is_reply
