"""Where this copy of raftdeck is, and what its modules are called.

In a checkout, the packages are at the top level. A wheel has them below `raftdeck` (ADR 25), and its build changes only
import statements. So a string that names one of our modules begins with `__package__` or with `PREFIX`.
"""

from pathlib import Path
from typing import Final

PACKAGES: Final = ("cluster", "node", "wal", "dashboard")
PREFIX: Final = __name__.partition("wal.")[0]
"""What stands before the name of each package: "raftdeck." in a wheel, and nothing in a checkout."""
ROOT: Final = Path(__file__).resolve().parents[2]
"""The directory that holds the packages."""
IMPORT_ROOT: Final = Path(__file__).parents[3].resolve() if PREFIX else ROOT
"""The entry of `sys.path` through which Python finds them."""
