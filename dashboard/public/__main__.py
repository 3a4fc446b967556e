"""The command `raftdeck`, and `python -m raftdeck`."""

import atexit
import gc
import os
import sys

_START_OBJECTS = 200_000
"""More objects than the imports of a verb create."""


def _delay_garbage_collection() -> None:
    """Avoid garbage collections during the imports and at the exit, which take a quarter of a short command's time.

    A high threshold delays the first collection. That collection restores the usual thresholds.
    """
    usual_thresholds = gc.get_threshold()

    def resume(*_: object) -> None:
        """Restore the usual thresholds, once, when the first collection starts."""
        gc.callbacks.remove(resume)
        if gc.get_threshold()[0] == _START_OBJECTS:  # otherwise a command has set its own threshold
            gc.set_threshold(*usual_thresholds)

    gc.set_threshold(_START_OBJECTS)
    gc.callbacks.append(resume)
    atexit.register(gc.freeze)  # the collection at the exit skips frozen objects


def main() -> int:
    """Run `raftdeck`."""
    _delay_garbage_collection()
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
