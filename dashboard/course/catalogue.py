"""The lessons and tracks that come with raftdeck, and how a name or a number finds one."""

from __future__ import annotations

import difflib
import json
from collections.abc import Collection, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from cluster.system.exits import CommandError, Exit
from cluster.system.free_names import own_document
from cluster.system.text import read_toml
from dashboard.course.lesson import Lesson, PartPath, load

LESSONS: Final = Path(__file__).parent / "lessons"
TRACKS: Final = Path(__file__).parent / "tracks.toml"
_NUMBERED: Final = (
    "write-ahead-log", "fsync-cost", "buffered-writes", "group-commit", "pre-allocation",
    "sector-alignment", "fsync-thread", "page-cache", "all-together", "cwal",
    "littles-law", "elections", "losing-a-leader", "losing-the-quorum", "frozen-is-not-dead",
    "partitions", "lying-disk", "replication-cost", "write-amplification", "linearizability",
    "ids", "copysets", "bug-hunt", "one-write", "stale-candidate",
    "log-repair", "figure-8", "changing-members", "own-election", "own-replication",
    "own-partitions", "own-persistence", "own-power-cuts", "own-simulator", "laboratory",
    "own-snapshots", "replace-a-file", "from-zero", "sweep", "dlog",
    "changing-the-engine", "where-time-goes", "quorums", "gossip", "own-retries",
)  # fmt: skip
"""The lessons that releases numbered from 1, five in a row. Many are now parts. A new lesson gets no number."""


class Track(Struct, frozen=True, forbid_unknown_fields=True):
    """An order in which to take some lessons of the course."""

    title: str
    lessons: tuple[str, ...]


@cache
def _files() -> dict[str, Path]:
    found = {}
    for path in sorted(LESSONS.glob("*.toml")):
        found[path.stem] = path
        names = [step["part"]["name"] for step in read_toml(path)["step"] if "part" in step]
        found |= {name: PartPath.of(path, name) for name in names}
    return found


def course() -> dict[str, Path]:
    """Return the file of every lesson and of every part, by name. Those with numbers come first."""
    return {name: _files()[name] for name in (*_NUMBERED, *_files())}


def numbers() -> dict[str, int]:
    """Return the number of each lesson or part that has one."""
    return {name: number for number, name in enumerate(_NUMBERED, 1)}


def tracks() -> dict[str, Track]:
    """Return the tracks that come with raftdeck, by name."""
    return msgspec.convert(read_toml(TRACKS), dict[str, Track])


def find_all(where: str) -> list[Path]:
    """Return the files for "all", a track, or one lesson (see `find`)."""
    if where == "all":
        names = dict.fromkeys(name for track in tracks().values() for name in track.lessons)
        return [_files()[name] for name in names]
    track = tracks().get(where)
    return [find(name) for name in (track.lessons if track else [where])]


def find(where: str) -> Path:
    """Return the file for the name or number of a lesson or part, or for a path. Raises `CommandError` (usage)."""
    known = course()
    numbered = {str(number): known[name] for name, number in numbers().items()}
    path = own_document(where) or known.get(where) or numbered.get(where) or Path(where)
    if not path.is_file() and where in tracks():
        why = f"{where} is a track, not one lesson; see: raftdeck lesson {where} --list"
        raise CommandError(Exit.USAGE, why)
    if not path.is_file():
        near = [name for name in known if where in name] or difflib.get_close_matches(where, known)
        hint = f" (did you mean {near[0]!r}?)" if near else ""
        raise CommandError(
            Exit.USAGE, f"{where}: no such lesson or file{hint}; see: raftdeck lesson --list"
        )
    return path


def source_of(where: str) -> bytes:
    """Return the file of a lesson. For a part, make a file that has only this part."""
    path = find(where)
    if not isinstance(path, PartPath):
        return path.read_bytes()
    document = msgspec.to_builtins(load(path))
    del document["name"]
    steps, cluster = document.pop("step"), document.pop("cluster", None)
    lines = list(_assignments(document))
    if cluster is not None:
        lines += ["", "[cluster]", *_assignments(cluster)]
    for step in steps:
        lines += ["", "[[step]]", *_assignments(step)]
    return "\n".join([*lines, ""]).encode()


def _assignments(table: dict[str, Any]) -> Iterator[str]:
    for key, value in table.items():
        if value is not None:  # TOML has no null
            yield f"{key if key.isidentifier() else json.dumps(key)} = {_toml(value)}"


def _toml(value: Any) -> str:
    if isinstance(value, dict):
        return f"{{ {', '.join(_assignments(value))} }}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_toml, value))}]"
    if isinstance(value, str) and "\n" in value and "'''" not in value:
        return f"'''\n{value}'''"
    if isinstance(value, str) and "\\" in value and not {"'", "\n"} & set(value):
        return f"'{value}'"
    return json.dumps(value, ensure_ascii=False)


def is_finished(lesson: Lesson, finished: Collection[str]) -> bool:
    """Tell whether a learner who has finished these names has taken a lesson, as a whole or part by part."""
    parts = [part.name for part in lesson.parts]
    return lesson.name in finished or (bool(parts) and all(name in finished for name in parts))


def next_of(lessons: Sequence[Lesson], finished: Collection[str]) -> Lesson | None:
    """Return the first of these lessons that is not finished."""
    return next((lesson for lesson in lessons if not is_finished(lesson, finished)), None)
