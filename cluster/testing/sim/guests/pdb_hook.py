"""What `breakpoint()` calls in a user's Python program. It runs in that program, and imports nothing of raftdeck."""

import inspect
import io
import os
import pdb
import sys
from typing import NoReturn, override


class _Keyboard(io.StringIO):
    """The replay's stdin, through a named pipe beside this file. All nodes share it, so none may read ahead."""

    @override
    def readline(self, _size: int = -1, /) -> str:  # type: ignore[override]  # as in StringIO
        path = os.path.join(os.path.dirname(__file__), "keyboard")
        with io.FileIO(os.open(path, os.O_RDONLY | os.O_NONBLOCK)) as pipe:
            os.set_blocking(pipe.fileno(), True)
            return pipe.readline().decode(errors="replace") or "continue\n"


class _Debugger(pdb.Pdb):
    @override
    def do_quit(self, arg: str) -> NoReturn:
        """End the replay."""
        io.FileIO(os.path.join(os.path.dirname(__file__), "quit"), "w").close()
        os._exit(0)

    do_q = do_exit = do_quit


def stop(*_: object, **__: object) -> None:
    """Open pdb in the caller. Its usual stdin and stdout carry the messages."""
    frame = inspect.currentframe()
    _Debugger(stdin=_Keyboard(), stdout=sys.stderr, nosigint=True).set_trace(frame and frame.f_back)
