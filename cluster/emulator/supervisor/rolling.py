"""The steps of a rolling restart: when one is needed, when it may begin, and which node may stop.

A *frame* is the status of the whole cluster, and each `part` of it is that of one node. A node is *healthy* if it
follows the leader, can store entries and is not far behind. Its *lag* is the time that it needs to catch up. A *roll*
is a rolling restart, and `by` names the scenario step that caused it, for the events.
"""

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
"""After this uptime only the lag counts, because a node that trails steadily never finishes its catch-up."""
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
        """Answer a client that polls its rolling restart: return the progress, and note a request to stop."""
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
        """Yield a new progress record. While the block runs, the client with the pid `caller` can poll it (`follow`).

        A `caller` of 0 means that no client polls. If the caller already has a record, it keeps seeing that one.
        """
        progress = RollProgress()
        if caller:
            self._progress.setdefault(caller, progress)
        try:
            yield progress
        finally:
            if self._progress.get(caller) is progress:
                del self._progress[caller]


def restart_again(dispatcher: Dispatcher, nodes: Collection[int], by: str) -> Operation:
    """Restart nodes one by one, to undo a failed rolling restart: first those that are down, then unhealthy ones.

    Return the nodes that were not restarted, because other nodes are unhealthy.
    """
    operations = dispatcher.operations
    processes = dispatcher.operations.processes
    healthy = (yield from operations.fresh_frame()).healthy()
    remaining = sorted(
        processes.keys() & nodes, key=lambda node: (processes[node].alive, node in healthy, node)
    )
    while remaining and (yield from _may_restart(operations, remaining[0])):
        with contextlib.suppress(CommandError):  # the node's own event has the cause
            yield from restart(dispatcher, remaining.pop(0), by)
    return sorted(remaining)


