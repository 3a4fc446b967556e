"""Remembers which lessons a person has finished, and at which slide they left the others.

Slides count from 1. A *part* is a section of a lesson that can also be taken alone, so it has its own bookmark.
"""

import contextlib
import os
import zlib
from itertools import pairwise
from pathlib import Path

import msgspec
from msgspec import Struct

from cluster.common.files.paths import default_data_dir
from dashboard.course.lesson import Lesson


class _Bookmark(Struct, frozen=True):
    slide: int = 1
    texts: int = 0
    """A checksum of the lesson up to that slide. After an edit, the number may mean another slide."""
    is_finished: bool = False


def finished() -> frozenset[str]:
    """Return the names of the lessons and parts that have reached their exercise."""
    return frozenset(name for name, bookmark in _read().items() if bookmark.is_finished)


def left_at(lesson: Lesson) -> int | None:
    """Return the slide at which to resume a lesson; None if it was left at its first or last slide, or edited since."""
    bookmark = _read().get(lesson.name, _Bookmark())
    is_valid = 1 < bookmark.slide < lesson.slides and bookmark.texts == _checksum(
        lesson, bookmark.slide
    )
    return bookmark.slide if is_valid else None


def note_slide(lesson: Lesson, slide: int) -> None:
    """Remember that a lesson has reached a slide.

    The last slide finishes the lesson. Going on from the last step of a part finishes that part.
    """
    bookmarks = _read()
    before = bookmarks.get(lesson.name, _Bookmark())
    is_finished = slide == lesson.slides or before.is_finished
    bookmarks[lesson.name] = _Bookmark(slide, _checksum(lesson, slide), is_finished)
    if slide == before.slide + 1:  # a jump to this slide finishes no part
        starts = [
            (number, step.part.name) for number, step in enumerate(lesson.step, 1) if step.part
        ]
        end_of_lesson = (len(lesson.step) + 1, "")
        for (_, part_name), (next_start, _) in pairwise([*starts, end_of_lesson]):
            if slide == next_start:
                bookmarks[part_name] = _Bookmark(is_finished=True)
    _write(bookmarks)


def _write(bookmarks: dict[str, _Bookmark]) -> None:
    """Replace the file of bookmarks atomically."""
    path = _path()
    draft = path.with_suffix(f".{os.getpid()}")
    with contextlib.suppress(OSError):  # a failure to save must not end the lesson
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            draft.write_bytes(msgspec.json.encode(bookmarks))
            draft.replace(path)
        finally:
            draft.unlink(missing_ok=True)


def _checksum(lesson: Lesson, slide: int) -> int:
    """Return a checksum of a lesson's texts up to a slide, which shows whether they were edited."""
    texts = [lesson.title, *(step.say + step.ask for step in lesson.step[:slide])]
    return zlib.crc32(msgspec.json.encode(texts))


def _path() -> Path:
    """Return the file of bookmarks, in raftdeck's state directory."""
    # The data of any cluster is in STATE/clusters/NAME, so the name "x" does not matter.
    return default_data_dir("x").parent.parent / "lessons.json"


def _read() -> dict[str, _Bookmark]:
    """Return the bookmarks by the name of the lesson or part; none if the file is missing or damaged."""
    try:
        return msgspec.json.decode(_path().read_bytes(), type=dict[str, _Bookmark])
    except OSError, ValueError, msgspec.DecodeError, RecursionError:  # lessons begin at slide 1
        return {}
