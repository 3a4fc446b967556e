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
    """A child keeps its pid until we reap it, so no signal can reach a later process with that pid."""

    def __init__(self, pid: int, stderr: int = -1) -> None:
        self.pid = pid
        self.returncode: int | None = None
        """Once it is reaped: its exit code, or the signal below zero."""
        self.stderr = stderr
        """Our end of its stderr, if that is a pipe and still open. It does not block."""
        self._last_output = b""

    def poll(self) -> int | None:
        """Reap it if it has ended. Return `returncode`."""
        self._reap(os.WNOHANG)
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless it has ended."""
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):  # some systems say so of a zombie
                os.kill(self.pid, number)

    def end(self) -> None:
        """Kill it, and wait for its end."""
        self.send_signal(signal.SIGKILL)
        self._reap(0)

    def record_end(self, code: int) -> None:
        """Note that it was reaped."""
        self.returncode = code
        self.copy_stderr()
        self._close_stderr()

    def copy_stderr(self) -> None:
        """Copy what waits in its stderr to ours."""
        if self.stderr >= 0:
            with contextlib.suppress(OSError):  # nothing waits, or the disk is full
                if output := os.read(self.stderr, _PIPE_BYTES):
                    self._last_output = (self._last_output + output)[-_KEPT_BYTES:]
                    os.write(2, output)
                else:
                    self._close_stderr()

    @property
    def has_failed(self) -> bool:
        """Whether it has ended with an error of its own, and not by somebody's request."""
        return self.returncode not in (None, 0, -signal.SIGKILL, -signal.SIGTERM)

    def describe_end(self) -> str:
        """Say how it ended, and why: "ended with exit 1: ImportError: ..."."""
        assert self.returncode is not None
        code = self.returncode
        how = f"ended with signal {-code}" if code < 0 else f"ended with exit {code}"
        cause = cause_in(self._last_output) if code >= 0 or self.has_failed else ""
        return f"{how}: {cause}" if cause else how

    def _reap(self, flags: int) -> None:
        if self.returncode is None and (ended := os.waitpid(self.pid, flags))[0]:
            self.record_end(os.waitstatus_to_exitcode(ended[1]))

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
