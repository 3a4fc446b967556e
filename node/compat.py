"""What earlier releases of `node` offered. `wal.common.moved` applies it."""

from __future__ import annotations

from functools import wraps
from typing import Any, Final

BYTES_PER_TURN: Final = 8 << 10
"""The supervisor once read only so many bytes of a node's notes in each turn."""


def takes_separate_groups(cls: Any) -> None:
    """Let `MultiRaft` take groups that were made without a common `Shared`."""
    init = cls.__init__

    @wraps(init)
    def with_one_attention(self: Any, *given: Any, **named: Any) -> None:
        init(self, *given, **named)
        for group in self.groups.values():
            group.attention = self._awake

    cls.__init__ = with_one_attention
