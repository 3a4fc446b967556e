"""The check for a test that names none: each file of the setup has either its complete old or its complete new content.

Files that the program creates can excuse a missing file. A file that the program keeps needs a backup among them for
that, because a log does not replace it.
A program that copies a file and empties it has moved the content, as when a log is rotated, so that content must be
whole somewhere. Any other copy may be optional, and its loss gives only a warning.

A state that keeps the rule, but may have lost data in a way that the rule cannot see, leaves a doubt.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.external.tracer import tree
from cluster.testing.crash.new_files import NewFiles, is_disposable, is_optional, least_length
from cluster.testing.crash.scratch import content_digest

RULE: Final = (
    "Each file of the setup must be exactly as it was before, or as after a run without faults."
    " After an error and exit code 0, it must be the latter. It may be missing only if its"
    " backup or all new files of that run are complete. If that run copies and empties it, the old"
    " content must be complete in some file. Logs and databases need --check."
)
DIFFERENT: Final = "Runs without faults differ, so name a check, as in: --check ./verify.sh"
_NAMED_MAX: Final = 3
_VALUE_BYTES_MAX: Final = 16
"""Another file of the setup may get so short a content by chance, as with two counters or versions."""
_PACKED: Final = (
    ".gz", ".bz2", ".xz", ".zst", ".lz4", ".lz", ".lzma", ".br", ".Z",
    ".zip", ".7z", ".tar", ".tgz", ".gpg", ".age", ".enc",
)  # fmt: skip


class Content(NamedTuple):
    """What a file or a symbolic link holds."""

    size: int
    digest: bytes


def contents(top: Path) -> dict[str, Content]:
    """Return all files and symbolic links below a directory, by their relative names."""
    found = {}
    for path, status in tree.walk(top):
        if stat.S_ISLNK(status.st_mode):
            digest = b"link to " + os.fsencode(path.readlink())
        elif stat.S_ISREG(status.st_mode):
            digest = content_digest(path, status)
        else:
            continue
        found[str(path.relative_to(top))] = Content(status.st_size, digest)
    return found


class Rule:
    """Knows the files before and after an undisturbed run. Any thread."""

    def __init__(self, before: Mapping[str, Content], after: Mapping[str, Content]) -> None:
        self._before, self._after = before, after
        self._new = {name: one for name, one in after.items() if name not in before}
        self._copies = dict(self._find_copies())
        """For a changed file, the name under which undisturbed runs keep its old content."""
        self._emptied = {name for name in self._copies if name in after and not after[name].size}
        self._varying: dict[str, int] = {}
        """For an emptied file whose packed copy differs between runs, the least length of that copy."""
        self._changed = [name for name, old in before.items() if after.get(name, old) != old]
        self._removed = list(self._find_removed())
        """The files whose content may have gone into a changed one."""
        olds = set(before.values())
        results = {
            name: one.size for name, one in self._new.items()
            if one not in olds and not any(_is_packed(name, x) for x in self._changed)
        }  # fmt: skip
        shrunk = sum(max(0, before[x].size - after[x].size) for x in self._changed)
        self._results = NewFiles(results, {*before, *after}, shrunk)
        self._is_confirmed = False
        self.doubt = ""
        """The first state that a fault has left, and that only a check can judge."""
        self.warnings: dict[str, str] = {}
        """What a fault has left, by the condition under which that is a bug."""

    def _find_removed(self) -> Iterator[str]:
        copies, taken_over = set(self._new.values()), {self._after[x] for x in self._changed}
        for name, old in self._before.items():
            is_gone = name not in self._after and old.size and old not in copies
            if is_gone and (old in taken_over or not is_disposable(name)):
                yield name

    def _find_copies(self) -> Iterator[tuple[str, str]]:
        names = {one: name for name, one in (*self._after.items(), *self._new.items())}
        for name, old in self._before.items():
            if not old.size or (new := self._after.get(name)) == old:
                continue
            if old in names:
                is_value = new is not None and new.size and old.size <= _VALUE_BYTES_MAX
                if not (is_value and names[old] in self._before):
                    yield name, names[old]
            elif new is not None and not new.size and (packed := self._namesake(name)):
                yield name, packed

    @property
    def has_packed_copy(self) -> bool:
        """Whether it demands a backup in another format, which may hold the time."""
        return any(self._before[name] != self._after[copy] for name, copy in self._copies.items())

    def __call__(self, directory: Path, _printed: str) -> bool:
        """Tell whether a directory keeps the rule after a power cut."""
        return not self.damage(contents(directory))

    def compare(self, again: Mapping[str, Content]) -> None:
        """Raise `UsageError` if another undisturbed run differs in a file that the rule depends on."""
        has_removed = any(name not in self._after for name in self._before)
        names = sorted({*self._after, *again} if has_removed else self._before)
        differing = [name for name in names if self._after.get(name) != again.get(name)]
        whole = set(again.values())
        if not self._is_confirmed:  # nothing has been judged yet
            for name, copy in list(self._copies.items()):
                if self._after[copy] not in whole:
                    del self._copies[name]
                    if name in self._emptied:
                        self._varying[name] = least_length(self._after[copy].size)
            same = {name for name, one in self._new.items() if again.get(name) == one}
            self._results.confirm(same, _lengths(again))
            self._is_confirmed = True
        required = (copy for name, copy in self._copies.items() if name in self._emptied)
        differing += [copy for copy in required if self._after[copy] not in whole]
        if differing:
            raise UsageError(
                f"two runs without faults leave different contents in {printable(differing[0])}, so"
                " raftdeck cannot tell what is correct; name a check, as in: --check ./verify.sh"
            )

    def damage(self, found: Mapping[str, Content]) -> dict[str, str]:
        """Return a sentence for each file that is neither old nor new, or whose old content is lost."""
        broken = [name for name, one in self._new.items() if found.get(name) != one]
        sentences = {}
        for name, old in self._before.items():
            one, new = found.get(name), self._after.get(name)
            if one is None and new is not None and old.size and self._has_copy(old, found):
                continue
            if one is None and broken:
                other = _state(broken[0], found.get(broken[0]), self._new[broken[0]])
                sentences[name] = f"{printable(name)} is missing, and {other}"
            elif one is None and new is not None and not self._namesake(name):
                sentences[name] = f"{printable(name)} is missing"
            elif one is not None and one not in (old, new):
                sentences[name] = _neither(name, one, old, new)
        for name, text in self._lost_copies(found):
            if name in self._emptied:
                sentences.setdefault(name, f"{text}; if that copy is optional, use --check")
            elif not sentences:
                self.warnings.setdefault("that copy must survive", text)
        if not sentences:
            self._keep_doubt(self._doubts(found))
        return sentences

    def see_success(self, found: Mapping[str, Content]) -> None:
        """Keep a doubt if a program that has exited with 0 after an error lacks a new file."""
        texts = self._results.incomplete(_lengths(found), may_be_missing=False)
        self._keep_doubt(f"the program exits with 0, but {text}" for text in texts)

    def can_ignore(self, name: str) -> bool:
        """Tell whether no verdict depends on a file."""
        return (
            name not in self._before and not (self._removed or self._emptied) and is_optional(name)
        )

    def _keep_doubt(self, doubts: Iterator[str]) -> None:
        if not self.doubt and (text := next(doubts, "")):
            self.doubt = text

    def _doubts(self, found: Mapping[str, Content]) -> Iterator[str]:
        before, after = self._before, self._after
        for name in (x for x in self._changed if found.get(x) == after[x]):
            has_shrunk = after[name].size < before[name].size  # the rest may belong in a new file
            for text in self._results.incomplete(_lengths(found), may_be_missing=not has_shrunk):
                yield f"{printable(name)} has its new content, but {text}"
            if name in self._varying:
                packed = (
                    one.size for x, one in found.items() if _is_packed(x, name) and x not in before
                )
                if max(packed, default=0) < self._varying[name]:
                    yield f"{printable(name)} is empty, and its packed copy is incomplete"
        if gone := next((x for x in self._removed if x not in found), None):
            for name in (x for x in self._changed if found.get(x) == before[x]):
                yield f"{printable(gone)} is gone, but {printable(name)} still has its old content"

    def is_gone(self, names: Iterable[str], found: Mapping[str, Content]) -> bool:
        """Tell whether one of these files is missing or empty, and no whole new file can have its content."""
        has_new = any(one.size and found.get(name) == one for name, one in self._new.items())
        return not has_new and any(x not in found or not found[x].size for x in names)

    def _lost_copies(self, found: Mapping[str, Content]) -> Iterator[tuple[str, str]]:
        whole = set(found.values())
        for name, copy in self._copies.items():
            if whole.isdisjoint((self._before[name], self._after[copy])):
                state = f"{printable(copy)} is missing"
                if copy in found:
                    state = _state(copy, found[copy], self._after[copy])
                yield name, f"the old content of {printable(name)} is in no file: {state}"

    def _has_copy(self, old: Content, found: Mapping[str, Content]) -> bool:
        """Tell whether the program leaves a backup, and has made it. Its name may hold the time."""
        return all(
            any(one == old != self._before.get(name) for name, one in files.items())
            for files in (self._after, found)
        )

    def _namesake(self, name: str) -> str | None:
        """Return a new file that may be a backup in another format, as `f.1.gz` is for `f`."""
        return next((x for x, one in self._new.items() if one.size and _is_packed(x, name)), None)

    def gaps(self) -> Iterator[str]:
        """Yield notes on old data that the rule does not require, or cannot find."""
        for condition, text in self.warnings.items():
            yield f"warning: after a fault, {text}. If {condition}, use --check."
        if varying := [copy for name, copy in self._find_copies() if name in self._varying]:
            yield (
                f"{printable(varying[0])} differs between runs without faults, so the rule checks only its"
                " length. To check its content, use --check."
            )

    def undone(self, found: Mapping[str, Content]) -> dict[str, str]:
        """Return a sentence for each file that is not as a program which reports success must leave it."""
        return {
            name: f"{printable(name)} is {'still as before' if name in found else 'missing'}"
            for name in self._before
            if found.get(name) != self._after.get(name)
        }


def shown(sentences: Mapping[str, str]) -> Iterator[str]:
    """Yield the first sentences about files, and the number of the others."""
    yield from list(sentences.values())[:_NAMED_MAX]
    if (more := len(sentences) - _NAMED_MAX) > 0:
        yield f"and {more:,} more"


def _is_packed(copy: str, name: str) -> bool:
    return copy.endswith(_PACKED) and Path(copy).name.startswith(f"{Path(name).name}.")


def _lengths(files: Mapping[str, Content]) -> dict[str, int]:
    return {name: one.size for name, one in files.items()}


def _bytes(count: int) -> str:
    return "1 byte" if count == 1 else f"{count:,} bytes"


def _state(name: str, one: Content | None, wanted: Content) -> str:
    if one is None:
        return f"so is {printable(name)}"
    if one.size == wanted.size:
        return f"{printable(name)} has the wrong content"
    return f"{printable(name)} has {one.size:,} of its {_bytes(wanted.size)}"


def _neither(name: str, one: Content, old: Content, new: Content | None) -> str:
    state = f"has {_bytes(one.size)}" if one.size else "is empty"
    if one.size in (old.size, new and new.size):
        state += " with the wrong content" if one.size else ""
    after = "" if new is None or new == old else f", and should have {new.size:,} afterwards"
    return f"{printable(name)} {state}; it had {_bytes(old.size)} before{after}"
