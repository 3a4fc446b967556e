"""Raises an error in the main thread, wherever a user's test waits. It uses SIGUSR2, because pytest-timeout has SIGALRM."""

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

_LOOK_S: Final = 0.1

type Problem = Callable[[], BaseException | None]
"""Returns the error that is due, if any. It is called in another thread."""


class _Interrupter:
    """There is one, because a process has one handler for each signal. Its users need not nest."""

    def __init__(self) -> None:
        self._users = 0
        self._previous: Any = None
        self._due: dict[Problem, BaseException] = {}

    @contextlib.contextmanager
    def enabled(self) -> Iterator[None]:
        """Handle the signal during a block. Only the main thread can, so in any other this does nothing."""
        if threading.current_thread() is not threading.main_thread():
            yield
            return
        if not self._users:
            self._previous = signal.signal(signal.SIGUSR2, self._raise_due)
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if not self._users:
                signal.signal(signal.SIGUSR2, self._previous)

    @contextlib.contextmanager
    def watching(self, problem: Problem, repeat_s: float) -> Iterator[None]:
        """Raise a problem that arises during a block, while `enabled`. For any thread.

        It is raised again after each `repeat_s`, because the test may catch it, or hang again in its cleanup.
        """
        is_over = threading.Event()
        thread = threading.Thread(
            target=self._watch,
            args=(problem, repeat_s, is_over),
            name="raftdeck-hangs",
            daemon=True,
        )
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()
            self._due.pop(problem, None)

    def _watch(self, problem: Problem, repeat_s: float, is_over: threading.Event) -> None:
        main_thread = threading.main_thread().ident
        assert main_thread is not None
        while not is_over.wait(_LOOK_S):
            if self._users and (error := problem()) is not None:
                self._due[problem] = error
                signal.pthread_kill(main_thread, signal.SIGUSR2)
                is_over.wait(repeat_s)

    def _raise_due(self, *_signal: object) -> None:
        __tracebackhide__ = True
        if self._due:
            _, error = self._due.popitem()
            raise error


INTERRUPTER: Final = _Interrupter()
