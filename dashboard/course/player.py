"""Plays a lesson for an audience: a learner at a terminal, or a room in front of the dashboard."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from typing import Final, Literal, Protocol

from cluster.chaos.player import heal_all
from cluster.client.types import ClientError
from cluster.system.exits import CommandError, Exit, WaitTimeoutError, is_of_output
from cluster.view.frames import ClusterFrame
from cluster.view.messages import MessageRecord
from dashboard.course.experiments import call
from dashboard.course.lab import PATIENCE_S, Lab, failure
from dashboard.course.lesson import Lesson, Step, number_of
from dashboard.course.raft_experiments import chosen, log_lines, message_lines
from dashboard.course.statements import corrections, statements, unmarked
from wal import WalError

CLOSE: Final = 1.5
"""A predicted number is close if it is wrong by less than this factor."""
_ANSWERS: Final = (Exit.FAILED, Exit.UNKNOWN, Exit.NO_QUORUM)
"""These exit codes say something about the system. The others say that the command could not run."""
_ADVICE: Final = "Another fault or a very busy machine can cause that. Try the lesson again."

Tone = Literal["text", "heading", "question", "answer", "warning"]


class Audience(Protocol):
    """A method that waits for a person raises KeyboardInterrupt if the person leaves."""

    def say(self, text: str, tone: Tone = "text") -> None:
        """Show paragraphs. Their line breaks mean nothing."""

    def show(self, line: str) -> None:
        """Show one line of an experiment's output."""

    def show_drawn(self, line: str) -> None:
        """Show one line about messages or logs, unless the dashboard draws them."""

    def draw(self, frame: ClusterFrame, unknown: frozenset[str]) -> None:
        """Show the stage without these terms, unless the dashboard does."""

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
    """One question as it went. `measured` is None if the output had no answer."""

    question: str
    unit: str
    predicted: str | None
    measured: str | None
    is_expected: bool
    is_simulated: bool = False

    def __str__(self) -> str:
        unit = f" {self.unit}".rstrip()
        label = "Simulated" if self.is_simulated else "Measured"
        measured = f"{label}: {self.measured}{unit}." if self.measured else f"{label}: –."
        if self.predicted is None:
            return measured
        return f"You predicted: {self.predicted}{unit}. {measured} {self._comparison()}".strip()

    def _comparison(self) -> str:
        if self.measured is None:
            return ""
        guess, truth = number_of(self.predicted or ""), number_of(self.measured)
        if self.predicted == self.measured or (guess is not None and guess == truth):
            return "Your prediction was right."
        if guess is None or truth is None:
            return "Your prediction was wrong."
        if not guess or not truth:
            return f"Your prediction was too {'high' if guess else 'low'}."
        factor = max(guess / truth, truth / guess)
        direction = "high" if guess > truth else "low"
        if factor < CLOSE:
            return "Your prediction was close."
        return f"Your prediction was {factor:,.1f} times too {direction}."


def play(lesson: Lesson, lab: Lab, audience: Audience) -> Iterator[Answer]:
    """Play a lesson up to the text of its exercise, and yield each answer. Raises `CommandError`."""
    try:
        for number, step in enumerate(lesson.step, 1):
            yield from _step(step, lab, audience, lesson.unknown_after(number))
            audience.pause()
        if lesson.cluster is not None:
            _heal(lab, audience)
            if lesson.cluster.has_writer:
                _read_back(lab, audience)
    except (OSError, WalError, ClientError) as error:
        if isinstance(error, OSError) and is_of_output(error):
            raise
        why = f"the lesson {lesson.name} cannot continue: {error}; see: raftdeck doctor"
        raise CommandError(Exit.UNFIT, why) from None
    audience.say("What production systems do", "heading")
    audience.say(lesson.production)
    audience.pause()
    audience.say("Exercise", "heading")
    audience.say(lesson.exercise)


