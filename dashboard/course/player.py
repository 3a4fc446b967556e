"""Plays a lesson for an audience: a learner at a terminal, or a room in front of the dashboard.

While the player waits for them, people may do anything to the cluster. It notices that, and restores the state that
the next step needs (`restore.py`). If they change the cluster during an experiment, it repeats that step.

The *lab* has the lesson's directory and cluster; it is *disturbed* after such a change. *Slides* count from 1: one for
each step, then the text about production systems if there is one, then the exercise. A *statement* is a claim about
the cluster in a step's text, such as [[n1 leads]]. A step's `proof` has patterns that its output must match. In a
lesson for beginners, the *unknown terms* are the words that it has not introduced yet; other lessons have None.
"""

import contextlib
import re
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from typing import Final, Literal, Protocol, override

from cluster.client.types import ClientError
from cluster.common.exits import CommandError, Exit, WaitTimeoutError, is_of_output
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.messages import MessageRecord
from cluster.testing.chaos.play.player import heal_all
from cluster.testing.chaos.scenario import script
from dashboard.course.experiments import call
from dashboard.course.lab import PATIENCE_S, DisturbedError, Lab, failure
from dashboard.course.lesson import Lesson, Step, number_of
from dashboard.course.raft_experiments import chosen, log_lines, message_lines
from dashboard.course.restore import restore
from dashboard.course.scripted import CommandLine
from dashboard.course.statements import ADVICE, await_statements, unmarked
from wal import WalError

CLOSE: Final = 1.5
"""A predicted number is close if it is wrong by less than this factor."""
_ANSWERS: Final = (Exit.FAILED, Exit.UNKNOWN, Exit.NO_QUORUM)
"""These exit codes say something about the system. The others say that the command could not run."""
BUSY: Final = (
    "Other programs that use the disk or the CPU can cause that. Close them, and try again."
)
DRIFT_S: Final = 3.0
"""After a pause, a statement that stays false for so long is not just a late status."""

Tone = Literal["text", "heading", "question", "answer", "warning"]


class Audience(Protocol):
    """Where a lesson is shown. A method that waits for a person raises KeyboardInterrupt if the person leaves."""

    @property
    def is_attended(self) -> bool:
        """Whether a person is there, who may have changed the cluster."""

    def say(self, text: str, tone: Tone = "text") -> None:
        """Show paragraphs of text, wrapped anew for the screen."""

    def show(self, line: str) -> None:
        """Show one line of an experiment's output."""

    def show_drawn(self, line: str) -> None:
        """Show one line about messages or logs, unless the dashboard draws them."""

    def draw(self, frame: ClusterFrame, unknown: frozenset[str]) -> None:
        """Show a picture of the cluster without the `unknown` terms, unless the dashboard already shows one."""

    def begin(self, step: Step) -> None:
        """Prepare for a step, before its first text."""

    def progress(self, line: str) -> None:
        """Show a line only until the next one comes."""

    def predict(self, step: Step) -> str | None:
        """Show the question, and wait for a choice or a number. None: there is no prediction."""

    def pause(self) -> None:
        """Wait until the person wants to go on."""


@dataclass(frozen=True, slots=True)
class Answer:
    """A question with the audience's prediction and the measured answer, which is None if the output had none."""

    question: str
    unit: str
    predicted: str | None
    measured: str | None
    is_expected: bool
    is_simulated: bool = False

    @override
    def __str__(self) -> str:
        """Return the sentences that the audience sees: the prediction, the measurement, and how they compare."""
        unit = f" {self.unit}".rstrip()
        label = "Simulated" if self.is_simulated else "Measured"
        measured = f"{label}: {self.measured}{unit}." if self.measured else f"{label}: –."
        if self.predicted is None:
            return measured
        return f"You predicted: {self.predicted}{unit}. {measured} {self._comparison()}".strip()

    def _comparison(self) -> str:
        """Return a sentence on how the prediction compares with the measurement."""
        if self.measured is None:
            return ""
        guess = number_of(self.predicted or "")
        actual = number_of(self.measured)
        if self.predicted == self.measured or (guess is not None and guess == actual):
            return "Your prediction was right."
        if guess is None or actual is None:  # the answers are choices, not numbers
            return "Your prediction was wrong."
        if not guess or not actual:  # zero has no ratio to another number
            return f"Your prediction was too {'high' if guess else 'low'}."
        factor = max(guess / actual, actual / guess)
        direction = "high" if guess > actual else "low"
        if factor < CLOSE:
            return "Your prediction was close."
        return f"Your prediction was {factor:,.1f} times too {direction}."


