"""Sorts a program's steps into kinds, so that a sample has every kind before the second step of any. Pure.

A program repeats a few steps thousands of times, and makes the dangerous ones once. The kind of a step is what its
operation does to which file, together with the same for the operation before it: a write that follows a write, where
a sync is usual, is a kind of its own. Names that differ only in numbers or random letters count as one.
"""

import random
import re
from collections import Counter, deque
from collections.abc import Hashable, Iterable, Iterator
from typing import Final

from cluster.external.tracer.records import SECTOR, Operation

_NAMES_MAX: Final = 8
"""Among names with the same beginning and suffix. Further ones are taken for random, like those of `mkstemp`."""
_NUMBER: Final = re.compile(r"[0-9a-f]*\d[0-9a-f]*(-[0-9a-f]{4,})*", re.IGNORECASE)
_BEGINNING: Final = re.compile(r"\W*[^\W_]{0,3}")
_SUFFIX: Final = re.compile(r"\.[a-z]{1,4}$|$")


class Kinds:
    """Gives the kind of each step of one run, in the order of the steps."""

    def __init__(self) -> None:
        self._previous: Hashable = None
        self._families: dict[tuple[str, ...], set[str]] = {}

    def of_next(self, operation: Operation) -> Hashable:
        """Return a value that is equal for steps of one kind."""
        action: tuple[object, ...] = (operation.kind, *map(self._shape, _paths(operation)))
        if operation.kind == "write":
            is_in_one_sector = operation.offset % SECTOR + operation.size <= SECTOR
            action += (operation.offset == 0, operation.growth > 0, is_in_one_sector)
        previous, self._previous = self._previous, action
        return previous, action

    def _shape(self, path: str) -> str:
        shape = ""
        for name in _NUMBER.sub("0", path).split("/"):
            ends = (found[0] for x in (_BEGINNING, _SUFFIX) if (found := x.search(name)))
            family = self._families.setdefault(key := (shape, *ends), set())
            if len(family) < _NAMES_MAX:
                family.add(name)
            shape += "/" + (name if name in family else "*".join(key[1:]))
        return shape


def _paths(operation: Operation) -> tuple[str, ...]:
    return (operation.path, operation.source) if operation.source else (operation.path,)


def by_kind(kinds: Iterable[Hashable], seed: int) -> list[list[int]]:
    """Return the indexes of each kind in a drawn order, with the rarest kind first.

    Among equally rare kinds, unusual calls come first, such as one overwrite among the safe saves of many files.
    """
    groups: dict[Hashable, list[int]] = {}
    for index, kind in enumerate(kinds):
        groups.setdefault(kind, []).append(index)
    draws, found, calls = random.Random(seed), list(groups), Counter(map(_calls, groups))
    for group in groups.values():
        draws.shuffle(group)
    draws.shuffle(found)
    return [groups[x] for x in sorted(found, key=lambda x: (len(groups[x]), calls[_calls(x)]))]


def _calls(kind: Hashable) -> Hashable:
    """Return a kind without its files."""
    return tuple(action and action[0] for action in kind) if isinstance(kind, tuple) else kind


def in_turns[T](groups: Iterable[Iterable[T]]) -> Iterator[T]:
    """Yield the first item of each group, then the second of each, and so on. Items are taken only when needed."""
    waiting = deque(map(iter, groups))
    while waiting:
        for item in (group := waiting.popleft()):
            waiting.append(group)
            yield item
            break
