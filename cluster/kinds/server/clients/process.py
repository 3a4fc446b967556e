"""One process of a user's client. It gets a line of JSON, and answers with one."""

import contextlib
import json
import os
import selectors
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.common.text.plain import printable
from cluster.external.maelstrom.services import Body
from node.system.family import Family
from node.system.orphans import GroupGuard
from wal.common.system.clock import monotonic

LINE_BYTES_MAX: Final = 64 << 20
"""A set of some million elements."""
LOG_BYTES_MAX: Final = 16 << 20
"""A longer log is emptied."""
_LOOK_S: Final = 0.2
"""How often a waiting call looks for the end of the process, whose children may keep its pipes open."""
_CHECK_S: Final = 1.0
"""How often it looks at the size of the log, and for new children."""
_EXIT_S: Final = 5.0
"""A process closes its pipes before it has an exit code. On a busy machine, that can be much earlier."""
_TAIL_BYTES: Final = 2_000


class EndedError(Exception):
    """The process has ended, or cannot be used any more."""


class ClientProcess:
    """One thread at a time may call it. `interrupt` is for any thread."""

    def __init__(
        self, command: Sequence[str], directory: str, environment: Mapping[str, str], log: Path
    ) -> None:
        """Start the process. Whatever it prints besides its replies goes to `log`. Raises OSError."""
        self._log, strangers = log.open("a+b", 0), psutil.pids()
        self._log_start = self._log.tell()
        try:
            self._process = subprocess.Popen(
                command,
                0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=self._log,
                cwd=directory,
                env=environment,
                start_new_session=True,
            )
        except OSError:
            self._log.close()
            raise
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._input, self._output = self._process.stdin, self._process.stdout
        os.set_blocking(self._input.fileno(), False)
        self._family = Family(self._process.pid, strangers)
        self._children: dict[int, psutil.Process] = {}
        self._guard = GroupGuard()
        self._guard.guard({self._process.pid})
        self._poll = selectors.PollSelector()
        self._poll.register(self._output, selectors.EVENT_READ)
        self._buffer = bytearray()
        self._check_at = 0.0
        self._is_interrupted = False
        self._number = 0

    def ask(self, request: Body, timeout_s: float) -> Body:
        """Send a request, and return its reply. Raises TimeoutError or `EndedError`."""
        self._number += 1
        unsent = json.dumps({**request, "msg_id": self._number}).encode() + b"\n"
        deadline = monotonic() + timeout_s
        while True:
            try:
                unsent = unsent and unsent[self._input.write(unsent) or 0 :]
            except BrokenPipeError:
                raise EndedError(self._how_it_ended()) from None
            if (now := monotonic()) >= self._check_at:
                self._check_at = now + _CHECK_S
                self._limit_log()
                self.note_children()
            if (left_s := deadline - now) <= 0 or self._is_interrupted:
                raise TimeoutError
            if self._poll.select(0.001 if unsent else min(left_s, _LOOK_S)):
                if (reply := self._read()) is not None:
                    return reply
            elif self._process.poll() is not None:
                raise EndedError(self._how_it_ended())

    def note_children(self) -> None:
        """Remember and guard the descendants. One that has left the session cannot be found after the process has ended."""
        members = self._family.members()
        self._children = {pid: x for pid, x in self._children.items() if pid in members}
        for pid in members - self._children.keys():
            with contextlib.suppress(psutil.Error):  # it has just ended
                self._children[pid] = psutil.Process(pid)  # it never signals a reused pid
        outsiders = set()
        for pid in self._children:
            with contextlib.suppress(ProcessLookupError):
                if os.getpgid(pid) != self._process.pid:
                    outsiders.add(pid)
        with contextlib.suppress(OSError):  # out of descriptors; `close` still kills them
            self._guard.guard({self._process.pid}, outsiders)

    def last_output(self) -> str:
        """Return the last line that this process has printed, as the end of a sentence."""
        size = os.fstat(self._log.fileno()).st_size
        tail = os.pread(self._log.fileno(), _TAIL_BYTES, max(self._log_start, size - _TAIL_BYTES))
        lines = (tail + self._buffer[-_TAIL_BYTES:]).decode(errors="replace").strip().splitlines()
        return f"; its last output: {printable(lines[-1]):.200}" if lines else ""

    def interrupt(self) -> None:
        """Let `ask` raise TimeoutError soon."""
        self._is_interrupted = True

    def end_input(self) -> None:
        """Ask the process to end."""
        self._input.close()

    def close(self, wait_s: float = 0) -> None:
        """Kill the process after a time, and everything that it has started."""
        self.note_children()
        if wait_s:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(wait_s)
        self.note_children()
        for child in self._children.values():
            with contextlib.suppress(psutil.Error):  # it has just ended
                child.kill()
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._guard.close()
        for stream in (self._input, self._output, self._log):
            stream.close()

    def _read(self) -> Body | None:
        """Take what has arrived, and return the reply if it is complete."""
        if not (chunk := os.read(self._output.fileno(), 1 << 16)):
            raise EndedError(self._how_it_ended())
        self._buffer += chunk
        if len(self._buffer) > LINE_BYTES_MAX:
            raise EndedError(f"wrote a line of more than {LINE_BYTES_MAX >> 20} MiB")
        if b"\n" not in chunk:
            return None
        *lines, self._buffer = self._buffer.split(b"\n")
        replies = [reply for line in lines if (reply := self._reply_in(line)) is not None]
        return replies[0] if replies else None

    def _reply_in(self, line: bytearray) -> Body | None:
        """Return a line as the reply to the open request. Any other line goes to the log."""
        with contextlib.suppress(ValueError, RecursionError):
            found: Any = json.loads(line)
            is_reply = isinstance(found, dict) and str(found.get("type")).endswith(("_ok", "error"))
            if is_reply and found.get("in_reply_to", self._number) == self._number:
                return dict(found)
        self._log.write(line + b"\n")
        return None

    def _limit_log(self) -> None:
        if os.fstat(self._log.fileno()).st_size > LOG_BYTES_MAX:
            self._log.truncate(0)
            self._log.write(b"raftdeck has removed the earlier output, because it was too long\n")
            self._log_start = 0

    def _how_it_ended(self) -> str:
        try:
            code = self._process.wait(_EXIT_S)
        except subprocess.TimeoutExpired:
            return f"closed its stdin or stdout{self.last_output()}"
        how = f"with exit code {code}" if code >= 0 else f"by signal {-code}"
        return f"ended {how}{self.last_output()}"
