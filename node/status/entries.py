"""The newest entries of a log in a few words each, such as "x←3", for pictures of the log. Main thread."""

import struct
from itertools import accumulate, pairwise
from typing import Final

from node.kv.actions import action_of
from node.ports import LogStore
from node.raft.core import Core
from node.raft.types import BatchMeta, Buffer, GroupId
from wal import WalError
from wal.compression import codec_of, decompress
from wal.frame import flags_of

ENTRIES_MAX: Final = 16
CHARACTERS_MAX: Final = 10
"""Of a key, and of a value. So a status grows by at most 16 entries of 25 characters."""
BATCH_BYTES_MAX: Final = 16 << 10
"""A larger batch is not read. So a status reads at most 256 KiB, and each batch only once."""
CALM_NS: Final = 1_000_000_000
"""Nothing is read for this time after the log grew by more than ENTRIES_MAX between two statuses."""
_GROUP: Final = GroupId(0)


class NewestEntries:
    """Describes the end of the log of group 0, while it grows slowly enough for people to read."""

    def __init__(self, store: LogStore) -> None:
        """Read batches from `store`."""
        self._store = store
        self._known: dict[BatchMeta, list[str]] = {}
        """The descriptions of the batches that the last call used, so that each batch is read only once."""
        self._last = 0
        """The log's last index at the previous call."""
        self._burst_at: int | None = None
        """When the log last grew by more than `ENTRIES_MAX` entries between two calls."""

    def words(self, core: Core, now: int) -> tuple[str, ...]:
        """Return a short description of each of the newest entries of group 0, oldest first; "" for an unknown one.

        Return nothing for other groups, or while the log grows too fast for a person to read it.
        """
        if core.config.group != _GROUP:
            return ()
        log = core.log
        if log.last_index - self._last > ENTRIES_MAX:
            self._burst_at = now
        self._last = log.last_index
        is_busy = self._burst_at is not None and 0 <= now - self._burst_at < CALM_NS
        if is_busy and not core.quiescent:  # the row of a quiescent group is made only once
            return ()
        words: list[str] = []
        # Walk backwards through the log, batch by batch. The cache keeps only the batches that this call uses.
        before, self._known = self._known, {}
        while len(words) < ENTRIES_MAX and (meta := log.batch_of(log.last_index - len(words))):
            self._known[meta] = before.get(meta) or self._read(meta)
            # Put this batch's descriptions in front. A batch that cannot be read yet gets empty ones.
            words[:0] = self._known[meta] or [""] * min(meta.count, ENTRIES_MAX)
        return tuple(words[-ENTRIES_MAX:]) if any(words) else ()

    def _read(self, meta: BatchMeta) -> list[str]:
        """Read a batch from the store, and describe its last `ENTRIES_MAX` entries.

        The descriptions are empty strings if the batch is too large or damaged. The list is empty if the store does
        not have the batch yet, so that the next call tries again.
        """
        unknown = [""] * min(meta.count, ENTRIES_MAX)
        if meta.size > BATCH_BYTES_MAX:
            return unknown
        try:
            batch = self._store.read(_GROUP, meta.base_index)
            flags = flags_of(batch.header)
            body = decompress(codec_of(flags), batch.body, BATCH_BYTES_MAX) if flags else batch.body
        except KeyError:
            return []
        except WalError, OSError:
            return unknown  # a status must not end the node; Raft reports damage when it needs the batch
        # The store still has an older batch at this index, which the core has overwritten.
        if batch.meta != meta:
            return []
        # The body begins with the length of each entry, in 4 bytes each. The entries follow.
        ends = accumulate(struct.unpack_from(f"<{meta.count}I", body), initial=4 * meta.count)
        return [entry_words(body[start:end]) for start, end in list(pairwise(ends))[-ENTRIES_MAX:]]


def entry_words(entry: Buffer) -> str:
    """Say what an entry does."""
    action = action_of(entry)
    return (action.brief or action.kind).format(*map(_short, action.operands))


def _short(raw: Buffer) -> str:
    """Return a key or a value for display: its first characters if they are printable, or else its size."""
    # A UTF-8 character has up to 4 bytes. One more character shows whether the text must be cut.
    text = bytes(raw[: 4 * CHARACTERS_MAX + 4]).decode(errors="surrogateescape")
    if not text[:CHARACTERS_MAX].isprintable():
        return f"({len(raw)} B)"
    return f"{text[: CHARACTERS_MAX - 1]}…" if len(text) > CHARACTERS_MAX else text or '""'
