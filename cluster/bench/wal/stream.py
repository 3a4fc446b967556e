"""The method of CWal's own benchmarks: a buffered stream, and syncs that do not flush it first.

Such a sync leaves the newest entries in the process, so it does not make them durable. `wal.cwal.writer` has no buffer.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from wal.common.system.sync import sync_path
from wal.cwal.format import encode_entry

BUFFER_BYTES: Final = 8_192
"""That of a C++ file stream on Linux."""


@dataclass(frozen=True, slots=True)
class Stream:
    """After how many entries a benchmark flushes, syncs, and returns to the start of the file. 0: never."""

    flush_every: int = 0
    sync_every: int = 0
    overwrite_every: int = 0

    def write(self, paths: Sequence[str], entries: Sequence[bytes]) -> int:
        """Write the entries to the only path, and return the number of syncs."""
        (path,), syncs = paths, 0
        with open(path, "wb", buffering=BUFFER_BYTES) as file:
            for count, entry in enumerate(entries, 1):
                file.writelines(encode_entry(entry))
                if self.flush_every and count % self.flush_every == 0:
                    file.flush()
                if self.sync_every and count % self.sync_every == 0:
                    sync_path(path)
                    syncs += 1
                if self.overwrite_every and count % self.overwrite_every == 0:
                    file.flush()  # a seek in C++ always does
                    file.seek(0)
        return syncs
