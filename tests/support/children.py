"""Child processes that end with their test, also when an assertion fails."""

import contextlib
import subprocess

GRACE_S = 30


@contextlib.contextmanager
def child_process(command, **options):
    """Use this for `with subprocess.Popen(...)`, whose end waits forever for a child that still runs.

    SIGTERM comes first, so that `raftdeck up` can end its cluster.
    """
    with subprocess.Popen(command, **options) as child:
        try:
            yield child
        finally:
            child.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):  # SIGKILL follows
                child.wait(GRACE_S)
            child.kill()