def play(
    lesson: Lesson,
    lab: Lab,
    audience: Audience,
    start: int = 1,
    reached: Callable[[int], object] = lambda _: None,
) -> Iterator[Answer]:
    """Play a lesson from slide `start` to the text of its exercise, and yield each answer. Raises `CommandError`.

    `reached` gets the number of each slide when it begins.
    """
    run = _Run(lesson, lab, audience, is_lab_current=start == 1 and not lab.is_used)
    try:
        for number in range(start, len(lesson.step) + 1):
            reached(number)
            yield from run.slide(number)
            run.pause()
        if lesson.production and start < lesson.slides:
            reached(lesson.slides - 1)
            # A slide after the last step only ends all faults and checks the cluster. Its text follows here.
            yield from run.slide(lesson.slides - 1)
            audience.say("What production systems do", "heading")
            audience.say(lesson.production)
            run.pause()
        reached(lesson.slides)
        # The exercise needs a healthy cluster. The slide about production has left one, if it was played undisturbed.
        if start == lesson.slides or lab.is_disturbed or not lesson.production:
            yield from run.slide(lesson.slides)
    except (OSError, WalError, ClientError) as error:
        if isinstance(error, OSError) and is_of_output(error):  # printing failed, not the lab
            raise
        why = f"the lesson {lesson.name} cannot continue: {error}; see: raftdeck doctor"
        raise CommandError(Exit.UNFIT, why) from None
    audience.say("Exercise" if lesson.exercise else "The end", "heading")
    audience.say(lesson.exercise)


