"""Keeps the file up to date from which the gateways and the supervisor learn the copies of a service."""

import contextlib
import itertools
import threading
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from cluster.common.files.copies import CopyTable, Entry, Incarnation, ServiceFiles


class CopyTableWriter:
    """For any thread."""

    def __init__(self, files: ServiceFiles | None) -> None:
        """Without `files`, nobody learns of the copies."""
        self._files = files
        self._entries: dict[int, Entry] = {}
        self._serials = itertools.count(1)
        self._skips_waits = False
        self._is_reserved = False
        self._lock = threading.Lock()

    @contextlib.contextmanager
    def exploring(self, *, expects_service: bool) -> Iterator[None]:
        """Cover the block of `explore`. If it `expects_service`, faults spare the test before and after that too."""
        with self._changing():
            self._skips_waits = True
            self._is_reserved = expects_service
        try:
            yield
        finally:
            with self._changing():
                self._skips_waits = self._is_reserved = False

    def begin_incarnation(self, copy: int, keeper: int) -> Incarnation:
        """Enter the next incarnation of a copy. Call it before that has a process."""
        with self._changing():
            incarnation = Incarnation(copy, next(self._serials))
            self._entries[copy] = Entry(incarnation, keeper)
        return incarnation

    def end_incarnation(self, copy: int) -> None:
        """Note that no process of a copy is left."""
        with self._changing():
            self._entries[copy] = replace(self._entries[copy], is_running=False)

    def spare(self, copies: Collection[int], *, is_spared: bool = True) -> None:
        """Keep all further faults from these copies, or no longer."""
        with self._changing():
            for copy in self._entries.keys() & copies:
                self._entries[copy] = replace(self._entries[copy], is_leaving=is_spared)

    def remove(self, copies: Collection[int]) -> None:
        """Forget the copies of a service that has ended."""
        with self._changing():
            for copy in copies:
                self._entries.pop(copy, None)

    @contextlib.contextmanager
    def _changing(self) -> Iterator[None]:
        with self._lock:
            yield
            if self._files is None:
                return
            with contextlib.suppress(FileNotFoundError):  # the cluster has ended
                if self._entries or self._is_reserved:
                    self._files.publish(CopyTable(tuple(self._entries.values()), self._skips_waits))
                else:
                    self._files.remove()
