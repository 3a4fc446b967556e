"""The format of a lesson: a TOML file with texts, questions and experiments.

    [[step]]
    ask = "Two of five nodes are dead. Can the cluster write?"
    do = ["node kill minority", "kv put colour red"]
    answers = { yes = '^[0-9]+$', no = "exit code 6" }

The answer to a question is never in the file. The player reads it from the output that the learner has just
seen. docs/contributing/add-a-lesson.md explains every key.
"""

from __future__ import annotations

import re
import shlex
from pathlib import Path, PosixPath
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from cluster.common.exits import CommandError, Exit
from cluster.common.text import widths
from cluster.common.text.documents import prepared
from cluster.common.text.plain import printable, read_toml
from dashboard.course.experiments import check_call
from dashboard.course.lab import LessonCluster
from dashboard.course.raft_experiments import chosen
from dashboard.course.statements import statements, unmarked
from dashboard.presenter.view import Page

FILE_BYTES_MAX: Final = 1 << 20
EXTRAS: Final = ("engines", "analytics", "compression")
"""What a lesson can need."""


class Part(Struct, frozen=True, forbid_unknown_fields=True):
    """A section of a lesson, from the step that has it to the next part. Its name takes it alone."""

    name: str
    title: str
    minutes: Annotated[int, Meta(ge=1)] = 3
    exercise: str = ""
    """The exercise if the part is taken alone, unless it is the lesson's."""
    live: bool = True
    """False if the part alone does not need the lesson's cluster."""


class Step(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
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
    part: Part | None = None
    """The part that begins with this step."""
    replay: tuple[str, ...] | None = None
    """Commands that stand for `do` and `show` when the state of a later step is restored (`restore.py`)."""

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


class Lesson(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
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

    @property
    def parts(self) -> list[Part]:
        """The parts, in their order."""
        return [step.part for step in self.step if step.part]

    def pieces(self) -> list[Lesson]:
        """Return each part as a lesson of its own, or this lesson if it has no parts."""
        return [self.alone(part.name) for part in self.parts] or [self]

    def alone(self, part_name: str) -> Lesson:
        """Return one part as a lesson of its own."""
        starts = [at for at, step in enumerate(self.step) if step.part]
        place = [part.name for part in self.parts].index(part_name)
        part, start, end = self.parts[place], starts[place], [*starts, None][place + 1]
        first, *others = self.step[start:end]
        shapes = [self.cluster, *(step.cluster for step in self.step[: start + 1] if step.cluster)]
        return replace(
            self,
            name=part.name,
            title=part.title,
            minutes=part.minutes,
            exercise=part.exercise or self.exercise,
            cluster=shapes[-1] if part.live else None,
            step=(replace(first, part=None, cluster=None), *others),
        )

    @property
    def slides(self) -> int:
        """How many slides it has: one for each step, one on production systems, and the exercise."""
        return len(self.step) + 2

    def outline(self) -> list[str]:
        """Return the first words of each slide."""
        texts = [
            step.say or step.ask or step.then or " ".join((*step.do, step.show))
            for step in self.step
        ]
        texts = [
            f"{s.part.title}. {x}" if s.part else x for s, x in zip(self.step, texts, strict=True)
        ]
        texts += ["What production systems do", "Exercise"]
        return [widths.shorten(unmarked(text), 72) for text in texts]

    def unknown_after(self, steps: int) -> frozenset[str] | None:
        """Return the terms that only later steps introduce; None if the lesson introduces none."""
        if not any(step.introduces for step in self.step):
            return None
        return frozenset(term for step in self.step[steps:] for term in step.introduces)


class PartPath(PosixPath):
    """The file of a lesson, of which `load` reads only one part."""

    part_name = ""

    @classmethod
    def of(cls, path: Path, part_name: str) -> PartPath:
        """Return the path for the part with this name."""
        made = cls(path)
        made.part_name = part_name
        return made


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


def load(path: Path) -> Lesson:
    """Read and check a lesson, or the part that a `PartPath` names. Raises `CommandError` (usage)."""
    try:
        document = _printable(read_toml(path, limit=FILE_BYTES_MAX))
        lesson = msgspec.convert(prepared(document | {"name": path.stem}, Lesson), Lesson)
        _check(lesson)
    except (OSError, ValueError, msgspec.ValidationError) as error:
        why = re.sub(r"\$\.step\[(\d+)\]\.?", lambda at: f"step {int(at[1]) + 1} ", str(error))
        why = why.replace("$.", "").replace("`", "").strip()
        if why.endswith(("required field production", "required field exercise")):
            why += '; a lesson ends with two texts: production = "What real systems do." and exercise = "A task."'
        raise CommandError(Exit.USAGE, f"{path}: {why}") from None
    return lesson.alone(path.part_name) if isinstance(path, PartPath) else lesson


def _printable(value: Any) -> Any:
    """Escape the control characters in all texts of a document, since a terminal shows them."""
    if isinstance(value, dict):
        return {key: _printable(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_printable(item) for item in value]
    return printable(value, keep="\n\t") if isinstance(value, str) else value


def _check(lesson: Lesson) -> None:
    _check_cluster(lesson.cluster)
    if not set(EXTRAS) >= set(lesson.needs):
        raise ValueError(f"needs: choose from: {', '.join(EXTRAS)}")
    if statements(lesson.title + lesson.production + lesson.exercise):
        raise ValueError("only the texts of a step can have a statement in [[ ]]")
    for number, step in enumerate(lesson.step, 1):
        try:
            _check_cluster(step.cluster)
            _check_step(step, lesson)
            _check_terms(step, lesson.unknown_after(number) or frozenset())
        except (ValueError, OverflowError, re.error, CommandError) as error:
            raise ValueError(f"step {number}: {error}") from None
    _check_parts(lesson)


def _check_cluster(shape: LessonCluster | None) -> None:
    try:
        if shape is not None:
            shape.spec("lesson", Path("/"))
    except CommandError as error:
        raise ValueError(str(error)) from None


def _check_parts(lesson: Lesson) -> None:
    names = [lesson.name]
    for part in lesson.parts:
        if part.name in names:
            raise ValueError(f"part {part.name}: the lesson or another part has this name")
        names.append(part.name)
        try:
            if not part.live:
                _check(lesson.alone(part.name))
        except ValueError as error:
            raise ValueError(f"part {part.name}, taken alone: {error}") from None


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
    if not all(shlex.split(line) for line in (*step.before, *step.do, *(step.replay or ()))):
        raise ValueError("`do`, `before` or `replay` has an empty command")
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
