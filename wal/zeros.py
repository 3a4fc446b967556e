"""Counts the zeros with which this process prepares files, so that metrics can show them apart from data."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final


class ZeroCounter:
    """Counts written zeros, on any thread.

    A write counts before it begins. So a reader who subtracts `total` from the kernel's count of written bytes never
    takes zeros for data.
    """

    def __init__(self) -> None:
        self._by_thread: dict[int, int] = {}
        """Each thread changes only its own item, so no lock is needed."""

    @contextmanager
    def writing(self, size: int) -> Iterator[None]:
        """Count `size` zeros that the `with` block writes. If the block fails, take them back."""
        thread = threading.get_ident()
        self._by_thread[thread] = self._by_thread.get(thread, 0) + size
        try:
            yield
        except OSError:
            self._by_thread[thread] -= size
            raise

    @property
    def total(self) -> int:
        """The bytes of all threads."""
        return sum(self._by_thread.copy().values())


ZEROS_WRITTEN: Final = ZeroCounter()
