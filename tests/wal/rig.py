"""A log with a policy, on a disk in memory and a clock that the test sets."""

from tests.wal.stepped import open_stepped
from tests.wal.support import DIRECTORY, SMALL, batch, spans, uids
from wal import AppendHandle, SyncPolicy, recover
from wal.faults.memory_disk import MemoryDisk
from wal.policy import policy_of_text


def policy(text: str) -> SyncPolicy:
    return policy_of_text(text, SMALL)


class Rig:
    """A log whose jobs are performed when a test says so, at a time that the test sets."""

    def __init__(self, text: str, fs: MemoryDisk | None = None) -> None:
        self.fs = fs or MemoryDisk()
        self.now_ns = 0
        self.done: list[str] = []
        self.log, self.found, self.driver = open_stepped(
            self.fs, policy(text), draw_uid=uids(), clock=lambda: self.now_ns
        )
        self.committer = self.driver.runner.committer
        self.driver.drain()
        self.next_index = 1 + max((last for _, _, last in spans(self.found)), default=0)
        self.fs.before = lambda operation, path: self.done.append(operation)

    def append(self, records: int = 1, size: int = 100) -> list[AppendHandle]:
        """Append so many batches, one by one."""
        handles = []
        for _ in range(records):
            handles.append(self.log.append([batch(self.next_index, size=size)], context="c"))
            self.next_index += 1
        return handles

    def pump(self) -> int:
        """Perform what is due at this moment; return how many jobs that were."""
        jobs = 0
        while (job := self.committer.next_job(self.now_ns)) is not None:
            self.driver.runner.finish(job, self.driver.runner.perform(job))
            jobs += 1
        return jobs

    def calls(self) -> list[str]:
        """Return what was done to the disk since the last call."""
        calls, self.done[:] = list(self.done), []
        return calls

    def reopened(self) -> list[tuple[int, int, int]]:
        """Return what another process finds."""
        self.fs.kill()
        return spans(recover(self.fs, DIRECTORY))
