"""A base class for objects that a `with` block closes, and what happens if nobody closes one.

Python exits in three steps. It waits for all threads that are not daemons, runs the `atexit` functions, and stops
the daemons, such as those of the clients. Only then does it run `__del__` methods and close unfinished generators.
So once `sys.is_finalizing()`, nothing may start a thread, wait for one, or take a lock that one may have held.
"""

import sys
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Self

if TYPE_CHECKING:
    import zmq

EXITING: Final = "Python is exiting, and has stopped the client's thread"


class Closing(ABC):
    """Lets a class with a `close` method be used in a `with` block."""

    __slots__ = ()

    @abstractmethod
    def close(self) -> None:
        """Release everything. A second call does nothing."""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()


async def off_loop[T](close: Callable[..., T], *arguments: object) -> T:
    """Run a function that blocks on a thread. While Python exits there are no new threads, so block the loop."""
    if not sys.is_finalizing() and threading.main_thread().is_alive():
        import asyncio

        return await asyncio.to_thread(close, *arguments)
    return close(*arguments)


def close_before_exit(owner: Closing) -> None:
    """Close an object of the main thread, if it is still open, before Python waits for the threads of its pools.

    An `atexit` function would come too late. This is the hook that `concurrent.futures` uses; later ones run first.
    """
    if threading.current_thread() is not threading.main_thread():
        return  # its thread may go on after the main thread

    def close(found: weakref.ref[Closing]) -> None:
        if (still := found()) is not None:
            still.close()

    threading._register_atexit(close, weakref.ref(owner))  # type: ignore[attr-defined]  # no public hook is so early


def close_if_forgotten(
    owner: object, context: zmq.Context[Any], sockets: Collection[zmq.Socket[bytes]]
) -> None:
    """Close the sockets and then their context when `owner` is collected.

    In a reference cycle, pyzmq would end the context first, and wait for its sockets forever.
    """

    def close() -> None:
        for socket in sockets:
            socket.close()
        context.term()

    weakref.finalize(owner, close).atexit = False  # a daemon thread may still use them
