"""The format of a lesson: a TOML file with texts, questions and experiments.

    [[step]]
    ask = "Two of five nodes are dead. Can the cluster write?"
    do = ["node kill minority", "kv put colour red"]
    answers = { yes = '^[0-9]+$', no = "exit code 6" }

The answer to a question is never in the file. The player reads it from the output that the learner has just
seen. docs/contributing/add-a-lesson.md explains every key.
"""

from __future__ import annotations

import difflib
import re
import shlex
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from cluster.system.documents import prepared
from cluster.system.exits import CommandError, Exit
from cluster.system.free_names import own_document
from cluster.system.text import printable, read_toml
from dashboard.course.experiments import check_call
from dashboard.course.lab import LessonCluster
from dashboard.course.raft_experiments import chosen
from dashboard.course.statements import statements
from dashboard.presenter.view import Page
from node.config import ENGINES

LESSONS: Final = Path(__file__).parent / "lessons"
"""A file is named `NN-name.toml`. The number is its place in the course, except for `OPENING`."""
OPENING: Final = "from-zero"
"""The course begins with this lesson. Released lessons keep their numbers, so it has a later one."""
TRACKS: Final = Path(__file__).parent / "tracks.toml"
FILE_BYTES_MAX: Final = 1 << 20
EXTRAS: Final = ("engines", "analytics", "compression")
"""What a lesson can need."""


class Step(Struct, frozen=True, forbid_unknown_fields=True):
    """`[[step]]`.

    The order is: `cluster`, `before`, `say`, `ask`, `do`, `show`, `messages`, `logs`, the measured answer, `then`.
    """

    say: str = ""
    ask: str = ""
    do: tuple[str, ...] = ()
    """Commands of `raftdeck`. Only the last one of a step with `ask` may fail."""
    only: str = ""
    """If it is set, the learner sees only the lines of `do` in which this pattern is found."""
    show: str = ""
    """The name of an experiment (`dashboard.course.experiments`). `using` are its arguments."""
    using: dict[str, Any] = {}
    number: str = ""
    """For a question about a number: a pattern whose one group finds it in the output."""
    unit: str = ""
    answers: dict[str, str] = {}
    """For a question with choices: each choice, and the pattern that the output has if it is right."""
    expect: str = ""
    """The choice that `then` explains. If another one is measured, the lesson says so and fails."""
    then: str = ""
    before: tuple[str, ...] = ()
    """Commands that bring the cluster into the state which `say` describes."""
    proof: tuple[str, ...] = ()
    """Patterns for what `then` says has happened. If the output lacks one, the lesson fails."""
    messages: str = ""
    """Nodes and kinds, as in "n1 vote". The output ends with these messages of the step."""
    logs: bool = False
    """Whether the output ends with the logs of all nodes."""
    page: Page | None = None
    """The page of the dashboard in presenter mode, if it is not the lesson's."""
    cluster: LessonCluster | None = None
    """A new, empty cluster, which replaces the one so far."""
    introduces: tuple[str, ...] = ()
    """Terms that `say` explains. No earlier text may use them, and the stage does not show them before."""
    simulated: bool = False
    """Whether the answer comes from the simulator, and so must not be called measured."""

    def measured(self, output: str) -> str | None:
        """Return the answer that the output gives: a choice, or a number as it is printed."""
        if self.number:
            found = re.search(self.number, output, re.MULTILINE)
            return found[1] if found and number_of(found[1] or "") is not None else None
        fitting = (
            choice
            for choice, pattern in self.answers.items()
            if re.search(pattern, output, re.MULTILINE)
        )
        return next(fitting, None)


class Lesson(Struct, frozen=True, forbid_unknown_fields=True):
    """A whole file. `needs` are extras of the package. Without `[cluster]`, no cluster is started."""

    title: str
    production: str
    exercise: str
    step: Annotated[tuple[Step, ...], Meta(min_length=1)]
    name: str = ""
    minutes: Annotated[int, Meta(ge=1)] = 3
    needs: tuple[str, ...] = ()
    cluster: LessonCluster | None = None
    page: Page = "main"
    """The page of the dashboard in presenter mode."""

    def unknown_after(self, steps: int) -> frozenset[str] | None:
        """Return the terms that only later steps introduce; None if the lesson introduces none."""
        if not any(step.introduces for step in self.step):
            return None
        return frozenset(term for step in self.step[steps:] for term in step.introduces)


class Track(Struct, frozen=True, forbid_unknown_fields=True):
    """An order in which to take some lessons of the course."""

    title: str
    lessons: tuple[str, ...]


def number_of(text: str) -> float | None:
    """Read a number such as "1,500", "0.3" or "20k". None if it is no finite number from 0 upwards."""
    found = re.fullmatch(r"(\d{1,3}(?:,\d{3})+|\d{1,15}|(?=\.))(\.\d+)?([kM]?)", text.strip())
    if found is None:
        return None
    factor = {"": 1, "k": 1e3, "M": 1e6}[found[3]]
    return float(found[1].replace(",", "") + (found[2] or "")) * factor


def uses(text: str, term: str) -> bool:
    """Tell whether a text has a term in any form: "entry" is in "Entries", and "vote" in "voting"."""
    return re.search(rf"\b{re.escape(term.rstrip('ey'))}", text, re.IGNORECASE) is not None


