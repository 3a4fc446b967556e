"""The entry points of the distribution: the program `raftdeck`, and the pytest plugin.

raftdeck's packages have plain names, which another project may use too. So the entry points cannot be
imported from them: the installer copies this directory to the top level, as `raftdeck_entry`
(pyproject.toml). Its modules import each other relatively, and the rest only after a check of the names.
"""

import sys

from .names import REMEDY, hidden


def main() -> int:
    """Run `raftdeck`, or say which other module hides one of its packages."""
    if problems := hidden():
        sys.stderr.write(f"Error: {'; '.join(problems)}; {REMEDY}\n")
        return 4  # `cluster.system.exits.Exit.UNFIT`, which may be hidden
    from dashboard.cli.main import main as run

    return run()
