"""Shows the progress of a long change to a cluster, such as adding a node or a rolling restart (a "roll").

The supervisor carries out the change. The request blocks in a background thread, so that the main thread is free to
follow the change (to poll its progress) and to react to Ctrl-C.
"""

import contextlib
import os
import signal
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Final

from cluster.common.exits import CommandError
from cluster.emulator.local import STEP_VARIABLE, LocalCluster
from cluster.emulator.supervisor.control import Control
from cluster.emulator.supervisor.protocol import FollowRoll

LOOK_S: Final = 0.25
_CONTINUES: Final = (
    "the supervisor completes the restarts; only stopping the cluster ends them: raftdeck down"
)


def follow[T](
    cluster: LocalCluster,
    change: Callable[[LocalCluster], T],
    look: Callable[[], object],
    every_s: float,
) -> T:
    """Run a change and return its result. Meanwhile call `look` every `every_s` seconds, to show the progress.

    Ctrl-C ends only the waiting; the supervisor completes the change.
    """
    result = _begin(cluster, change)
    while not wait([result], every_s).done:
        look()
    return result.result()


def follow_roll[T](
    cluster: LocalCluster,
    change: Callable[[LocalCluster], T],
    show: Callable[[str, float | None], object],
    say: Callable[[str], object],
    *,
    may_stop: bool = True,
) -> T:
    """Run a change that may restart the nodes one by one, show its progress, and return its result.

    With `may_stop`, Ctrl-C stops the restarts after the current node; otherwise the supervisor completes them.
    `show` gets the current step and the fraction that is done. `say` prints the messages after Ctrl-C.
    """

    def ask(*, stop: bool) -> None:
        """Fetch and show the progress. With `stop`, also tell the supervisor to restart no further node."""
        roll = control.request(FollowRoll(os.getpid(), stop=stop))
        if roll.step:
            show(roll.step, None if stop else roll.share)

    def until_ended(*, stop: bool) -> None:
        """Poll the supervisor until the change has ended."""
        while not wait([result], LOOK_S).done:
            with contextlib.suppress(CommandError):  # errors are reported through `result`
                ask(stop=stop)

    with Control(cluster.run_dir) as control:
        result = _begin(cluster, change)
        try:
            until_ended(stop=False)
        except KeyboardInterrupt as interrupt:
            # SIGTERM arrives as a KeyboardInterrupt too. A script that sends it expects a prompt exit.
            if not may_stop or interrupt.args == (signal.SIGTERM,):
                say(_CONTINUES)
                raise
            ask(stop=True)
            say(
                "stopping after the present step; if you press Ctrl-C again, the supervisor completes it alone"
            )
            # Repeat the stop: the first one may have reached the supervisor before the change did.
            until_ended(stop=True)
            say(str(result.exception() or "the change is complete"))
            raise
    return result.result()


def _begin[T](cluster: LocalCluster, change: Callable[[LocalCluster], T]) -> Future[T]:
    """Start the change in a background thread, and return the future of its result.

    The thread attaches to the cluster again, because a connection belongs to one thread. It is a daemon thread,
    because the thread of an executor would delay the exit after Ctrl-C.
    """
    result: Future[T] = Future()

    def run() -> None:
        """Run the change. If a lesson started this command, record the lesson's step as the cause."""
        try:
            with (
                type(cluster).attach(str(cluster.spec.data_dir)) as attached,
                attached.as_step(os.environ.get(STEP_VARIABLE, "")),
            ):
                value = change(attached)
            result.set_result(value)
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return result
