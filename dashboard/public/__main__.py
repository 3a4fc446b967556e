"""The command `raftdeck`, and `python -m raftdeck`."""

import atexit
import gc
import os
import sys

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
    """Run `raftdeck`."""
    _collect_later()
    from dashboard.cli.main import main as run

    return run()


if __name__ == "__main__":
    # `-m` puts the working directory first, where a user's `random.py` would replace a module that we import.
    if (
        not sys.flags.safe_path
        and os.path.isdir(sys.path[0])
        and os.path.samefile(sys.path[0], ".")
    ):
        del sys.path[0]
    sys.exit(main())
