"""The verbs that were run from the dashboard, and what undoes the cluster's newest fault.

Frames (statuses of the cluster) list the active faults, so every dashboard can undo them, whoever caused them.
A dashboard also remembers its own verbs, because the undo key `u` may come before the frame that shows one.

A verb is an `Action` of the fault table, such as kill or net-isolate.
"""

from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, replace
from typing import Final, Protocol

from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED, NodeNames
from cluster.common.text.plurals import counted
from cluster.emulator.faults.outcome import outcome
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import ACTIONS_BY_NAME, Action
from cluster.emulator.knobs.table import Changes
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.events import Event
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import Knobs
from dashboard.presenter.text import clip
from dashboard.presenter.view import UndoStep
from dashboard.screen.writer import Writer

NOTES_CELLS_MAX: Final = 80
STEPS_MAX: Final = 200
OPEN_END_MS: Final = 1 << 62
"""The end time of a verb that is still running: later than any real time."""


class Runner(Protocol):
    """Runs verbs on the cluster. A future's error is a `CommandError`."""

    @property
    def writer(self) -> Writer:
        """Writes keys to the cluster."""

    def submit(self, action: Action, selector: str) -> Future[ActionResult]:
        """Begin a verb on the selected nodes."""

    def end_fault(self, number: int) -> Future[str]:
        """End the fault with this number. The result is a text with the evidence of its effect."""

    def add_nodes(self, count: int, *, learner: bool = False, region: str = "") -> Future[str]:
        """Add nodes. The result names them."""

    def tune(self, changes: Changes) -> Future[Knobs]:
        """Change settings (knobs) of the cluster. The user has already confirmed unsafe values and restarts."""

    def call(self, what: Callable[[LocalCluster], str]) -> Future[str]:
        """Run a function in a thread of its own. The result is a notice for the user."""

    def mark(self, text: str) -> Future[Event]:
        """Add a note to the events and the recording."""


@dataclass(frozen=True, slots=True)
class Done:
    """A finished verb that can be undone, and its opposite."""

    opposite: Action
    nodes: tuple[int, ...]
    fault: int
    """The number of its fault; 0 if the verb is not a fault."""
    at_ms: int
    supervisor_pid: int = 0
    """Identifies the run, because fault numbers start again after a restart. 0: unknown."""

    @property
    def key(self) -> tuple[int, int]:
        """The identity of its fault: the supervisor's pid and the fault's number."""
        return self.supervisor_pid, self.fault

    def is_over(self, frame: ClusterFrame | None) -> bool:
        """Tell whether a later frame shows that nothing is left to undo."""
        if frame is None or frame.unix_ms <= self.at_ms:
            return False
        # The cluster has been restarted since.
        if self.supervisor_pid not in (0, frame.supervisor_pid):
            return True
        if self.fault:
            return all(fault.number != self.fault for fault in frame.faults)
        # Without a fault number, it is over when the opposite verb applies to none of its nodes.
        states = {
            node_frame.process.state for node_frame in frame.nodes if node_frame.node in self.nodes
        }
        return states.isdisjoint(self.opposite.applies_to)


@dataclass(frozen=True, slots=True)
class _RunningVerb:
    """A verb that has not ended. `undoing` verbs cannot be undone in turn."""

    future: Future[ActionResult]
    action: Action
    step: UndoStep
    undoing: bool


