"""`raftdeck lesson`: a course on live systems.

A lesson is a series of steps, shown as slides, and may be divided into parts. A track is a series of lessons. A lab is
the temporary directory and cluster in which a lesson runs. An answer holds the result of one question's experiment.
`Exit.HELD` is the exit code 0.
"""

import contextlib
import os
import shlex
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common import completers
from dashboard.cli.common.commands import verb
from dashboard.cli.common.options import json_option
from dashboard.cli.common.output import note, print_json
from dashboard.cli.common.screens import (
    live_controller,
    look_of,
    require_terminal,
    run_app,
)

if TYPE_CHECKING:
    from dashboard.course.clicker import Room
    from dashboard.course.lab import Lab
    from dashboard.course.lesson import Lesson
    from dashboard.course.player import Answer
    from dashboard.course.terminal import Learner


@verb(
    "lesson",
    example="raftdeck lesson\nraftdeck lesson from-zero --present   # Raft in ten minutes\nraftdeck lesson raft   # a track\nraftdeck lesson log-optimisations\nraftdeck lesson group-commit   # one part of it\n"
    "raftdeck lesson raft --present   # for a class, with a clicker\n"
    "raftdeck lesson losing_a_leader.py -- --nodes 7   # a chaos script\n"
    "raftdeck lesson --copy skeleton   # begin your own Raft node\n"
    "raftdeck lesson group-commit --print > mine.toml   # edit it, then: raftdeck lesson mine.toml",
)
@click.argument(
    "name",
    required=False,
    metavar="[NAME|FILE|TRACK|SCRIPT|all]",
    shell_complete=completers.lessons,
)
@click.argument("words", nargs=-1, metavar="[-- SCRIPT_OPTIONS]")
@click.option(
    "--list", "listing", is_flag=True, help="List the lessons, their parts, and the chaos scripts."
)
@click.option("--print", "printing", is_flag=True, help="Print the file of the lesson or script.")
@click.option("--auto", is_flag=True, help="Do not ask and do not wait. Without NAME: all lessons.")
@click.option("--present", is_flag=True, help="Show a lesson or track to a class, as slides.")
@click.option(
    "--from",
    "start",
    type=click.IntRange(min=1),
    metavar="N",
    help="Begin at this slide. [where you left the lesson; with --auto: 1]",
)
@click.option("--slides", is_flag=True, help="List the slides of the lesson, with their numbers.")
@click.option("--light", is_flag=True, help="With --present: start with the light theme.")
@click.option("--large", is_flag=True, help="With --present: start with the large view.")
@click.option(
    "--data",
    type=click.Path(file_okay=False, path_type=Path),
    metavar="DIR",
    help="Directory for temporary files, on the disk to be measured. [the state directory]",
)
@click.option(
    "--copy",
    type=click.Choice(
        [
            "skeleton",
            "skeleton-js",
            "skeleton-go",
            "reference",
            "full",
            "quorums",
            "read-write",
            "gossip",
        ]
    ),
    help="Write this node of the track own-raft, or this example of a lesson, into the current directory.",
)
@json_option
def lesson_command(
    name: str | None,
    words: tuple[str, ...],
    data: Path | None,
    copy: str | None,
    start: int | None,
    **flags: bool,
) -> int:
    """Take a lesson: predict what will happen, and then measure it on this machine.

    Without NAME, you see the four tracks, each with the next lesson to take. A part of a lesson has a NAME too.
    A lesson starts its own cluster, and removes it at the end. --present keeps its recording, for `raftdeck export`.
    A SCRIPT ends in .py: a chaos script of --list, or your own. To write a lesson, see: raftdeck docs write-a-lesson.
    A FILE can run any command of raftdeck, so read a stranger's file first.

    Exits with 1 if an experiment does not give what its lesson expects. Your predictions do not count.
    """
    from dashboard.course.catalogue import source_of

    if name and name.endswith(".py"):
        options = {**flags, "data": data, "copy": copy, "start": start}
        return _run_script(name, words, {key for key, value in options.items() if value})
    if words:
        why = f"unexpected {words[0]!r}: give one NAME; only a chaos script takes options after --"
        raise CommandError(Exit.USAGE, why)
    if copy is not None:
        if name is not None or data is not None or start or any(flags.values()):
            raise CommandError(Exit.USAGE, "--copy takes no NAME and no other option")
        return _copy(copy)
    if sum(flags[mode] for mode in ("listing", "printing", "auto", "present", "slides")) > 1:
        raise CommandError(
            Exit.USAGE, "give only one of --list, --slides, --print, --auto and --present"
        )
    # With --from, this call only serves to check the slide number.
    outline = _outline(name, start, flags) if start or flags["slides"] else []
    if flags["slides"]:
        click.echo("\n".join(f"{number:>2}  {text}" for number, text in enumerate(outline, 1)))
        return Exit.HELD
    if flags["printing"] or flags["present"]:
        if name is None or flags["as_json"] or (name == "all" and flags["printing"]):
            what = "one lesson" + (" or track" if flags["present"] else "")
            raise CommandError(
                Exit.USAGE, f"this needs the NAME of {what}, and cannot be used with --json"
            )
        if flags["present"]:
            return _present(name, data, start, light=flags["light"], large=flags["large"])
        click.echo(source_of(name), nl=False)
        return Exit.HELD
    return _list_or_take(name, data, start, flags)


