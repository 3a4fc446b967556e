"""Starts and ends the services of one test."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, override

from cluster.common.closing import Closing
from cluster.common.exits import UsageError
from cluster.common.files.copies import COPIES_MAX, TERM_GRACE_S, ServiceFiles
from cluster.emulator.local import LocalCluster
from cluster.testing.chaos.play.run import Run
from cluster.testing.service.copy import Copy, Program
from cluster.testing.service.copy_table import CopyTableWriter
from cluster.testing.service.dead_leases import DeadLeases
from cluster.testing.service.service import Pace, Service

_LEAD_S: Final = 0.5
"""A quick copy that starts late still makes its first request so long before the slowest one."""
_HASTY_GRACE_S: Final = 1.0
"""From SIGTERM until SIGKILL, after an error or Ctrl-C."""


@dataclass(slots=True)
class Outline:
    """What the services in a block of `explore` have been like."""

    copies: int = 0
    """The most that ran at once; 0 without a service."""
    idle: list[tuple[float, float]] = field(default_factory=list)
    """The times in which a service ran on, although the test was done with it. Its shutdown follows each."""
    starts_s: dict[int, float] = field(default_factory=dict)
    """When each copy first started."""
    shortcuts: list[str] = field(default_factory=list)
    """A sentence for each lease that was made to expire early."""


class ServiceRunner(Closing):
    """Runs services beside one cluster. For one thread at a time."""

    def __init__(self, cluster: LocalCluster, run: Run) -> None:
        self._run_dir = cluster.run_dir
        self._run = run
        self._files = ServiceFiles(cluster.run_dir)
        # The proxy of a real server does not tell its callers apart.
        self._table = CopyTableWriter(None if cluster.spec.server else self._files)
        self._copies: dict[int, Copy] = {}
        self._pace = Pace()
        self._outline = Outline()

    @contextlib.contextmanager
    def exploring(self, pace: Pace, *, expects_service: bool) -> Iterator[Outline]:
        """Cover the block of `explore`. The outline is complete when that ends."""
        if self._copies:
            raise UsageError(
                "explore must see the service from its start; write: with cluster.explore(), cluster.service(…)"
            )
        self._pace = pace
        self._outline = Outline()
        try:
            with self._table.exploring(expects_service=expects_service):
                yield self._outline
        finally:
            self._pace = Pace()

    @contextlib.contextmanager
    def running(self, program: Program, copies: int) -> Iterator[Service]:
        """Run a service until the block ends."""
        free = [number for number in range(1, COPIES_MAX + 1) if number not in self._copies]
        if not 1 <= copies <= len(free):
            raise UsageError(f"copies: from 1 to {COPIES_MAX} can run at once, not {copies}")
        with contextlib.ExitStack() as opened:
            # With `async with`, another thread enters and leaves the block, so it needs its own connection.
            cluster = opened.enter_context(LocalCluster(self._run_dir))
            leases = None
            if self._pace.hastens_leases and cluster.spec.etcd:
                leases = DeadLeases(
                    self._files, cluster.endpoints(), self._run.now, self._pace.calm_s
                )
                opened.callback(self._tell_of_leases, opened.enter_context(leases))
            service = Service(cluster, self._run, self._table, self._pace, leases)
            opened.callback(self._end, service.copies, _HASTY_GRACE_S)
            for number in self._in_time(free[:copies]):
                self._outline.starts_s[number] = self._run.now()
                self._copies[number] = Copy(number, program, self._run, self._run_dir, self._table)
                service.copies.append(self._copies[number])
            service.copies.sort(key=lambda copy: copy.record.number)
            self._outline.copies = max(self._outline.copies, len(self._copies))
            yield service
            if service.reached_s is not None:
                self._outline.idle.append((service.reached_s, self._run.now()))
            if leases is not None:
                leases.close()  # the check shall find what the copies leave behind
            self._end(service.copies, 2 * TERM_GRACE_S)

    @override
    def close(self) -> None:
        """End the copies that still run."""
        self._end(list(self._copies.values()), _HASTY_GRACE_S)

    def _in_time(self, numbers: Sequence[int]) -> Iterator[int]:
        """Yield each copy when it is due to start."""
        startups_s = {number: self._pace.startups_s.get(number, 0.0) for number in numbers}
        last_call_at = time.monotonic() + max(startups_s.values())
        for number in sorted(numbers, key=startups_s.__getitem__, reverse=True):
            time.sleep(max(0.0, last_call_at - _LEAD_S - startups_s[number] - time.monotonic()))
            yield number

    def _end(self, copies: Sequence[Copy], timeout_s: float) -> None:
        """Send SIGTERM to those of the copies that still run, and kill what is left of them after a time."""
        running = {number: copy for number, copy in sorted(self._copies.items()) if copy in copies}
        if not running:
            return
        self._table.spare(running)
        deadline = time.monotonic() + timeout_s
        for copy in running.values():
            copy.terminate()
        for copy in running.values():
            copy.wait(max(0.0, deadline - time.monotonic()))
        for number, copy in running.items():
            copy.kill()
            copy.close()
            del self._copies[number]
            self._run.evidence.copies.append(copy.record)
        self._table.remove(running)

    def _tell_of_leases(self, leases: DeadLeases) -> None:
        for at_s, sighting in leases.expired:
            text = f"a lease of {sighting.ttl_s} s that copy {sighting.incarnation.copy} had left behind expired early, to save time"
            self._outline.shortcuts.append(f"at {at_s:.3f} s, {text}")
            self._run.evidence.story.append((round(at_s, 3), f"{text.capitalize()}."))
