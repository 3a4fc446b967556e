"""The recent changes of the map. Watches read them forwards, and reads of the past undo them (docs/adr/0020).

The history is limited in bytes, so it always fits into memory. The engine has a copy for the next start.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from node.kv.model import Event
from node.kv.records import Page

EVENT_BYTES: Final = 256
"""Approximate memory of an event, without its keys and values."""
DROPPED_BYTES_MAX: Final = 256 << 10
"""How much of a compacted history one batch removes: at most 1,024 pages, which takes a few ms."""
_revision_of_page: Final = attrgetter("revision")
_revision_of_event: Final = attrgetter("item.mod_revision")


def event_bytes(event: Event) -> int:
    """Return the bytes that an event counts for."""
    item, previous = event.item, event.previous
    return (
        EVENT_BYTES + 2 * len(item.key) + len(item.value) + len(previous.value if previous else b"")
    )


class History:
    """All events from revision `oldest` on."""

    def __init__(self, pages: Iterable[Page], oldest: int, bytes_max: int) -> None:
        self.oldest = oldest
        """To compact, raise this. The next batches remove the pages."""
        self.bytes_max = bytes_max
        self._pages = deque(pages)
        self.size = sum(page.size for page in self._pages)

    def add(self, page: Page) -> bool:
        """Append a page. Return False if it is larger than the whole history, which then begins behind it."""
        if page.size > self.bytes_max:
            self.oldest = page.revision + 1
            return False
        self._pages.append(page)
        self.size += page.size
        return True

    def trim(self) -> Iterator[int]:
        """Remove the pages over the limit, and some compacted ones. Yield their revisions."""
        pages, least = self._pages, self.size - DROPPED_BYTES_MAX
        while self.size > self.bytes_max or (
            pages and self.size > least and pages[0].revision < self.oldest
        ):
            page = pages.popleft()
            self.size -= page.size
            self.oldest = max(self.oldest, page.revision + 1)
            yield page.revision

    def since(self, revision: int, skip: int = 0) -> Iterator[Event]:
        """Yield the events from a revision on, without its first `skip` ones."""
        pages = self._pages
        if not pages or revision > pages[-1].revision:
            return
        count = len(pages) - bisect_left(pages, revision, key=_revision_of_page)
        *later, first = islice(reversed(pages), count)
        start = bisect_left(first.events, revision, key=_revision_of_event)
        yield from first.events[start + skip :]
        for page in reversed(later):
            yield from page.events
