"""Runs verbs on a running cluster, one at a time, in a thread.

The thread ends with the process. So a supervisor that no longer answers does not keep the dashboard open.

A verb belongs to the supervisor that runs when it is submitted. If the cluster is restarted while the verb
waits in the queue, the verb is refused.

A verb is an `Action` of the fault table, such as kill or net-isolate.
"""

import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

from cluster.common.exits import NoClusterError
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.faults.table import Action
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.knobs.table import KNOBS, Changes
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.supervisor.control import RESTARTED, supervisor_of
from cluster.testing.chaos.scenario.commands import parse_fault
from dashboard.screen.writer import LiveWriter

CLOSE_S: Final = 1.0
"""How long a running verb may delay the end of the dashboard."""


class LiveRunner:
    """Runs verbs on a running cluster. Implements `dashboard.screen.undo.Runner`."""

    def __init__(self, run_dir: Path, on_change: Callable[[], object] = lambda: None) -> None:
        """Start the thread, which connects at the first verb. `on_change` is called before each change or write."""
        self.writer = LiveWriter(run_dir, on_change)
        self._on_change = on_change
        self._run_dir = run_dir
        self._cluster: LocalCluster | None = None
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        """The calls that wait for the thread. None ends the thread."""
        self._thread = threading.Thread(target=self._work, name="runner", daemon=True)
        self._thread.start()

    def submit(self, action: Action, selector: str) -> Future[ActionResult]:
        """Begin a verb. Options may follow the selector. The future's error is a `CommandError`."""

        def act(cluster: LocalCluster) -> ActionResult:
            command = parse_fault(f"{action.command} {selector}")
            return cluster.act(action.name, command.selector, seed=None, **command.options)

        # These verbs can wait long for the cluster, so they must not block the queue.
        is_long = (
            action.name in ("remove", "replace", "promote", "lead", DECLARED)
            or "--rolling" in selector
        )
        return self._in_own_thread(act) if is_long else self._queue_change(act)

    def end_fault(self, number: int) -> Future[str]:
        """End the fault with this number. The result is a text with the evidence of its effect."""
        return self._queue_change(lambda cluster: cluster.end_fault(number))

    def add_nodes(self, count: int, *, learner: bool = False, region: str = "") -> Future[str]:
        """Add nodes. The result names them."""

        def add(cluster: LocalCluster) -> str:
            added = cluster.add_nodes(count, learner=learner, region=region)
            return f"add: {cluster.spec.names.join(added, ', ')} running"

        return self._in_own_thread(add)

    def tune(self, changes: Changes) -> Future[Knobs]:
        """Change settings (knobs) of the cluster. The user has already confirmed unsafe values and restarts."""
        options: dict[str, Any] = {
            **changes,
            "unsafe": any(KNOBS[name].warning(value) for name, value in changes.items()),
            "restart": any(KNOBS[name].needs_restart for name in changes),
        }
        # Only changes of the load are quick. Others wait for the nodes, which may need a later verb to recover.
        run = (
            self._queue_change
            if all(KNOBS[name].part == "load" for name in changes)
            else self._in_own_thread
        )
        return run(lambda cluster: cluster.tune(**options))

    def call(self, what: Callable[[LocalCluster], str]) -> Future[str]:
        """Run a function in a thread of its own. The result is a notice for the user."""
        return self._in_own_thread(what)

    def mark(self, text: str) -> Future[Event]:
        """Add a note to the events and the recording."""
        return self._enqueue(lambda cluster: cluster.mark(text))

    def close(self) -> None:
        """Disconnect. Faults and the load belong to the cluster, and go on."""
        self._queue.put(None)
        self.writer.close()
        self._thread.join(CLOSE_S)

    def _queue_change[Value](self, what: Callable[[LocalCluster], Value]) -> Future[Value]:
        """Announce a change of the cluster with `on_change`, and queue it."""
        self._on_change()
        return self._enqueue(what)

    def _enqueue[Value](self, what: Callable[[LocalCluster], Value]) -> Future[Value]:
        """Queue a call for the runner's thread, which makes one at a time on a shared connection."""
        future: Future[Value] = Future()
        supervisor = supervisor_of(self._run_dir)

        def work() -> None:
            try:
                self._require_same_supervisor(supervisor)
                future.set_result(what(self._connected(supervisor)))
            except Exception as error:  # the caller gets every error
                future.set_exception(error)

        self._queue.put(work)
        return future

    def _in_own_thread[Value](self, what: Callable[[LocalCluster], Value]) -> Future[Value]:
        """Run a slow change in a thread of its own, once the queue reaches it.

        It may wait for a quorum that only a later verb restores, so it must not block the queue.
        """
        self._on_change()
        future: Future[Value] = Future()
        supervisor = supervisor_of(self._run_dir)

        def work() -> None:
            try:
                self._require_same_supervisor(supervisor)
                with contextlib.closing(LocalCluster(self._run_dir)) as cluster:
                    future.set_result(what(cluster))
            except Exception as error:  # the caller gets every error
                future.set_exception(error)

        self._queue.put(threading.Thread(target=work, name="members", daemon=True).start)
        return future

    def _require_same_supervisor(self, supervisor: int) -> None:
        """Raise `NoClusterError` if another supervisor has replaced the one with the pid `supervisor`."""
        # 0 means that no supervisor is known, which is no sign of a restart.
        if supervisor_of(self._run_dir) not in (0, supervisor):
            raise NoClusterError(RESTARTED)

    def _connected(self, supervisor: int) -> LocalCluster:
        """Return the shared connection. Reconnect if it is not to the supervisor with this pid (0 accepts any)."""
        if self._cluster is not None and supervisor not in (0, self._cluster.supervisor_pid):
            self._cluster.close()  # its specification is that of an earlier cluster
            self._cluster = None
        if self._cluster is None:
            self._cluster = LocalCluster(self._run_dir)
        return self._cluster

    def _work(self) -> None:
        """Run the queued calls until `close`, and then disconnect."""
        while (work := self._queue.get()) is not None:
            work()
        if self._cluster is not None:
            self._cluster.close()
