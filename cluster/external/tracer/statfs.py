"""Lets `statfs`, and so `statvfs` and `df`, show the free space of a full disk."""

from typing import Final

from cluster.external.tracer import ptrace
from cluster.external.tracer.records import Answer

CALLS: Final = ("statfs", "fstatfs")
_BLOCK_SIZE, _FREE, _AVAILABLE, _FREE_INODES = 8, 24, 32, 48  # offsets in `struct statfs`


def lower(thread: int, address: int, answer: Answer) -> None:
    """Change the result that the kernel has stored for a stopped thread."""
    if answer.free_bytes is None:
        return
    blocks = answer.free_bytes // ptrace.swap_word(thread, address + _BLOCK_SIZE)
    for offset, limit in (_FREE, blocks), (_AVAILABLE, blocks), (_FREE_INODES, answer.free_inodes):
        if limit is not None and limit < ptrace.swap_word(thread, address + offset):
            ptrace.swap_word(thread, address + offset, limit)