def _list_or_take(
    name: str | None, data: Path | None, start: int | None, flags: dict[str, bool]
) -> int:
    """Play lessons in the terminal, and return the exit code.

    Only list them with `--list`, or if there is no name, no `--auto`, and no user at a terminal to choose one.
    """
    from dashboard.cli.learn import lesson_list
    from dashboard.course.catalogue import tracks
    from dashboard.course.terminal import Learner, LeftError

    is_interactive = (
        sys.stdin.isatty() and sys.stdout.isatty() and not (flags["auto"] or flags["as_json"])
    )
    lessons = lesson_list.lessons_of("all" if name is None else name)
    offers_choice = name is None or name in tracks()
    if flags["listing"] or (name is None and not is_interactive and not flags["auto"]):
        return _list(lessons, name, flags)
    _check_commands(lessons, name or "all")
    learner = Learner(waits=is_interactive)
    answers_by_lesson: dict[str, list[Answer]] = {}
    # This generator prompts only when it is iterated. `LeftError` means that the learner has quit.
    chosen_lessons = lesson_list.chosen(name, learner, _require_extras)
    with (
        contextlib.suppress(LeftError),
        contextlib.redirect_stdout(sys.stderr if flags["as_json"] else sys.stdout),
    ):
        to_take = chosen_lessons if offers_choice and is_interactive else lessons
        for lesson in to_take:
            _take_lesson(
                lesson, learner, data, answers_by_lesson.setdefault(lesson.name, []), start
            )
    if flags["as_json"]:
        _print_answers(lessons, answers_by_lesson)
    return _exit_code([answer for answers in answers_by_lesson.values() for answer in answers])


def _list(lessons: Sequence[Lesson], name: str | None, flags: dict[str, bool]) -> int:
    """Print the lessons as JSON, the full list for `--list`, or else the overview of the tracks."""
    from dashboard.cli.learn import lesson_list

    if flags["as_json"]:
        lesson_list.print_lessons(lessons)
    elif flags["listing"]:
        lesson_list.show_lessons(name or "all")
    else:
        lesson_list.show_tracks()
    return Exit.HELD


def _print_answers(lessons: Sequence[Lesson], answers_by_lesson: dict[str, list[Answer]]) -> None:
    """Print the answers as JSON, by the name of each lesson or part."""
    answers = {
        part_name: [asdict(answer) for answer in part_answers]
        for lesson in lessons
        for part_name, part_answers in _by_part(lesson, answers_by_lesson[lesson.name]).items()
    }
    print_json({"schema": "raftdeck.lesson/1", "lessons": answers})


