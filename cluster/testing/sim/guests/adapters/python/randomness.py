"""Derives random numbers, UUIDs and the process id from the seed of a life."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final

from .patching import patch

PID_MIN: Final = 1 << 23  # above every real process id


def replace_randomness() -> Callable[[int], None]:
    """Draw all randomness from one generator, and return the function that seeds it."""
    patch(os, urandom=lambda size: source.randbytes(size))  # noqa: PLW0108 - `source` comes later
    import random
    import uuid

    def seed(self: random.Random, a: Any = None, version: int = 2) -> None:
        real_seed(self, source.getrandbits(64) if a is None else a, version)

    def uuid1(node: int | None = None, clock_seq: int | None = None) -> uuid.UUID:
        return real_uuid1(node, source.getrandbits(14) if clock_seq is None else clock_seq)

    def begin(number: int) -> None:
        source.seed(number)
        random.seed()
        real_pid, pid, kill = os.getpid(), PID_MIN + source.getrandbits(30), os.kill
        patch(os, getpid=lambda: pid, kill=lambda to, how: kill(real_pid if to == pid else to, how))

    source: random.Random = random.Random(0)
    real_seed, real_uuid1 = random.Random.seed, uuid.uuid1
    patch(random.Random, seed=seed)
    patch(random, seed=random.seed.__self__.seed)  # type: ignore[attr-defined]  # it is a bound method
    patch(uuid, uuid1=uuid1, getnode=lambda: 1 << 40)
    return begin
