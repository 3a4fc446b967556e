"""Holds file operations until a test lets them pass."""

import threading

from wal.faults.memory_disk import MemoryDisk

PATIENCE_S = 60


class Gate(MemoryDisk):
    """A disk whose syncs wait until they are let through, one by one."""

    def __init__(self) -> None:
        super().__init__()
        self.open_wide = threading.Event()
        self.open_wide.set()
        self.waiting = threading.Semaphore(0)
        self.passes = threading.Semaphore(0)
        self.before = self._wait

    def close_gate(self) -> None:
        self.open_wide.clear()

    def open_gate(self) -> None:
        self.open_wide.set()
        self.passes.release()

    def let_one_pass(self) -> None:
        self.passes.release()

    def await_one(self) -> None:
        """Wait until a sync stands at the gate."""
        assert self.waiting.acquire(timeout=PATIENCE_S)

    def _wait(self, operation: str, path: str) -> None:
        if operation == "datasync" and not self.open_wide.is_set():
            self.waiting.release()
            assert self.passes.acquire(timeout=PATIENCE_S)
