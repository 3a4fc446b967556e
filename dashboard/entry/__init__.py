"""The entry points of the distribution: the program `raftdeck`, and the pytest plugin.

raftdeck's packages have plain names, which another project may use too. So the entry points cannot be
imported from them: the installer copies this directory to the top level, as `raftdeck_entry`
(pyproject.toml). Its modules import each other relatively, and the rest only after a check of the names.
"""

import atexit
import gc
import sys

from .names import REMEDY, hidden

_START_OBJECTS = 200_000
"""More objects than the imports of a verb create."""


def _collect_later() -> None:
    """Keep the garbage collector out of the imports and the exit, where it takes a quarter of a short command.

    From its first collection on, it runs as usual.
    """
    usual = gc.get_threshold()

    def resume(*_: object) -> None:
        gc.callbacks.remove(resume)
        if gc.get_threshold()[0] == _START_OBJECTS:  # else a verb has chosen its own
            gc.set_threshold(*usual)

    gc.set_threshold(_START_OBJECTS)
    gc.callbacks.append(resume)
    atexit.register(gc.freeze)


def main() -> int:
    """Run `raftdeck`, or say which other module hides one of its packages."""
    if problems := hidden():
        sys.stderr.write(f"Error: {'; '.join(problems)}; {REMEDY}\n")
        return 4  # `cluster.common.exits.Exit.UNFIT`, which may be hidden
    _collect_later()
    from dashboard.cli.main import main as run

    return run()
