"""The format of a lesson: a TOML file with texts, questions and experiments.

    [[step]]
    ask = "Two of five nodes are dead. Can the cluster write?"
    do = ["node kill minority", "kv put colour red"]
    answers = { yes = '^[0-9]+$', no = "exit code 6" }

The answer to a question is never in the file. The player reads it from the output that the learner has just
seen. docs/how-to/write-a-lesson.md explains every key.

Each step is one *slide*. A *part* is a run of steps that can be played alone. A *term* is a technical word that a step
introduces. A *scenario* is a scripted chaos test; lessons share its commands and some keys of its steps.
"""

import math
import re
import shlex
from functools import cached_property
from pathlib import Path, PosixPath
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from cluster.common.exits import CommandError, Exit, UsageError
from cluster.common.text import widths
from cluster.common.text.command_line import Command
from cluster.common.text.documents import prepared
from cluster.common.text.plain import TextError, printable, read_toml
from cluster.testing.chaos.scenario import script
from cluster.testing.chaos.scenario.checks import check_step
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import Directed, VotersChanged, parse_expectation
from cluster.testing.chaos.scenario.moments import parse_moment
from dashboard.course.experiments import check_call
from dashboard.course.lab import LessonCluster
from dashboard.course.raft_experiments import chosen
from dashboard.course.scripted import CommandLine
from dashboard.course.statements import statements, unmarked
from dashboard.presenter.view import Page

FILE_BYTES_MAX: Final = 1 << 20
EXTRAS: Final = ("engines", "analytics", "compression")
"""What a lesson can need."""
_OF_CLUSTER: Final = r"(archive|client|clock|disk|dlog(?! lab)|endpoints|faults|file|kv|leader|load|logs|mark|messages|net|node|sql|status|tune|view)\b"


class Part(Struct, frozen=True, forbid_unknown_fields=True):
    """A section of a lesson, from the step that has it to the next part. Its name takes it alone."""

    name: str
    title: str
    minutes: Annotated[int, Meta(ge=1)] = 3
    exercise: str = ""
    """The exercise if the part is taken alone, unless it is the lesson's."""
    live: bool = True
    """False if the part alone does not need the lesson's cluster."""


class Step(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, dict=True):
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
    """With `answers`, the choice that `then` explains; another one fails the lesson. Otherwise, as in a scenario."""
    usual: tuple[float, ...] = ()
    """The lowest and the highest `number` that `then` explains. After another one, a warning replaces `then`."""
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
    title: str = ""
    name: str = ""
    when: str = ""
    hint: str = ""
    at: Annotated[float, Meta(ge=0, le=3_600)] = 0
    within_s: Annotated[float, Meta(gt=0, le=600)] | None = None
    optional: bool = False
    seed: Annotated[int, Meta(ge=0)] | None = None
    """These eight are as in a scenario."""

    @cached_property
    def scripted(self) -> list[CommandLine | script.Step]:
        """The actions to play: the parsed commands of `do`. Raises `CommandError`.

        The keys that a scenario's step also has, such as `when` and `expect`, apply to the last command.
        """
        lines = [CommandLine.parse(line) for line in self.do]
        expect = parse_expectation(self.expect) if self.expect and not self.answers else None
        when = parse_moment(self.when) if self.when else None
        keys = ("name", "hint", "at", "within_s", "optional", "seed")
        scenario_step = script.Step(
            expect=expect, when=when, **{key: getattr(self, key) for key in keys}
        )
        if scenario_step == script.Step():  # none of these keys is given
            return [*lines]
        if not lines:
            return [scenario_step]
        *earlier, last = lines
        has_fault_keys = self.name or self.when or self.optional or self.seed is not None
        if has_fault_keys or last.shared:  # `shared`: scenarios have this command too
            return [*earlier, replace(scenario_step, do=_as_step_command(last))]
        # A scenario cannot run this command, so its delay and its expectation become steps around it.
        around = (script.Step(at=self.at), last, replace(scenario_step, at=0))
        return [*earlier, *(action for action in around if action != script.Step())]

    def played(self) -> list[tuple[CommandLine | script.Step, bool]]:
        """Return each action of `scripted`, and whether it may fail.

        Only the last command of a question may, because its failure can be the answer. With `show`, none may.
        """
        commands = [
            action for action in self.scripted if isinstance(action, CommandLine) or action.do
        ]
        answering_command = commands[-1] if commands and self.ask and not self.show else None
        return [(action, action is answering_command) for action in self.scripted]

    def measured(self, output: str) -> str | None:
        """Return the answer to `ask` that the output gives: a choice, or a number as printed; None if it has none."""
        if self.number:
            found = re.search(self.number, output, re.MULTILINE)
            return found[1] if found and number_of(found[1] or "") is not None else None
        for choice, pattern in self.answers.items():
            if re.search(pattern, output, re.MULTILINE):
                return choice
        return None

    def unusual(self, output: str) -> str:
        """Return a warning if the measured number is outside the range `usual`; otherwise an empty text."""
        if not self.usual:
            return ""
        low, high = self.usual
        value = number_of(self.measured(output) or "")
        if value is None or low <= value <= high:
            return ""
        span = f"at least {low:,g}" if math.isinf(high) else f"{low:,g} to {high:,g}"
        expected = f"{span} {self.unit}".rstrip()
        return f"This result is unusual: the lesson expects {expected}."


