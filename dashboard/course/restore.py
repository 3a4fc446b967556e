"""Gives a step the state that it needs, whatever has happened to the cluster.

Theory of operation. A step inherits its state: it is what the earlier steps make of an empty cluster, back to the
nearest one with a `cluster` or a `part`, and then its own `before`. Undoing a person's changes cannot give that state,
because a log does not go back. So the lab starts a new cluster, and the earlier steps run again without an audience.

This replay is fast. It leaves out what only measures, sends faults to the supervisor without starting a command, and
switches slow motion off. The statements in the texts check it. If a busy machine causes an election that the script
does not have, a second replay runs at the lesson's own pace.

The lab is *hurried* while slow motion is off for such a replay. A *statement* is a claim about the cluster in a step's
text, such as [[n1 leads]]. To *hold* the cluster (`net hold`) stops its messages and timers until they are released.
"""

import contextlib
import re
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from cluster.client.types import ClientError
from cluster.common.exits import CommandError, WaitTimeoutError
from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.frames import ClusterFrame
from cluster.testing.chaos.scenario.commands import Fault, Query
from dashboard.course.experiments import call
from dashboard.course.lab import PATIENCE_S, Lab, LessonCluster
from dashboard.course.lesson import Lesson, Step
from dashboard.course.scripted import CommandLine
from dashboard.course.statements import await_statements

HASTE_S: Final = 5.0
"""How long a fast replay waits for a state that takes a second."""
UNANSWERED_S: Final = 2.0
"""A write of a slow cluster that waits no longer than this is meant to get no answer."""
SENT_S: Final = 0.25
"""Time for such a write to reach the leader."""
_MEASURING: Final = frozenset({
    "absence", "cache", "compare", "disk_failures", "elections", "ids", "little", "logs_and_cluster", "power_cut",
    "reference", "slow_write", "spread", "tuning",
})  # fmt: skip
"""Experiments that leave nothing behind for a later step."""
_READ_ONLY: Final = re.compile(
    r"(kv get|check|messages|logs|leader|faults|ledger verify|tune --sweep)\b|(status|tune)$"
    r"|(bench|test|crash-test|sim|dlog lab)\b(?!.* --out\b)"
)
"""Commands of which a later step needs nothing."""


def origin(lesson: Lesson, number: int) -> tuple[int, LessonCluster | None]:
    """Return the number of the first step to replay for slide `number`, and the cluster to replay it on."""
    first = 1
    shape = lesson.cluster
    for step_number, step in enumerate(lesson.step[:number], 1):
        if step.cluster or step.part:
            first = step_number
            shape = step.cluster or shape
    return first, shape


def restore(lesson: Lesson, number: int, lab: Lab) -> None:
    """Bring the lab to where slide `number` begins, after its `before`. Raises `CommandError`."""
    first, shape = origin(lesson, number)
    earlier = lesson.step[first - 1 : number - 1]
    goal = lesson.step[number - 1] if number <= len(lesson.step) else Step()
    # The fast replay switches slow motion off and on, so it cannot be used for steps that do so themselves.
    changes_speed = any("--slow" in str(step) for step in (*earlier, goal))
    if shape is not None and not changes_speed:
        with contextlib.suppress(CommandError, ClientError):  # the second replay reports it
            lab.begin_with(shape, hurried=True)
            _Replay(lab, HASTE_S).run(earlier, goal)
            return
    lab.begin_with(shape)
    _Replay(lab, PATIENCE_S).run(earlier, goal)