def _run_script(name: str, words: tuple[str, ...], given_flags: set[str]) -> int:
    """Print a chaos script, or replace this process by it.

    A local file wins over a shipped script of the same name, except with `--print`.
    """
    from dashboard.course.catalogue import SCRIPTS, chaos_scripts, find

    if given_flags not in (set(), {"auto"}, {"printing"}):
        why = f"{name} is a chaos script; it takes either --auto or --print, and its own options after --"
        raise CommandError(Exit.USAGE, why)
    is_shipped = name in chaos_scripts() and ("printing" in given_flags or not os.path.isfile(name))
    path = SCRIPTS / name if is_shipped else find(name)
    if "printing" in given_flags:
        click.echo(path.read_bytes(), nl=False)
        return Exit.HELD
    if b"Stage" not in path.read_bytes():
        why = f"{name} is not a chaos script, because it does not use Stage; see: raftdeck docs lessons"
        raise CommandError(Exit.USAGE, why)
    if "auto" in given_flags:
        words += ("--auto",)
    # -P hides the `_environment.py` beside a shipped script, which sets up a .venv in a fresh clone.
    python = [sys.executable, "-P"] if is_shipped else [sys.executable]
    return os.execv(sys.executable, [*python, str(path.absolute()), *words])


def _by_part(lesson: Lesson, answers: list[Answer]) -> dict[str, list[Answer]]:
    """Group the answers of a completed lesson by the name of the part that asked each question."""
    part_of_question = []
    part_name = lesson.name
    for step in lesson.step:
        if step.part:
            part_name = step.part.name
        if step.ask:
            part_of_question.append(part_name)
    skipped = len(part_of_question) - len(answers)  # --from skips the first questions
    grouped: dict[str, list[Answer]] = {piece.name: [] for piece in lesson.pieces()}
    for part_name, answer in zip(part_of_question[skipped:], answers, strict=True):
        grouped.setdefault(part_name, []).append(answer)
    return grouped


def _outline(name: str | None, start: int | None, flags: dict[str, bool]) -> list[str]:
    """Check the options `--from` and `--slides`, and return the slides of their lesson."""
    from dashboard.course.catalogue import find
    from dashboard.course.lesson import load

    option = "--slides" if flags["slides"] else "--from"
    if name is None or name == "all":
        raise CommandError(Exit.USAGE, f"{option} needs the NAME of one lesson")
    if flags["slides"] and (start or flags["as_json"]):
        raise CommandError(Exit.USAGE, "--slides cannot be used with --from or --json")
    if flags["listing"] or flags["printing"]:
        raise CommandError(Exit.USAGE, "--from cannot be used with --list or --print")
    outline = load(find(name)).outline()
    if start and start > len(outline):
        why = f"--from {start}: {name} has {len(outline)} slides; see: raftdeck lesson {name} --slides"
        raise CommandError(Exit.USAGE, why)
    return outline


def _copy(which: str) -> int:
    """Write an example node into the current directory, and print what to do with it next."""
    from dashboard.course.own_raft import EXAMPLES, copy

    path = copy(which, Path())
    click.echo(path)
    if which in EXAMPLES:
        note(f"its lesson: raftdeck lesson {'gossip' if which == 'gossip' else 'quorums'}")
        return Exit.HELD
    build = ""
    program = path.name
    if path.suffix == ".go":
        build = f"go build {path} && "
        program = path.stem
    note(f"test its first stage: {build}raftdeck test raft-election --bin ./{program}")
    return Exit.HELD


