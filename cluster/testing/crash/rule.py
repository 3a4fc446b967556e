"""The check for a test that names none: each file of the setup has either its complete old or its complete new content.

The rule looks at contents, never at names. It does not see the files that the user has declared disposable.

A program that copies a file, and then removes it, empties it or leaves only its header, has moved the content, as when
a log is rotated. That content must be whole somewhere. Any other copy may be an optional backup.

A state that keeps the rule, but may have lost data in a way that only the user can judge, leaves a doubt.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.testing.crash.content import Content, contents
from cluster.testing.crash.new_files import NewFiles

RULE: Final = (
    "Each file of the setup must be exactly as it was before, or as after a run without faults."
    " After an error and exit code 0, it must be the latter. If that run copies a file and then"
    " removes it, empties it or leaves only its header, the old content must be complete in some"
    " file. --disposable exempts a file. Logs and databases need --check."
)
DIFFERENT: Final = "Runs without faults differ, so name a check, as in: --check ./verify.sh"
_NAMED_MAX: Final = 3

Files = Mapping[str, Content]


class Rule:
    """Knows the files before and after an undisturbed run. Any thread."""

    def __init__(
        self, before: Files, after: Files, is_disposable: Callable[[str], bool] = lambda _: False
    ) -> None:
        """`before` and `after` have no disposable files."""
        self._before, self._after = before, after
        self._is_disposable = is_disposable
        self._new = {name: one for name, one in after.items() if name not in before}
        self._changed = [name for name, old in before.items() if after.get(name, old) != old]
        self._removed = [name for name in before if name not in after]
        written = self._written(after)
        self._copies = {
            name: written[before[name].plain]
            for name in (*self._changed, *self._removed)
            if before[name].size and before[name].plain in written
        }
        """For a changed or removed file, the name under which undisturbed runs keep its old content."""
        self._moved = {x for x in self._copies if _keeps_no_record(before[x], after.get(x))}
        self._olds = {one.plain for one in before.values()}
        results = {name: one for name, one in self._new.items() if one.plain not in self._olds}
        self._results = NewFiles(results, {*before, *after})
        self._is_confirmed = False
        self.doubt = ""
        """The first state that a fault has left, and that only the user can judge."""

    def _written(self, files: Files) -> dict[Content, str]:
        """Return the names of the files that are not as the setup left them, by their plain contents."""
        return {one.plain: name for name, one in files.items() if one != self._before.get(name)}

    @property
    def relates_files(self) -> bool:
        """Whether a verdict can depend on the order in which several files get their names."""
        return bool(self._copies or self._removed or self._results)

    def read(self, directory: Path) -> dict[str, Content]:
        """Return the files that it judges."""
        return contents(directory, self._is_disposable)

    def __call__(self, directory: Path, _printed: str) -> bool:
        """Tell whether a directory keeps the rule after a power cut."""
        return not self.damage(self.read(directory))

    def compare(self, again: Files) -> None:
        """Raise `UsageError` if another undisturbed run differs in a file that the rule depends on."""
        differing = [name for name in self._before if self._after.get(name) != again.get(name)]
        differing += [self._copies[name] for name in self._lost_copies(again)]
        if differing:
            raise UsageError(
                f"two runs without faults leave different contents in {printable(differing[0])}, so"
                " raftdeck cannot tell what is correct; name a check, as in: --check ./verify.sh,"
                " or exempt the file with --disposable"
            )
        if not self._is_confirmed:  # nothing has been judged yet
            self._results.confirm(again)
            self._is_confirmed = True

    def damage(self, found: Files) -> dict[str, str]:
        """Return a sentence for each file that is neither old nor new, or whose old content is lost."""
        sentences = {}
        for name in self._torn(found):
            if not self._journal_of(name, found):
                old, new = self._before[name], self._after.get(name)
                sentences[name] = _neither(name, found[name], old, new)
        for name in self._missing(found):
            if not self._may_be_replaced(name, found):
                sentences[name] = f"{printable(name)} is missing"
        for name in self._lost_copies(found):
            if name in self._moved:
                sentences.setdefault(name, self._describe_loss(name, found))
        if not sentences:
            self.keep_doubt(self._doubts(found))
        return sentences

    def _torn(self, found: Files) -> list[str]:
        """Return the files that are neither old nor new."""
        return [
            name
            for name, old in self._before.items()
            if name in found and found[name] not in (old, self._after.get(name))
        ]

    def _journal_of(self, name: str, found: Files) -> str:
        """Return a temporary file from which a database may repair what it was overwriting, or nothing."""
        if name not in self._changed:
            return ""
        if found[name].size < min(self._before[name].size, self._after[name].size):
            return ""  # it was cut off, and not overwritten
        temporary = found.keys() - self._before.keys() - self._after.keys()
        return min((x for x in temporary if found[x].length), default="")

    def _missing(self, found: Files) -> list[str]:
        """Return the missing files that undisturbed runs keep, unless the program has made its usual backup."""
        written = self._written(found)
        return [
            name
            for name, old in self._before.items()
            if name in self._after
            and name not in found
            and not (name in self._copies and old.plain in written)
        ]

    def _may_be_replaced(self, name: str, found: Files) -> bool:
        """Tell whether a correct program can be without this file for a moment."""
        if name in self._copies:  # the usual backup is lost too
            return False
        old, new = self._before[name], self._after[name]
        # A rotation removes its oldest file before the next one takes that name.
        is_oldest = new != old and new.size > 0 and new.plain in self._olds
        if is_oldest and any(one.plain == new.plain for one in found.values()):
            return True
        if not old.size:  # an empty log is rotated too
            return old in self._written(self._after) and old in self._written(found)
        return self._results.has_complete(found)  # it may be a backup in an unknown format

    def _lost_copies(self, found: Files) -> list[str]:
        whole = {one.plain for one in found.values()}
        return [name for name in self._copies if self._before[name].plain not in whole]

    def _describe_loss(self, name: str, found: Files) -> str:
        copy = self._copies[name]
        state = _state(copy, found.get(copy), self._after[copy])
        if name not in found:
            return f"{printable(name)} is missing, and {state}"
        return f"the old content of {printable(name)} is in no file: {state}"

    def see_success(self, found: Files) -> None:
        """Keep a doubt if a program that has exited with 0 after an error lacks a new file."""
        texts = list(self._results.incomplete(found))
        lacking = Counter(one.plain for one in self._after.values())
        lacking -= Counter(one.plain for one in found.values())
        for name, one in self._new.items():
            if (
                one.size
                and one.plain in self._olds
                and lacking[one.plain]
                and found.get(name) != one
            ):
                texts.append(_state(name, found.get(name), one))
        self.keep_doubt(f"the program exits with 0, but {text}" for text in texts)

    def keep_doubt(self, doubts: Iterable[str]) -> None:
        """Keep the first of these sentences, unless there is a `doubt` already."""
        if not self.doubt and (text := next(iter(doubts), "")):
            self.doubt = text

    def _doubts(self, found: Files) -> Iterator[str]:
        for name in self._torn(found):
            journal = printable(self._journal_of(name, found))
            yield f"{printable(name)} is half written, and {journal} may be its journal"
        for name in self._lost_copies(found):
            yield self._describe_loss(name, found)
        for name in self._missing(found):
            yield f"{printable(name)} is missing"
        # The old content of such a file may belong in a new or a changed one.
        gone = [x for x in self._removed if x not in found and self._before[x].size]
        steps = [f"{printable(name)} is gone" for name in gone]
        for name in self._changed:
            if found.get(name) == self._after[name]:
                steps.append(f"{printable(name)} has its new content")
        if steps:
            yield from (f"{steps[0]}, but {text}" for text in self._results.incomplete(found))
        if merged := next((name for name in gone if name not in self._copies), None):
            for name in (x for x in self._changed if found.get(x) == self._before[x]):
                yield f"{printable(merged)} is gone, but {printable(name)} still has its old content"

    def is_gone(self, names: Iterable[str], found: Files) -> bool:
        """Tell whether one of these files is missing or empty, and no whole new file can have its content."""
        has_new = any(one.size and found.get(name) == one for name, one in self._new.items())
        return not has_new and any(x not in found or not found[x].size for x in names)

    def undone(self, found: Files) -> dict[str, str]:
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


def _keeps_no_record(old: Content, new: Content | None) -> bool:
    """Tell whether a file is removed, emptied, or cut down to a first line that was the smaller part of it."""
    if new is None or not new.size:
        return True
    return new.digest == old.header and 2 * new.size < old.size


def _bytes(count: int) -> str:
    return "1 byte" if count == 1 else f"{count:,} bytes"


def _state(name: str, one: Content | None, wanted: Content) -> str:
    if one is None:
        return f"{printable(name)} is missing"
    if one.size == wanted.size:
        return f"{printable(name)} has the wrong content"
    return f"{printable(name)} has {one.size:,} of its {_bytes(wanted.size)}"


def _neither(name: str, one: Content, old: Content, new: Content | None) -> str:
    state = f"has {_bytes(one.size)}" if one.size else "is empty"
    if one.size in (old.size, new and new.size):
        state += " with the wrong content" if one.size else ""
    after = "" if new is None or new == old else f", and should have {new.size:,} afterwards"
    return f"{printable(name)} {state}; it had {_bytes(old.size)} before{after}"
