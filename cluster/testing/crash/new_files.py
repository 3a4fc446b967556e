"""Judges the files that a program creates, in a test without a check.

Nobody has promised anything about them, so damage to one is a doubt and never a failure. An incomplete file is harmless
while the files of the setup are as before, because the program can run again.

A file on which the undisturbed runs agree must have that content. Any other may hold the time, so only its own run can
show that it is *whole*. After a power cut, it must be as that run left it. After a failed call, see `fully_written`.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from cluster.common.text.plain import printable
from cluster.external.tracer import tree
from cluster.external.tracer.records import DATA_KINDS, Inode, inode_of
from cluster.testing.crash.content import Content
from cluster.testing.crash.trials import Trial


class Doubt(NamedTuple):
    """A state that only the user can judge."""

    text: str
    file: str = ""
    """The file that the user may declare disposable. Empty if it has no fixed name."""


def count_writes(trial: Trial, directory: Path) -> dict[str, int]:
    """Return the number of writes to each file that a run has left. Omit a file if the fault has hit its data."""
    counts, hit = Counter[Inode](), set[Inode]()
    for step in trial.steps:
        kind, inode = step.operation.kind, step.operation.inode
        if step.is_struck:
            if kind in DATA_KINDS or trial.has_dropped:
                hit.add(inode)
        elif kind == "write":
            counts[inode] += 1
        elif kind == "create":  # the inode of a removed file is used again
            counts[inode] = 0
    return {
        str(path.relative_to(directory)): counts[inode_of(status)]
        for path, status in tree.walk(directory)
        if inode_of(status) not in hit
    }


def fully_written(writes: Mapping[str, int], usual: Mapping[str, int]) -> set[str]:
    """Return the files that got as many writes as in an undisturbed run. Both arguments are from `count_writes`."""
    whole = {name for name in writes.keys() & usual.keys() if writes[name] >= usual[name]}
    renamed, absent = writes.keys() - usual.keys(), usual.keys() - writes.keys()
    if sum(writes[name] for name in renamed) >= sum(usual[name] for name in absent):
        whole |= renamed
    return whole


class NewFiles:
    """The results among the new files."""

    def __init__(self, results: Mapping[str, Content], known: Collection[str]) -> None:
        """`known`: all names after an undisturbed run, and before it."""
        self._results = {name: one for name, one in results.items() if one.size}
        self._varying: set[str] = set()
        """The results whose contents vary between runs."""
        self._known = set(known)
        self._unnamed = 0
        """The number of results whose names vary between runs."""

    def __bool__(self) -> bool:
        return bool(self._results or self._unnamed)

    def confirm(self, again: Mapping[str, Content]) -> None:
        """Take the files after another undisturbed run."""
        renamed = self._results.keys() - again.keys()
        self._known -= renamed
        self._unnamed = min(len(renamed), self._count_unnamed(again, again))
        self._results = {name: one for name, one in self._results.items() if name in again}
        self._varying = {name for name, one in self._results.items() if again[name] != one}

    def _count_unnamed(self, found: Mapping[str, Content], whole: Collection[str]) -> int:
        return sum(1 for x in found.keys() - self._known if x in whole and found[x].size)

    def has_complete(self, found: Mapping[str, Content], whole: Collection[str]) -> bool:
        """Tell whether any result may be complete."""
        named = self._results.keys() & found.keys()
        is_named = any(x in whole or found[x] == self._results[x] for x in named)
        return is_named or 0 < self._unnamed <= self._count_unnamed(found, whole)

    def incomplete(self, found: Mapping[str, Content], whole: Collection[str]) -> Iterator[Doubt]:
        """Yield a doubt for each file that is not known to be complete."""
        for name, wanted in self._results.items():
            subject = f"the new file {printable(name)}"
            if name not in found:
                yield Doubt(f"{subject} is missing", name)
            elif name in self._varying:
                if name not in whole:
                    yield Doubt(f"{subject} is not known to be complete", name)
            elif found[name].length < wanted.length:
                yield Doubt(f"{subject} is incomplete", name)
            elif found[name] != wanted:
                yield Doubt(f"{subject} is different from that of a run without faults", name)
        if self._count_unnamed(found, whole) < self._unnamed:
            yield Doubt("a new file whose name varies between runs is missing or incomplete")
