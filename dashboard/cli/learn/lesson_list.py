"""The lists of `raftdeck lesson`, and the prompt at which a learner chooses from them.

A track is a series of lessons, and a lesson may be divided into parts, which can be taken alone.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import click

from cluster.common.exits import CommandError
from cluster.common.text import widths
from dashboard.cli.common.output import note, print_json
from dashboard.course.catalogue import chaos_scripts, find, find_all, is_finished, next_of, tracks
from dashboard.course.lesson import Lesson, load
from dashboard.course.progress import finished
from dashboard.course.terminal import Learner

_STAR: Final = "* has a cluster, so --present shows it on the dashboard"


def lessons_of(where: str) -> list[Lesson]:
    """Return the lessons for "all", a track, or one lesson. Raises `CommandError` (usage)."""
    return [load(path) for path in find_all(where)]


def show_tracks() -> None:
    """Print each track, with the next lesson to take."""
    done = finished()
    for name, track in tracks().items():
        lessons = lessons_of(name)
        count = sum(is_finished(lesson, done) for lesson in lessons)
        click.secho(f"{name:<14}{track.title} ({count} of {len(lessons)} done)", bold=True)
        if next_lesson := next_of(lessons, done):
            click.echo(f"  next: {_row(next_lesson)}")
    click.echo(_STAR)


def show_lessons(where: str) -> None:
    """Print the lessons of "all" or of a track, or one lesson, with their parts. "all" includes the chaos scripts."""
    done = finished()
    for name in tracks() if where == "all" else [where]:
        if name in tracks():
            click.secho(f"{name:<14}{tracks()[name].title}", bold=True)
        lessons = lessons_of(name)
        for lesson in lessons:
            mark = "done" if is_finished(lesson, done) else ""
            click.echo(f"  {mark:<6}{_row(lesson)}")
            for part in lesson.parts:
                mark = "done" if lesson.name in done or part.name in done else ""
                click.echo(
                    f"  {mark:<8}{widths.ljust(part.name, 19)}{part.minutes:>2} min  {part.title}"
                )
    if where == "all":
        click.secho("Chaos scripts", bold=True)
        for name, subject in chaos_scripts().items():
            click.echo(f"  {name:<25}{subject.partition(':')[0]}")
    note(_STAR)


def _row(lesson: Lesson) -> str:
    """Return a lesson's line in a list. A star marks a lesson with a cluster."""
    mark = "*" if lesson.cluster else " "
    return f"{widths.ljust(lesson.name, 20)}{mark}{lesson.minutes:>2} min  {lesson.title}"


def print_lessons(lessons: Sequence[Lesson]) -> None:
    """Print the lessons, tracks and scripts as JSON. "course" lists whole lessons, and "lessons" lists their parts."""
    done = finished()

    def row(lesson: Lesson) -> dict[str, Any]:
        return {key: getattr(lesson, key) for key in ("name", "title", "minutes", "needs")}

    def track_row(name: str) -> dict[str, Any]:
        members = lessons_of(name)
        next_lesson = next_of(members, done)
        return {
            "name": name,
            "title": tracks()[name].title,
            "lessons": [piece.name for lesson in members for piece in lesson.pieces()],
            "course": tracks()[name].lessons,
            "next": next_lesson.name if next_lesson else None,
        }

    pieces = [piece for lesson in lessons for piece in lesson.pieces()]
    print_json(
        {
            "schema": "raftdeck.lessons/1",
            "course": [
                row(lesson)
                | {"parts": [part.name for part in lesson.parts], "done": is_finished(lesson, done)}
                for lesson in lessons
            ],
            "lessons": [row(piece) for piece in pieces],
            "tracks": [track_row(name) for name in tracks()],
            "scripts": [{"name": name, "title": title} for name, title in chaos_scripts().items()],
        }
    )


def chosen(
    track: str | None, learner: Learner, require: Callable[[Lesson], None]
) -> Iterator[Lesson]:
    """Yield the lessons that the learner chooses. The default is the next one that is not finished.

    `require` raises `CommandError` for a lesson that cannot run here.
    """
    if track is None:
        show_tracks()
    else:
        show_lessons(track)
    lessons = lessons_of(track or "all")
    taken: set[str] = set()
    names = [lesson.name for lesson in lessons]
    position = 0
    default: Lesson | None = next_of(lessons, finished()) or lessons[0]
    while default is not None:
        typed = learner.read(f"Enter: {default.name} · LESSON · TRACK · l: list · q: quit> ")
        if typed in tracks():
            yield from chosen(typed, learner, require)
            return
        if typed == "l":
            show_lessons(track or "all")
            continue
        try:
            lesson = load(find(typed)) if typed else default
            require(lesson)
        except CommandError as error:
            note(f"Error: {error}")
            continue
        click.echo()
        yield lesson
        taken.add(lesson.name)
        if lesson.name in names:
            position = names.index(lesson.name)
        # Offer the next open lesson from here on. One that was just taken is skipped, even if it is unfinished.
        default = next_of(lessons[position:], finished() | taken)