@dataclass(slots=True)
class _Run:
    """One pass through a lesson."""

    lesson: Lesson
    lab: Lab
    audience: Audience
    is_lab_current: bool
    """Whether the lab is as the slides before the next one have left it."""
    _answers: list[Answer] = field(default_factory=list)
    """The answers of the current try at a slide."""
    _may_repeat: bool = False
    """Whether the current slide still has its one second try after a failure."""

    def pause(self) -> None:
        """Wait for the audience, and notice what it does to the cluster meanwhile."""
        with self._watching_cluster():
            self.audience.pause()

    def _watching_cluster(self) -> contextlib.AbstractContextManager[None]:
        """Return a block that notices changes to the cluster, if a person is there to make them."""
        return self.lab.left_alone() if self.audience.is_attended else contextlib.nullcontext()

    def slide(self, number: int) -> Iterator[Answer]:
        """Play a slide, and yield its answers. Repeat it as long as somebody changes the cluster meanwhile.

        Not every change is noticed, such as a write from another terminal. So with people present, a step
        that fails gets a second try on a restored cluster.
        """
        self._may_repeat = self.audience.is_attended and self.lab.shape is not None
        try:
            while why := self._try_slide(number):
                self.audience.say(f"{why} We restore the cluster, and repeat this step.", "warning")
                self.audience.pause()
                self.is_lab_current = False
        except Exception, KeyboardInterrupt:
            yield from self._answers  # no second try will replace these answers
            raise
        yield from self._answers

    def _try_slide(self, number: int) -> str:
        """Play a slide once. Return why it must be repeated; empty if it went well."""
        self._answers.clear()
        try:
            self._prepare(number)
            if number <= len(self.lesson.step):
                self._play_step(number)
            elif self.lab.shape is not None:  # after the last step of a lesson with a cluster
                _heal(self.lab, self.audience)
                # Only the first slide after the steps checks that no acknowledged write was lost.
                if self.lab.shape.has_writer and number == len(self.lesson.step) + 1:
                    _read_back(self.lab, self.audience)
        except (DisturbedError, CommandError, ClientError, OSError) as error:
            if self.lab.is_disturbed:
                return "The cluster was changed during this step."
            if not self._may_repeat or isinstance(error, OSError):
                raise
            self._may_repeat = False
            return f"That went wrong: {str(error).removesuffix(ADVICE).rstrip('. ')}."
        return ""

    def _prepare(self, number: int) -> None:
        """Bring the cluster into the state that a slide's first text describes."""
        lab = self.lab
        audience = self.audience
        step = self.lesson.step[number - 1] if number <= len(self.lesson.step) else Step()
        if step.cluster is not None and self.is_lab_current:
            audience.progress("starting again …")
            with lab.restoring():
                lab.start_again(step.cluster)
        elif lab.is_disturbed or not self.is_lab_current:
            audience.progress(f"preparing slide {number} …")
            with lab.restoring():
                restore(self.lesson, number, lab)
            self.is_lab_current = True
            return  # `restore` has run the step's `before` too
        lab.is_used = True
        for line in step.before:
            # A lesson for beginners hides the command, which may have words that it has not introduced.
            audience.progress(
                f"preparing: {line}" if self.lesson.unknown_after(number) is None else "working …"
            )
            lab.must(line)

    def _play_step(self, number: int) -> None:
        """Play a step: its text, its question, its experiment, and the explanation.

        In a lesson that introduces terms, the audience sees a picture of the cluster instead of lines about logs.
        """
        lab = self.lab
        audience = self.audience
        step = self.lesson.step[number - 1]
        unknown_terms = self.lesson.unknown_after(number)
        statements = await_statements(step.say + step.ask, lab)
        audience.begin(step)
        for title in filter(None, (step.part.title if step.part else "", step.title)):
            audience.say(title, "heading")
        if unknown_terms is not None and step.logs:
            audience.draw(lab.cluster.frame(), unknown_terms)
        audience.say(step.say)
        predicted = None
        if step.ask:
            with self._watching_cluster():
                predicted = audience.predict(step)
            self._restore_if_changed(number)
        elif (statements or unknown_terms is not None) and (step.do or step.show):
            self.pause()  # the experiment may end the state that the text describes
            self._restore_if_changed(number)
        output = _run_experiment(step, lab, audience, unknown_terms)
        lab.check_interrupt()  # the output of a disturbed experiment answers nothing
        if step.ask and not self._report_answer(step, predicted, output):
            return
        for pattern in step.proof:
            if not re.search(pattern, output, re.MULTILINE):
                why = f"the lesson expects output like {pattern!r}, but there is none. {ADVICE}"
                raise CommandError(Exit.FAILED, why)
        await_statements(step.then, lab)
        if unusual := step.unusual(output):
            audience.say(f"{unusual} {BUSY}", "warning")
        else:
            audience.say(step.then)

    def _restore_if_changed(self, number: int) -> None:
        """After a pause within a step, restore the cluster unless it is still as the step's text describes it."""
        step = self.lesson.step[number - 1]
        if not self.lab.is_disturbed:
            with contextlib.suppress(CommandError):  # such as an election on a busy machine
                await_statements(step.say + step.ask, self.lab, DRIFT_S)
                return
        self.is_lab_current = False
        self._prepare(number)

    def _report_answer(self, step: Step, predicted: str | None, output: str) -> bool:
        """Show and record the measured answer. Return whether it is the one that the step expects.

        If it is not, and the slide still has a second try, raise `CommandError` so that `slide` repeats it.
        """
        measured = step.measured(output)
        expected = (
            step.expect if step.answers else ""
        )  # otherwise `expect` is a condition to wait for
        is_expected = measured is not None and expected in ("", measured)
        question = " ".join(unmarked(step.ask).split())
        answer = Answer(question, step.unit, predicted, measured, is_expected, step.simulated)
        self.audience.say(str(answer), "answer")
        self._answers.append(answer)
        if not is_expected:
            complaint = "The output does not answer the question"
            if expected:
                complaint = f'This result is unusual: the lesson expects "{expected}"'
            if self._may_repeat:
                raise CommandError(Exit.FAILED, complaint[0].lower() + complaint[1:])
            self.audience.say(f"{complaint}. {ADVICE}", "warning")
        return is_expected


def _run_experiment(
    step: Step, lab: Lab, audience: Audience, unknown_terms: frozenset[str] | None
) -> str:
    """Run and show the experiment of a step. Return its output without the commands, to search it for the answer."""
    earlier_messages = _messages(step, lab)
    output = []
    for line in _output(step, lab, audience):
        lab.check_interrupt()
        audience.show(line)
        output.append(line)
    output = [line for line in output if not line.startswith("$ ")]
    if step.messages or step.logs:
        for line in _await_messages_and_logs(step, lab, earlier_messages, output):
            # Beginners get the picture below instead of these lines.
            if unknown_terms is None:
                audience.show_drawn(line)
            output.append(line)
    if unknown_terms is not None and step.logs and (step.do or step.show):
        audience.draw(lab.cluster.frame(), unknown_terms)
    return "\n".join(output)


