"""Makes a short write: the kernel gets a smaller count, and the program gets its arguments back afterwards."""

from collections.abc import Callable, Sequence
from typing import Final

from cluster.external.tracer import ptrace

COUNTS: Final = {
    "write": 2, "pwrite": 2, "writev": 2, "pwritev": 2, "pwritev2": 2, "sendfile": 3, "copy_file_range": 4,
}  # fmt: skip
"""The argument that counts bytes, or the buffers of a vector."""
_VECTOR_BYTES: Final = 16


def shorten(thread: int, name: str, arguments: Sequence[int], room: int) -> Callable[[], None]:
    """Let the call of a stopped thread write only `room` bytes. Return what undoes the change after the call."""
    index, count = COUNTS[name], room
    changed: dict[int, int] = {}
    if "writev" in name:
        for count in range(1, arguments[index] + 1):
            length_at = arguments[1] + _VECTOR_BYTES * count - _VECTOR_BYTES // 2
            if (length := ptrace.swap_word(thread, length_at)) >= room:
                changed[length_at] = ptrace.swap_word(thread, length_at, room)
                break
            room -= length
    ptrace.set_argument(thread, index, count)

    def restore() -> None:
        ptrace.set_argument(thread, index, arguments[index])
        for address, old in changed.items():
            ptrace.swap_word(thread, address, old)

    return restore