class Lesson(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A whole file. `needs` are extras of the package. Without a `cluster`, none is started; see `load`."""

    title: str
    production: str = ""
    exercise: str = ""
    step: tuple[Step, ...] = ()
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
        starts = [index for index, step in enumerate(self.step) if step.part]
        ends = [*starts[1:], len(self.step)]
        part_index = [part.name for part in self.parts].index(part_name)
        part = self.parts[part_index]
        start = starts[part_index]
        end = ends[part_index]
        first, *others = self.step[start:end]
        # The part starts on the last cluster that is configured up to its first step.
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
        """How many slides it has: one for each step, one for `production` if it is given, and the last one."""
        return len(self.step) + 1 + bool(self.production)

    def outline(self) -> list[str]:
        """Return a table of contents: the first words of each slide."""
        texts = []
        for step in self.step:
            actions = " ".join((*step.do, step.show, step.expect))
            text = step.title or step.say or step.ask or step.then or actions
            texts.append(f"{step.part.title}. {text}" if step.part else text)
        if self.production:
            texts.append("What production systems do")
        texts.append("Exercise" if self.exercise else "The end")
        return [widths.shorten(unmarked(text), 72) for text in texts]

    def unknown_after(self, steps: int) -> frozenset[str] | None:
        """Return the terms that are still unexplained after the first `steps` steps; None if no step introduces any."""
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
    # The whole part has commas between thousands, or has plain digits, or is empty as in ".5".
    found = re.fullmatch(r"(\d{1,3}(?:,\d{3})+|\d{1,15}|(?=\.))(\.\d+)?([kM]?)", text.strip())
    if found is None:
        return None
    whole, fraction, suffix = found.groups(default="")
    factor = {"": 1, "k": 1e3, "M": 1e6}[suffix]
    return float(whole.replace(",", "") + fraction) * factor


def uses(text: str, term: str) -> bool:
    """Tell whether a text has a term in any form: "entry" is in "Entries", and "vote" in "voting".

    It looks for a word that begins with the term's stem, which is the term without a final "e" or "y".
    """
    return re.search(rf"\b{re.escape(term.rstrip('ey'))}", text, re.IGNORECASE) is not None


def load(path: Path) -> Lesson:
    """Read and check a lesson, or the part that a `PartPath` names. Raises `CommandError` (usage)."""
    try:
        document = _printable(read_toml(path, limit=FILE_BYTES_MAX))
        lesson = msgspec.convert(prepared(document | {"name": path.stem}, Lesson), Lesson)
        if lesson.cluster is None and _needs_cluster(lesson):
            lesson = replace(lesson, cluster=LessonCluster())
        _check(lesson)
    except TextError as error:  # it names the file itself
        raise CommandError(Exit.USAGE, str(error)) from None
    except (OSError, ValueError, msgspec.ValidationError) as error:
        raise CommandError(Exit.USAGE, f"{path}: {_for_authors(str(error))}") from None
    return lesson.alone(path.part_name) if isinstance(path, PartPath) else lesson


def _for_authors(message: str) -> str:
    """Reword an error of msgspec for a lesson's author: its path `$.step[0].say` becomes "step 1 say"."""
    message = re.sub(r"\$\.step\[(\d+)\]\.?", lambda match: f"step {int(match[1]) + 1} ", message)
    message = message.replace("$.", "").replace("`", "").strip()
    if message.endswith("required field title"):
        return 'the lesson has no title; make this the first line: title = "My lesson"'
    return message


def _as_step_command(line: CommandLine) -> Command:
    """Convert a line to the `do` of a scenario's step. Raises `CommandError` if scenarios lack this command."""
    if line.text.startswith("kv "):
        raise UsageError(
            f"{line.text!r}: only a fault can have `name`, `when`, `optional` or `seed`; remove it"
        )
    # `shared` is None if parsing has failed. Parsing again then raises the error that says why.
    return line.shared or parse_command(line.text)


def _needs_cluster(lesson: Lesson) -> bool:
    """Tell whether a lesson without [cluster] needs the default one: its steps use one, but start or name none."""
    lines = [
        command.removeprefix("raftdeck ")
        for step in lesson.step
        for command in (*step.before, *step.do)
    ]
    if any(re.match(r"up\b|.* (-c|--cluster)\b", line) for line in lines):
        return False
    uses_cluster = any(
        re.match(_OF_CLUSTER, line) or CommandLine.parse(line).shared for line in lines
    )
    # Without `answers`, `expect` is a condition on the cluster.
    return uses_cluster or any(step.expect and not step.answers for step in lesson.step)


def _printable(value: Any) -> Any:
    """Escape the control characters in all texts of a document, since a terminal shows them."""
    if isinstance(value, dict):
        return {key: _printable(item) for key, item in value.items()}
    if isinstance(value, list):
        return [_printable(item) for item in value]
    return printable(value, keep="\n\t") if isinstance(value, str) else value


def _check(lesson: Lesson) -> None:
    """Raise ValueError for the first mistake in a lesson, with the number of its step."""
    if not lesson.step:
        raise ValueError('the lesson has no steps; add the two lines [[step]] and say = "A text."')
    _check_cluster(lesson.cluster)
    if not set(EXTRAS) >= set(lesson.needs):
        raise ValueError(f"needs: choose from: {', '.join(EXTRAS)}")
    if statements(lesson.title + lesson.production + lesson.exercise):
        raise ValueError("only the texts of a step can have a statement in [[ ]]")
    names: set[str] = set()
    for number, step in enumerate(lesson.step, 1):
        # A part can be played alone, and a new cluster is empty. So neither can refer to earlier steps by name.
        if step.part or step.cluster:
            names = set()
        try:
            _check_cluster(step.cluster)
            _check_step(step, lesson)
            _check_scripted(step, lesson, names)
            if step.name:
                names.add(step.name)
            _check_terms(step, lesson.unknown_after(number) or frozenset())
        except (ValueError, OverflowError, re.error, CommandError) as error:
            raise ValueError(f"step {number}: {error}") from None
    _check_parts(lesson)


def _check_scripted(step: Step, lesson: Lesson, names: set[str]) -> None:
    """Check the actions of a step that the scenario player will run. They may refer to the `names` of earlier steps."""
    for action in step.scripted:
        if isinstance(action, CommandLine):
            if action.needs_player(names):
                check_step(script.Step(do=action.shared), names)
            continue
        if lesson.cluster is None:
            raise ValueError("`name`, `expect` and a scenario's other keys need a table [cluster]")
        if isinstance(action.expect, Directed | VotersChanged):
            raise ValueError(
                f"expect = '{action.expect}' needs your own nodes; use it in a scenario"
            )
        check_step(action, names)
    if step.name and step.replay is not None:
        raise ValueError("`replay` would lose the `name`; remove one of them")


def _check_cluster(shape: LessonCluster | None) -> None:
    """Raise ValueError if the keys of a table [cluster] do not fit together."""
    try:
        if shape is not None:
            shape.spec("lesson", Path("/"))
    except CommandError as error:
        raise ValueError(str(error)) from None


def _check_parts(lesson: Lesson) -> None:
    """Check that the parts have distinct names, and that a part with `live = false` works without a cluster."""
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
    """Check that a step explains the terms that it introduces, and uses none that is still `unknown`."""
    for term in step.introduces:
        # `uses` searches for this stem, and a shorter one would match almost any text.
        if len(term.rstrip("ey")) < 2 or not uses(step.say, term):
            raise ValueError(f"`introduces` has {term!r}, so `say` must explain that word")
    text = " ".join((step.say, step.ask, *step.answers, step.then))
    if early := sorted(term for term in unknown if uses(text, term)):
        raise ValueError(f"its text uses {early[0]!r}, which only a later step introduces")


def _check_step(step: Step, lesson: Lesson) -> None:
    """Raise an error if a step's patterns or commands are invalid, or if a key lacks another that it needs."""
    for pattern in (step.only, *step.answers.values(), *step.proof):
        re.compile(pattern)
    if not all(shlex.split(line) for line in (*step.before, *step.do, *(step.replay or ()))):
        raise ValueError("`do`, `before` or `replay` has an empty command")
    stated = statements(step.say + step.ask + step.then)
    if lesson.cluster is None and (stated or step.messages or step.logs):
        raise ValueError("`messages`, `logs` or a statement in [[ ]] needs a table [cluster]")
    if step.cluster and (lesson.cluster is None or lesson.cluster.has_writer):
        raise ValueError(
            "`cluster` needs a table [cluster] with `slow`, `hold` or `writer = false`"
        )
    if step.cluster and step.cluster.has_writer:
        raise ValueError("`cluster` needs `slow`, `hold` or `writer = false`")
    chosen((), step.messages)  # raises for an unknown kind of message
    if step.proof and not (step.do or step.show or step.messages or step.logs):
        raise ValueError("`proof` needs `do` or `show`, whose output it searches")
    if step.show == "outage" and lesson.cluster and not lesson.cluster.has_writer:
        raise ValueError(
            "outage needs the client that writes; with `slow`, `hold` or `writer = false` there is none"
        )
    if step.show or step.using:
        check_call(step.show, step.using, has_cluster=lesson.cluster is not None)
    _check_question(step)


def _check_question(step: Step) -> None:
    """Raise ValueError unless `ask` and the keys that describe its answer fit together."""
    answer_forms = bool(step.number) + bool(step.answers)
    if answer_forms != (1 if step.ask else 0):
        raise ValueError("`ask` needs either `number` or `answers`, and they need `ask`")
    if step.ask and not (step.do or step.show):
        raise ValueError("`ask` needs `do` or `show`, because the answer must be measured")
    if step.number and re.compile(step.number).groups != 1:
        raise ValueError("`number` needs exactly one group in parentheses")
    if step.expect and step.answers and step.expect not in step.answers:
        raise ValueError("`expect` must be one of `answers`")
    is_range = len(step.usual) == 2 and step.usual[0] <= step.usual[1]
    if step.usual and not (step.number and is_range):
        raise ValueError(
            "`usual` needs `number`, and the lowest and highest answer: usual = [5, 12]"
        )
