"""The recent changes of the map. Watches read them forwards, and reads of the past undo them (docs/contributing/adr/0020).

The history is limited in bytes, so it always fits into memory. The engine has a copy for the next start.

Every replica trims it alike, by the time in the log. A node that catches up passes through that time in an instant,
so it also keeps compacted pages by its own clock. These *lingering* pages serve only watches, and are not stored.

A *page* holds the events of one batch of the log. Its `revision` is that of its last event.
"""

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
    """Return how many bytes an event counts towards the limit of the history."""
    previous_bytes = len(event.previous.value) if event.previous else 0
    # The key counts twice: once for the new item, and once for the previous one.
    return EVENT_BYTES + 2 * len(event.item.key) + len(event.item.value) + previous_bytes


class History:
    """All events from revision `kept_from` on. A new watch or range may begin only at `oldest`."""

    def __init__(self, pages: Iterable[Page], head: Head) -> None:
        self.kept_from = head.kept_from
        self.oldest = head.oldest
        self.compacted_ms = head.compacted_ms
        """The replicated time of the last compaction."""
        self.bytes_max = head.history_bytes_max
        self._pages = deque(pages)
        self.size = sum(page.size for page in self._pages)
        self._lingering: deque[Page] = deque()
        """Compacted pages that stay in memory for running watches, oldest first."""
        self._lingering_bytes = 0
        self._noticed_compaction_ms: int | None = None
        """`compacted_ms` at the last `tick`; None before the first."""
        self._noticed_at_ns = 0
        """When `tick` first saw that compaction, by this node's clock."""

    @property
    def watched_from(self) -> int:
        """The first revision that a watch in progress can still get."""
        return self._lingering[0].events[0].item.mod_revision if self._lingering else self.kept_from

    def tick(self, now: int) -> None:
        """Expire lingering pages by the node's own clock. `now` is in ns.

        The first call that sees a new compaction starts a wait of GRACE_MS. After that wait, each call drops about
        DROPPED_BYTES_MAX of the oldest lingering pages.
        """
        if self._noticed_compaction_ms != self.compacted_ms:
            self._noticed_compaction_ms = self.compacted_ms
            self._noticed_at_ns = now
        elif self._lingering and abs(now - self._noticed_at_ns) >= GRACE_MS * MS:
            self._drop_lingering(self._lingering_bytes - DROPPED_BYTES_MAX)

    def _drop_lingering(self, bytes_max: int) -> None:
        """Drop the oldest lingering pages until at most `bytes_max` of them remain."""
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
        # A watch must not skip the lost events, so the lingering pages before them are useless.
        self._drop_lingering(0)
        self._begin_after(revision)

    def _begin_after(self, revision: int) -> None:
        """Let the kept history begin after `revision`, unless it already begins later."""
        self.kept_from = max(self.kept_from, revision + 1)
        self.oldest = max(self.oldest, self.kept_from)

    def trim(self, now_ms: int) -> list[int]:
        """Remove the oldest pages, and return their revisions so that the caller deletes them from the engine.

        All pages over `bytes_max` go at once. Compacted pages go after GRACE_MS of replicated time,
        and only about DROPPED_BYTES_MAX of them per call.
        """
        removed: list[int] = []
        pages = self._pages
        # Stop removing compacted pages once the history has shrunk to this size.
        size_min = self.size - DROPPED_BYTES_MAX
        is_grace_over = now_ms >= self.compacted_ms + GRACE_MS
        # Pages before this revision are compacted and may go. During the grace period, all kept pages are needed.
        needed_from = self.oldest if is_grace_over else self.kept_from
        # Only `tick` expires lingering pages, so keep none unless it has been called.
        may_linger = self._noticed_compaction_ms is not None
        while self.size > self.bytes_max or (
            pages and self.size > size_min and pages[0].revision < needed_from
        ):
            page = pages.popleft()
            self.size -= page.size
            removed.append(page.revision)
            # A compacted page stays in memory for running watches. A page that goes only for space is lost.
            if may_linger and self.kept_from <= page.revision < needed_from:
                self._lingering.append(page)
                self._lingering_bytes += page.size
                self._begin_after(page.revision)
            else:
                self.lose(page.revision)
        # Lingering pages may use only the room that the other pages leave.
        if self._lingering:
            self._drop_lingering(self.bytes_max - self.size)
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
        # This many pages, at the newest end, have events from `revision` on.
        count = len(pages) - bisect_left(pages, revision, key=_revision_of_page)
        # Most readers want recent events, so take the pages from the newest end of the deque.
        # `first` is the oldest of these pages, and `later` has the others, newest first.
        *later, first = islice(reversed(pages), count)
        start = bisect_left(first.events, revision, key=_revision_of_event)
        yield from first.events[start + skip :]
        for page in reversed(later):
            yield from page.events
