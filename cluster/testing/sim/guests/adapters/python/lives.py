"""Starts the program. Each life is a fork of a process that has never run it."""

from __future__ import annotations

import atexit
import contextlib
import gc
import importlib
import io
import os
import signal
import sys
import types
from collections.abc import Iterator

from .clocks import replace_clocks
from .errors import check, fail_with
from .files import replace_files
from .lockstep import DONE, lockstep
from .patching import Function, patch
from .randomness import replace_randomness
from .real_waits import watch_real_waits
from .refusals import (
    OtherLoopError,
    refuse,
    watch_program,
)
from .threads import (
    has_other_threads,
    join_threads,
    replace_asyncio,
    replace_threads,
    skip_idle_shutdown,
)


def load_program() -> Function:
    """Set `sys.argv` and `sys.path` as the interpreter would, and return the function that runs the program."""
    import runpy

    path = sys.argv[0]
    if sys.path[0] == os.path.dirname(os.path.realpath(__file__)):
        home = os.getcwd().rpartition("/raftdeck-cwd")[2] or "/"  # see mirror.py
        sys.path[0] = home if path == "-m" else os.path.dirname(os.path.realpath(path))
    if path == "-m":
        module = sys.argv.pop(1)
        return lambda: runpy.run_module(module, run_name="__main__", alter_sys=True)
    if not path.endswith(".py"):
        return lambda: runpy.run_path(path, run_name="__main__")
    with open(path, "rb") as file:
        code = compile(file.read(), os.path.abspath(path), "exec", dont_inherit=True)
    program = sys.modules["__main__"] = types.ModuleType("__main__")
    program.__file__ = code.co_filename
    return lambda: exec(code, vars(program))  # noqa: S102 - it is the user's program


def fork_lives() -> int:
    """Fork at each `init`, and return its seed in the child. The parent ends as its last child did.

    At SIGUSR2, the parent kills a child in the middle of its step, and sends `done` in its place.
    """
    line, code, child = lockstep.lines.readline(), 0, 0
    ended: list[int] = []

    def end_life(*_: object) -> None:
        ended.append(child)
        os.kill(child, signal.SIGKILL)

    signal.signal(signal.SIGUSR2, end_life)
    gc.collect()
    while line:
        reader, writer = os.pipe()
        gc.freeze()
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR2])  # until `child` is set
        if not (child := os.fork()):
            signal.signal(signal.SIGUSR2, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGUSR2])
            return lockstep.begin(line, writer)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGUSR2])
        os.close(writer)
        with io.FileIO(reader) as pipe:
            line = pipe.readall()
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if ended:
            ended.clear()
            os.write(1, DONE % (b"", b"null"))
            line = lockstep.lines.readline()
    if code < 0:
        signal.raise_signal(-code)
    os._exit(code)


def show_last_output() -> None:
    """Let no way of ending hide what the program has written."""
    real_exit = os._exit

    def show() -> None:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(Exception):  # the program has closed or replaced it
                stream.flush()
        lockstep.show_unsent()

    def exit_now(code: int) -> None:
        show()
        real_exit(code)

    atexit.register(show)
    patch(os, _exit=exit_now)


def prepare(packages: str) -> Function:
    """Put the standard library on virtual time, and return the function that seeds a life."""
    for name in ("random", "selectors", "threading", "queue"):  # a .pth file may have imported them
        sys.modules.pop(name, None)
    lockstep.take_stdin()
    replace_clocks()
    replace_files()
    seed = replace_randomness()
    replace_threads(packages)
    replace_asyncio()
    for name in ("concurrent.futures.thread", "dataclasses", "pathlib", "secrets"):
        importlib.import_module(name)
    return seed


@contextlib.contextmanager
def _without_the_program() -> Iterator[None]:
    try:
        yield
    except Exception as error:
        fail_with(error)


def main() -> None:
    """Prepare the standard library once, and run the program in each life."""
    _, packages, *sys.argv = sys.argv
    with _without_the_program():
        seed = prepare(packages)
    program = load_program()
    with _without_the_program():
        seed(fork_lives())
        show_last_output()
        watch_program(has_other_threads)
        watch_real_waits()
    try:
        program()
        join_threads()
    except OtherLoopError as error:
        refuse(str(error), error.location)
    except Exception as error:
        check(error)
        atexit.register(os._exit, 1)  # errors of gevent's shutdown would bury the traceback
        raise
    finally:
        skip_idle_shutdown()
