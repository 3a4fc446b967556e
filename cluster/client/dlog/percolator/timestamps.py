"""Where a transaction of `cluster.client.dlog.percolator.transaction` gets its timestamps. `bench skew` compares the sources.

Snapshot isolation needs one thing: a transaction that locks a key after somebody has read it must commit
with a timestamp that is not below the reader's.

    central       one counter in the replicated map                      holds; two more writes
    snowflake     each client's own clock (the DLog document, §6.1)      broken if the clocks differ
    max-ts        the same, but a key remembers its newest reader        holds; a read is a write, and may be stale
    hlc           max-ts, and clocks jump to what they see in a key      holds; fewer stale reads
    commit-wait   wait until all clocks have passed the timestamp        holds while `skew_ms` is true

A key with a version from the future refuses all writers until their clocks reach it. So with every source of
clocks, a client that sees a timestamp far ahead of its own continues as `hlc`.
"""

from collections.abc import Callable
from typing import Final, Literal, get_args

from cluster.client.dlog.map import Map
from node.dlog.ids import EPOCH_MS, TWITTER, Snowflake
from node.kv import commands
from wal.common.quantities import MS

Source = Literal["central", "snowflake", "max-ts", "hlc", "commit-wait"]
SOURCES: Final[tuple[Source, ...]] = get_args(Source)
AHEAD_MS_MAX: Final = 1_000
"""A client waits for a timestamp that is up to `skew_ms` plus this ahead of its clock."""
_ORACLE: Final = b"/percolator/oracle"


def _time_ms(timestamp: int) -> int:
    return EPOCH_MS + TWITTER.unpack(timestamp)[0]


class _NoMark:
    """Transactions have random ids. So nothing breaks if a restart repeats a timestamp."""

    reserved = 0

    def raise_to(self, value: int) -> None:
        self.reserved = value


class Timestamps:
    """The source of one client. It reads the clock of its `Map`."""

    def __init__(
        self,
        shared: Map,
        source: Source,
        worker: int = 0,
        skew_ms: int = 0,
        *,
        on_switch: Callable[[int], None] = lambda _: None,
    ) -> None:
        """`worker` is part of a Snowflake id. `skew_ms` is the most by which two clocks may differ.

        If a timestamp far ahead of the clock makes this source switch to `hlc`, `on_switch` is called with that
        timestamp's lead in ms.
        """
        if source not in SOURCES or skew_ms < 0:
            raise ValueError(f"the source must be one of {SOURCES}, and the skew at least 0")
        self.source = source
        self._on_switch = on_switch
        self.marks_reads = source in ("max-ts", "hlc")
        """Whether a read records its timestamp in the key, so that later writers commit above it."""
        self._follows = source == "hlc"
        """Whether this client's clock jumps ahead to the timestamps that it sees in keys."""
        self._map = shared
        self._skew_ms = skew_ms
        self._seen_ms = 0
        """The time to which the clock has jumped. New timestamps are not below it."""
        self._ids = Snowflake(worker, _NoMark(), lambda: max(shared.wall_ms(), self._seen_ms))

    def is_far_ahead(self, timestamp: int, of: int) -> bool:
        """Tell whether `timestamp` is so far in the future that it must come from a wrong clock.

        It is compared with this client's clock or with the timestamp `of`, whichever is later. Central timestamps
        are not times, so they are never far ahead.
        """
        own_ms = max(self._map.wall_ms(), _time_ms(of)) + self._skew_ms
        return self.source != "central" and _time_ms(timestamp) > own_ms + AHEAD_MS_MAX

    def see(self, timestamp: int) -> None:
        """Take note of a timestamp that was read from a key. With `hlc`, move this client's clock past it.

        If the timestamp is far ahead of the clock, any other source of clocks switches to `hlc` first.
        """
        # With 0, the timestamp is compared with this client's clock alone.
        if self.is_far_ahead(timestamp, 0):
            if not self._follows:
                self._on_switch(_time_ms(timestamp) - self._map.wall_ms())
            # Our timestamps will be ahead too, so other writers could commit below our snapshots. To prevent
            # that, each read records its timestamp in the key.
            self._follows = True
            self.marks_reads = True
        if self._follows:
            # One millisecond more puts our next timestamp above it, whatever its worker number and counter are.
            self._seen_ms = max(self._seen_ms, _time_ms(timestamp) + 1)

    async def take(self) -> int:
        """Return a new timestamp. Raises `ClientError`."""
        if self.source == "central":
            # Every write raises the revision of the map, so the revision serves as the counter.
            return int((await self._map.do(commands.put(_ORACLE, b""))).revision)
        timestamp = self._ids.take().start
        if self.source == "commit-wait":
            # Wait until the clocks of all other clients have passed the timestamp too.
            await self._map.loop.sleep((self._skew_ms + 1) * MS)
        return timestamp
