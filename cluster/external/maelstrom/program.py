"""The guest's own process: starts it, feeds its stdin, and says what is wrong if it fails.

Each process group of the guest is killed when the host ends, however that happens. The host looks for new groups twice
a second, and the supervisor when the host ends. On Linux, only a session that is younger than that when its host is killed
from outside can escape. Elsewhere a daemon can too, if its parent exits at once.
"""

import contextlib
import errno
import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec

from cluster.external.maelstrom.streams import OnLine, Stream, Streams
from cluster.external.maelstrom.wire import (
    DIRECTORY_VARIABLE,
    LINE_BYTES_MAX,
    LineReader,
    MistakeError,
    quoted,
)
from node.system.guarded import Descendants, Start, describe_exit

if TYPE_CHECKING:
    from cluster.external.tracer.host_disk import HostDisk

STOP_S: Final = 1.0
"""How long a guest may take to end after SIGTERM."""
ADAPTER_ERROR: Final = b"\nraftdeck: the adapter failed: "
"""An adapter reports an error of its own on stderr with this, and exits. The run then has no verdict."""
_LAST_LINES: Final = 3
_PIPE_BYTES: Final = 64 << 10
_LAST_READS: Final = 16
"""Enough to empty the largest pipe. A child that goes on writing must not keep the host."""


class Command(msgspec.Struct, frozen=True):
    """How to start a guest. It comes from the launcher, and never from a data directory."""

    arguments: tuple[str, ...]
    directory: str
    python_path: str | None
    """The launcher's PYTHONPATH. The host's own also contains raftdeck."""
    init_timeout_s: float


class Program:
    """One running guest."""

    def __init__(
        self,
        command: Command,
        disk: HostDisk,
        children: Descendants,
        streams: Streams,
        on_line: OnLine,
    ) -> None:
        """Start it. Raises `MistakeError`."""
        self._command, self._children = command, children
        self.excuse = ""
        """The error of the adapter for WASI, which also runs a program on real time; empty without one."""
        (its_stdin, stdin), (stdout, its_stdout) = os.pipe(), os.pipe()
        # With the node's log itself as stderr, a shell's `echo >/dev/stderr` would truncate it.
        self._stderr, its_stderr = os.pipe()
        try:
            pipes = its_stdin, its_stdout, its_stderr
            start = partial(children.start, start=disk.start)
            self._process = spawn(command, environment_of(command, disk.files), pipes, start)
        finally:
            os.close(its_stdin)
            os.close(its_stdout)
        self.stdin = Stream(streams, stdin, None)
        self.stdout = Stream(streams, stdout, on_line, LINE_BYTES_MAX)
        os.set_blocking(self._stderr, False)  # it never ends, because `its_stderr` stays open here
        streams.watch(self._stderr, lambda _: self.drain_stderr())

    def drain_stderr(self) -> None:
        """Copy what waits in the guest's stderr to the node's log. A full disk must not stop the guest."""
        with contextlib.suppress(OSError):
            chunk = os.read(self._stderr, _PIPE_BYTES)
            if (at := chunk.find(ADAPTER_ERROR)) >= 0:
                what = chunk[at + len(ADAPTER_ERROR) :].partition(b"\n")[0]
                self.excuse = f"raftdeck's adapter failed, and not the program: {quoted(what)}"
            os.write(sys.stderr.fileno(), chunk)

    def check(self) -> None:
        """Raise `MistakeError` if the guest has ended, or its output can no longer be read."""
        if self.stdout.reader.is_overrun:
            raise overrun(self.stdout.reader)
        self._children.reap()
        if (code := self._process.returncode) is None:
            return
        for _ in range(_LAST_READS):
            self.stdout.read()
            self.drain_stderr()
        self._children.kill()
        raise ended(code, bytes(self.stdout.reader.rest))

    def missing_init(self) -> MistakeError:
        """Return the mistake of a guest that has not answered `init`."""
        waited = f"{self._command.init_timeout_s:g} s"
        return MistakeError(
            "init", f"did not answer init within {waited}; {self.why_silent('init_ok')}"
        )

    def why_silent(self, reply: str) -> str:
        """Return the likely reason why a reply has not arrived, as advice."""
        return why_silent(self.stdout.reader if self.stdout.is_open else None, reply)

    def stop(self) -> None:
        """Ask all processes of the guest to end, and kill those that do not."""
        self._children.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(STOP_S)
        self._children.kill()
        self.drain_stderr()


def environment_of(command: Command, files: Path) -> dict[str, str]:
    """Return the environment of a guest whose own files are in `files`."""
    environment = {name: text for name, text in os.environ.items() if name != "PYTHONPATH"}
    environment |= {DIRECTORY_VARIABLE: str(files), "PWD": command.directory}
    if command.python_path is not None:
        environment["PYTHONPATH"] = command.python_path
    return environment


def spawn(
    command: Command, environment: dict[str, str], pipes: tuple[int, int, int], start: Start
) -> subprocess.Popen[bytes]:
    """Start a guest on stdin, stdout and stderr. `start` must guard it. Raises `MistakeError`."""
    streams = dict(zip(("stdin", "stdout", "stderr"), pipes, strict=True))
    try:
        return start(command.arguments, cwd=command.directory, env=environment, **streams)
    except OSError as error:
        raise MistakeError("start", _why_not_started(command.arguments[0], error)) from None


def ended(code: int, output: bytes = b"") -> MistakeError:
    """Return the mistake of a guest that has ended. A code below zero is a signal.

    `output` is the end of its stdout, which nobody else has seen.
    """
    advice = "" if code else "; a node must keep reading stdin until it is stopped"
    last = [quoted(line) for line in output.splitlines() if line.strip()][-_LAST_LINES:]
    shown = f"; its last output on stdout: {' '.join(last)}" if last else ""
    return MistakeError("crash", f"{describe_exit(code)}{advice}{shown}")


def overrun(stdout: LineReader) -> MistakeError:
    """Return the mistake of a guest whose line is too long."""
    return MistakeError(
        "line",
        f"wrote more than {LINE_BYTES_MAX >> 20} MiB without a newline, beginning with"
        f" {_unfinished(stdout)}; end each message with a newline",
    )


def why_silent(stdout: LineReader | None, reply: str) -> str:
    """Return the likely reason why a reply has not arrived, as advice. None stands for a closed stdout."""
    if stdout is None:
        return "it has closed or redirected its stdout, to which it must write its messages"
    return (
        f"it wrote {_unfinished(stdout)} without a newline; end each message with one"
        if stdout.rest
        else f"reply with {reply} and in_reply_to, and flush stdout after every message"
        " (in Python: print(…, flush=True))"
    )


def _unfinished(stdout: LineReader) -> str:
    return quoted(bytes(stdout.rest[:1024]))


def _why_not_started(path: str, error: OSError) -> str:
    if error.errno == errno.ENOEXEC:
        advice = "a script needs a first line such as #!/usr/bin/env python3"
    elif error.errno == errno.ENOENT and os.path.exists(path) and error.filename == path:
        advice = "the interpreter in its #! line is missing"
    else:
        advice = "check that it exists and is executable"
    return f"cannot be started: {error.filename}: {error.strerror}; {advice}"
