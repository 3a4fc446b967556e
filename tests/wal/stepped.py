"""A log whose jobs a test runs one by one."""

from __future__ import annotations

from tests.wal.support import (
    DIRECTORY,
    IDENTITY,
    SMALL,
    StepDriver,
)
from wal import (
    JobRunner,
    Log,
    OpenOptions,
    SyncPolicy,
)
from wal.driver import OnComplete
from wal.faults.memory_disk import MemoryDisk


def step_log(fs: MemoryDisk, policy: SyncPolicy = SMALL) -> tuple[Log, StepDriver]:
    drivers: list[StepDriver] = []

    def make_driver(runner: JobRunner, on_complete: OnComplete) -> StepDriver:
        drivers.append(StepDriver(runner, on_complete))
        return drivers[0]

    log, _ = Log.open(fs, DIRECTORY, IDENTITY, OpenOptions(policy, make_driver))
    while drivers[0].pump():
        pass
    return log, drivers[0]
