"""Whether this system lets the switch make its namespaces."""

from __future__ import annotations

import subprocess
import sys
from functools import cache
from pathlib import Path
from typing import Final

_TRIAL: Final = """
import sys
sys.path.append(sys.argv[1])
from cluster.switch import wires
try:
    wires.leave_the_machine()
    wires.Wire(1)
except OSError as error:
    sys.exit(str(error))
"""


@cache
def refusal() -> str:
    """Return why `network = "packets"` cannot work here; "" if it can. This makes a trial in a child."""
    if sys.platform != "linux":
        return "it needs the network namespaces of Linux"
    root = str(Path(__file__).resolve().parents[2])
    command = [sys.executable, "-I", "-c", _TRIAL, root]
    trial = subprocess.run(command, capture_output=True, text=True, check=False)
    return (
        f"this system forbids network namespaces ({trial.stderr.strip()})"
        if trial.returncode
        else ""
    )
