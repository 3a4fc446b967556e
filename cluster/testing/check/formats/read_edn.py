"""Reads histories in EDN, as Jepsen writes them.

The events are maps: one after the other, in a vector, or as `{:history [ … ]}`.

Theory of operation. The text arrives in pieces and is never held as a whole. One regular expression
splits a piece into tokens, and a stack builds values from them. Atoms are cached, since a history
repeats a few of them a hundred thousand times. The tag of a tagged value (`#jepsen.history.Op{…}`,
`#inst "…"`, `#:ns{…}`) is dropped. Every value is hashable.

This is our own reader because the one maintained library reads 2,700 lines a second
(docs/contributing/adr/0008).
"""

import re
import reprlib
from collections.abc import Hashable, Iterable, Iterator
from itertools import chain
from typing import Final, NamedTuple

from cluster.testing.check.formats.event_fields import event_of
from cluster.testing.check.formats.extra_fields import ExtraFields
from cluster.testing.check.formats.text import extended
from cluster.testing.check.formats.values import DEPTH_MAX, Keyword, Table, exact
from cluster.testing.check.history import Event, HistoryError

_WORD: Final = re.compile(
    r"""
      \#?"(?:[^"\\]++|\\.)*+"?       # a text, or a pattern; open if the piece ends in it
    | \n                             # counted
    | [\[({][^\[\](){}"\\;\#^@`~]*+[\])}]                         # a collection of atoms
    | \#\{|\#_|[\[\](){}]
    | \#:{0,2}[A-Za-z][^\s,;"\[\](){}]*|\#'                     # a tag
    | \\(?:newline|space|tab|return|formfeed|backspace|u[0-9A-Fa-f]{4}|.)
    | ;[^\n]*
    | \#<[^>\n]*>?|(?:\#\#|[^\s,;"\[\](){}\\\#^@`~])[^\s,;"\[\](){}]*
    | [^\s,]                         # no EDN
    """,
    re.VERBOSE | re.DOTALL,
)
_CLOSED: Final = re.compile(r'#?"(?:[^"\\]++|\\.)*+"', re.DOTALL)
_CLOSES: Final = {"[": "]", "(": ")", "{": "}", "#{": "}"}
_ENDS: Final = frozenset(_CLOSES.values())
_CHARACTERS: Final = {
    "newline": "\n", "space": " ", "tab": "\t", "return": "\r", "formfeed": "\f", "backspace": "\b",
}  # fmt: skip
_ESCAPES: Final = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f", '"': '"', "\\": "\\"}
_ESCAPE: Final = re.compile(r"\\(u[0-9A-Fa-f]{4}|.)", re.DOTALL)
_CONSTANTS: Final[dict[str, Hashable]] = {"nil": None, "true": True, "false": False}
_INTEGER: Final = re.compile(r"[+-]?\d+N?")
_FLOAT: Final = re.compile(r"[+-]?\d+(?:\.\d*)?(?:[eE][+-]?\d+)?M?")
_HEXADECIMAL: Final = re.compile(r"[+-]?0[xX][0-9a-fA-F]+N?")
_ATOMS_MAX: Final = 100_000
"""Atoms in the cache. A full cache is cleared."""
_SHOWN_MAX: Final = 40
_REFUSED: Final = frozenset("\\#^@`~")
"""No atom begins with one of these."""
_NOTHING: Final = object()
"""Stands for "no value yet"."""


class Form(NamedTuple):
    """One value, and the line where it begins."""

    line: int
    value: Hashable


