"""The lessons and tracks that come with raftdeck, and how to find one by name.

A lesson is a TOML file of steps. A part is a named section of a lesson that can be taken alone; its `PartPath` is the
lesson's path plus the part's name. A track is a sequence of lessons. `where` is the name or path that the user typed.
"""

import ast
import difflib
import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct

from cluster.common.exits import CommandError, Exit
from cluster.common.text.plain import read_toml
from dashboard.course.lesson import Lesson, PartPath, load
from wal.common.installation import ROOT

LESSONS: Final = Path(__file__).parent / "lessons"
TRACKS: Final = Path(__file__).parent / "tracks.toml"
SCRIPTS: Final = ROOT / "scripts" / "chaos"
"""pyproject.toml puts them at the same place in a wheel."""


class Track(Struct, frozen=True, forbid_unknown_fields=True):
    """An order in which to take some lessons of the course."""

    title: str
    lessons: tuple[str, ...]


@cache
def course() -> Mapping[str, Path]:
    """Return the file of every lesson and of every part, by name."""
    paths = {}
    for path in sorted(LESSONS.glob("*.toml")):
        paths[path.stem] = path
        names = [step["part"]["name"] for step in read_toml(path)["step"] if "part" in step]
        paths |= {name: PartPath.of(path, name) for name in names}
    return paths


def tracks() -> dict[str, Track]:
    """Return the tracks that come with raftdeck, by name."""
    return msgspec.convert(read_toml(TRACKS), dict[str, Track])


def chaos_scripts() -> dict[str, str]:
    """Return the docstring of each chaos script, by the name of its file, without running the script."""
    paths = sorted(SCRIPTS.glob("[a-z]*.py"))  # not the helper module, whose name begins with "_"
    return {path.name: ast.get_docstring(ast.parse(path.read_bytes())) or "" for path in paths}


def find_all(where: str) -> list[Path]:
    """Return the files for "all", a track, or one lesson (see `find`)."""
    if where == "all":
        # Keep the order of the tracks, and take a lesson only once if several tracks have it.
        names = dict.fromkeys(name for track in tracks().values() for name in track.lessons)
        return [course()[name] for name in names]
    track = tracks().get(where)
    return [find(name) for name in (track.lessons if track else [where])]


def find(where: str) -> Path:
    """Return the file for the name of a lesson or part, or for a path. Raises `CommandError` (usage)."""
    known = course()
    path = known.get(where) or Path(where)
    if not path.is_file() and where in tracks():
        why = f"{where} is a track, not one lesson; see: raftdeck lesson {where} --list"
        raise CommandError(Exit.USAGE, why)
    if not path.is_file():
        names = [*known, *chaos_scripts()]
        similar = [name for name in names if where in name] or difflib.get_close_matches(
            where, names
        )
        hint = f" (did you mean {similar[0]!r}?)" if similar else ""
        raise CommandError(
            Exit.USAGE, f"{where}: no such lesson or file{hint}; see: raftdeck lesson --list"
        )
    return path


def source_of(where: str) -> bytes:
    """Return the TOML source of a lesson. For a part, generate the source of a lesson with only that part."""
    path = find(where)
    if not isinstance(path, PartPath):
        return path.read_bytes()
    document = msgspec.to_builtins(load(path))
    del document["name"]  # a lesson gets its name from its file
    # In TOML, the top-level keys must come before all tables.
    steps = document.pop("step")
    cluster = document.pop("cluster", None)
    lines = list(_assignments(document))
    if cluster is not None:
        lines += ["", "[cluster]", *_assignments(cluster)]
    for step in steps:
        lines += ["", "[[step]]", *_assignments(step)]
    return "\n".join([*lines, ""]).encode()


def _assignments(table: dict[str, Any]) -> Iterator[str]:
    """Yield a TOML line `key = value` for each item of a table."""
    for key, value in table.items():
        if value is not None:  # TOML has no null
            yield f"{key if key.isidentifier() else json.dumps(key)} = {_toml(value)}"


def _toml(value: Any) -> str:
    """Format a value as TOML. Text with line breaks or backslashes becomes a literal string, to be easy to edit."""
    if isinstance(value, dict):
        return f"{{ {', '.join(_assignments(value))} }}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_toml, value))}]"
    if isinstance(value, str) and "\n" in value and "'''" not in value:
        return f"'''\n{value}'''"
    if isinstance(value, str) and "\\" in value and not {"'", "\n"} & set(value):
        return f"'{value}'"
    if isinstance(value, float):
        return repr(value)  # JSON has no `inf`
    return json.dumps(value, ensure_ascii=False)  # the remaining types look the same in JSON


def is_finished(lesson: Lesson, finished: Collection[str]) -> bool:
    """Tell whether a lesson is done, as a whole or part by part.

    `finished` has the names of completed lessons and parts.
    """
    parts = [part.name for part in lesson.parts]
    return lesson.name in finished or (bool(parts) and all(name in finished for name in parts))


def next_of(lessons: Sequence[Lesson], finished: Collection[str]) -> Lesson | None:
    """Return the first of these lessons that is not finished."""
    return next((lesson for lesson in lessons if not is_finished(lesson, finished)), None)
