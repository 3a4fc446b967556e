"""Tells a test when a gateway has requests, so that it knows which faults they met (`cluster.common.files.arrivals`)."""

import asyncio
import contextlib
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cluster.common.files.arrivals import FRESH_RECORDS, QUEUED, SMALL_TALK, open_arrivals
from node.dlog.records import Record
from wal.common.quantities import MS

_RENEW_S: Final = 0.1
_AHEAD_NS: Final = 300_000_000
"""An open request is announced for so long, because a gateway that is killed or frozen cannot tell that it had one."""
_WAITED_NS: Final = 1_000_000_000
"""A record that is older than this, or than its gateway, has waited in its producer."""
_FRESH_RECORDS_MIN: Final = 5
"""A program may stamp its records with the times of earlier events. So old timestamps count only after this many fresh ones."""


class Activity:
    """The open requests and streams of one gateway. For one event loop."""

    def __init__(self, run_dir: Path, node: int) -> None:
        """Raises OSError."""
        self._arrivals, self._node = open_arrivals(run_dir), node
        self._open = 0
        self._began_unix_ns = time.time_ns()
        self._is_renewing = False

    @contextlib.contextmanager
    def request(self) -> Iterator[None]:
        """Count a request or a stream as open."""
        self._open += 1
        self._arrivals[self._node] = time.monotonic_ns() + _AHEAD_NS
        if not self._is_renewing:
            self._renew()
        try:
            yield
        finally:
            self._open -= 1
            if not self._open:
                self._arrivals[self._node] = time.monotonic_ns()

    def note_small_talk(self) -> None:
        """Tell of something that a client library also sends while its program is idle."""
        self._arrivals[SMALL_TALK] = time.monotonic_ns()

    def small_talk(self) -> contextlib.AbstractContextManager[None]:
        """As `request`, for one that is small talk."""
        self.note_small_talk()
        return contextlib.nullcontext()

    def note_records(self, records: Sequence[Record]) -> None:
        """Tell when a program created records that have waited in its producer. For any thread.

        A dead gateway sees the same reconnects from a busy producer as from an idle one. Only the records tell, when
        they arrive at the restarted gateway, or at the partition's next leader.
        """
        now_ns, now_unix_ns = time.monotonic_ns(), time.time_ns()
        fresh_since_ns = max(self._began_unix_ns, now_unix_ns - _WAITED_NS)
        if not records or records[0].time_ms * MS >= fresh_since_ns:
            self._arrivals[FRESH_RECORDS] += len(records)
            return
        if self._arrivals[FRESH_RECORDS] < _FRESH_RECORDS_MIN:
            return
        old_ns = [one.time_ms * MS for one in records if one.time_ms * MS < fresh_since_ns]
        # The first record may be from just before the outage, and the last one from just after it.
        created_ns = now_ns - (now_unix_ns - old_ns[len(old_ns) // 2])
        self._arrivals[QUEUED] = max(self._arrivals[QUEUED], created_ns)

    def _renew(self) -> None:
        self._is_renewing = bool(self._open)
        if self._open:
            self._arrivals[self._node] = time.monotonic_ns() + _AHEAD_NS
            asyncio.get_running_loop().call_later(_RENEW_S, self._renew)