def _take_lesson(
    lesson: Lesson, learner: Learner, data: Path | None, answers: list[Answer], start: int | None
) -> None:
    """Play one lesson in the terminal. Append to `answers` one by one, so that an error loses none."""
    from dashboard.course.player import play
    from dashboard.course.progress import left_at, note_slide

    learner.say(lesson.title, "heading")
    if start is None and learner.is_attended and (start := left_at(lesson)):
        learner.say(
            f"You left this lesson at slide {start}, and it continues there. To begin again, add --from 1."
        )
    learner.progress("starting …" if lesson.cluster else "")
    # Save the current slide only if a person takes the lesson, who may want to resume there.
    reached = partial(note_slide, lesson) if learner.is_attended else lambda _: None

    def warn(text: str) -> None:
        learner.progress("")
        note(text)

    with _lab(lesson, data, start or 1, warn) as lab:
        # `unknown_after` is None unless the lesson introduces its terms step by step.
        if lesson.unknown_after(0) is not None and lesson.cluster is not None:
            learner.say(
                f"To see the picture move, add --present: raftdeck lesson {lesson.name} --present"
            )
        elif lab.shape is not None:
            writer = ", and one client writes to it all the time" if lab.shape.has_writer else ""
            learner.say(
                f"A cluster of {lab.shape.nodes} nodes runs{writer}."
                f" To watch it in another terminal:\n\n    raftdeck dash {lab.name}"
            )
        for answer in play(lesson, lab, learner, start or 1, reached):
            answers.append(answer)
        learner.exercise(lab, lesson.exercise, "\n".join(step.say for step in lesson.step))


def _present(name: str, data: Path | None, start: int | None, *, light: bool, large: bool) -> int:
    """Present lessons one after another, each with its own cluster. A failed lesson does not end a track."""
    from dashboard.cli.learn.lesson_list import lessons_of
    from dashboard.course.clicker import Room, single_keys
    from dashboard.course.terminal import LeftError

    lessons = lessons_of(name)
    _check_commands(lessons, name)
    for lesson in lessons:
        _require_extras(lesson)
    require_terminal(f"raftdeck lesson {name} --auto")
    room = Room()
    session = _Session(start)
    is_track = len(lessons) > 1
    with single_keys(), contextlib.suppress(LeftError):
        for number, lesson in enumerate(lessons, 1):
            next_hint = ""
            if is_track:
                next_hint = "n: next lesson" if number < len(lessons) else "n: end the track"
                click.clear()
                room.say(f"Lesson {number} of {len(lessons)}")
            if lesson.cluster is None:
                _present_in_terminal(lesson, data, room, session, next_hint)
            else:
                room.say(lesson.title, "heading")
                note("starting …")
                _present_on_dashboard(lesson, data, session, next_hint, light=light, large=large)
    for number, answer in enumerate(session.answers, 1):
        if not answer.is_expected:
            note(f"Question {number} had an unexpected result: {answer.question} {answer}")
    for lesson_name, error in session.errors.items():
        # Only an expected error within a track becomes a note.
        if not is_track or not isinstance(error, CommandError):
            raise error
        note(f"Error: the lesson {lesson_name} ended early: {error}")
    if session.code:
        return session.code
    return Exit.FAILED if session.errors else _exit_code(session.answers)


@dataclass(slots=True)
class _Session:
    """The state of one `--present` command, across its lessons.

    `start` is the slide of `--from`. `errors` is keyed by lesson name. `code` is the exit code of the last dashboard.
    """

    start: int | None = None
    answers: list[Answer] = field(default_factory=list)
    errors: dict[str, Exception] = field(default_factory=dict)
    code: int = 0


def _present_in_terminal(
    lesson: Lesson, data: Path | None, room: Room, session: _Session, next_hint: str
) -> None:
    """Present a lesson that has no cluster, and therefore no dashboard.

    `next_hint` is the prompt that leads on to the next lesson; it is empty outside a track. Within a track, an error
    is stored in `session` instead of raised, so that the track continues.
    """
    try:
        _take_lesson(lesson, room, data, session.answers, session.start)
    except CommandError as error:
        if not next_hint:
            raise
        session.errors[lesson.name] = error
        room.say(f"The lesson ends here: {error}", "warning")
    if next_hint:
        room.pause(next_hint)


