"""Gives a step the state that it needs, whatever has happened to the cluster.

Theory of operation. A step inherits its state: it is what the earlier steps make of an empty cluster, back to the
nearest one with a `cluster` or a `part`, and then its own `before`. Undoing a person's changes cannot give that state,
because a log does not go back. So the lab starts a new cluster, and the earlier steps run again without an audience.

This replay is fast. It leaves out what only measures, sends faults to the supervisor without starting a command, and
switches slow motion off. The statements in the texts check it. If a busy machine causes an election that the script
does not have, a second replay runs at the lesson's own pace.
"""

import contextlib
import re
from collections import deque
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
from dashboard.course.statements import await_truth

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
_LOOKING: Final = re.compile(
    r"(kv get|check|messages|logs|leader|faults|ledger verify|tune --sweep)\b|(status|tune)$"
    r"|(bench|test|crash-test|sim|dlog lab)\b(?!.* --out\b)"
)
"""Commands of which a later step needs nothing."""


def origin(lesson: Lesson, number: int) -> tuple[int, LessonCluster | None]:
    """Return the step from which slide `number` inherits its state, and the cluster on which that begins."""
    first, shape = 1, lesson.cluster
    for at, step in enumerate(lesson.step[:number], 1):
        if step.cluster or step.part:
            first, shape = at, step.cluster or shape
    return first, shape


def restore(lesson: Lesson, number: int, lab: Lab) -> None:
    """Bring the lab to where slide `number` begins, after its `before`. Raises `CommandError`."""
    first, shape = origin(lesson, number)
    earlier = lesson.step[first - 1 : number - 1]
    goal = lesson.step[number - 1] if number <= len(lesson.step) else Step()
    if shape is not None and not any("--slow" in str(step) for step in (*earlier, goal)):
        with contextlib.suppress(CommandError, ClientError):  # the second replay reports it
            lab.begin_with(shape, hurried=True)
            _Replay(lab, HASTE_S).run(earlier, goal)
            return
    lab.begin_with(shape)
    _Replay(lab, PATIENCE_S).run(earlier, goal)


class _Replay:
    def __init__(self, lab: Lab, patience_s: float) -> None:
        self._lab, self._patience_s = lab, patience_s
        self._is_holding = False
        """Whether the replay has stopped the timers, which the script has not."""

    def run(self, earlier: tuple[Step, ...], goal: Step) -> None:
        for step in earlier:
            self._release()
            self._prepare(step)
            self._experiment(step)
            await_truth(step.then, self._lab, self._patience_s)
        if goal.before:
            self._release()
        self._prepare(goal)
        if self._lab.is_hurried:
            self._lab.cluster.tune(slow=True)
            self._release()
            await_truth(goal.say + goal.ask, self._lab, self._patience_s)

    def _release(self) -> None:
        if self._is_holding:
            self._is_holding = False
            self._command("net release all")

    def _prepare(self, step: Step) -> None:
        for line in step.before:
            self._command(line)
        await_truth(step.say + step.ask, self._lab, self._patience_s)

    def _experiment(self, step: Step) -> None:
        lab, using = self._lab, step.using
        if step.replay is not None:
            for line in step.replay:
                self._command(line)
            return
        self._settle(step)
        gives_up = lab.is_hurried and step.show == "write" and _is_short(step)
        if gives_up and not lab.cluster.frame().held():
            self._command("net hold all")  # at full speed, a new leader would answer the write
            self._is_holding = True
        for one, is_answer in step.played():
            with contextlib.suppress(*[CommandError] if is_answer else []):
                if isinstance(one, CommandLine):
                    self._run(one)
                else:
                    deque(lab.stage.lines(replace(one, at=0)), 0)
        if gives_up:
            self._write_in_vain(step)
        elif step.show in ("outage", "disks", "write_time", "change_members"):
            self._command(using.get("fault") or using["command"])
        elif step.show == "tune":
            self._command(f"tune {using['knobs']}")
        elif step.show and step.show not in _MEASURING:
            deque(call(step.show, lab, using), 0)
        self._settle(step)

    def _write_in_vain(self, step: Step) -> None:
        """Let the writes of a step reach the leader's log, and give them up."""
        before = _entries(self._lab.cluster.frame())
        deque(call(step.show, self._lab, step.using | {"wait_s": SENT_S}), 0)
        wanted = before + len(step.using["colours"])
        self._lab.wait_for(lambda frame: _entries(frame) >= wanted, UNANSWERED_S)

    def _settle(self, step: Step) -> None:
        """Let elections and commits end, as they do while people read."""
        if step.logs or step.messages or step.show == "outage":
            with contextlib.suppress(WaitTimeoutError):  # the statements decide whether it matters
                self._lab.wait_for(_is_settled, self._patience_s)

    def _command(self, line: str) -> None:
        self._run(CommandLine.parse(line))

    def _run(self, line: CommandLine) -> None:
        lab, command = self._lab, line.shared
        if _LOOKING.match(line.text):
            return
        if lab.shape is not None and isinstance(command, Query) and command.wait:
            lab.wait_for(command.wait)
            return
        if not isinstance(command, Fault) or lab.shape is None or lab.plays(line):
            lab.must(line.text)
            return
        lab.check_interrupt()
        # At full speed, a node that starts would campaign before its leader has connected.
        holds = lab.is_hurried and command.verb.name == "start" and not lab.cluster.frame().held()
        if holds:
            lab.cluster.act(HOLD, "all")
        lab.cluster.act(command.verb.name, command.selector, seed=None, **command.options)
        if holds:
            lab.cluster.act("net-release", "all")


def _is_short(step: Step) -> bool:
    return bool(step.using.get("wait_s", PATIENCE_S) <= UNANSWERED_S)


def _entries(frame: ClusterFrame) -> int:
    return sum(state.last for part in frame.nodes if (state := part.group()))


def _is_settled(frame: ClusterFrame) -> bool:
    if frame.held() or frame.lacks_quorum():
        return True
    if len(frame.claimants()) != 1 or frame.is_leader_cut_off():
        return False
    return set(frame.caught_up()) >= set(frame.connected())
