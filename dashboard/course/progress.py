"""Remembers which lessons a person has finished, and at which slide they left the others."""

import contextlib
import os
import zlib
from itertools import pairwise
from pathlib import Path

import msgspec
from msgspec import Struct

from cluster.common.files.paths import default_data_dir
from dashboard.course.lesson import Lesson


class _Place(Struct, frozen=True):
    slide: int = 1
    texts: int = 0
    """A checksum of the lesson up to that slide. After an edit, the number may mean another slide."""
    is_finished: bool = False


def finished() -> frozenset[str]:
    """Return the names of the lessons and parts that have reached their exercise."""
    return frozenset(name for name, place in _read().items() if place.is_finished)


def left_at(lesson: Lesson) -> int | None:
    """Return the slide at which a lesson continues; None if it begins at its first one."""
    place = _read().get(lesson.name, _Place())
    is_valid = 1 < place.slide < lesson.slides and place.texts == _checksum(lesson, place.slide)
    return place.slide if is_valid else None


def note_slide(lesson: Lesson, slide: int) -> None:
    """Remember that a lesson has reached a slide. Its last slide finishes it."""
    places = _read()
    before = places.get(lesson.name, _Place())
    is_finished = slide == lesson.slides or before.is_finished
    places[lesson.name] = _Place(slide, _checksum(lesson, slide), is_finished)
    parts = [(at, step.part.name) for at, step in enumerate(lesson.step, 1) if step.part]
    for (_, name), (end, _) in pairwise([*parts, (len(lesson.step) + 1, "")]):
        if slide == end == before.slide + 1:  # it has not jumped there
            places[name] = _Place(is_finished=True)
    path = _path()
    draft = path.with_suffix(f".{os.getpid()}")
    with contextlib.suppress(OSError):  # a bookmark must not end a class
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            draft.write_bytes(msgspec.json.encode(places))
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)


def _checksum(lesson: Lesson, slide: int) -> int:
    texts = [lesson.title, *(step.say + step.ask for step in lesson.step[:slide])]
    return zlib.crc32(msgspec.json.encode(texts))


def _path() -> Path:
    return default_data_dir("x").parent.parent / "lessons.json"


def _read() -> dict[str, _Place]:
    try:
        return msgspec.json.decode(_path().read_bytes(), type=dict[str, _Place])
    except OSError, ValueError, msgspec.DecodeError, RecursionError:  # lessons begin at slide 1
        return {}
