"""The records that wait for a job, and the indexes that each group will have once they are written.

The queue refuses a record that does not fit its group's log (`wal.bounds`). It checks against the records that
are still queued, too, so the caller gets the error at once, and the thread that writes never meets such a record.

A group is a Raft group, and a batch is a record with consecutive entries of one group. A handle stands for the
records of one append. A copy is a batch that is appended again, so that its old segment can be freed. The "bounds"
of a group are the index up to which its entries are released (compacted), and the index of its next entry.
"""

from collections import deque
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Final

from wal.bounds import Bounds, check_whole_batches
from wal.errors import WalError
from wal.frame import Fields, Kind, Record, fields_of
from wal.group_log import GroupLog
from wal.job import AppendHandle

Queued = tuple[Record, Fields, AppendHandle]
Queue = deque[Queued]

FLUSH: Final = Record(b"")
"""Represents a flush in the queue. A flush writes nothing, but has a place in the order."""
_NO_FIELDS: Final = (0, 0, 0, 0, 0, 0)
_EMPTY_BOUNDS: Final = (0, 1)
"""The released index and the next index of a group without records."""
_BATCH: Final = int(Kind.BATCH)
_INDEXED: Final = frozenset({_BATCH, int(Kind.TRUNCATE), int(Kind.RELEASE)})
"""Kinds that change the first or the last index of a group."""


class RecordQueue:
    """The submitted records and flushes of one log, in order. `JobBuilder` takes them from the front."""

    def __init__(self, groups: Mapping[int, GroupLog]) -> None:
        """Start empty. `groups` describes the records that have left the queue."""
        self.items: Queue = deque()
        self.queued_bytes = 0
        """Bytes of frames that were submitted and are not complete, including those in a job."""
        self.unbuilt_bytes = 0
        """Bytes of the frames in `items`: the part of `queued_bytes` that no job has taken yet."""
        self.urgent = 0
        """How many flushes and SEAL records (clean stops) are in `items`. While there is one, the queue is written at
        once, and does not wait for more records to share the sync."""
        self._groups = groups
        self._bounds = {
            group: (log.released_index, log.last_index + 1) for group, log in groups.items()
        }
        """Group → (released index, next index) after all submitted records."""

    def next_index(self, group: int) -> int:
        """Return the index at which the next batch of a group must begin."""
        _, next_index = self._bounds.get(group, _EMPTY_BOUNDS)
        return next_index

    def add(self, handle: AppendHandle, bounds_after: Bounds) -> None:
        """Queue all records of a handle. If one does not fit its group, raise ValueError and queue none.

        `bounds_after` checks a record against its group's bounds, and returns the bounds after it. A truncation or
        release must also not split a batch, and a copy must equal its original.
        """
        new_items: list[Queued] = []
        new_bounds: dict[int, tuple[int, int]] = {}
        # Group → the headers of its queued records, which a truncation, release or copy is checked against.
        unwritten: dict[int, list[Fields]] = {}
        is_copy = handle.again
        for record in handle.records:
            fields = fields_of(record.header)
            kind, group, count, _, index, size = fields
            if size != len(record.body):
                raise ValueError(
                    f"a header declares {size} bytes, but its body has {len(record.body)}"
                )
            # Only batches, truncations and releases have indexes to check. `bounds_after` refuses a copy of any other
            # kind.
            if is_copy or kind in _INDEXED:
                bounds = new_bounds.get(group) or self._bounds.get(group, _EMPTY_BOUNDS)
                released, next_index = bounds
                if kind == _BATCH and index == next_index and count and not is_copy:
                    # The usual record, a batch at the end of its group, needs no further check.
                    new_bounds[group] = (released, next_index + count)
                else:
                    new_bounds[group] = bounds_after(fields, released, next_index)
                    # Collect the group's queued records anew for each truncation or release. For copies once is
                    # enough, because a copy adds nothing to that list.
                    if not is_copy or group not in unwritten:
                        unwritten[group] = _new_records_of(group, chain(self.items, new_items))
                    live = range(released + 1, next_index)
                    log = self._groups.get(group) or GroupLog()
                    check_whole_batches(fields, live, unwritten[group], log)
            new_items.append((record, fields, handle))
        # CPython raises KeyboardInterrupt only at a call or in a loop. These lines have neither, so a
        # Ctrl-C cannot leave the records queued but uncounted.
        self.items += new_items
        self._bounds |= new_bounds
        self.queued_bytes += handle.size
        self.unbuilt_bytes += handle.size

    def add_flush(self, handle: AppendHandle) -> None:
        """Queue a flush behind all records."""
        self.items += [(FLUSH, _NO_FIELDS, handle)]  # `append` would be a call: see `add`
        self.urgent += 1

    def move_flushes(self, handles: list[AppendHandle]) -> int:
        """Move the handles of the flushes at the front of the queue to `handles`. Return how many."""
        flushes = 0
        while self.items:
            record, _, handle = self.items[0]
            if record is not FLUSH:
                break
            handles.append(handle)
            self.items.popleft()
            flushes += 1
        self.urgent -= flushes
        return flushes

    def withdraw(self, error: WalError) -> list[AppendHandle]:
        """Remove all queued batches and flushes, fail them with `error`, and return their handles.

        Other records stay queued in their order. Each group's next index goes back to its first removed batch.
        """
        withdrawn = []
        items = list(self.items)
        self.items.clear()
        # Newest first, so that each group's next index ends at its oldest withdrawn batch.
        for item in reversed(items):
            record, (kind, group, _, _, base_index, _), handle = item
            if kind == _BATCH:
                released, _ = self._bounds[group]
                self._bounds[group] = (released, base_index)
            elif record is FLUSH:
                self.urgent -= 1
            else:
                self.items.appendleft(item)
                continue
            self.queued_bytes -= handle.size
            self.unbuilt_bytes -= handle.size
            handle.error = error
            withdrawn.append(handle)
        return withdrawn


def _new_records_of(group: int, items: Iterable[Queued]) -> list[Fields]:
    """Return the header fields of a group's records among `items`. Copies of existing batches are left out."""
    found = []
    for _, fields, handle in items:
        _, owner, _, _, _, _ = fields
        if owner == group and not handle.again:
            found.append(fields)
    return found
