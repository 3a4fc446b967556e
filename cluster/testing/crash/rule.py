"""The check for a test that names none: each file of the setup has either its complete old or its complete new content.

The rule looks at contents, never at names. It does not see the files that the user has declared disposable.

A program that copies a file, and then removes it, empties it or leaves only its header, has moved the content, as when
a log is rotated. That content must be whole somewhere. Any other copy may be an optional backup.

A state that keeps the rule, but may have lost data in a way that only the user can judge, leaves a doubt.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.plain import printable
from cluster.testing.crash.content import Content, contents
from cluster.testing.crash.context import declaration
from cluster.testing.crash.new_files import Doubt, NewFiles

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
        self,
        before: Files,
        after: Files,
        is_disposable: Callable[[str], bool] = lambda _: False,
        extended: Collection[str] = (),
    ) -> None:
        """`before` and `after` have no disposable files. The `extended` ones still begin with their old content."""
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
        self._givers = [
            x
            for x in self._changed
            if x not in extended and x not in self._copies and before[x].size
        ]
        """The changed files that may give up data."""
        self._takers = [
            x
            for x in self._changed
            if x not in self._moved and after[x].size and after[x].plain not in self._olds
        ]
        """The changed files that may take that data."""
        results = {name: one for name, one in self._new.items() if one.plain not in self._olds}
        self._results = NewFiles(results, {*before, *after})
        self._is_confirmed = False
        self._end: Files = {}
        self.doubt: Doubt | None = None
        """The first state that a fault has left, and that only the user can judge."""

    def _written(self, files: Files) -> dict[Content, str]:
        """Return the names of the files that are not as the setup left them, by their plain contents."""
        return {one.plain: name for name, one in files.items() if one != self._before.get(name)}

    @property
    def relates_files(self) -> bool:
        """Whether a verdict can depend on the order in which several files get their names."""
        has_pair = any(giver != taker for giver in self._givers for taker in self._takers)
        return bool(self._copies or self._removed or self._results or has_pair)

    @property
    def has_results(self) -> bool:
        """Whether the program creates files that are no copies."""
        return bool(self._results)

    def read(self, directory: Path) -> dict[str, Content]:
        """Return the files that it judges."""
        return contents(directory, self._is_disposable)

    def see_end(self, directory: Path) -> None:
        """Take the files that a run has left. Call it before the power cuts of that run are checked."""
        self._end = self.read(directory)

    def __call__(self, directory: Path, _printed: str) -> bool:
        """Tell whether a directory keeps the rule after a power cut."""
        return not self.damage_after_cut(directory)

    def damage_after_cut(self, directory: Path) -> dict[str, str]:
        """As `damage`, for a power cut of the run that `see_end` has seen."""
        found = self.read(directory)
        whole = {name for name, one in found.items() if one == self._end.get(name)}
        return self.damage(found, whole)

    def compare(self, again: Files) -> None:
        """Raise `UsageError` if another undisturbed run differs in a file that the rule depends on."""
        differing = [name for name in self._before if self._after.get(name) != again.get(name)]
        differing += [self._copies[name] for name in self._lost_copies(again)]
        if differing:
            raise UsageError(
                f"two runs without faults leave different contents in {printable(differing[0])}, so"
                " raftdeck cannot tell what is correct; name a check, as in: --check ./verify.sh,"
                f" or exempt the file with {declaration(differing[0])}"
            )
        if not self._is_confirmed:  # nothing has been judged yet
            self._results.confirm(again)
            self._is_confirmed = True

    def damage(self, found: Files, whole: Collection[str] = ()) -> dict[str, str]:
        """Return a sentence for each file that is neither old nor new, or whose old content is lost.

        `whole` names the files that have all that this run meant to write (see `new_files`).
        """
        sentences = {}
        for name in self._torn(found):
            if not self._journal_of(name, found):
                old, new = self._before[name], self._after.get(name)
                sentences[name] = _neither(name, found[name], old, new)
        for name in self._missing(found):
            if not self._may_be_replaced(name, found, whole):
                sentences[name] = f"{printable(name)} is missing"
        for name in self._lost_copies(found):
            if name in self._moved:
                sentences.setdefault(name, self._describe_loss(name, found))
        if not sentences:
            self.keep_doubt(self._doubts(found, whole))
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

    def _may_be_replaced(self, name: str, found: Files, whole: Collection[str]) -> bool:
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
        if old.plain in self._written(found):  # a backup that the program removes in the end
            return True
        return self._results.has_complete(found, whole)  # perhaps a backup in an unknown format

    def _lost_copies(self, found: Files) -> list[str]:
        whole = {one.plain for one in found.values()}
        return [name for name in self._copies if self._before[name].plain not in whole]

    def _describe_loss(self, name: str, found: Files) -> str:
        copy = self._copies[name]
        state = _state(copy, found.get(copy), self._after[copy])
        if name not in found:
            return f"{printable(name)} is missing, and {state}"
        return f"the old content of {printable(name)} is in no file: {state}"

    def see_success(self, found: Files, whole: Collection[str]) -> None:
        """Keep a doubt if a program that has exited with 0 after an error lacks a new file."""
        doubts = list(self._results.incomplete(found, whole))
        lacking = Counter(one.plain for one in self._after.values())
        lacking -= Counter(one.plain for one in found.values())
        for name, one in self._new.items():
            if (
                one.size
                and one.plain in self._olds
                and lacking[one.plain]
                and found.get(name) != one
            ):
                doubts.append(Doubt(_state(name, found.get(name), one), name))
        self.keep_doubt(Doubt(f"the program exits with 0, but {x.text}", x.file) for x in doubts)

    def keep_doubt(self, doubts: Iterable[Doubt]) -> None:
        """Keep the first of these, unless there is a `doubt` already."""
        self.doubt = self.doubt or next(iter(doubts), None)

    def _doubts(self, found: Files, whole: Collection[str]) -> Iterator[Doubt]:
        for name in self._torn(found):
            journal = printable(self._journal_of(name, found))
            yield Doubt(f"{printable(name)} is half written, and {journal} may be its journal")
        for name in self._lost_copies(found):
            yield Doubt(self._describe_loss(name, found), self._copies[name])
        for name in self._missing(found):
            yield Doubt(f"{printable(name)} is missing", name)
        # The old content of such a file may belong in a new or a changed one.
        gone = [x for x in self._removed if x not in found and self._before[x].size]
        steps = [f"{printable(name)} is gone" for name in gone]
        for name in self._changed:
            if found.get(name) == self._after[name]:
                steps.append(f"{printable(name)} has its new content")
        if steps:
            for text, file in self._results.incomplete(found, whole):
                yield Doubt(f"{steps[0]}, but {text}", file)
        if merged := next((name for name in gone if name not in self._copies), None):
            for name in (x for x in self._changed if found.get(x) == self._before[x]):
                state = f"{printable(name)} still has its old content"
                yield Doubt(f"{printable(merged)} is gone, but {state}", merged)
        if giver := next((x for x in self._givers if found.get(x) == self._after[x]), None):
            for name in (x for x in self._takers if found.get(x) == self._before[x]):
                state = f"{printable(name)} still has its old content"
                yield Doubt(f"{printable(giver)} is rewritten, but {state}", name)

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