class _Replay:
    """Runs the earlier steps of a lesson without an audience."""

    def __init__(self, lab: Lab, timeout_s: float) -> None:
        self._lab = lab
        self._timeout_s = timeout_s
        self._is_holding = False
        """Whether the replay itself holds the cluster. A hold that the lesson has made does not count."""

    def run(self, earlier: tuple[Step, ...], goal: Step) -> None:
        """Replay the `earlier` steps, and prepare the step `goal`. Then switch slow motion on if the lesson has it."""
        for step in earlier:
            self._release()
            self._prepare(step)
            self._experiment(step)
            await_statements(step.then, self._lab, self._timeout_s)
        if goal.before:  # otherwise the hold stays until slow motion is on
            self._release()
        self._prepare(goal)
        if self._lab.is_hurried:
            self._lab.cluster.tune(slow=True)
            self._release()
            await_statements(goal.say + goal.ask, self._lab, self._timeout_s)

    def _release(self) -> None:
        """Let messages and timers run again, if this replay has held them."""
        if self._is_holding:
            self._is_holding = False
            self._command("net release all")

    def _prepare(self, step: Step) -> None:
        """Run a step's `before`, and wait until the cluster is as its text says."""
        for line in step.before:
            self._command(line)
        await_statements(step.say + step.ask, self._lab, self._timeout_s)

    def _experiment(self, step: Step) -> None:
        """Repeat a step's changes to the cluster, and leave out what only measures."""
        lab = self._lab
        using = step.using
        if step.replay is not None:
            for line in step.replay:
                self._command(line)
            return
        self._settle(step)
        is_unanswered_write = lab.is_hurried and step.show == "write" and _expects_no_answer(step)
        if is_unanswered_write and not lab.cluster.frame().held():
            self._command("net hold all")  # at full speed, a new leader would answer the write
            self._is_holding = True
        for action, is_answer in step.played():
            allowed_errors = [CommandError] if is_answer else []
            with contextlib.suppress(*allowed_errors):
                if isinstance(action, CommandLine):
                    self._run(action)
                else:
                    _run_silently(lab.stage.lines(replace(action, at=0)))
        # Now the step's experiment (`show`). Of one that runs a command and measures its effect, run only the command.
        if is_unanswered_write:
            self._write_without_answer(step)
        elif step.show in ("outage", "disks", "write_time", "change_members"):
            self._command(using.get("fault") or using["command"])
        elif step.show == "tune":
            self._command(f"tune {using['knobs']}")
        elif step.show and step.show not in _MEASURING:
            _run_silently(call(step.show, lab, using))
        self._settle(step)

    def _write_without_answer(self, step: Step) -> None:
        """Replay writes that are meant to get no answer: use a short timeout, and wait until a log has them."""
        before = _total_entries(self._lab.cluster.frame())
        _run_silently(call(step.show, self._lab, step.using | {"wait_s": SENT_S}))
        wanted = before + len(step.using["colours"])  # one entry for each value that is written
        self._lab.wait_for(lambda frame: _total_entries(frame) >= wanted, UNANSWERED_S)

    def _settle(self, step: Step) -> None:
        """If a step shows logs, messages or an outage, wait for elections and commits to end, as while people read."""
        if step.logs or step.messages or step.show == "outage":
            with contextlib.suppress(WaitTimeoutError):  # the statements decide whether it matters
                self._lab.wait_for(_is_settled, self._timeout_s)

    def _command(self, line: str) -> None:
        self._run(CommandLine.parse(line))

    def _run(self, line: CommandLine) -> None:
        """Run a command in the fastest way that has the same effect. A read-only command is skipped."""
        lab = self._lab
        command = line.shared
        if _READ_ONLY.match(line.text):
            return
        if lab.shape is not None and isinstance(command, Query) and command.wait:
            lab.wait_for(command.wait)  # the same wait, without starting a process
            return
        # Only a plain fault on the lab's own cluster can go straight to the supervisor. The rest runs as usual.
        if not isinstance(command, Fault) or lab.shape is None or lab.plays(line):
            lab.must(line.text)
            return
        lab.check_interrupt()
        # At full speed, a node that starts would campaign before its leader has connected.
        needs_hold = (
            lab.is_hurried and command.verb.name == "start" and not lab.cluster.frame().held()
        )
        if needs_hold:
            lab.cluster.act(HOLD, "all")
        lab.cluster.act(command.verb.name, command.selector, seed=None, **command.options)
        if needs_hold:
            lab.cluster.act("net-release", "all")


def _run_silently(output: Iterable[str]) -> None:
    """Run a generator of output to its end, and discard the lines."""
    for _ in output:
        pass


def _expects_no_answer(step: Step) -> bool:
    """Tell whether a step's write has so short a timeout that it is meant to fail."""
    return bool(step.using.get("wait_s", PATIENCE_S) <= UNANSWERED_S)


def _total_entries(frame: ClusterFrame) -> int:
    """Return the sum of the last log indexes of all nodes."""
    return sum(state.last for node in frame.nodes if (state := node.group()))


def _is_settled(frame: ClusterFrame) -> bool:
    """Tell whether waiting would change nothing.

    That is so if the cluster is held or has no quorum, or if it has one leader and all connected nodes have caught up.
    """
    if frame.held() or frame.lacks_quorum():
        return True
    if len(frame.claimants()) != 1 or frame.is_leader_cut_off():
        return False
    return set(frame.caught_up()) >= set(frame.connected())
