"""Makes the end of a run one step: it is stored whole, and only then told."""

import contextlib
import signal
from collections.abc import Callable, Iterator
from typing import Final

_ENDING: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGALRM)


class Recorder:
    """For the main thread."""

    def __init__(self, save: Callable[[], None], tell: Callable[[str], None]) -> None:
        self._save, self._tell = save, tell
        self._held: list[str] | None = None

    def tell(self, line: str) -> None:
        """Show a line of progress, at the latest when its step is stored."""
        if self._held is None:
            self._tell(line)
        else:
            self._held.append(line)

    @contextlib.contextmanager
    def step(self) -> Iterator[None]:
        """Store the state after a short block. Ctrl-C and the time limit wait for that."""
        came: list[int] = []
        before = {x: signal.signal(x, lambda number, _: came.append(number)) for x in _ENDING}
        self._held = lines = list[str]()
        try:
            yield
            self._save()
        finally:
            self._held = None
            for number, handler in before.items():
                signal.signal(number, handler)
            for line in lines:
                self._tell(line)
        for one in came:
            signal.raise_signal(one)
