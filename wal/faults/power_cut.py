"""The rules of a power cut: which unsynced data may survive. All simulated disks use them.

They follow the assumptions of docs/explanation/durability.md:

- Changes of names reach the disk in order: all of them, the first ones, or none.
- Any of a file's unsynced sectors may reach the disk.
- A file has either the length of its last sync or its present one. On ext4, a file that grows can also end in between.
  The disks of real processes try that too (`ended_early`). The simulator's do not, because that would change what
  every stored seed stands for.

Synced data never changes. `wal.faults.memory_disk` and `wal.faults.power_loss` apply these rules.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from wal.faults.draws import Stream

SECTOR_BYTES: Final = 512
"""The unit that a disk writes completely or not at all."""


class PowerCut(BaseException):
    """Raised during a file operation when the power fails.

    It is not an Exception, so that no code on the way handles it.
    """


class Remains(msgspec.Struct, frozen=True):
    """What a power cut leaves of a file's unsynced part."""

    size: int
    """The file's length."""
    sectors: Sequence[int]
    """Numbers of the sectors that reached the disk, in ascending order."""


def surviving_names[Change](changes: Sequence[Change], draws: Stream) -> Sequence[Change]:
    """Draw how many of a directory's unsynced changes, which are in order, reach the disk."""
    return changes[: draws.below(len(changes) + 1)]


def surviving_content(sectors: Sequence[int], old: int, new: int, draws: Stream) -> Remains:
    """Choose at random what a power cut leaves of a file: its length, and which unsynced sectors reach the disk.

    `sectors` has the numbers of the unsynced sectors, in ascending order. The file had `old` bytes when it was last
    synced, and has `new` bytes now.
    """
    # Of eight equally likely cases, the two extremes get one each, and the two partial outcomes three each.
    case = draws.below(8)
    if case == 0:  # nothing survives
        return Remains(old, ())
    if case == 1:  # everything survives
        return Remains(new, sectors)
    if case <= 4:  # the disk wrote in order, so a prefix survives
        kept = sectors[: draws.below(len(sectors) + 1)] if sectors else sectors
    else:  # the disk wrote in any order
        kept = [sector for sector in sectors if draws.bits() & 1]
    # Toss a coin for whether the new length has reached the disk.
    size = new if draws.bits() & 1 else old
    return Remains(size, kept)


def ended_early(remains: Remains, old: int, draws: Stream) -> Remains:
    """With a chance of one in three, shorten what a power cut leaves of a growing file, as ext4 may do.

    The file had `old` bytes at its last sync. Its new end is a random sector boundary between `old` and
    `remains.size`. If there is no such boundary, `remains` is returned unchanged.
    """
    sector_count = -(-remains.size // SECTOR_BYTES)  # rounded up
    ends = range(old // SECTOR_BYTES + 1, sector_count)
    # The draw is 0, 1 or 2, and only 0 shortens the file.
    if not ends or draws.below(3):
        return remains
    end = draws.pick(ends)
    return Remains(end * SECTOR_BYTES, [sector for sector in remains.sectors if sector < end])


def sectors_of(ranges: Iterable[tuple[int, int]]) -> list[int]:
    """Return the sectors that ranges of bytes (start, end) touch, in ascending order."""
    touched: set[int] = set()
    for start, end in ranges:
        # Round the start down and the end up, so that partly touched sectors count.
        touched.update(range(start // SECTOR_BYTES, -(-end // SECTOR_BYTES)))
    return sorted(touched)