class UndoList:
    """Sends the verbs of one dashboard to the cluster, collects their results, and remembers how to undo them."""

    def __init__(self, runner: Runner) -> None:
        self.all: tuple[UndoStep, ...] = ()
        """The newest verbs, with their times and causes, so that the event list can say who caused an event."""
        self._runner = runner
        self._done: list[Done] = []
        """The finished verbs that can still be undone."""
        self._taken: set[tuple[int, int]] = set()
        """The supervisor and number of each fault whose undo has begun. Frames may still show it."""
        self._running: list[_RunningVerb] = []
        self._marks: list[Future[Event]] = []
        self._others: dict[Future[str], str] = {}
        """The open requests to end a fault or add nodes, each with its name for an error notice."""

    @property
    def awaits_fault(self) -> bool:
        """Whether a verb that can be undone has not ended yet."""
        return any(work.action.reversible and not work.undoing for work in self._running)

    def end_fault(self, number: int) -> None:
        """End one fault."""
        self._others[self._runner.end_fault(number)] = "undo"

    def add_nodes(self, count: int, *, learner: bool = False, region: str = "") -> None:
        """Add nodes to the cluster."""
        self._others[self._runner.add_nodes(count, learner=learner, region=region)] = "add"

    def begin(
        self, action: Action, selector: str, step: UndoStep, *, undoing: bool = False
    ) -> None:
        """Begin a verb. `step` describes its time, nodes and cause. `undoing` marks it as the undo of another verb."""
        step = replace(step, end_ms=OPEN_END_MS)
        self.all = (*self.all[-STEPS_MAX:], step)
        future = self._runner.submit(action, selector)
        self._running.append(_RunningVerb(future, action, step, undoing))

    def mark(self, text: str) -> None:
        """Add a note to the recording."""
        self._marks.append(self._runner.mark(text))

    def finish(
        self, now_ms: int, names: NodeNames = NUMBERED, *, supervisor_pid: int = 0
    ) -> list[str]:
        """Collect the verbs and other requests that have ended. Return a notice for the user about each."""
        ended = [work for work in self._running if work.future.done()]
        marked = [future for future in self._marks if future.done()]
        self._marks = [future for future in self._marks if future not in marked]
        notices = [_mark_notice(future) for future in marked]
        for other in [other for other in self._others if other.done()]:
            name = self._others.pop(other)
            error = other.exception()
            if error:
                self._taken.clear()  # an undo may have failed, so let the user try it again
            notices.append(f"{name}: {error}" if error else other.result())
        return [*notices, *(self._finished(work, now_ms, names, supervisor_pid) for work in ended)]

    def _finished(
        self, work: _RunningVerb, now_ms: int, names: NodeNames, supervisor_pid: int
    ) -> str:
        """Close a verb that has ended: remember how to undo it, and return the notice with its result or error."""
        self._running.remove(work)
        action = work.action
        error = work.future.exception()
        result = None if error else work.future.result()
        nodes = result.nodes if result else work.step.nodes
        closed = replace(work.step, end_ms=now_ms, nodes=nodes)
        self.all = tuple(closed if step is work.step else step for step in self.all)
        if result is None:
            if work.undoing:
                self._taken.clear()  # the undo has failed, so let the user try it again
            if isinstance(error, CommandError):
                return f"{action.name}: {error}"
            return f"{action.name}: {type(error).__name__}: {error}"
        undo_hint = ""
        if action.undone_by and not work.undoing:
            opposite = ACTIONS_BY_NAME[action.undone_by]
            self._done.append(Done(opposite, result.nodes, result.fault, now_ms, supervisor_pid))
            undo_hint = f"   u: {'end it' if opposite.ends_faults else opposite.name}"
        if action.name == "disk-powercut" and len(nodes) > 2:  # the fault's event has the details
            return f"{action.name}: {counted(len(nodes), 'node')} lost power{undo_hint}"
        notes = "; ".join(line for note in result.notes for line in note.splitlines())
        if len(result.nodes) > 2:  # a note for each node would cover the page
            notes = clip(notes, NOTES_CELLS_MAX)
        return f"{outcome(result, names)}{undo_hint}   {notes}".rstrip()

    def take_newest_fault(self, frame: ClusterFrame | None) -> Done | None:
        """Return what the undo key must undo: the newest active fault or verb. None if there is none.

        The candidates are this dashboard's verbs and the faults in `frame`. Each is returned only once.
        """
        self._done = [done for done in self._done if not done.is_over(frame)]
        in_frame = _standing(frame) if frame else []
        own_keys = {done.key for done in self._done}
        others = [done for done in in_frame if done.key not in own_keys | self._taken]
        candidates = sorted((*others, *self._done), key=lambda done: done.at_ms)
        if not candidates:
            return None
        if (newest := candidates[-1]) in self._done:
            self._done.remove(newest)
        self._taken.add(newest.key)
        return newest


def _standing(frame: ClusterFrame) -> list[Done]:
    """Return how to undo each active fault of a frame. One without a known opposite verb is ended by "heal"."""
    found = []
    for fault in frame.faults:
        action = ACTIONS_BY_NAME.get(fault.action)
        opposite = ACTIONS_BY_NAME[action.undone_by if action and action.undone_by else "heal"]
        found.append(
            Done(opposite, fault.nodes, fault.number, fault.began_unix_ms, frame.supervisor_pid)
        )
    return found


def _mark_notice(future: Future[Event]) -> str:
    """Return the notice about a mark that was sent to the recording."""
    error = future.exception()
    return f"{future.result().text!r} is in the recording" if error is None else f"mark: {error}"
