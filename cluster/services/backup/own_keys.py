"""Reads and changes raftdeck's own keys in a snapshot of group 0, without loading the other keys."""

import contextlib
from collections.abc import Generator, Iterator, Mapping
from itertools import chain
from typing import Any, Final

import msgspec

from cluster.client.types import prefix_end
from node.dlog.catalog import CATALOG_KEY, Catalog
from node.engines.memory import MemoryEngine
from node.engines.protocol import Row
from node.formats import NewerFormatError
from node.kv.chunks import Frozen, SnapshotTotals, read_rows
from node.kv.records import HEAD, ITEMS
from node.kv.state import State
from node.runtime.compaction import CHUNK_BYTES

Changes = dict[bytes, bytes | None]
"""New values by key. None deletes the key."""
TRANSACTIONS: Final = b"/dlog/transactions/"
_KEPT: Final = (HEAD, ITEMS + b"/dlog/", ITEMS + b"/archive/")


def archive_root(cluster_id: str) -> bytes:
    """Return the prefix of the keys of `cluster.services.sql.catalog`."""
    return f"/archive/{cluster_id}/".encode()


def chunks_of(frozen: Frozen) -> Iterator[bytes]:
    """Yield the chunks of a snapshot."""
    while (chunk := frozen.next_chunk(CHUNK_BYTES)) is not None:
        yield chunk


class OwnKeys:
    """The keys of the logs and the archive."""

    def __init__(self, chunks: Iterator[bytes] | None) -> None:
        """None: group 0 has never had an entry."""
        self._engine = MemoryEngine[Any]()
        if chunks is not None:
            for rows in read_rows(chunks):
                self._engine.batch([row[:2] for row in rows if row[0].startswith(_KEPT)])
        self._state = State(self._engine)
        self.catalog = Catalog()
        """Empty if somebody has deleted or overwritten its key."""
        if item := self._state.get(CATALOG_KEY):
            with contextlib.suppress(ValueError, NewerFormatError):
                self.catalog = Catalog.decode(bytes(item.value))

    def below(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return the values of the keys with a prefix, by the rest of their keys."""
        items = self._state.scan(prefix, prefix_end(prefix))
        return {bytes(item.key)[len(prefix) :]: bytes(item.value) for _, item in items}

    def decoded[T](self, prefix: bytes, kind: type[T]) -> dict[bytes, T]:
        """Like `below`, for the values that are JSON of one type. A restore leaves the others as they are."""
        found = {}
        for key, value in self.below(prefix).items():
            with contextlib.suppress(msgspec.DecodeError, UnicodeError, RecursionError):
                found[key] = msgspec.json.decode(value, type=kind)
        return found

    def changed(
        self, chunks: Iterator[bytes], changes: Mapping[bytes, bytes | None]
    ) -> Iterator[bytes]:
        """Return the same snapshot with one more revision. Its rows come last, as a ledger requires."""
        if not changes:
            return chunks
        state = State(self._engine)
        revision = state.revision + 1
        for key, value in changes.items():
            if value is None:
                state.remove(key, revision)
            else:
                state.put(key, value, revision)
        state.end_batch()
        state.pending[HEAD] = state.head()

        def rows() -> Generator[Row[Any]]:
            yield from chain.from_iterable(read_rows(chunks))
            yield from ((name, record, state.time_ms) for name, record in state.pending.items())

        return chunks_of(Frozen(SnapshotTotals(state.revision, state.keys), rows()))
