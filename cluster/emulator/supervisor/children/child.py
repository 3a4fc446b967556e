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
        """None until the child is reaped. Then its exit code, or the negated number of the signal that killed it."""
        self.stderr = stderr
        """Our non-blocking end of the pipe that is the child's stderr; -1 if there is none, or it is closed."""
        self._last_output = b""
        """The end of the child's stderr, from which `describe_end` takes the cause."""

    def poll(self) -> int | None:
        """Reap the child if it has ended. Return `returncode`."""
        self._reap(os.WNOHANG)
        return self.returncode

    def send_signal(self, number: int) -> None:
        """Send a signal, unless the child has ended."""
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):  # some systems raise it for a zombie
                os.kill(self.pid, number)

    def end(self) -> None:
        """Kill the child, and wait for its end."""
        self.send_signal(signal.SIGKILL)
        self._reap(0)  # without WNOHANG, this blocks

    def record_end(self, code: int) -> None:
        """Store the exit code of the reaped child, and read the rest of its stderr."""
        self.returncode = code
        self.copy_stderr()
        self._close_stderr()

    def copy_stderr(self) -> None:
        """Copy the child's pending stderr to ours, and keep the last bytes for `describe_end`."""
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
        """Whether the child has ended with an error. SIGKILL and SIGTERM do not count, because somebody asked for those."""
        return self.returncode not in (None, 0, -signal.SIGKILL, -signal.SIGTERM)

    def describe_end(self) -> str:
        """Say how the child ended, and why: "ended with exit 1: ImportError: ..."."""
        assert self.returncode is not None
        code = self.returncode
        how = f"ended with signal {-code}" if code < 0 else f"ended with exit {code}"
        # After SIGKILL or SIGTERM, the last output has nothing to do with the end.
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
    """Return the likely cause of a crash as one line: the exception of the last traceback, or else the last line."""
    text = stderr.decode(errors="replace").strip()
    traceback_frames = _BEFORE_EXCEPTION.match(text)
    cause = text[traceback_frames.end() :] if traceback_frames else text.rpartition("\n")[2]
    return " ".join(cause.split())[:_CAUSE_CHARACTERS_MAX]
