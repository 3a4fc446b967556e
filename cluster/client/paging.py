"""Assembles long results from short queries, so that no range and no watch can block a node.

There is no I/O here. A `Dialogue` is a generator that yields queries and is sent their results.
`read_all` runs it with the transport of the caller: a thread, asyncio, or the distributed log's loop.
"""

from collections.abc import Awaitable, Callable, Generator, Iterator
from typing import Final

from msgspec.structs import replace

from node.kv.model import (
    Item,
    Read,
    ReadEvents,
    ReadPage,
    RefusedError,
    Select,
    StoreResult,
    Why,
    arranged,
    check_step,
)

Dialogue = Generator[Read, StoreResult, StoreResult]
ALL: Final = 1 << 62
SELECTED_BYTES_MAX: Final = 1 << 30
"""The items of one answer are all in memory, and a message of protobuf has at most 2 GiB."""
WAIT_MS: Final = 1_000
"""How long a watch lets the node park its read. It leaves a frozen or cut-off node only after this time."""


async def read_all(
    request: Select | Read, ask: Callable[[Read], Awaitable[StoreResult]]
) -> StoreResult:
    """Return the complete result of a request. `ask` sends one query. Raises `RefusedError`."""
    queries = dialogue(request)
    try:
        query = next(queries)
        while True:
            query = queries.send((await ask(query)).accepted())
    except StopIteration as end:
        # The generator has no more queries, and its return value is the result.
        result: StoreResult = end.value
        return result


async def changed(
    key: bytes,
    end: bytes,
    revision: int,
    ask: Callable[[Read], Awaitable[StoreResult]],
    *,
    wait_ms: int = ALL,
    step_ms: int = WAIT_MS,
) -> bool:
    """Wait until a key from `key` to `end` may have changed after `revision`, and return True.

    Also return True if the history since then was compacted, or if the cluster was restored from a backup. Return
    False if nothing happens for `wait_ms`. `ask` sends one query, a long poll that the node holds for at most
    `step_ms`.
    """
    # Ask for the events after `revision`. The node answers at once if its map is below `reached`.
    query = ReadEvents(key, end, revision + 1, reached=revision)
    while wait_ms > 0:
        try:
            result = (await ask(replace(query, wait_ms=min(wait_ms, step_ms)))).accepted()
        except RefusedError:
            # The history is gone, so a change cannot be ruled out.
            return True
        was_restored = result.revision < query.reached
        if result.events or was_restored:
            return True
        # The next query continues at this revision, after the first `skip` of its events.
        next_revision, skip = result.next_event
        # Count the time only if the node has reached the end of its history, because only then does it wait.
        if next_revision > result.revision:
            wait_ms -= step_ms
        query = ReadEvents(key, end, next_revision, skip, reached=result.revision)
    return False


def dialogue(request: Select | Read) -> Dialogue:
    """Yield the queries for a request, and return its complete result. Raises `RefusedError`."""
    if isinstance(request, Select):
        return (yield from _select(request))
    if isinstance(request, ReadEvents):
        return (yield from _whole_revisions(request))
    return (yield request)


def _select(request: Select) -> Dialogue:
    """Yield a query for each page of a key range, and return the combined result, sorted and limited as requested.

    All pages are read at one revision, so they form a snapshot. Raises `RefusedError` if the result is too large.
    """
    check_step(request)
    # `wanted` is how many items to fetch. A request is plain if the client need not sort or filter its items.
    if request.count_only:
        wanted = 0
    elif request.is_plain and request.limit > 0:
        wanted = request.limit + 1  # the extra item tells whether there are more
    else:
        wanted = ALL  # the client must sort or filter before it can apply a limit
    # Sorting by value needs the values, even if the caller wants only the keys.
    keys_only = request.keys_only and request.sort_by != "value"
    query = ReadPage(request.key, request.end, request.revision, wanted, keys_only)
    first = yield query
    # If the request names no revision, the first page's revision becomes that of the snapshot.
    revision = request.revision if request.revision > 0 else first.revision
    items: list[Item] = list(first.items)
    count = first.count
    size = 0
    page = first
    while page.next_key:
        page = yield replace(
            query,
            key=page.next_key,
            revision=revision,
            is_first=False,
            wanted=query.wanted - len(items),
        )
        items += page.items
        count += page.count
        size += sum(len(item.key) + len(item.value) for item in page.items)
        if size > SELECTED_BYTES_MAX:
            raise RefusedError(Why.RESULT_TOO_LARGE)
    items, more = arranged(request, items)
    return StoreResult(first.revision, items, count, more)


def items_of(request: Select, ask: Callable[[Read], StoreResult]) -> Iterator[Item]:
    """Yield the items of a key range at the request's revision, up to its limit. `ask` fetches one page.

    Only one page is in memory at a time. The items come in key order, and are not filtered.
    """
    check_step(request)
    query = ReadPage(request.key, request.end, request.revision, request.limit or ALL)
    while True:
        page = ask(query)
        yield from page.items
        left = query.wanted - len(page.items)
        if not page.next_key or not left:
            return
        query = replace(query, key=page.next_key, wanted=left, is_first=False)


def _whole_revisions(query: ReadEvents) -> Dialogue:
    """Yield queries for the events from `query.revision` on, and return only the events of complete revisions.

    A page can end in the middle of a revision, but a watcher must get all events of a revision together.
    """
    page = yield query
    events = list(page.events)
    next_revision, skip = page.next_event
    # A revision can have more events than a page. Read on while the page ends inside the first revision, unless the
    # map has not reached that revision yet. `skip` counts its events that were already read.
    while next_revision == query.revision and query.revision <= page.revision:
        page = yield replace(query, skip=skip, wait_ms=0)
        events += page.events
        next_revision, skip = page.next_event
    # Leave out the events of a revision that the last page has only begun. The next call reads it from its start.
    complete = [event for event in events if event.item.mod_revision < next_revision]
    return StoreResult(page.revision, events=complete, next_event=(next_revision, 0))
