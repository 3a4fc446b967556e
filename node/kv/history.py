"""The recent changes of the map. Watches read them forwards, and reads of the past undo them (docs/contributing/adr/0020).

The history is limited in bytes, so it always fits into memory. The engine has a copy for the next start.

Every replica trims it alike, by the time in the log. A node that catches up passes through that time in an instant,
so it also keeps compacted pages by its own clock. These *lingering* pages serve only watches, and are not stored.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from node.kv.model import KeyEvent
from node.kv.records import Head, Page
from wal.common.quantities import MS

EVENT_BYTES: Final = 256
"""Approximate memory of an event, without its keys and values."""
DROPPED_BYTES_MAX: Final = 256 << 10
"""How much of a compacted history one batch removes: at most 1,024 pages, which takes a few ms."""
GRACE_MS: Final = 5_000
"""Compacted events stay so long, for watches and ranges that have begun. Without this, a compaction of the
newest revision would end watches that are only 20 ms behind."""
_revision_of_page: Final = attrgetter("revision")
_revision_of_event: Final = attrgetter("item.mod_revision")


def event_bytes(event: KeyEvent) -> int:
    """Return the bytes that an event counts for."""
    item, previous = event.item, event.previous
    return (
        EVENT_BYTES + 2 * len(item.key) + len(item.value) + len(previous.value if previous else b"")
    )


class History:
    """All events from revision `kept_from` on. A new watch or range may begin only at `oldest`."""

    def __init__(self, pages: Iterable[Page], head: Head) -> None:
        self.kept_from, self.oldest, self.compacted_ms = (
            head.kept_from,
            head.oldest,
            head.compacted_ms,
        )
        self.bytes_max = head.history_bytes_max
        self._pages = deque(pages)
        self.size = sum(page.size for page in self._pages)
        self._lingering: deque[Page] = deque()
        self._lingering_bytes = 0
        self._noticed: tuple[int, int] | None = None
        """The last compaction's time in the log (ms), and when this node applied it (ns)."""

    @property
    def watched_from(self) -> int:
        """The first revision that a watch in progress can still get."""
        return self._lingering[0].events[0].item.mod_revision if self._lingering else self.kept_from

    def tick(self, now: int) -> None:
        """Take the node's own time, in ns. Without it, no page lingers."""
        if self._noticed is None or self._noticed[0] != self.compacted_ms:
            self._noticed = self.compacted_ms, now
        elif self._lingering and abs(now - self._noticed[1]) >= GRACE_MS * MS:
            self._shed(self._lingering_bytes - DROPPED_BYTES_MAX)

    def _shed(self, bytes_max: int) -> None:
        while self._lingering and self._lingering_bytes > bytes_max:
            self._lingering_bytes -= self._lingering.popleft().size

    def add(self, page: Page) -> None:
        """Append a page."""
        assert not self._pages or self._pages[-1].revision < page.events[0].item.mod_revision, (
            "pages are in order, and a revision is in one page"
        )
        self._pages.append(page)
        self.size += page.size

    def lose(self, revision: int) -> None:
        """Note that events up to a revision are gone."""
        self._shed(0)
        self._begin_after(revision)

    def _begin_after(self, revision: int) -> None:
        self.kept_from = max(self.kept_from, revision + 1)
        self.oldest = max(self.oldest, self.kept_from)

    def trim(self, now_ms: int) -> list[int]:
        """Remove the pages over the limit, and some compacted ones. Return their revisions."""
        removed: list[int] = []
        pages, least = self._pages, self.size - DROPPED_BYTES_MAX
        needed = self.oldest if now_ms >= self.compacted_ms + GRACE_MS else self.kept_from
        while self.size > self.bytes_max or (
            pages and self.size > least and pages[0].revision < needed
        ):
            page = pages.popleft()
            self.size -= page.size
            removed.append(page.revision)
            if self._noticed and self.kept_from <= page.revision < needed:
                self._lingering.append(page)
                self._lingering_bytes += page.size
                self._begin_after(page.revision)
            else:
                self.lose(page.revision)
        if self._lingering:
            self._shed(self.bytes_max - self.size)
        assert pages or not self.size, "`size` is the sum over all pages"
        assert self.kept_from <= self.oldest, "what may be watched is kept"
        return removed

    def since(self, revision: int, skip: int = 0) -> Iterator[KeyEvent]:
        """Yield the events from a revision on, without its first `skip` ones."""
        pages = self._pages
        if self._lingering and revision < self.kept_from:
            pages = self._lingering + pages
        if not pages or revision > pages[-1].revision:
            return
        count = len(pages) - bisect_left(pages, revision, key=_revision_of_page)
        *later, first = islice(reversed(pages), count)
        start = bisect_left(first.events, revision, key=_revision_of_event)
        yield from first.events[start + skip :]
        for page in reversed(later):
            yield from page.events
