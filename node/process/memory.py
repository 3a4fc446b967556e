"""Lets the C library keep freed memory for the next batch.

By default, glibc returns large blocks to the kernel soon. The next batch then pays a page fault for every
4 KiB. With values of 1 MiB, that was a third of a node's processor time (docs/reference/performance.md).
"""

from typing import Final

from node.limits import MIB, PEER_FRAME_BYTES_MAX
from wal.common.system import libc

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
"""Options of mallopt(3)."""
KEPT_BYTES: Final = 128 * MIB
"""Freed memory that a thread may keep. None is mapped ahead (M_TOP_PAD): the fault `node memory` would then
have nothing to refuse."""


def keep_freed_memory() -> None:
    """Make glibc keep freed memory for reuse, in the whole process. With another C library, do nothing."""
    mallopt = libc.find("mallopt")
    if mallopt is not None:
        mallopt(_M_TRIM_THRESHOLD, KEPT_BYTES)
        # Smaller blocks come from the heap. A block with its own mapping would return to the kernel when freed.
        mallopt(_M_MMAP_THRESHOLD, PEER_FRAME_BYTES_MAX)
