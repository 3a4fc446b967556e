"""Answers the queries of etcd's model, and cuts every range into pages. No query changes the state."""

from typing import Final

from node.engines.ledger import LedgerEngine
from node.kv.history import event_bytes
from node.kv.model import (
    Item,
    KeyEvent,
    Read,
    ReadAccess,
    ReadEvents,
    ReadPage,
    ReadProof,
    ReadSummary,
    ReadUserPage,
    RefusedError,
    StoreResult,
    Why,
    upper_bound,
    without_value,
)
from node.kv.records import ITEMS, Encoded
from node.kv.state import Rows, State, without_reserved
from node.limits import RANGE_REPLY_BYTES_MAX

SCANNED_MAX: Final = 4_096
"""Keys or events that one query looks at. At 1 to 4 µs each, they do not delay the main loop."""
READERS_MAX: Final = 4_096
"""Clients whose watchers are counted: more than a node accepts."""
_COUNTED_NS: Final = 1_500_000_000
"""Longer than the wait of a watch."""


class Watchers:
    """Counts the clients' open watches, for the node's status. Even an idle client asks for events once a second."""

    def __init__(self) -> None:
        self._recent: dict[int, int] = {}
        """The number of watchers that each client has reported in the current period, by the client's random id."""
        self._earlier: dict[int, int] = {}
        """The same for the period before."""
        self._forget_at = 0
        """When the current period ends (ns)."""

    def note(self, query: ReadEvents) -> None:
        """Note the watchers of a client."""
        if len(self._recent) < READERS_MAX:
            self._recent[query.reader] = query.watchers

    def count(self, now: int) -> int:
        """Return the number of watchers whose clients have asked in the current period or the one before it.

        A call begins a new period if the current one has lasted `_COUNTED_NS`. So clients that have left drop out.
        """
        if now >= self._forget_at:
            self._earlier = self._recent
            self._recent = {}
            self._forget_at = now + _COUNTED_NS
        return sum((self._earlier | self._recent).values())


def answer_read(state: State, query: Read) -> StoreResult:
    """Answer a query according to its type. A refusal is returned in the result's `refused`, and not raised."""
    try:
        match query:
            case ReadPage():
                return _page(state, query)
            case ReadEvents():
                return _events(state, query)
            case ReadProof():
                return _proof(state, query)
            case ReadAccess(known):
                is_newer = state.access.version > known
                return StoreResult(state.revision, access=state.access if is_newer else None)
            case ReadSummary():
                return _summary(state, query)
    except RefusedError as error:
        return StoreResult(state.revision, refused=error.why, oldest=error.oldest)


def read_page(rows: Rows, rows_max: int) -> tuple[list[Item], bytes]:
    """Return the items among the first `rows_max` rows, and the first key of the next page (b"" after the last page).

    A row is the engine's name for a key with its item, which is None if the key is deleted or hidden. The page also
    ends before it would exceed `RANGE_REPLY_BYTES_MAX`, but always has room for one item.
    """
    items: list[Item] = []
    size = 0
    for rows_read, (name, item) in enumerate(rows):
        if item is not None:
            size += len(item.key) + len(item.value)
        if rows_read == rows_max or (items and size > RANGE_REPLY_BYTES_MAX):
            return items, name[len(ITEMS) :]
        if item is not None:
            items.append(item)
    return items, b""


def _summary(state: State, query: ReadSummary) -> StoreResult:
    """Return the totals of the map, and the ids of its leases if the query asks for them."""
    leases = sorted(state.leases) if query.leases else []
    if query.by_expiry:
        leases.sort(key=lambda lease: state.leases[lease].deadline_ms)
    return StoreResult(
        state.revision,
        oldest=state.history.oldest,
        leases=leases,
        alarms=state.alarms,
        item_bytes=state.item_bytes,
        applied=state.index,
    )


def _page(state: State, query: ReadPage) -> StoreResult:
    """Return the first page of a range, and the key at which the next page begins. Raises `RefusedError`."""
    # Only a first page must respect the latest compaction. A later page may use whatever history is still kept.
    state.require(query.revision, state.history.oldest if query.is_first else 0)
    rows = state.rows(query.key, query.end, query.revision)
    if isinstance(query, ReadUserPage):
        rows = without_reserved(rows, query.key, query.end)
    found, next_key = read_page(rows, SCANNED_MAX)
    # The result counts all keys of the page, but returns only as many as the client wants.
    items = found[: max(0, query.wanted)]
    if query.keys_only:
        items = list(map(without_value, items))
    return StoreResult(state.revision, items, len(found), next_key=next_key)


def _events(state: State, query: ReadEvents) -> StoreResult:
    """Return one page of the events in a range of keys. Raises `RefusedError` if they were compacted.

    The result's `next_event` is the cursor for the next query: a revision, and how many of its events to skip.
    """
    if query.revision < state.history.watched_from:
        raise RefusedError(Why.COMPACTED, state.history.oldest)
    revision = query.revision
    skip = query.skip
    size = 0
    # That revision has not happened yet, so the cursor stays where it is.
    if revision > state.revision:
        return StoreResult(state.revision, next_event=(revision, skip))
    events: list[KeyEvent] = []
    bound = upper_bound(query.key, query.end)
    for count, event in enumerate(state.history.since(revision, skip)):
        # Keep the cursor (`revision`, `skip`) at this event, in case the page ends before it.
        if event.item.mod_revision != revision:
            revision = event.item.mod_revision
            skip = 0
        if count == SCANNED_MAX or size > RANGE_REPLY_BYTES_MAX:
            return StoreResult(state.revision, events=events, next_event=(revision, skip))
        skip += 1
        if query.key <= event.item.key < bound:
            events.append(event)
            size += event_bytes(event)
    return StoreResult(state.revision, events=events, next_event=(state.revision + 1, 0))


def _proof(state: State, query: ReadProof) -> StoreResult:
    """Return the ledger's proof for a key. Raises `RefusedError` with any other engine."""
    ledger = state.engine.inner if isinstance(state.engine, Encoded) else None
    if not isinstance(ledger, LedgerEngine):
        raise RefusedError(Why.NO_LEDGER)
    return StoreResult(state.revision, proof=ledger.prove(ITEMS + query.key, query.earlier))