def _step(
    step: Step, lab: Lab, audience: Audience, unknown: frozenset[str] | None
) -> Iterator[Answer]:
    """Play a step. Beginners, for whom some terms are `unknown`, see the stage in place of lines about it."""
    if step.cluster is not None:
        audience.progress("starting again …")
        lab.start_again(step.cluster)
    for line in step.before:
        audience.progress(line if unknown is None else "working …")
        lab.must(line)
    stated = _await_truth(step.say + step.ask, lab)
    audience.begin(step)
    if step.part is not None:
        audience.say(step.part.title, "heading")
    if unknown is not None and step.logs:
        audience.draw(lab.cluster.frame(), unknown)
    audience.say(step.say)
    predicted = audience.predict(step) if step.ask else None
    if (stated or unknown is not None) and not step.ask and (step.do or step.show):
        audience.pause()  # the experiment may end the state that the text describes
    earlier = _messages(step, lab)
    seen = []
    for line in _output(step, lab, audience):
        audience.show(line)
        seen.append(line)
    seen = [line for line in seen if not line.startswith("$ ")]
    for line in _observed(step, lab, earlier, seen) if step.messages or step.logs else ():
        if unknown is None:
            audience.show_drawn(line)
        seen.append(line)
    if unknown is not None and step.logs and (step.do or step.show):
        audience.draw(lab.cluster.frame(), unknown)
    output = "\n".join(seen)
    if step.ask:
        measured = step.measured(output)
        is_expected = measured is not None and step.expect in ("", measured)
        question = " ".join(unmarked(step.ask).split())
        answer = Answer(question, step.unit, predicted, measured, is_expected, step.simulated)
        audience.say(str(answer), "answer")
        yield answer
        if not is_expected:
            found = "The output does not answer the question"
            if step.expect:
                found = f'This result is unusual: the lesson expects "{step.expect}"'
            audience.say(f"{found}. {_ADVICE}", "warning")
            return
    for pattern in step.proof:
        if not re.search(pattern, output, re.MULTILINE):
            why = f"the lesson expects output like {pattern!r}, but there is none. {_ADVICE}"
            raise CommandError(Exit.FAILED, why)
    _await_truth(step.then, lab)
    audience.say(step.then)


def _messages(step: Step, lab: Lab) -> list[MessageRecord]:
    """Return all messages so far that a step selects. From now on, the nodes also note their appends."""
    return chosen(lab.cluster.messages(watch_s=PATIENCE_S), step.messages) if step.messages else []


def _observed(step: Step, lab: Lab, earlier: list[MessageRecord], seen: list[str]) -> list[str]:
    """Return the step's messages and the logs, once no message is under way and the proofs are there."""
    fates, lines = {record.sequence: record.fate for record in earlier}, list[str]()

    def is_complete(frame: ClusterFrame) -> bool:
        records = _messages(step, lab)
        new = [one for one in records if fates.get(one.sequence) not in (one.fate, "under way")]
        lines[:] = message_lines(new) if step.messages else []
        lines.extend(log_lines(frame) if step.logs else ())
        output = "\n".join([*seen, *lines])
        is_proved = all(re.search(pattern, output, re.MULTILINE) for pattern in step.proof)
        return is_proved and not any(record.fate == "under way" for record in new)

    with contextlib.suppress(WaitTimeoutError):  # the caller names the proof that is missing
        lab.wait_for(is_complete)
    return lines


def _await_truth(text: str, lab: Lab) -> tuple[str, ...]:
    """Wait until the statements of a text hold, and return them. Raises `CommandError`."""
    stated, truth = statements(text), list[str]()

    def holds(frame: ClusterFrame) -> bool:
        truth[:] = corrections(stated, frame)
        return not truth

    if stated:
        try:
            lab.wait_for(holds)
        except WaitTimeoutError:
            why = (
                f"the lesson would say that {', '.join(stated)}, but {', '.join(truth)}. {_ADVICE}"
            )
            raise CommandError(Exit.FAILED, why) from None
    return stated


def _output(step: Step, lab: Lab, audience: Audience) -> Iterator[str]:
    for number, line in enumerate(step.do, 1):
        yield f"$ raftdeck {line}"
        code, last = yield from _filtered(lab.run(line), step.only, audience)
        is_answer = step.ask and number == len(step.do) and not step.show
        if code and (not is_answer or code not in _ANSWERS):
            raise failure(line, code, last)
        if code and step.answers:
            yield f"(exit code {code})"
    if step.show:
        audience.progress("simulating …" if step.simulated else "measuring …")
        yield from call(step.show, lab, step.using)


def _filtered(
    lines: Generator[str, None, int], only: str, audience: Audience
) -> Generator[str, None, tuple[int, str]]:
    """Yield the lines that the learner shall see. Return the exit code and the last line."""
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
    audience.progress("ending all faults …")
    heal_all(lab.cluster)
    lab.cluster.wait_for("healthy=all", PATIENCE_S)


def _read_back(lab: Lab, audience: Audience) -> None:
    """Check that the cluster has what it acknowledged to the lab's writer."""
    lost, keys = lab.writer.count_lost()
    if lost:
        raise CommandError(
            Exit.FAILED, f"{lost} of {keys} keys do not have their last acknowledged value"
        )
    audience.say(
        f"All faults have ended. The client that wrote during this lesson has read its {keys:,} keys"
        " back. Each one has the last value that was acknowledged."
    )
