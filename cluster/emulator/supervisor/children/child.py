"""One child process, however it was started."""

import contextlib
import os
import re
import signal
from typing import Final

_PIPE_BYTES: Final = 64 << 10
_KEPT_BYTES: Final = 8 << 10
_CAUSE_CHARACTERS_MAX: Final = 500
_BEFORE_EXCEPTION: Final = re.compile(
    r'.*^  File "[^\n]*\n(?: [^\n]*\n)*', re.DOTALL | re.MULTILINE
)


class Child:
    """A child process. It keeps its pid until we reap it, so no signal can reach a later process with that pid."""

    def __init__(self, pid: int, stderr: int = -1) -> None:
        self.pid = pid
        self.returncode: int | None = None
        """Once it is reaped: its exit code, or the signal below zero."""
        self.stderr = stderr
        """Our end of its stderr, if that is a pipe and still open. It does not block."""
        self._last_output = b""

    def poll(self) -> int | None:
        """Reap the child if it has ended. Return `returncode`."""
        self._reap(os.WNOHANG)
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the child has ended."""
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):  # some systems say so of a zombie
                os.kill(self.pid, number)

    def end(self) -> None:
        """Kill the child, and wait for its end."""
        self.send_signal(signal.SIGKILL)
        self._reap(0)

    def record_end(self, code: int) -> None:
        """Store the exit code of the reaped child, and read the rest of its stderr."""
        self.returncode = code
        self.copy_stderr()
        self._close_stderr()

    def copy_stderr(self) -> None:
        """Copy the child's pending stderr to ours, and keep its end for `describe_end`."""
        if self.stderr < 0:
            return
        with contextlib.suppress(OSError):  # nothing is pending, or the disk is full
            output = os.read(self.stderr, _PIPE_BYTES)
            if output:
                self._last_output = (self._last_output + output)[-_KEPT_BYTES:]
                os.write(2, output)
            else:
                self._close_stderr()

    @property
    def has_failed(self) -> bool:
        """Whether the child has ended with an error of its own, and not by somebody's request."""
        return self.returncode not in (None, 0, -signal.SIGKILL, -signal.SIGTERM)

    def describe_end(self) -> str:
        """Say how the child ended, and why: "ended with exit 1: ImportError: ..."."""
        assert self.returncode is not None
        code = self.returncode
        how = f"ended with signal {-code}" if code < 0 else f"ended with exit {code}"
        cause = cause_in(self._last_output) if code >= 0 or self.has_failed else ""
        return f"{how}: {cause}" if cause else how

    def _reap(self, flags: int) -> None:
        """Call `waitpid` with these flags, and record the end if the child has ended."""
        if self.returncode is not None:
            return
        ended_pid, status = os.waitpid(self.pid, flags)
        if ended_pid:
            self.record_end(os.waitstatus_to_exitcode(status))

    def _close_stderr(self) -> None:
        if self.stderr >= 0:
            os.close(self.stderr)
            self.stderr = -1


def cause_in(stderr: bytes) -> str:
    """Return the exception of the last traceback as one line; without a traceback, the last line."""
    text = stderr.decode(errors="replace").strip()
    frames = _BEFORE_EXCEPTION.match(text)
    cause = text[frames.end() :] if frames else text.rpartition("\n")[2]
    return " ".join(cause.split())[:_CAUSE_CHARACTERS_MAX]
