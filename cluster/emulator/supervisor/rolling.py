"""The steps of a rolling restart: when one is needed, when it may begin, and which node may stop."""

import contextlib
import time
from collections.abc import Callable, Collection, Iterator
from typing import Final

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnavailableError,
    UsageError,
)
from cluster.emulator.knobs.table import (
    KNOBS,
)
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame
from cluster.emulator.status.readiness import lag_text
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.symbols import has_roles
from cluster.emulator.supervisor.dispatch import Dispatcher
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.operations import Operation, Operations, sleep
from cluster.emulator.supervisor.protocol import Act, FollowRoll, RollProgress
from node.status.metrics import LagSnapshot
from wal.policy import fixed_changes

HEALTHY_TIMEOUT_S: Final = 30.0
"""How long a rolling restart waits until all nodes are healthy: before it begins, and after each node."""
_GAIN: Final = 0.8
_CATCH_UP_S_MAX: Final = 120.0
"""The wait begins anew whenever the lag has fallen to `_GAIN` of what it was, up to this time."""
_NEW_NS: Final = 15_000_000_000
"""Later the lag decides alone, because a node that trails steadily never ends its return."""
POLL_S: Final = 0.05


class RollingRestarts:
    """Lets one rolling restart run at a time, because two at once would stop two nodes. Main thread."""

    def __init__(self, dispatcher: Dispatcher, members: Members) -> None:
        self._dispatcher = dispatcher
        self._members = members
        self.is_running = False
        self._progress: dict[int, RollProgress] = {}
        """By the pid of the caller, while its request lasts. So nobody stops another's rolling restart."""

    def restart(self, nodes: tuple[int, ...], request: Act) -> Operation[list[str]]:
        """Carry out `node restart --rolling`. Return lines for the user."""
        self.refuse_if_running()
        with self.running(), self.followed(request.caller) as progress:
            yield from self._members.until_settled("the membership is changing")
            frame = yield from self._dispatcher.operations.fresh_frame()
            warnings = check_roll(frame, nodes)
            lines = yield from roll(self._dispatcher, nodes, request.step, progress=progress)
        return lines + warnings

    def follow(self, request: FollowRoll) -> RollProgress:
        """Return the progress of a caller's rolling restart, and note if it shall stop."""
        progress = self._progress.get(request.caller) or RollProgress()
        progress.shall_stop |= request.stop
        return progress

    def refuse_if_running(self) -> None:
        """Raise `CommandError` during a rolling restart."""
        if self.is_running:
            raise OperationFailedError("a rolling restart is in progress; try again after it")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Refuse other rolling restarts while the block runs."""
        self.is_running = True
        try:
            yield
        finally:
            self.is_running = False

    @contextlib.contextmanager
    def followed(self, caller: int) -> Iterator[RollProgress]:
        """Yield the progress that `follow` gives to a caller. 0: nobody will ask."""
        progress = RollProgress()
        if caller:
            self._progress.setdefault(caller, progress)
        try:
            yield progress
        finally:
            if self._progress.get(caller) is progress:
                del self._progress[caller]


def restart_again(dispatcher: Dispatcher, nodes: Collection[int], by: str) -> Operation:
    """Restart nodes, the sick ones first. Return those that must keep running because others are sick."""
    operations = dispatcher.operations
    processes = dispatcher.operations.processes
    healthy = (yield from operations.fresh_frame()).healthy()
    left = sorted(
        processes.keys() & nodes, key=lambda node: (processes[node].alive, node in healthy, node)
    )
    while left and (yield from _may_restart(operations, left[0])):
        with contextlib.suppress(CommandError):  # the node's own event has the cause
            yield from restart(dispatcher, left.pop(0), by)
    return sorted(left)


def _may_restart(operations: Operations, node: int) -> Operation[bool]:
    """Tell whether a node is down, or all others are healthy. Wait for those that run."""
    processes = operations.processes
    if node not in processes or not processes[node].alive:
        return True
    others = processes.keys() - {node}
    if any(processes[other].state is not ProcessState.RUNNING for other in others):
        return False
    try:
        yield from until_healthy(operations, but=node)
    except CommandError:
        return False
    return True


def restart(dispatcher: Dispatcher, node: int, by: str, turn: str = "") -> Operation[None]:
    """Restart one node for the step `by`."""
    name = dispatcher.operations.spec.names(node)
    yield from dispatcher.act(Act("restart", name, step=by, turn=turn))


def roll(
    dispatcher: Dispatcher,
    nodes: Collection[int],
    by: str,
    before: Callable[[int], object] = lambda _: None,
    progress: RollProgress | None = None,
) -> Operation[list[str]]:
    """Restart nodes one by one: those that are down first, and the leader last. Return lines for the user.

    `before` is told of each node before it stops. Raises `CommandError`. After `progress.shall_stop`,
    no further node stops, and the error names the rest.
    """
    left = set(nodes)
    done: list[int] = []
    progress = progress or RollProgress()
    operations = dispatcher.operations
    names = operations.spec.names
    processes = operations.processes
    spared = set((yield from operations.fresh_frame()).learners()) - left
    try:
        while (left := left & processes.keys()) and not progress.shall_stop:
            leaders = (yield from operations.fresh_frame()).leaders()
            down = {
                candidate
                for candidate in left
                if candidate in processes and processes[candidate].state is not ProcessState.RUNNING
            }
            node = min(
                left, key=lambda candidate: (candidate not in down, candidate in leaders, candidate)
            )
            total = len(done) + len(left)
            turn = f"{len(done) + 1} of {total}"
            if node not in down:
                progress.step = f"{names(node)} is next ({turn}), when the others have caught up"
                for _ in until_healthy(operations, but=node, spared=spared):
                    if progress.shall_stop:
                        break
                    yield
            if progress.shall_stop:
                break
            progress.step = f"{names(node)} restarts ({turn})"
            progress.share = len(done) / total
            before(node)
            yield from restart(dispatcher, node, by, turn)
            left.remove(node)
            done.append(node)
        if not left:
            progress.step = "waiting until all nodes have caught up"
            yield from until_healthy(operations, spared=spared)
    except CommandError as error:
        rest = f"; not restarted: {names.join(sorted(left), ', ')}" if left else ""
        raise CommandError(error.exit_code, f"{error}{rest}") from None
    if left:
        when = f"after {', '.join(map(names, done))}" if done else "before the first node"
        raise OperationFailedError(
            f"the rolling restart has stopped {when}; to complete it: raftdeck node restart"
            f" {names.join(sorted(left))} --rolling -c {operations.spec.name}"
        )
    return [f"restarted one by one: {', '.join(map(names, done))}"]


def until_healthy(
    operations: Operations, but: int = 0, spared: Collection[int] = ()
) -> Operation[None]:
    """Wait until all other nodes are healthy and have caught up in every group. Raises `UnavailableError`."""
    began = gained_at = time.monotonic()
    trailing: set[tuple[int, int]] | None = None
    """Group and node. Under load they are never all level at the same moment, so once is enough for each."""
    worst_ms = 0
    while True:
        frame = yield from operations.fresh_frame()
        now = time.monotonic()
        lags = {
            key: lag
            for key, lag in _lags(operations, frame).items()
            if lag.node not in (but, *spared)
        }
        names = _unhealthy(frame, but, *spared) or frame.names.join(frame.late_brokers(), ", ")
        # A node that has just started may not know its lag yet.
        names = names or frame.names.join(
            [
                part.node
                for part in frame.nodes
                if part.node not in (but, *spared) and _is_new(part)
            ],
            ", ",
        )
        trailing = {
            key
            for key, lag in lags.items()
            if names or trailing is None or key in trailing or not lag.can_lead
        }
        if not (names or trailing):
            return
        lag_ms = max((lag.ms for lag in lags.values()), default=0)
        if lag_ms < _GAIN * worst_ms:
            gained_at = now
            worst_ms = lag_ms
        worst_ms = max(worst_ms, lag_ms)
        if now > min(gained_at + HEALTHY_TIMEOUT_S, began + _CATCH_UP_S_MAX):
            names = names or ", ".join(
                sorted({f"{frame.names(lag.node)} ({lag})" for lag in lags.values()})
            )
            raise UnavailableError(f"not healthy after {now - began:.0f} s: {names}")
        yield from sleep(POLL_S)


def _is_new(part: NodeFrame) -> bool:
    return bool(part.returning and part.snapshot and part.snapshot.uptime_ns < _NEW_NS)


def _lags(operations: Operations, frame: ClusterFrame) -> dict[tuple[int, int], LagSnapshot]:
    """Return who has not caught up, by group and node. A frame lacks the groups of logs."""
    rows = (
        row
        for part in frame.nodes
        if part.fresh
        for row in operations.observer.groups_of(part.node)
    )
    return {
        (row.group, lag.node): lag for row in rows for lag in row.lags or () if not lag.is_caught_up
    }


def check_roll(frame: ClusterFrame, nodes: Collection[int]) -> list[str]:
    """Raise `UnavailableError` if a node is down that the restart would not start. Return warnings."""
    down = [part.node for part in frame.nodes if part.process.state is not ProcessState.RUNNING]
    if names := frame.names.join(
        [node for node in down if node not in (*nodes, *frame.learners())], ", "
    ):
        raise UnavailableError(
            f"a rolling restart needs all nodes healthy; first start or heal {names}"
        )
    if (
        frame.kind.runs_raft
        and len(voters := frame.voters()) == frame.quorum()
        and {*voters} & {*nodes}
    ):
        return ["writes waited during each restart, because the quorum needs every voter"]
    return []


def restart_reasons(old: ClusterSpec, new: ClusterSpec) -> list[str]:
    """Name the differences that a running node cannot take over."""
    fixed = fixed_changes(old.wal, new.wal) + (["engine"] if old.engine != new.engine else [])
    return fixed + ([KNOBS["power_loss"].label] if old.power_loss != new.power_loss else [])


def check_restart(frame: ClusterFrame, fixed: list[str], *, is_confirmed: bool) -> None:
    """Raise `CommandError` unless a rolling restart is confirmed and possible."""
    if not is_confirmed and fixed != ["engine"]:
        raise UsageError(
            f"a running log cannot change {', '.join(fixed)}; to restart the nodes one by one, add --restart"
            " (in Python: restart=True)"
        )
    absent = [
        part.node
        for part in frame.nodes
        if part.node in frame.learners() and not part.process.state.alive
    ]
    spared = [] if "engine" in fixed else absent
    running = [part.node for part in frame.nodes if part.process.state is ProcessState.RUNNING]
    # If the leader has just died, the others need only time.
    if names := _unhealthy(frame, *spared, *running) or _unhealthy(frame, *spared):
        raise UnavailableError(
            f"a rolling restart needs all nodes healthy; first start or heal {names}"
        )


def _needs_repair(frame: ClusterFrame) -> bool:
    """Tell whether a node is down or frozen, or a link is cut."""
    is_down = any(part.process.state is not ProcessState.RUNNING for part in frame.nodes)
    return is_down or any(fault.sign == "CUT" for fault in frame.faults)


def _unhealthy(frame: ClusterFrame, *but: int) -> str:
    is_judged = has_roles(frame) or frame.kind.is_polled
    healthy = frame.healthy() if is_judged else [part.node for part in frame.nodes if part.fresh]
    lags = {
        part.node: lag_text(frame, part.node)
        for part in frame.nodes
        if part.node not in (*healthy, *but)
    }
    return ", ".join(frame.names(node) + (f" ({lag})" if lag else "") for node, lag in lags.items())


def is_recovering(frame: ClusterFrame) -> bool:
    """Tell whether some nodes are unhealthy, and need only time."""
    return bool(_unhealthy(frame)) and not _needs_repair(frame)