def _messages(step: Step, lab: Lab) -> list[MessageRecord]:
    """Return the recorded Raft messages that `step.messages` selects.

    `watch_s` also makes the nodes record all messages from now on. Otherwise they record only votes and rejections.
    """
    return chosen(lab.cluster.messages(watch_s=PATIENCE_S), step.messages) if step.messages else []


def _await_messages_and_logs(
    step: Step, lab: Lab, earlier: list[MessageRecord], command_output: list[str]
) -> list[str]:
    """Return the lines that show the step's Raft messages and the nodes' logs.

    First wait until none of those messages is in flight, and the output matches every pattern of `step.proof`.
    `earlier` are the messages from before the step. A message's `fate` says what became of it, such as "held".
    """
    earlier_fates = {record.sequence: record.fate for record in earlier}
    lines: list[str] = []

    def is_complete(frame: ClusterFrame) -> bool:
        """Update `lines` from this frame, and tell whether the wait is over."""
        records = _messages(step, lab)
        # A message belongs to this step if it is new, or if its fate has changed, as when a held one is released.
        # One that was already in flight belongs to the step before.
        new = [
            record
            for record in records
            if earlier_fates.get(record.sequence) not in (record.fate, "under way")
        ]
        lines[:] = message_lines(new) if step.messages else []
        lines.extend(log_lines(frame) if step.logs else ())
        output = "\n".join([*command_output, *lines])
        is_proved = all(re.search(pattern, output, re.MULTILINE) for pattern in step.proof)
        return is_proved and not any(record.fate == "under way" for record in new)

    with contextlib.suppress(WaitTimeoutError):  # `_play_step` reports the unmatched pattern
        lab.wait_for(is_complete)
    return lines


def _output(step: Step, lab: Lab, audience: Audience) -> Iterator[str]:
    """Run a step's commands and then its experiment, and yield the lines that the audience sees."""
    for action, is_answer in step.played():
        if not isinstance(action, CommandLine):
            yield from _scenario_output(action, step.only, lab)
        elif lab.plays(action):  # a fault that only the scenario player can inject
            yield from _scenario_output(script.Step(do=action.shared), step.only, lab)
        else:
            yield f"$ raftdeck {action.text}"
            code, last_line = yield from _filtered(lab.run(action.text), step.only, audience)
            # A command may fail only if its failure answers the question, as "no quorum" can.
            if code and not (is_answer and code in _ANSWERS):
                raise failure(action.text, code, last_line)
            if code and step.answers:  # the patterns of the choices can match this line
                yield f"(exit code {code})"
    if step.show:
        audience.progress("simulating …" if step.simulated else "measuring …")
        yield from call(step.show, lab, step.using)


def _scenario_output(step: script.Step, only: str, lab: Lab) -> Iterator[str]:
    """Play a scenario's step. Yield its commands, and the lines of output that match the pattern `only`."""
    for line in lab.stage.lines(step):
        if line.startswith("$ ") or re.search(only, line):
            yield line


def _filtered(
    lines: Generator[str, None, int], only: str, audience: Audience
) -> Generator[str, None, tuple[int, str]]:
    """Yield the lines that match the pattern `only`, and show the others as progress.

    Return the exit code, which `lines` returns at its end, and the last line.
    """
    last = ""
    try:
        while True:
            last = next(lines)
            if re.search(only, last):
                yield last
            else:
                audience.progress(last)
    except StopIteration as end:
        return end.value, last
    finally:
        lines.close()


def _heal(lab: Lab, audience: Audience) -> None:
    """End all faults, and wait until every node is healthy."""
    audience.progress("ending all faults …")
    heal_all(lab.cluster)
    lab.wait_for(parse_conditions("healthy=all"))


def _read_back(lab: Lab, audience: Audience) -> None:
    """Check that the cluster has lost no acknowledged write of the lab's background client. Raises `CommandError`."""
    lost, keys = lab.writer.count_lost()
    if lost:
        raise CommandError(
            Exit.FAILED, f"{lost} of {keys} keys do not have their last acknowledged value"
        )
    audience.say(
        f"All faults have ended. The client that wrote during this lesson has read its {keys:,} keys"
        " back. Each one has the last value that was acknowledged."
    )