def course() -> dict[str, Path]:
    """Return the files of the lessons that come with raftdeck, by name, in the order of their numbers."""
    return {path.stem.partition("-")[2]: path for path in sorted(LESSONS.glob("*.toml"))}


def numbers() -> dict[str, int]:
    """Return the number of each lesson of the course."""
    return {name: int(path.stem.partition("-")[0]) for name, path in course().items()}


def tracks() -> dict[str, Track]:
    """Return the tracks that come with raftdeck, by name."""
    return msgspec.convert(read_toml(TRACKS), dict[str, Track])


def find_all(where: str) -> list[Path]:
    """Return the files for "all", a track, or one lesson (see `find`)."""
    if where == "all":
        known = course()
        return [known.pop(OPENING), *known.values()]
    track = tracks().get(where)
    return [find(name) for name in (track.lessons if track else [where])]


def find(where: str) -> Path:
    """Return the file for a name, a number in the course, or a path. Raises `CommandError` (usage)."""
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


def load(path: Path) -> Lesson:
    """Read and check a lesson. Raises `CommandError` (usage)."""
    name = path.stem.partition("-")[2] if path.parent == LESSONS else path.stem
    try:
        document = _printable(read_toml(path, limit=FILE_BYTES_MAX))
        lesson = msgspec.convert(prepared(document | {"name": name}, Lesson), Lesson)
        _check(lesson)
    except (OSError, ValueError, msgspec.ValidationError) as error:
        why = re.sub(r"\$\.step\[(\d+)\]\.?", lambda at: f"step {int(at[1]) + 1} ", str(error))
        why = why.replace("$.", "").replace("`", "").strip()
        raise CommandError(Exit.USAGE, f"{path}: {why}") from None
    return lesson


def _printable(value: Any) -> Any:
    """Escape the control characters in all texts of a document, since a terminal shows them."""
    if isinstance(value, dict):
        return {key: _printable(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_printable(item) for item in value]
    return printable(value, keep="\n\t") if isinstance(value, str) else value


def _check(lesson: Lesson) -> None:
    shapes = [lesson.cluster, *(step.cluster for step in lesson.step)]
    if any(shape and shape.engine not in ENGINES for shape in shapes):
        raise ValueError(f"engine: choose from: {', '.join(ENGINES)}")
    if not set(EXTRAS) >= set(lesson.needs):
        raise ValueError(f"needs: choose from: {', '.join(EXTRAS)}")
    if statements(lesson.title + lesson.production + lesson.exercise):
        raise ValueError("only the texts of a step can have a statement in [[ ]]")
    for number, step in enumerate(lesson.step, 1):
        try:
            _check_step(step, lesson)
            _check_terms(step, lesson.unknown_after(number) or frozenset())
        except (ValueError, OverflowError, re.error, CommandError) as error:
            raise ValueError(f"step {number}: {error}") from None


def _check_terms(step: Step, unknown: frozenset[str]) -> None:
    for term in step.introduces:
        if len(term.rstrip("ey")) < 2 or not uses(step.say, term):
            raise ValueError(f"`introduces` has {term!r}, so `say` must explain that word")
    text = " ".join((step.say, step.ask, *step.answers, step.then))
    if early := sorted(term for term in unknown if uses(text, term)):
        raise ValueError(f"its text uses {early[0]!r}, which only a later step introduces")


def _check_step(step: Step, lesson: Lesson) -> None:
    for pattern in (step.only, *step.answers.values(), *step.proof):
        re.compile(pattern)
    if not all(shlex.split(line) for line in (*step.before, *step.do)):
        raise ValueError("`do` or `before` has an empty command")
    stated = statements(step.say + step.ask + step.then)
    if lesson.cluster is None and (stated or step.messages or step.logs):
        raise ValueError("`messages`, `logs` or a statement in [[ ]] needs a table [cluster]")
    if step.cluster and not (lesson.cluster and not lesson.cluster.has_writer):
        raise ValueError(
            "`cluster` needs a table [cluster] with `slow`, `hold` or `writer = false`"
        )
    if step.cluster and step.cluster.has_writer:
        raise ValueError("`cluster` needs `slow`, `hold` or `writer = false`")
    chosen((), step.messages)
    if step.proof and not (step.do or step.show or step.messages or step.logs):
        raise ValueError("`proof` needs `do` or `show`, whose output it searches")
    if step.show == "outage" and lesson.cluster and not lesson.cluster.has_writer:
        raise ValueError(
            "outage needs the client that writes; with `slow`, `hold` or `writer = false` there is none"
        )
    if step.show or step.using:
        check_call(step.show, step.using, has_cluster=lesson.cluster is not None)
    if bool(step.ask) != bool(step.number) + bool(step.answers):
        raise ValueError("`ask` needs either `number` or `answers`, and they need `ask`")
    if step.ask and not (step.do or step.show):
        raise ValueError("`ask` needs `do` or `show`, because the answer must be measured")
    if step.number and re.compile(step.number).groups != 1:
        raise ValueError("`number` needs exactly one group in parentheses")
    if step.expect and step.expect not in step.answers:
        raise ValueError("`expect` must be one of `answers`")
