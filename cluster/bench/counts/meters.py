"""Counts from outside what running processes do during some work: function calls, or system calls."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from cluster.bench.children import STOP_TIMEOUT_S, wait_or_kill, wait_until

Calls = dict[str, int]
"""By the name of a function or of a system call."""
Work = Callable[[], object]


class NotCountedError(Exception):
    """A count is unknown. The text says why."""


def repeat(work: Work, times: int) -> None:
    """Do the work several times."""
    for _ in range(times):
        work()


@contextlib.contextmanager
def hooked(directory: Path) -> Iterator[None]:
    """Make the Python processes that start in this block load `hook.py` from `directory`."""
    shutil.copyfile(Path(__file__).with_name("hook.py"), directory / "sitecustomize.py")
    before = os.environ.get("PYTHONPATH", "")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(directory), before)))
    try:
        yield
    finally:
        os.environ["PYTHONPATH"] = before  # Python ignores an empty one


def function_calls(directory: Path, pids: Sequence[int], work: Work) -> dict[int, Calls]:
    """Return the calls of each process. They must be `hooked` with the same directory."""

    def toggle() -> dict[int, Calls]:
        answers = {pid: directory / str(pid) for pid in pids}
        for pid, answer in answers.items():
            answer.unlink(missing_ok=True)
            os.kill(pid, signal.SIGUSR2)
        for pid, answer in answers.items():
            wait_until(answer.exists, f"process {pid} does not report its calls")
        return {pid: json.loads(answer.read_bytes()) for pid, answer in answers.items()}

    toggle()
    work()
    return toggle()


def system_calls(directory: Path, pids: Sequence[int], work: Work) -> dict[int, Calls]:
    """Return the system calls of each process, with all its threads. Raises `NotCountedError`."""
    summaries = {pid: directory / f"{pid}.strace" for pid in pids}
    with contextlib.ExitStack() as stack:
        for pid, summary in summaries.items():
            stack.enter_context(_traced(pid, summary))
        work()
    return {pid: _read_summary(summary) for pid, summary in summaries.items()}


@contextlib.contextmanager
def _traced(pid: int, summary: Path) -> Iterator[None]:
    if (strace := shutil.which("strace")) is None:
        raise NotCountedError("strace is not installed")
    command = [strace, "-f", "-c", "-U", "calls,name", "-o", str(summary), "-p", str(pid)]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as tracer:
        try:
            assert tracer.stderr is not None
            said = tracer.stderr.readline().decode(errors="replace").strip()
            if f"Process {pid} attached" not in said:
                raise NotCountedError(said or "strace has ended without a message")
            yield
        finally:
            tracer.terminate()
            wait_or_kill(tracer, STOP_TIMEOUT_S)


def _read_summary(path: Path) -> Calls:
    lines = (line.split() for line in path.read_text("utf-8").splitlines())
    return {name: int(calls) for calls, name in lines if calls.isdigit() and name != "total"}
