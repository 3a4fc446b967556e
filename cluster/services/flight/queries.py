"""Runs each query in a process of its own, and kills that when the call ends or the query exceeds a limit.

Nothing less stops the engine: a join can compute for hours without looking at its stream, a deep expression
overflows the native stack, and most of its allocations are not counted in its pool of memory.
"""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import msgspec
import psutil

from cluster.services.flight import forker
from cluster.services.flight.failures import CallError, exceeded
from cluster.services.flight.forker import HEAD, Frame, Job
from cluster.services.flight.limits import QUERY_MEMORY_SHARE, QUERY_S_MAX
from node.limits import MIB

_LOOK_S: Final = 0.1
"""A query can touch a few hundred MiB between two looks."""
_CRASHED: Final = (
    "the SQL engine crashed or was killed during this query, and other streams are not affected."
    " The usual cause is a query that is nested too deeply, such as thousands of operators in a row"
)


class Query:
    """The server's end of one query."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._process: psutil.Process | None = None
        self._failure = CallError("INTERNAL", _CRASHED)
        """What it means if its frames end early."""
        self._is_awaited, self._cpu_s = False, 0.0
        self.spent_s, self.memory = 0.0, 0
        """As of the last `measure`."""
        self.has_ended = False

    async def begin(self, job: Job) -> None:
        """Give the job to the process, once we can kill it. Raises `CallError`."""
        _, pid = await self._frame()
        with contextlib.suppress(psutil.NoSuchProcess):  # the next frame reports it
            self._process = psutil.Process(int(pid))
        self._writer.write(msgspec.json.encode(job) + b"\n")

    async def message(self) -> bytes:
        """Return the next message; b"" after the last. Raises `CallError`."""
        self._is_awaited = True
        frame, content = await self._frame()
        self._is_awaited = False
        if frame == Frame.FAILED:
            raise CallError(*msgspec.json.decode(content, type=tuple[str, str]))
        return content

    def measure(self, elapsed_s: float) -> None:
        """Update `spent_s` and `memory`. While the client does not read, only the time of computing counts."""
        self.memory = 0
        if self._process is not None:
            with contextlib.suppress(psutil.Error):  # it has ended
                cpu_s, self.memory = (
                    sum(self._process.cpu_times()[:2]),
                    self._process.memory_info().rss,
                )
                self.spent_s += (
                    elapsed_s if self._is_awaited else min(elapsed_s, cpu_s - self._cpu_s)
                )
                self._cpu_s = cpu_s

    def end(self, failure: CallError | None = None) -> None:
        """Kill the process. `message` then raises `failure`, unless the whole result has arrived."""
        self._failure, self.has_ended = failure or self._failure, True
        if self._process is not None:
            with contextlib.suppress(psutil.NoSuchProcess):
                self._process.kill()
        self._writer.close()

    async def _frame(self) -> tuple[int, bytes]:
        try:
            frame, length = HEAD.unpack(await self._reader.readexactly(HEAD.size))
            return frame, await self._reader.readexactly(length)
        except asyncio.IncompleteReadError, ConnectionError:
            raise self._failure from None


class Queries:
    """For the thread of the event loop, which must live as long as the forker shall."""

    def __init__(
        self, run_dir: Path, *, seconds_max: float = QUERY_S_MAX, bytes_max: int | None = None
    ) -> None:
        self._run_dir, self._seconds_max = run_dir, seconds_max
        self._bytes_max = bytes_max or int(psutil.virtual_memory().total * QUERY_MEMORY_SHARE)
        self._running: list[Query] = []
        self._watch: asyncio.Task[None] | None = None
        self._forker, self._requests = self._start_forker()

    def close(self) -> None:
        """Kill the forker, and with it all queries."""
        self._requests.close()
        self._forker.kill()
        self._forker.wait()

    async def start(self, job: Job) -> Query:
        """Start a query, which the caller must `end`. Raises `CallError` or OSError."""
        for _ in range(2):  # the forker may be dying
            if self._has_lost_forker():
                self.close()
                self._forker, self._requests = self._start_forker()
            with contextlib.suppress(CallError, ConnectionError):
                query = await self._fork(job)
                break
        else:
            raise CallError("UNAVAILABLE", "the query's process cannot start; see supervisor.log")
        self._running.append(query)
        if self._watch is None or self._watch.done():
            self._watch = asyncio.create_task(self._enforce_limits())
        return query

    async def _fork(self, job: Job) -> Query:
        ours, theirs = socket.socketpair()
        with theirs:
            query = Query(*await asyncio.open_unix_connection(sock=ours, limit=MIB))
            try:
                socket.send_fds(self._requests, [b"."], [theirs.fileno()])
                theirs.close()
                await query.begin(job)
            except BaseException:
                query.end()
                raise
        return query

    def _has_lost_forker(self) -> bool:
        """It never writes, and its socket closes before it can be reaped."""
        try:
            return not self._requests.recv(1)
        except OSError as error:
            return not isinstance(error, BlockingIOError)

    def _start_forker(self) -> tuple[subprocess.Popen[bytes], socket.socket]:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)  # a frozen forker must not stop the streams of logs
        command = [
            sys.executable,
            "-P",
            "-m",
            forker.__name__,
            str(self._run_dir),
            str(os.getpid()),
        ]
        with theirs:
            return subprocess.Popen(command, stdin=theirs.fileno()), ours

    async def _enforce_limits(self) -> None:
        while self._running:
            began = time.monotonic()
            await asyncio.sleep(_LOOK_S)
            self._running = [each for each in self._running if not each.has_ended]
            for query in self._running:
                query.measure(time.monotonic() - began)
            for query in self._running:
                if problem := self._problem_of(query):
                    advice = "narrow it, or run it with raftdeck sql, which has no such limit"
                    query.end(exceeded(f"the query was stopped, because {problem}; {advice}"))

    def _problem_of(self, query: Query) -> str:
        sizes, mib = [x.memory for x in self._running if not x.has_ended], self._bytes_max // MIB
        if query.spent_s > self._seconds_max:
            return f"it ran for over {self._seconds_max:g} s"
        if query.memory > self._bytes_max:
            return f"it needed over {mib:,} MiB of memory"
        if sum(sizes) > 2 * self._bytes_max and query.memory == max(sizes):
            return f"all queries needed over {2 * mib:,} MiB of memory, and it was the largest"
        return ""
