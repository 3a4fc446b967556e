"""What `LocalCluster.explore` and `service` take and return. `cluster.testing` does the work."""

from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from types import TracebackType


@dataclass(frozen=True, slots=True)
class BlockSettings:
    """The arguments of one call of `LocalCluster.explore`."""

    without: Collection[str]
    time_limit_s: float
    keep_going: bool = False
    variable: str = ""
    """The name of the variable that holds the cluster in the user's test."""


type Explorer = Callable[[BlockSettings], AbstractContextManager[None]]
type ServiceStarter = Callable[[Sequence[str], int], AbstractContextManager[None]]
"""Takes the words of a command, and the number of its copies."""


class ExploredBlock:
    """Makes the context manager of `LocalCluster.explore` or `service` usable with both `with` and `async with`.

    Entering and leaving it block, so `async with` does both in a thread, and the event loop keeps running.
    """

    def __init__(self, block: AbstractContextManager[None]) -> None:
        self._block = block

    def __enter__(self) -> None:
        __tracebackhide__ = True  # pytest leaves this frame out of its tracebacks
        self._block.__enter__()

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        __tracebackhide__ = True  # pytest leaves this frame out of its tracebacks
        self._block.__exit__(kind, error, traceback)

    async def __aenter__(self) -> None:
        import asyncio  # imported late, so that short commands start faster

        await asyncio.to_thread(self.__enter__)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        import asyncio

        await asyncio.to_thread(self.__exit__, kind, error, traceback)
