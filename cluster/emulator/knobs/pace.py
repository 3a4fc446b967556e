"""The knob `slow`: the tempos through which the nodes go (`node.runtime.timers`), and what follows for clients."""

import contextlib
import os
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cluster.emulator.status.knobs import Knobs
    from node.config import Tempo

PATIENT_S: Final = 0.3
"""All nodes are patient at least this long, so that fast heartbeats have arrived before the timeouts get short."""
_MARK: Final = "slow"
"""An empty file in the run directory."""


def final_tempo(knobs: Knobs) -> Tempo:
    """Return the pace at which the nodes run once a change of the knob `slow` is complete."""
    return "slow" if knobs.slow else "fast"


def publish(run_dir: Path, knobs: Knobs) -> None:
    """Create or remove the file that tells new clients that the cluster runs in slow motion."""
    # Without the file, clients only retry too early, which is safe.
    with contextlib.suppress(OSError):
        if knobs.slow:
            (run_dir / _MARK).touch()
        else:
            (run_dir / _MARK).unlink(missing_ok=True)


def is_slowed(run_dir: Path) -> bool:
    """Tell whether the knob has slowed a cluster down."""
    return os.path.exists(run_dir / _MARK)  # never raises, even if the directory is unreadable
