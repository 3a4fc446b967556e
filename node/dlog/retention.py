"""Trims whole batches of a partition by time and by size. It runs with the partition's sequencer.

A transaction expires with its marker. Otherwise a long one would lose its first records before any consumer
of committed records could read them.

A log counts the age of a batch from its arrival, and a topic of Kafka from the times in its records.

A *marker* is the batch that commits or aborts a transaction. The *last stable offset* (`stable`) is the first
offset of the oldest open transaction, or the end of the acknowledged (`released`) records if none is open.
"""

from typing import Final, Protocol

from node.dlog import copies
from node.dlog.host import Host, Known
from node.dlog.loop import growing_timeouts
from node.dlog.messages import Describe, Total
from node.dlog.producers import Open, Producers, ProducerState
from node.dlog.records import Totals
from wal.common.quantities import SECOND

_SEARCHES_MAX: Final = 100
"""A search asks other nodes. So there are at most this many in one retention period."""
_PAUSE_S_MAX: Final = 300
"""Kafka's `log.retention.check.interval.ms`."""
_GRACE_S_MAX: Final = 30
"""Kafka's `log.initial.task.delay.ms`. As there, a record that arrives expired can be read for a moment."""


class Trimmable(Protocol):
    """What retention needs from `Sequencer`."""

    released: int
    totals: Totals

    @property
    def stable(self) -> int:
        """The last stable offset."""

    def producers(self) -> tuple[tuple[ProducerState, ...], tuple[Open, ...]]:
        """Return the producers and their open transactions."""

    async def search(self, total: Total, limit: int) -> int:
        """Return an offset before which a total is below a limit."""

    def trim(self, offset: int) -> None:
        """Begin to give up the records below an offset."""


class Retention:
    """The retention of one partition in one term. `run` does the work."""

    def __init__(self, host: Host, known: Known, sequencer: Trimmable) -> None:
        self._host = host
        self._known = known
        self._sequencer = sequencer
        self._expired = 0
        """The last search found that the records below this offset have expired."""
        self._searched = (0, 0, False)
        """The retention settings (`_settings`) at the last search for expired records."""
        self._searched_size = 0
        """The partition's total size at that search."""
        self._silent: set[int] = set()
        """The members that have not answered the current search for open transactions (`_stable_at`)."""

    @property
    def needed(self) -> set[int]:
        """The members that must answer, because they may have the start of a transaction."""
        return self._silent if any(self._settings()) else set()

    @property
    def is_held(self) -> bool:
        """Whether an open transaction keeps expired records."""
        return self._searched == self._settings() and self._expired > self._sequencer.stable

    async def run(self) -> None:
        """Trim the partition's expired records periodically, until the sequencer cancels this task.

        Each round finds the offset below which records have expired, and lowers it so that no transaction is cut. A
        trim cannot be undone, so the round first confirms that the settings are still current
        (`node.dlog.barrier`).
        """
        host = self._host
        known = self._known
        sequencer = self._sequencer
        while await host.loop.until(self._has_work, known.changed):
            settings = self._settings()
            size = sequencer.totals.size
            self._expired = await self._find_expired(*settings)
            self._searched = settings
            self._searched_size = size
            offset = await self._stable_at(min(self._expired, sequencer.stable))
            self._silent = set()
            if offset > known.state.start:
                await host.confirm()
                if settings == self._settings():
                    sequencer.trim(offset)
            # A size limit can be exceeded quickly, so it is checked more often than a time limit.
            await host.loop.sleep(SECOND // 2 if known.log.retain_bytes else 2 * SECOND)
            # Searching asks other nodes, so pause longer, unless expired records only wait for a transaction to
            # end.
            if not self.is_held:
                pause = min(known.log.retain_s // _SEARCHES_MAX, _PAUSE_S_MAX) * SECOND
                await host.loop.until(self._has_news, known.changed, pause)

    def _settings(self) -> tuple[int, int, bool]:
        """Return the log's retention settings, in the order of the arguments of `_find_expired`."""
        log = self._known.log
        return log.retain_s, log.retain_bytes, log.is_dated

    def _has_work(self) -> bool:
        """Tell whether a search for expired records is worthwhile.

        With a time limit, any record may have expired, so search whenever the partition has records. With only a
        size limit, search if the partition exceeds it, and its size or settings have changed since the last search.
        """
        log = self._known.log
        if log.retain_s:
            return self._known.state.start < self._sequencer.released
        return 0 < log.retain_bytes < self._sequencer.totals.size and self._has_news()

    def _has_news(self) -> bool:
        """Tell whether the settings have changed since the last search, or the partition has grown beyond its limit."""
        size = self._sequencer.totals.size
        has_grown = size > self._searched_size and 0 < self._known.log.retain_bytes < size
        return has_grown or self._settings() != self._searched

    async def _find_expired(self, retain_s: int, retain_bytes: int, is_dated: bool) -> int:
        """Return the offset below which records exceed the size limit or the time limit.

        With `is_dated`, a record expires by its own time, but only after a grace period from its arrival.
        """
        sequencer = self._sequencer
        offset = 0
        if 0 < retain_bytes < sequencer.totals.size:
            # A batch may go if at least `retain_bytes` follow it, that is, if its running total is at most size -
            # retain_bytes. `search` passes the totals strictly below its limit, hence the + 1.
            offset = await sequencer.search("size", sequencer.totals.size - retain_bytes + 1)
        if retain_s:
            now_ms = self._host.wall_ms()
            # The grace period is 1 % of the retention time, up to `_GRACE_S_MAX`.
            grace_s = min(retain_s // _SEARCHES_MAX, _GRACE_S_MAX)
            arrived_ms = now_ms - 1000 * (grace_s if is_dated else retain_s)
            end = await sequencer.search("appended_ms", max(0, arrived_ms))
            if is_dated:
                end = min(end, await sequencer.search("dated_ms", max(0, now_ms - 1000 * retain_s)))
            offset = max(offset, end)
        return offset

    async def _stable_at(self, end: int) -> int:
        """Return the highest offset up to `end` at which a trim keeps every transaction that is still open at `end`.

        That is the first offset of the oldest such transaction, or `end` if there is none. To find it, fetch the
        heads (metadata) of the batches from the partition's start to `end`, and replay them into a fresh producer
        table.
        """
        host = self._host
        state = self._known.state
        producer_states, _ = self._sequencer.producers()
        # If no known producer uses transactions, a trim cannot cut one.
        if not any(producer.transaction for producer in producer_states):
            return end
        producers = Producers()
        offset = state.start
        timeouts = growing_timeouts(SECOND)
        while offset < end and (epoch := state.epoch_at(offset)):
            span = Describe(
                self._known.partition.id, epoch.number, offset, min(end, epoch.limit(end))
            )
            nodes = set(host.members)
            stretch, answered = await copies.survey(host.loop, nodes, span, next(timeouts))
            for part in stretch:
                if isinstance(part, copies.Found):
                    producers.add(part.head)
                elif answered == nodes:
                    producers = Producers()  # the lost records may include markers
                else:
                    # A silent node may hold the batches of this gap. Wait, and then ask again from the gap on.
                    self._silent = nodes - answered
                    await host.loop.sleep(SECOND)
                    break
                offset = part.end
            offset = max(offset, self._known.state.start)
        return next((opened.offset for opened in producers.open.values()), offset)
