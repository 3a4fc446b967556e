"""Lets the C library keep freed memory for the next batch.

By default, glibc returns large blocks to the kernel soon. The next batch then pays a page fault for every
4 KiB. With values of 1 MiB, that was a third of a node's processor time (docs/performance.md).
"""

from __future__ import annotations

import ctypes
from typing import Final

from node.limits import MIB, PEER_FRAME_BYTES_MAX

_M_TRIM_THRESHOLD: Final = -1
_M_TOP_PAD: Final = -2
_M_MMAP_THRESHOLD: Final = -3
"""Options of mallopt(3)."""
KEPT_BYTES: Final = 64 * MIB
"""Free memory that a thread may keep. It is the size of one of glibc's heaps. Unused pages cost nothing."""


def keep_freed_memory() -> None:
    """Set this for the whole process. It does nothing with another C library."""
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        mallopt(_M_TRIM_THRESHOLD, 2 * KEPT_BYTES)
        mallopt(_M_TOP_PAD, KEPT_BYTES)
        mallopt(_M_MMAP_THRESHOLD, PEER_FRAME_BYTES_MAX)
