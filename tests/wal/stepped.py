"""A log whose jobs a test runs one by one."""

from tests.wal.support import DIRECTORY, IDENTITY, SMALL, StepDriver
from wal import JobRunner, Log, LogIdentity, OpenOptions, Recovered, SyncPolicy
from wal.driver import OnComplete
from wal.faults.memory_disk import MemoryDisk


def open_stepped(
    fs: MemoryDisk, policy: SyncPolicy, identity: LogIdentity = IDENTITY, **options
) -> tuple[Log, Recovered, StepDriver]:
    """Open a log, and perform none of its jobs. `options` go to `OpenOptions`."""
    drivers: list[StepDriver] = []

    def make_driver(runner: JobRunner, on_complete: OnComplete) -> StepDriver:
        drivers.append(StepDriver(runner, on_complete))
        return drivers[-1]

    log, found = Log.open(fs, DIRECTORY, identity, OpenOptions(policy, make_driver, **options))
    return log, found, drivers[-1]


def step_log(fs: MemoryDisk, policy: SyncPolicy = SMALL, **options) -> tuple[Log, StepDriver]:
    log, _, driver = open_stepped(fs, policy, **options)
    driver.drain()
    return log, driver
