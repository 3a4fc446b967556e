"""Assembles long results from short queries, so that no range and no watch can block a node.

There is no I/O here. A `Dialogue` is a generator that yields queries and is sent their results.
`read_all` runs it with the transport of the caller: a thread, asyncio, or the distributed log's loop.
"""

from __future__ import annotations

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
    """Wait until a range may differ from what it was at a revision. Return False after `wait_ms` without news.

    It may also differ if the history no longer tells, or if the cluster was restored. `step_ms`: see `WAIT_MS`.
    """
    query = ReadEvents(key, end, revision + 1, reached=revision)
    while wait_ms > 0:
        try:
            result = (await ask(replace(query, wait_ms=min(wait_ms, step_ms)))).accepted()
        except RefusedError:
            return True
        if result.events or result.revision < query.reached:
            return True
        following, skip = result.next_event
        wait_ms -= step_ms if following > result.revision else 0
        query = ReadEvents(key, end, following, skip, reached=result.revision)
    return False


def dialogue(request: Select | Read) -> Dialogue:
    """Yield the queries for a request, and return its complete result. Raises `RefusedError`."""
    if isinstance(request, Select):
        return (yield from _select(request))
    if isinstance(request, ReadEvents):
        return (yield from _whole_revisions(request))
    return (yield request)


def _select(request: Select) -> Dialogue:
    """Read all pages of a range at the revision of the first one."""
    check_step(request)
    wanted = request.limit + 1 if request.is_plain and request.limit > 0 else ALL
    keys_only = request.keys_only and request.sort_by != "value"
    query = ReadPage(
        request.key, request.end, request.revision, 0 if request.count_only else wanted, keys_only
    )
    first = page = yield query
    revision = request.revision if request.revision > 0 else first.revision
    items: list[Item] = list(page.items)
    count, size = page.count, 0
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
    """Yield the first keys of a range at its `revision`, with one page in memory at a time."""
    check_step(request)
    query = ReadPage(request.key, request.end, request.revision, request.limit or ALL)
    while True:
        page = ask(query)
        yield from page.items
        if not (page.next_key and (left := query.wanted - len(page.items))):
            return
        query = replace(query, key=page.next_key, wanted=left, is_first=False)


def _whole_revisions(query: ReadEvents) -> Dialogue:
    """Read events, but never a part of a revision."""
    page = yield query
    events = list(page.events)
    while page.next_event[0] == query.revision <= page.revision:
        page = yield replace(query, skip=page.next_event[1], wait_ms=0)
        events += page.events
    following = page.next_event[0]
    whole = [event for event in events if event.item.mod_revision < following]
    return StoreResult(page.revision, events=whole, next_event=(following, 0))
