"""What every engine can do."""

from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Iterator
from typing import ClassVar, Final

import msgspec

from node.exits import NodeExit, StartError

FORMAT: Final = 1
"""Of an engine's directory: the records in it, and the files of the ledger."""

type Change[V] = tuple[bytes, V | None]
"""A key and its new value. None deletes the key."""
type Row[V] = tuple[bytes, V | None, int]
"""A change in a snapshot, with the `time_ms` of its batch."""


class EngineError(StartError):
    """An engine cannot read or write its files. The node ends."""

    def __init__(self, text: str) -> None:
        super().__init__(NodeExit.POISONED_LOG, text)


class EngineStats(msgspec.Struct, frozen=True):
    """Bytes since the engine was opened: of the keys and values that it got, and that it gave to the kernel."""

    user_bytes: int = 0
    written_bytes: int = 0


class Engine[V](ABC):
    """An ordered map. Keys are not empty. For one thread. Every method may raise `EngineError`.

    On a disk, any buffer counts as its bytes, and a wrong argument raises TypeError or ValueError before
    anything changes.
    """

    has_checksums: ClassVar[bool] = True
    """If not, `node.engines.checksums` adds them."""
    checks_index: ClassVar[bool] = False
    """Whether opening finds damage that would hide a key from `get`, but not from a scan."""

    @property
    def is_behind(self) -> bool:
        """Whether the files lack batches, because the disk was full (`node.engines.overflow`)."""
        return False

    def put(self, key: bytes, value: V) -> None:
        """Set one key."""
        self.batch([(key, value)])

    def delete(self, key: bytes) -> None:
        """Remove one key, if it exists."""
        self.batch([(key, None)])

    @abstractmethod
    def get(self, key: bytes) -> V | None:
        """Return the value of a key; None if there is none."""

    @abstractmethod
    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, V]]:
        """Yield the items with start ≤ key < end, in order. Nothing may be written meanwhile."""

    @abstractmethod
    def batch(self, changes: Iterable[Change[V]], time_ms: int = 0) -> None:
        """Make changes in order. If the process is killed, all are made or none.

        Only the ledger keeps `time_ms`.
        """

    @abstractmethod
    def snapshot(self) -> Generator[Row[V]]:
        """Yield the changes that turn an empty engine into this one, as it is at the first `next`.

        Writes may continue meanwhile.
        """

    @abstractmethod
    def flush(self) -> None:
        """Sync all changes to the disk."""

    @abstractmethod
    def stats(self) -> EngineStats:
        """Return what was written so far."""

    @abstractmethod
    def close(self) -> None:
        """Release the files, without a sync."""
