"""The processes that a benchmark starts. They answer each line with JSON, and end with the benchmark."""

import contextlib
import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final, override

from cluster.common.closing import Closing
from cluster.common.files.endpoints import HOST
from cluster.emulator.supervisor.children.environment import module_environment
from node.system.waiting import readable

ANSWER_TIMEOUT_S: Final = 60.0
STOP_TIMEOUT_S: Final = 10.0
POLL_S: Final = 0.02


class ChildError(Exception):
    """A process of a bench did not start, or failed. The text says which, and why."""


class Resources(Closing):
    """Owns what its `__init__` has put on `_stack`."""

    _stack: contextlib.ExitStack

    @override
    def close(self) -> None:
        """End its processes, and remove its files."""
        self._stack.close()


def free_ports(count: int) -> list[int]:
    """Return ports of this machine that nobody uses now."""
    with contextlib.ExitStack() as stack:
        bound = [stack.enter_context(socket.create_server((HOST, 0))) for _ in range(count)]
        return [int(one.getsockname()[1]) for one in bound]


def wait_until[T](look: Callable[[], T | None], trouble: str) -> T:
    """Poll until `look` returns a true value, and return it. Raises `ChildError(trouble)` after a minute."""
    deadline = time.monotonic() + ANSWER_TIMEOUT_S
    while not (found := look()):
        if time.monotonic() > deadline:
            raise ChildError(trouble)
        time.sleep(POLL_S)
    return found


def wait_or_kill(process: subprocess.Popen[Any], timeout_s: float) -> None:
    """Wait for the end of a process, and kill it if that takes too long."""
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(timeout_s)
    process.kill()
    process.wait()


def run_python(*words: str) -> str:
    """Run `python -P WORDS` to its end, and return its output. Raises `ChildError`."""
    with subprocess.Popen(
        [sys.executable, "-P", *words],
        env=module_environment(),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as child:
        try:
            output, errors = child.communicate()
        finally:  # SIGTERM lets an interrupted `up --detach` wait for the end of its cluster
            child.terminate()
            wait_or_kill(child, 90)
    if child.returncode:
        raise ChildError(f"python {' '.join(words)}: exit {child.returncode}: {errors.strip()}")
    return output


class Child(Closing):
    """A process that answers each line of its standard input with one line of JSON.

    It ends when its standard input is closed. For one thread.
    """

    def __init__(
        self,
        name: str,
        command: list[str],
        errors: Path,
        *,
        environment: Mapping[str, str] | None = None,
        new_session: bool = False,
        program: Path | None = None,
    ) -> None:
        """Start `python -P COMMAND`, or `PROGRAM COMMAND`. Its stderr goes to the file `errors`."""
        self.name = name
        self._errors = errors
        with errors.open("wb") as stderr:
            self._process = subprocess.Popen(
                [str(program), *command] if program else [sys.executable, "-P", *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=stderr,
                env=environment or module_environment(),
                start_new_session=new_session,
            )

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    def ask(self, line: str, timeout_s: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Send a line and return the answer."""
        self.tell(line)
        return self.hear(timeout_s)

    def tell(self, line: str) -> None:
        """Send a line. Read its answer before you send the next one."""
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError):  # it has ended, so there will be no answer
            self._process.stdin.write(line.encode() + b"\n")
            self._process.stdin.flush()

    def speaks(self, timeout_s: float = 0) -> bool:
        """Tell whether it has answered or ended within this time."""
        assert self._process.stdout is not None
        return bool(readable([self._process.stdout.fileno()], timeout_s))

    def hear(self, timeout_s: float = ANSWER_TIMEOUT_S) -> dict[str, Any]:
        """Return its next answer. There is never more than one."""
        assert self._process.stdout is not None
        answer = self._process.stdout.readline() if self.speaks(timeout_s) else b""
        if not answer:
            words = self._errors.read_text("utf-8", "replace").splitlines()
            why = words[-1] if words else f"no answer within {timeout_s:g} s"
            raise ChildError(f"{self.name}: {why}")
        document: dict[str, Any] = json.loads(answer)
        return document

    @override
    def close(self) -> None:
        """Close its standard input, wait, and kill it if it does not end."""
        process = self._process
        assert process.stdin is not None
        assert process.stdout is not None
        with contextlib.suppress(BrokenPipeError):  # a line that it has not read
            process.stdin.close()
        wait_or_kill(process, STOP_TIMEOUT_S)
        process.stdout.close()
