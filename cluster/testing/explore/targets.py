"""Recognises the requests of one run in another. Pure.

Two runs without a fault show what recurs. A fault selects a request by its method, its *subject* and its count. The
subject is its topic, or as much of the beginning of its first key as is the same in both runs.

Requests are of one *kind* if they have the same method, access and *pattern*. That is the key or topic with a `*` for
each part that differs between the runs. Many patterns that differ only in a number are one, too.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple, override

from cluster.client.store import with_prefix
from cluster.common.files.requests import WITH_RECORDS, Access, Request
from cluster.emulator.faults.apis import api_of
from cluster.emulator.faults.options import Options
from node.kv.model import upper_bound

_NUMBERED_MAX: Final = 3
"""More patterns that differ only in a number are a loop."""
_PLAIN: Final = re.compile(r"(?:(?![0-9]{5})[\w/.:@+-])*")
"""The beginning of a key that needs no quotes, and is no time or id."""
_PART: Final = re.compile(r"[^/.:_-]+")
_NUMBER: Final = re.compile(r"[0-9]+")

type _Selector = tuple[str, str]
"""A method and a subject."""


class Kind(NamedTuple):
    """Requests that repeat one another."""

    method: str
    pattern: str
    access: Access
    has_records: bool = False
    """Of a Fetch."""

    @override
    def __str__(self) -> str:
        """Return it as in "Put orders/"."""
        return f"{self.method} {self.pattern}".strip()


class Target(NamedTuple):
    """A request, as a fault can select it."""

    kind: Kind
    subject: str
    nth: int
    recurs: bool
    """Whether the other run has it too."""

    @property
    def options(self) -> Options:
        """The options of a fault that select it."""
        name = "topic" if api_of(self.kind.method) == "kafka" else "key"
        subject = {name: self.subject} if self.subject else {}
        return {**subject, "nth": self.nth}


def targets_of(block: Sequence[Request], other_run: Sequence[Request]) -> list[Target]:
    """Return the target for each request of a block."""
    subjects = _subjects(block, other_run)
    selectors = [(one.method, subject) for one, subject in zip(block, subjects, strict=True)]
    by_method = defaultdict(set)
    for method, subject in selectors:
        by_method[method].add(subject)
    in_other_run = Counter(x for one in other_run for x in _selecting(one, by_method[one.method]))
    counts, targets = Counter[_Selector](), []
    for one, selector, kind in zip(block, selectors, _kinds(block, other_run), strict=True):
        counts.update(_selecting(one, by_method[one.method]))
        nth = counts[selector]
        targets.append(Target(kind, selector[1], nth, recurs=nth <= in_other_run[selector]))
    return targets


def is_about(request: Request, subject: str) -> bool:
    """Tell whether a fault with this key or topic counts a request. An empty subject stands for all."""
    return any(_selecting(request, {subject}))


def _key(request: Request) -> str:
    """Return the first key. No prefix can select an empty range."""
    return next((key for key, end in request.ranges if key < end), b"").decode(errors="replace")


def _parent(key: str) -> str:
    """Return the key up to its last separator but a final one."""
    return re.sub(r"[^/.:_-]*.\Z", "", key, flags=re.DOTALL)


def _subjects(block: Sequence[Request], other_run: Sequence[Request]) -> list[str]:
    known = {(one.method, _key(one)) for one in other_run}
    for method, key in list(known):
        while key := _parent(key):
            known.add((method, key))
    subjects = []
    for one in block:
        key, is_topic = _key(one), api_of(one.method) == "kafka"
        while key and ((one.method, key) not in known or not _PLAIN.fullmatch(key)):
            key = "" if is_topic else _parent(key)
        subjects.append(key)
    return subjects


def _kinds(block: Sequence[Request], other_run: Sequence[Request]) -> list[Kind]:
    constant = {part for one in other_run for part in _PART.findall(_key(one))}
    patterns = [_PART.sub(lambda x: x[0] if x[0] in constant else "*", _key(one)) for one in block]
    alike = defaultdict(set)
    for one, pattern in zip(block, patterns, strict=True):
        alike[one.method, _NUMBER.sub("N", pattern)].add(pattern)
    kinds = []
    for one, pattern in zip(block, patterns, strict=True):
        loop = _NUMBER.sub("N", pattern)
        is_loop = len(alike[one.method, loop]) > _NUMBERED_MAX
        has_records = one.outcome == WITH_RECORDS
        kinds.append(Kind(one.method, loop if is_loop else pattern, one.access, has_records))
    return kinds


def _selecting(request: Request, subjects: set[str]) -> Iterator[_Selector]:
    """Yield the selectors for which a gateway counts a request."""
    is_topic, found = api_of(request.method) == "kafka", {""}
    for key, end in request.ranges:
        text = key.decode(errors="replace")
        if is_topic:
            found.add(text)
        elif end == key + b"\0":
            found.update(text[:length] for length in range(1, len(text) + 1))
        else:
            found.update(x for x in subjects if _overlaps(x.encode(), key, end))
    return ((request.method, subject) for subject in found & subjects)


def _overlaps(prefix: bytes, key: bytes, end: bytes) -> bool:
    return key < upper_bound(*with_prefix(prefix)) and prefix < end