class _Frame:
    """An open collection: its bracket, the line where it begins, and its items."""

    __slots__ = ("bracket", "items", "line", "pending")

    def __init__(self, bracket: str, line: int) -> None:
        self.bracket = bracket
        self.line = line
        self.items: list[Hashable] = []
        self.pending: list[str] = []
        """Tags and discards (`#_`) before the next value."""

    def keeps(self) -> bool:
        """Apply the tags and discards before a value. Tell whether to keep the value."""
        while self.pending:
            if self.pending.pop() == "#_":
                return False
        return True

    def collection(self) -> Hashable:
        """Return the value of a collection that has been closed."""
        items = self.items
        if self.bracket == "{":
            if len(items) % 2:
                raise HistoryError(self.line, "a map has a key without a value")
            table = Table(zip(items[::2], items[1::2], strict=True))
            if 2 * len(table) < len(items):
                raise HistoryError(self.line, "a map has the same key twice; remove one")
            return table
        if self.bracket != "#{":
            return tuple(items)
        members = frozenset(items)
        return members if len(members) == len(items) else frozenset(map(exact, items))  # #{1 true}


def read_forms(pieces: Iterator[str]) -> Iterator[Form]:
    """Yield the values of a text. The items of an outer vector or list are yielded one by one.

    Raises HistoryError with the line of the first thing that is not EDN.
    """
    return EdnReader().forms(_words(pieces), spread=True)


def _words(pieces: Iterator[str]) -> Iterator[list[str]]:
    """Split a text into tokens. The last token of a piece may continue in the next piece."""
    rest = ""
    while len(text := extended(rest, pieces)) > len(rest):
        end = max(text.rfind(" "), text.rfind("\n"), text.rfind(",")) + 1
        words = _WORD.findall(text, 0, end)
        rest = text[text.rindex(words.pop(), 0, end) :] if words else text
        yield words
    yield _WORD.findall(rest)


class EdnReader:
    """Builds values from tokens, and caches atoms."""

    def __init__(self) -> None:
        self._atoms: dict[str, Hashable] = {}
        self._stack: list[_Frame] = []
        self._line = 1

    def values_of(self, line: str) -> list[Hashable]:
        """Return the values of one line up to the first thing that is not EDN.

        Raises HistoryError (line 1) if there is no value before it.
        """
        found: list[Hashable] = []
        try:
            for form in self.forms((_WORD.findall(line),), spread=False):
                found.append(form.value)
        except HistoryError:
            if not found:
                raise
        return found

    def forms(self, pieces: Iterable[list[str]], *, spread: bool) -> Iterator[Form]:
        """Yield the outer values. With `spread`, yield the items of an outer vector one by one."""
        known = self._atoms.get
        self._line = 1
        stack = self._stack = [_Frame("", 1)]
        for word in chain.from_iterable(pieces):
            value = known(word, _NOTHING)
            began = self._line
            if value is _NOTHING:
                if word == "\n":
                    self._line += 1
                    continue
                if word in _CLOSES:
                    self._open(word)
                    continue
                if word in _ENDS:
                    closed = self._close(word)
                    if len(stack) == 1 and spread and closed.bracket in "[(":
                        stack[0].pending.clear()
                        continue  # its items have been yielded
                    value, began = closed.collection(), closed.line
                else:
                    value = self._word(word)
                    if value is _NOTHING:
                        continue
            frame = stack[-1]
            if frame.pending and not frame.keeps():
                continue
            if len(stack) == 1 and spread and type(value) is tuple:
                yield from (Form(began, item) for item in value)
            elif len(stack) == 1 or (spread and len(stack) == 2 and frame.bracket in "[("):
                yield Form(began, value)
            else:
                frame.items.append(value)
        if len(stack) > 1:
            raise HistoryError(stack[-1].line, f"{stack[-1].bracket!r} is never closed")

    def _open(self, bracket: str) -> None:
        if len(self._stack) > DEPTH_MAX:
            raise HistoryError(self._line, f"more than {DEPTH_MAX} brackets are open")
        self._stack.append(_Frame(bracket, self._line))

    def _close(self, bracket: str) -> _Frame:
        if _CLOSES.get(self._stack[-1].bracket) != bracket:
            raise HistoryError(self._line, f"{bracket!r} has no matching opening bracket")
        return self._stack.pop()

    def _word(self, word: str) -> Hashable:
        """Return the value of a token. _NOTHING if it is a comment, a tag or a discard."""
        line = self._line
        first = word[0]
        if first in _CLOSES:
            return self._collection(word)
        if first == ";":
            return _NOTHING
        if first == "\\" and len(word) > 1:
            self._line += word.count("\n")
            return _character(word[1:])
        if first == '"' or word.startswith('#"'):
            if not _CLOSED.fullmatch(word):
                raise HistoryError(line, f"{_shown(word)} is not valid EDN: a quote is not closed")
            self._line += word.count("\n")
            return _string(word[word.index('"') :])
        if first == "#" and len(word) > 1 and word[1] not in "#<":
            self._stack[-1].pending.append(word)
            return _NOTHING
        return self._atom(word)

    def _collection(self, word: str) -> Hashable:
        """Return a collection that contains only atoms. Most events are one."""
        frame = _Frame(word[0], self._line)
        atoms = self._atoms
        first, *others = word[1:-1].replace(",", " ").split("\n")
        frame.items = [atoms[atom] if atom in atoms else self._atom(atom) for atom in first.split()]
        for line in others:
            self._line += 1
            frame.items += [
                atoms[atom] if atom in atoms else self._atom(atom) for atom in line.split()
            ]
        if _CLOSES[word[0]] != word[-1]:
            raise HistoryError(self._line, f"{word[-1]!r} has no matching opening bracket")
        return frame.collection()

    def _atom(self, word: str) -> Hashable:
        atoms = self._atoms
        if len(atoms) >= _ATOMS_MAX:
            atoms.clear()
        try:
            value = atoms[word] = int(word) if word.isdecimal() else _parsed(word)
        except ValueError:
            raise HistoryError(self._line, f"{_shown(word)} is not valid EDN") from None
        return value


