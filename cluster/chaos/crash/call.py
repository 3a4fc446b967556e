"""`crash_test`: the call for Python."""

from __future__ import annotations

import os
import random
from collections.abc import Sequence
from pathlib import Path

from cluster.chaos.crash.plan import TIME_LIMIT_S, Check, Setup
from cluster.chaos.deck import Deck
from cluster.chaos.result import RunResult
from node.disk.outcomes import Model


def crash_test(
    command: str | Sequence[str | os.PathLike[str]],
    *,
    check: Check,
    setup: Setup | None = None,
    model: Model = "strict",
    time_limit_s: float = TIME_LIMIT_S,
    seed: int | None = None,
    out: str | os.PathLike[str] = "raftdeck-runs",
) -> RunResult:
    """Cut the power under a program, as `raftdeck crash-test` does (docs/how-to/crash-test.md).

    `command` is a list of words, or a line of the shell. `setup` and `check` are lines of the shell, or functions:
    `setup(directory)` and `check(directory, printed)`. The report is written below `out`.
    Raises `VerdictError` if the verdict is not `pass`, `UsageError` if the check fails without a cut, and
    `UnsupportedFaultError` on a system that cannot watch a program's disk.
    """
    __tracebackhide__ = True
    seed = random.SystemRandom().randrange(1_000_000) if seed is None else seed
    return Deck(Path(out), seed=seed).crash_test(
        command, check=check, setup=setup, model=model, time_limit_s=time_limit_s
    )
