"""What `cluster.guest.workloads` offered in an earlier release. Its other names are in `wal.common.moved`."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, Final

from cluster.chaos.workloads import base

_LOCK: Final = threading.RLock()


def drive(
    routine: base.Routine[object],
    call: Callable[[Any], Any],
    lock: AbstractContextManager[object] | None = None,
) -> None:
    """See `base.drive`. Several threads need no lock, because workloads once had their own."""
    base.drive(routine, call, lock or _LOCK)
