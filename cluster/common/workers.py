"""The one way to start workers with `multiprocessing`."""

import contextlib
import multiprocessing
from multiprocessing import forkserver
from multiprocessing.context import ForkServerContext


def worker_context() -> ForkServerContext:
    """Return the context for new workers. Call it again before each start, because the fork server may have ended.

    `multiprocessing` starts its fork server and its resource tracker with `python -c`, which imports from the working
    directory. A user's `signal.py` there would run in place of Python's module. So they start in the root directory;
    each worker then takes over the `sys.path` and the directory of this process.
    """
    with contextlib.chdir("/"):
        forkserver.ensure_running()
    return multiprocessing.get_context("forkserver")