def _present_on_dashboard(
    lesson: Lesson,
    data: Path | None,
    session: _Session,
    next_hint: str,
    *,
    light: bool,
    large: bool,
) -> None:
    """Show a lesson as slides on the dashboard, and add its results to `session`.

    Raises `LeftError` if the dashboard fails, or if the presenter quits instead of going on from the last slide.
    """
    from dashboard.course.progress import left_at, note_slide
    from dashboard.course.terminal import LeftError
    from dashboard.screen.slide_show import SlideShow

    quit_warning = "its data will be removed, but its recording and your place are kept"
    start = session.start or left_at(lesson) or 1
    reached = partial(note_slide, lesson)
    with (
        _recorded(lesson) as keep,
        _lab(lesson, data, start, keep=keep) as lab,
        SlideShow(lesson, lab, way_on=next_hint, start=start, reached=reached) as slides,
        live_controller(
            lab.cluster.run_dir, slides=slides, leave_question=quit_warning, large=large
        ) as controller,
    ):
        if start > 1 and session.start is None:
            controller.say(f"you left this lesson at slide {start}; J lists all slides")
        session.code = run_app(controller, look_of(light=light, data_dir=lab.cluster.spec.data_dir))
    session.answers += slides.answers
    if slides.error is not None:
        session.errors[lesson.name] = slides.error
    if session.code or not slides.is_finished:
        raise LeftError


@contextlib.contextmanager
def _recorded(lesson: Lesson) -> Iterator[Callable[[Path], None]]:
    """Yield the function that saves a cluster's recording. At the end, print where the recordings are."""
    from dashboard.course.recordings import Presentation

    presentation = Presentation(lesson.name)
    try:
        yield presentation.keep
    finally:
        for problem in presentation.problems:
            note(f"WARNING: {problem}")
        for path in presentation.files:
            note(f"recording: {path}")
        if presentation.files:
            run = shlex.quote(str(presentation.files[-1]))
            note(f"list its moments: raftdeck replay {run}")
            note(f"make a handout: raftdeck export {run} --svg handout.svg")


@contextlib.contextmanager
def _lab(
    lesson: Lesson,
    data: Path | None,
    start: int,
    warn: Callable[[str], None] = note,
    *,
    keep: Callable[[Path], None] = lambda _: None,
) -> Iterator[Lab]:
    """Yield a lab for the lesson from slide `start` on, and remove it afterwards.

    `keep` can save a cluster's recording before the removal. SIGHUP acts like Ctrl-C meanwhile, so that closing the
    terminal also cleans up.
    """
    from cluster.bench.harness import running
    from dashboard.cli.measure.execution import scratch
    from dashboard.course.lab import DISK_BYTES, Lab
    from dashboard.course.restore import origin

    _require_extras(lesson)
    shape = lesson.cluster
    if start > 1:
        _, shape = origin(lesson, start)  # an earlier step may have switched to another cluster
    previous_handler = signal.signal(signal.SIGHUP, signal.default_int_handler)
    try:
        with (
            scratch(data) as directory,
            running(directory, DISK_BYTES, warn),  # checks the disk and its free space
            Lab(directory, shape, hurried=start > 1, keep=keep) as lab,
        ):
            if (load := os.getloadavg()[0]) > 2 * (os.cpu_count() or 1):
                warn(f"this machine is busy (load {load:.0f}): times and speeds will vary a lot")
            yield lab
    finally:
        signal.signal(signal.SIGHUP, previous_handler)


def _check_commands(lessons: Sequence[Lesson], name: str) -> None:
    """Check the commands of a single lesson before it starts. Tracks have only shipped lessons, which the tests check."""
    from dashboard.cli.learn.lesson_commands import check_commands

    if len(lessons) == 1:
        check_commands(lessons[0], name, click.get_current_context().find_root().command)


def _require_extras(lesson: Lesson) -> None:
    """Raise `CommandError` if the lesson needs an extra of the package that is not installed."""
    from cluster.emulator.spec import require_extra

    for extra in lesson.needs:
        require_extra(extra)


def _exit_code(answers: Sequence[Answer]) -> int:
    """Return the exit code: 1 if any experiment gave a result that its lesson does not expect."""
    return Exit.HELD if all(answer.is_expected for answer in answers) else Exit.FAILED
