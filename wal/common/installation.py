"""Where this copy of raftdeck is."""

from pathlib import Path
from typing import Final

PACKAGES: Final = ("cluster", "node", "wal", "dashboard")
ROOT: Final = Path(__file__).resolve().parents[2]
"""The directory that holds the packages."""
