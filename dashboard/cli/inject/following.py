"""The client side of a long change: it runs in a thread, so that the caller can follow it and stop it."""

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
    """Run a change, and call `look` at intervals until it has ended. It goes on after Ctrl-C."""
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
    """Run a change that may restart the nodes one by one. If it `may_stop`, Ctrl-C stops it after the present node.

    `show` gets each step and the share that is done, and `say` the lines for the user after Ctrl-C.
    """

    def ask(*, stop: bool) -> None:
        found = control.request(FollowRoll(os.getpid(), stop=stop))
        if found.step:
            show(found.step, None if stop else found.share)

    def until_ended(*, stop: bool) -> None:
        while not wait([result], LOOK_S).done:
            with contextlib.suppress(CommandError):  # the change gets its own error
                ask(stop=stop)

    with Control(cluster.run_dir) as control:
        result = _begin(cluster, change)
        try:
            until_ended(stop=False)
        except KeyboardInterrupt as interrupt:
            if not may_stop or interrupt.args == (signal.SIGTERM,):  # a script does not wait
                say(_CONTINUES)
                raise
            ask(stop=True)
            say(
                "stopping after the present step; if you press Ctrl-C again, the supervisor completes it alone"
            )
            until_ended(stop=True)  # the first stop may have overtaken the change's request
            say(str(result.exception() or "the change is complete"))
            raise
    return result.result()


def _begin[T](cluster: LocalCluster, change: Callable[[LocalCluster], T]) -> Future[T]:
    """A connection belongs to one thread, so the change gets its own. An executor's thread would delay the exit."""
    result: Future[T] = Future()

    def run() -> None:
        try:
            with (
                type(cluster).attach(str(cluster.spec.data_dir)) as own,
                own.as_step(os.environ.get(STEP_VARIABLE, "")),
            ):
                done = change(own)
            result.set_result(done)
        except BaseException as error:
            result.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return result
