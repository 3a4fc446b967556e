"""Places in the checkout."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PLANTED = ROOT / "tests" / "planted"
GUEST_NODES = ROOT / "tests/cluster/testing/kinds/program/nodes"