def _shown(word: str) -> str:
    return repr(word if len(word) <= _SHOWN_MAX else f"{word[:_SHOWN_MAX]}…")


def _parsed(word: str) -> Hashable:
    """Return the value of an atom; a symbol becomes its name. Raises ValueError if it is not EDN."""
    if word in _REFUSED or (word.startswith("#<") and not word.endswith(">")):
        raise ValueError(word)
    if word in _CONSTANTS:
        return _CONSTANTS[word]
    if word[0] == ":":
        if len(word) == 1:
            raise ValueError(word)
        return Keyword(word[1:])
    if _INTEGER.fullmatch(word):
        return int(word.rstrip("N"))
    if _FLOAT.fullmatch(word):
        return float(word.rstrip("M"))
    if _HEXADECIMAL.fullmatch(word):
        return int(word.rstrip("N"), 16)
    if word.startswith("##"):
        return float(word[2:])
    if word[0].isdigit() and "/" not in word:
        raise ValueError(word)
    return word


def _string(token: str) -> str:
    return _ESCAPE.sub(_unescaped, token[1:-1]) if "\\" in token else token[1:-1]


def _unescaped(match: re.Match[str]) -> str:
    name = match[1]
    return chr(int(name[1:], 16)) if len(name) > 1 else _ESCAPES.get(name, name)


def _character(name: str) -> str:
    if len(name) > 1 and name[0] == "u":
        return chr(int(name[1:], 16))
    return _CHARACTERS.get(name, name)


def read_edn(pieces: Iterator[str], *, extras: ExtraFields | None = None) -> Iterator[Event]:
    """Yield the events of an EDN text. Raises HistoryError."""
    for form in read_forms(pieces):
        outer = form.value if isinstance(form.value, Table) else Table()
        held = None if "process" in outer else outer.get("history")
        for value in held if isinstance(held, tuple) else (form.value,):
            if not isinstance(value, Table):
                raise HistoryError(form.line, f"an event must be a map, got {reprlib.repr(value)}")
            yield event_of(value, form.line, extras)
