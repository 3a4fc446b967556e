"""Ends a program that does something that cannot run on virtual time, and says what and where."""

from __future__ import annotations

import os
import signal
import sys
import traceback
from os import _exit, write
from signal import setitimer
from typing import Any, Final, NoReturn

from .patching import Function, patch

LONG_STEP_S: Final = 2
BUSY: Final = "It is busy here:"
_UNPREEMPTED: Final = "\nraftdeck: other threads cannot run. "  # see processes.py
SOCKET: Final = "it uses a socket; send all messages through stdin and stdout"
PROCESS: Final = "it starts another process; do that work in the node's own process"
ALARM: Final = "it uses a signal as a timer; sleep instead, or wait with a timeout"
THREADS: Final = (
    "it uses threads, which need gevent; install raftdeck's extra [threads], or if raftdeck runs on"
    f" another version of Python: {sys.executable} -m pip install gevent"
)
REFUSED: Final = {  # audit events, and imported modules
    **dict.fromkeys(("socket.bind", "socket.connect", "socket.sendto"), SOCKET),
    **dict.fromkeys(("subprocess.Popen", "os.system", "os.fork", "os.exec"), PROCESS),
    **dict.fromkeys(("os.posix_spawn", "multiprocessing.resource_tracker"), PROCESS),
}
_OTHER_LOOPS: Final = ("uvloop", "trio")


class OtherLoopError(ModuleNotFoundError):
    """The program imports another event loop. Many programs catch this, and use that of asyncio."""

    def __init__(self, name: str) -> None:
        super().__init__(f"{name} waits in the kernel; use the event loop of asyncio", name=name)
        self.location = location()


def refuse(why: str, where: str = "") -> NoReturn:
    """End the process with a reason. An exception could be caught by the program."""
    write(2, f"\nraftdeck cannot simulate this: {why}\n{where or location()}".encode())
    _exit(1)


def location() -> str:
    """Return the program's innermost calls."""
    hidden = (os.path.dirname(__file__), os.path.dirname(os.__file__), "<frozen")
    frames = [one for one in traceback.extract_stack() if not one.filename.startswith(hidden)]
    return "".join(traceback.format_list(frames[-3:]))


def watch_program(has_other_threads: Function = lambda: False) -> None:
    """Refuse what escapes the simulator, and show on stderr where a long step spends its time."""

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if event == "import" and args[0] in _OTHER_LOOPS:
            raise OtherLoopError(args[0])
        if why := REFUSED.get(args[0] if event == "import" else event):
            refuse(why)

    def show_busy(*_: object) -> None:
        doubt = _UNPREEMPTED if has_other_threads() else ""
        write(2, f"{doubt}{BUSY}\n{location()}".encode())

    signal.signal(signal.SIGPROF, show_busy)
    setitimer(signal.ITIMER_PROF, LONG_STEP_S)
    patch(signal, alarm=lambda *_: refuse(ALARM), setitimer=lambda *_: refuse(ALARM))
    sys.addaudithook(audit)
