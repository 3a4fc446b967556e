"""Keeps lifelines and locks out of forked children, such as the workers of a user's process pool.

The kernel ends a pipe or a `flock` only when the last copy of its descriptor closes, and close-on-exec does not
act on a plain fork. So a forked child gets /dev/null in place of each withheld descriptor. The number stays valid,
so the child can still close it. A fork by C code that bypasses Python's fork hooks keeps its copies.
"""

import contextlib
import functools
import os
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final, override

POSTPONED: Final = threading.RLock()
"""A fork in another thread waits for this lock. Hold it from creating a descriptor until it is withheld."""
_withheld: Final[set[int]] = set()


def withhold(descriptor: int) -> int:
    """Keep a descriptor from forked children until `close` or `forget`, and return it."""
    _withheld.add(descriptor)
    return descriptor


def forget(descriptor: int) -> None:
    """End `withhold` for a descriptor that its file object is about to close."""
    _withheld.discard(descriptor)


def close(descriptor: int) -> None:
    """Close a withheld descriptor."""
    with POSTPONED:
        forget(descriptor)
        os.close(descriptor)


def open_withheld(path: os.PathLike[str], flags: int = os.O_RDONLY) -> int:
    """Open a file or directory in order to lock it. The caller calls `close`. Raises OSError."""
    with POSTPONED:
        return withhold(os.open(path, flags, 0o600))


@contextlib.contextmanager
def opened(path: os.PathLike[str]) -> Iterator[int]:
    """Open a file or directory for the duration of a block, with a descriptor that forked children do not inherit."""
    descriptor = open_withheld(path)
    try:
        yield descriptor
    finally:
        close(descriptor)


class _ParentsBlock[T](contextlib.AbstractContextManager[T]):
    """Wraps a context manager, so that only the process that created it runs its clean-up."""

    def __init__(self, block: contextlib.AbstractContextManager[T]) -> None:
        self._block = block
        self._pid = os.getpid()

    @override
    def __enter__(self) -> T:
        __tracebackhide__ = True
        return self._block.__enter__()

    @override
    def __exit__(self, *error: Any) -> bool | None:
        """Run the wrapped clean-up in the process that created the block. In a forked child, skip it."""
        __tracebackhide__ = True
        if os.getpid() == self._pid:
            return self._block.__exit__(*error)
        import ctypes

        # Leak the block: Python would run the clean-up of a generator when it frees it.
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._block))
        return None


def ended_by_parent[**P, T](
    function: Callable[P, contextlib.AbstractContextManager[T]],
) -> Callable[P, contextlib.AbstractContextManager[T]]:
    """Decorate a context manager, so that a forked child leaves its block without the parent's clean-up."""

    @functools.wraps(function)
    def block(*arguments: P.args, **keywords: P.kwargs) -> contextlib.AbstractContextManager[T]:
        return _ParentsBlock(function(*arguments, **keywords))

    return block


def _drop_in_child() -> None:
    """In a forked child, replace every withheld descriptor by /dev/null."""
    # The parent took this lock just before the fork, and the child has inherited it.
    POSTPONED.release()
    if _withheld:
        spare = _withheld.pop()
        os.close(spare)  # so the next line succeeds even if no descriptor was free
        null = os.open(os.devnull, os.O_RDWR)
        numbers = {spare, *_withheld}
        _withheld.clear()
        # /dev/null may itself have got one of the withheld numbers. Then it is already in place, and must stay open.
        for number in numbers - {null}:
            os.dup2(null, number, inheritable=False)
        if null not in numbers:
            os.close(null)


os.register_at_fork(
    before=POSTPONED.acquire, after_in_parent=POSTPONED.release, after_in_child=_drop_in_child
)
