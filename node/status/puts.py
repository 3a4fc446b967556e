"""Finds the entries of one put in a node's log. A client learns only its revision, and not its index. Main thread."""

import hashlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, Self

import msgspec

from node.kv.actions import action_of
from node.kv.effects import Effect, Effects
from node.raft.types import BatchMeta, Buffer
from wal.errors import WalError
from wal.frame import split_batch_body

if TYPE_CHECKING:
    from node.runtime.group import GroupRuntime
    from node.storage.store import WalStore

BYTES_MAX: Final = 8 << 20
BATCHES_MAX: Final = 1_000
ENTRIES_MAX: Final = 10_000
"""One answer searches at most so much, which takes about 10 ms."""
COPIES_MAX: Final = 64
_OVERHEAD_BYTES_MAX: Final = 128
"""What an entry adds to the key and the value of a put."""


class PutQuery(msgspec.Struct, frozen=True):
    """A put, and the index from which a node searches for it. The value may be too large for the request."""

    group: int
    start: int
    key: bytes
    value_bytes: int
    value_sha256: bytes

    @classmethod
    def of(cls, group: int, start: int, key: bytes, value: bytes) -> Self:
        """Return the query for a put."""
        return cls(group, start, key, len(value), hashlib.sha256(value).digest())

    def matches(self, entry: Buffer) -> bool:
        """Tell whether an entry is this put."""
        # Cheap checks of the size and the key come first, so that few entries are decoded and hashed.
        overhead = len(entry) - len(self.key) - self.value_bytes
        if not 0 < overhead <= _OVERHEAD_BYTES_MAX or self.key not in bytes(entry):
            return False
        action = action_of(entry)
        if (action.kind, action.key) != ("put", self.key):
            return False
        # The operands of a put are its key and its value.
        return hashlib.sha256(action.operands[1]).digest() == self.value_sha256


class Copy(msgspec.Struct, frozen=True):
    """An entry in the log of one node, and how far it has come there."""

    index: int
    term: int
    position: int | None = None
    """Of its frame in the WAL; None until it is stored."""
    is_committed: bool = False
    effect: Effect | None = None
    """None until it is applied."""


class PutAnswer(msgspec.Struct, frozen=True):
    """What a node has found."""

    copies: list[Copy]
    next: int
    """The start of the next query. Nothing changes any more for the entries before it."""
    has_gap: bool
    """Whether some entries could not be searched, because a snapshot has replaced them or they are damaged."""
    is_at_end: bool
    """Whether it has searched up to the end of its log."""


def find_put(query: PutQuery, group: GroupRuntime, store: WalStore, effects: Effects) -> PutAnswer:
    """Search a group's log from `query.start` for the entries that match a put, up to the limits of one answer.

    A put may be in the log several times, if its client has repeated it. The answer says where to continue.

    The core's log may be ahead of the store, which gets its changes in the main loop's next turn. So the search stops
    at a batch that the store lacks (KeyError), or in whose place the store still has an overwritten one.
    """
    core = group.core
    copies: list[Copy] = []
    # A snapshot has replaced the entries up to `log.start.index`, so the search cannot begin before the next one.
    start = max(query.start, core.log.start.index + 1)
    # `end` is the first index that has not been searched yet.
    end = start
    has_gap = start > query.start
    for meta in _batches(group, start):
        try:
            batch = store.read(core.config.group, meta.base_index)
            if batch.meta != meta:
                break
            entries = split_batch_body(meta.count, group.compression.plain(batch))
        except KeyError:
            break
        except WalError, OSError:  # Raft reports damage when it needs the batch
            has_gap = True
        else:
            is_stored = meta.last_index <= core.durable_index
            position = store.position_of(core.config.group, meta.base_index) if is_stored else None
            for index, entry in enumerate(entries, meta.base_index):
                if index >= start and query.matches(entry):
                    is_committed = index <= core.commit
                    copies.append(Copy(index, meta.term, position, is_committed, effects.of(index)))
        end = meta.last_index + 1
    # An entry that is not yet both applied and durable may still change its state, so the next query covers it again.
    settled = min(group.applied, core.durable_index)
    following = max(start, min(end, settled + 1))
    return PutAnswer(copies[:COPIES_MAX], following, has_gap, end > core.log.last_index)


def _batches(group: GroupRuntime, start: int) -> Iterator[BatchMeta]:
    """Yield the batches from the one that contains `start`, up to the limits of one answer."""
    log, entries = group.core.log, 0
    if (first := log.batch_of(start)) is not None:
        for meta in log.batches_from(first.base_index, BYTES_MAX, BATCHES_MAX):
            yield meta
            if (entries := entries + meta.count) >= ENTRIES_MAX:
                return
