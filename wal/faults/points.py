"""The operations and points at which a disk fault can take effect (`wal.faults.faults`)."""

from typing import Final, Literal, get_args

DiskOperation = Literal["create", "write", "sync", "truncate", "rename", "unlink", "dir-sync"]
OPERATIONS: Final[tuple[DiskOperation, ...]] = get_args(DiskOperation)
"""Operations that change a disk. Writing zeros ahead and reserving blocks count as writes."""

Deed = Literal["kill", "error", "stall"]
"""What happens at a named point."""

POINTS: Final = tuple(
    f"{directory}.{operation}.{moment}"
    for directory in ("wal", "snap")
    for operation in OPERATIONS
    for moment in ("before", "after")
)