def _may_restart(operations: Operations, node: int) -> Operation[bool]:
    """Tell whether restarting a node is safe: it is down already, or all other nodes are healthy.

    If all others run, give them time to become healthy.
    """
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
    """Restart one node. `turn` is its place in a rolling restart, such as "2 of 5"."""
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

    `before` is called with each node before it stops. Raises `CommandError`, which names the remaining nodes, if a
    step fails or the user sets `progress.shall_stop`.
    """
    remaining = set(nodes)
    done: list[int] = []
    progress = progress or RollProgress()
    operations = dispatcher.operations
    names = operations.spec.names
    processes = operations.processes
    # Learners do not vote, so we do not wait for those that are not restarted.
    spared = set((yield from operations.fresh_frame()).learners()) - remaining
    try:
        while (remaining := remaining & processes.keys()) and not progress.shall_stop:
            leaders = (yield from operations.fresh_frame()).leaders()
            down = {
                candidate
                for candidate in remaining
                if candidate in processes and processes[candidate].state is not ProcessState.RUNNING
            }
            node = min(
                remaining,
                key=lambda candidate: (candidate not in down, candidate in leaders, candidate),
            )
            total = len(done) + len(remaining)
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
            remaining.remove(node)
            done.append(node)
        if not remaining:
            progress.step = "waiting until all nodes have caught up"
            yield from until_healthy(operations, spared=spared)
    except CommandError as error:
        rest = f"; not restarted: {names.join(sorted(remaining), ', ')}" if remaining else ""
        raise CommandError(error.exit_code, f"{error}{rest}") from None
    if remaining:
        when = f"after {', '.join(map(names, done))}" if done else "before the first node"
        raise OperationFailedError(
            f"the rolling restart has stopped {when}; to complete it: raftdeck node restart"
            f" {names.join(sorted(remaining))} --rolling -c {operations.spec.name}"
        )
    return [f"restarted one by one: {', '.join(map(names, done))}"]


def until_healthy(
    operations: Operations, but: int = 0, spared: Collection[int] = ()
) -> Operation[None]:
    """Wait until all nodes except `but` and `spared` are healthy and have caught up in every group.

    Raises `UnavailableError` if the lag has not shrunk for `HEALTHY_TIMEOUT_S`, or after `_CATCH_UP_S_MAX` in all.
    """
    began = last_progress_at = time.monotonic()
    trailing: set[tuple[int, int]] | None = None
    """The (group, node) pairs that have not caught up yet; None before the first poll."""
    reference_lag_ms = 0
    while True:
        frame = yield from operations.fresh_frame()
        now = time.monotonic()
        lags = {
            key: lag
            for key, lag in _lags(operations, frame).items()
            if lag.node not in (but, *spared)
        }
        unready_names = _unhealthy(frame, but, *spared) or frame.names.join(
            frame.late_brokers(), ", "
        )
        # A node that has just started may not know its lag yet.
        unready_names = unready_names or frame.names.join(
            [
                part.node
                for part in frame.nodes
                if part.node not in (but, *spared) and _is_new(part)
            ],
            ", ",
        )
        # Under load, the nodes are never all caught up at the same moment. So once all are healthy, a pair that has
        # caught up counts again only if it lags too much to lead.
        trailing = {
            key
            for key, lag in lags.items()
            if unready_names or trailing is None or key in trailing or not lag.can_lead
        }
        if not (unready_names or trailing):
            return
        lag_ms = max((lag.ms for lag in lags.values()), default=0)
        # A clear fall of the lag is progress, and restarts the timeout.
        if lag_ms < _GAIN * reference_lag_ms:
            last_progress_at = now
            reference_lag_ms = lag_ms
        reference_lag_ms = max(reference_lag_ms, lag_ms)
        if now > min(last_progress_at + HEALTHY_TIMEOUT_S, began + _CATCH_UP_S_MAX):
            unready_names = unready_names or ", ".join(
                sorted({f"{frame.names(lag.node)} ({lag})" for lag in lags.values()})
            )
            raise UnavailableError(f"not healthy after {now - began:.0f} s: {unready_names}")
        yield from sleep(POLL_S)


def _is_new(part: NodeFrame) -> bool:
    """Tell whether a node has started within `_NEW_NS`, and is still catching up."""
    return bool(part.returning and part.snapshot and part.snapshot.uptime_ns < _NEW_NS)


def _lags(operations: Operations, frame: ClusterFrame) -> dict[tuple[int, int], LagSnapshot]:
    """Return the lag of each node that has not caught up, by group and node.

    The groups come from the observer, because a frame leaves out those of the distributed logs.
    """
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
    """Check that a rolling restart of `nodes` can begin, and return warnings for the user.

    Raises `UnavailableError` if a voter outside `nodes` is down or frozen.
    """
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
    """Name the changed settings that a running node cannot apply, so that it must restart."""
    fixed = fixed_changes(old.wal, new.wal) + (["engine"] if old.engine != new.engine else [])
    return fixed + ([KNOBS["power_loss"].label] if old.power_loss != new.power_loss else [])


def check_restart(frame: ClusterFrame, fixed: list[str], *, is_confirmed: bool) -> None:
    """Raise `CommandError` unless a rolling restart is confirmed and the nodes are healthy.

    `fixed` names the settings that need the restart. A change of the engine alone needs no confirmation.
    """
    if not is_confirmed and fixed != ["engine"]:
        raise UsageError(
            f"a running log cannot change {', '.join(fixed)}; to restart the nodes one by one, add --restart"
            " (in Python: restart=True)"
        )
    down_learners = [
        part.node
        for part in frame.nodes
        if part.node in frame.learners() and not part.process.state.alive
    ]
    # A learner may stay down, except for a new engine: that change is complete only when every node runs it.
    spared = [] if "engine" in fixed else down_learners
    running = [part.node for part in frame.nodes if part.process.state is ProcessState.RUNNING]
    # Name the nodes that do not run, if any. After the death of a leader, the others are unhealthy only for a moment.
    if names := _unhealthy(frame, *spared, *running) or _unhealthy(frame, *spared):
        raise UnavailableError(
            f"a rolling restart needs all nodes healthy; first start or heal {names}"
        )


def _needs_repair(frame: ClusterFrame) -> bool:
    """Tell whether a node is down or frozen, or a link is cut."""
    is_down = any(part.process.state is not ProcessState.RUNNING for part in frame.nodes)
    return is_down or any(fault.sign == "CUT" for fault in frame.faults)


def _unhealthy(frame: ClusterFrame, *but: int) -> str:
    """Return the names of the unhealthy nodes except `but`, each with its lag, as one text; "" if there are none."""
    reports_health = has_roles(frame) or frame.kind.is_polled
    # A node that reports neither a role nor its readiness counts as healthy while it answers.
    healthy = (
        frame.healthy() if reports_health else [part.node for part in frame.nodes if part.fresh]
    )
    lags = {
        part.node: lag_text(frame, part.node)
        for part in frame.nodes
        if part.node not in (*healthy, *but)
    }
    return ", ".join(frame.names(node) + (f" ({lag})" if lag else "") for node, lag in lags.items())


def is_recovering(frame: ClusterFrame) -> bool:
    """Tell whether some nodes are unhealthy, but should recover by themselves: all run, and no link is cut."""
    return bool(_unhealthy(frame)) and not _needs_repair(frame)
