"""The order in which a node of a real server starts: it waits for others, sets up, runs, and does its `[[init]]`.

Hosts tell each other how far they are with empty files in the run directory, such as `n2.listens`. These stay
until the cluster is down, so a node that restarts during a fault waits for nobody.
"""

import asyncio
import contextlib
import os
import subprocess
import tempfile
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import IO, Final, Literal

from cluster.common.names import NUMBERED
from cluster.emulator.kind.parts import part_named
from cluster.kinds.server.host.programs import Programs, ServerError, describe_end
from cluster.kinds.server.host.starts import SHOWN_BYTES, Starts
from cluster.kinds.server.placeholders import Filler
from cluster.kinds.server.recipe import FIRST, Command
from node.config import NodeConfig
from node.identity import write_atomically
from node.system.connections import listening_ports
from node.system.guarded import Start

SET_UP_FILE: Final = "SET_UP"
"""In the node's directory, once every `[[setup]]` has succeeded."""
STARTED_FILE: Final = "STARTED"
"""In the node's directory, once a node that waits for the first has been ready."""
INIT_FILE: Final = "INIT"
"""In the node's directory: how many of its `[[init]]` have succeeded."""
RETRY_S: Final = 0.5
_LOOK_S: Final = 0.05
_LOGGED_BYTES: Final = 64 << 10

Child = subprocess.Popen[bytes]
Stage = Literal["listens", "ready", "done"]
"""A node accepts connections; it has passed its probe; it has also done its `[[init]]`."""


class Steps:
    """For the event loop of the main thread."""

    def __init__(
        self, config: NodeConfig, filler: Filler, programs: Programs, starts: Starts
    ) -> None:
        self._starts = starts
        self._config, self._filler, self._programs = config, filler, programs
        self._recipe = filler.server.recipe
        self._inits = filler.own(self._recipe.init)
        self._done = _read_count(config.data_dir / INIT_FILE)
        self._waiting = self._failure = ""
        self._output: IO[bytes] | None = None
        """Of the `[[start]]` or `[[init]]` that runs."""
        self.is_start_noted = not self._recipe.start
        """Nobody may see the node ready before: after a kill, it would make its first start again."""

    @property
    def problem(self) -> str:
        """Why the node is not ready yet, whatever its probe says; empty if the probe decides."""
        if self._waiting and self._output is not None:
            return f"{self._waiting}: {tail(self._output, SHOWN_BYTES).strip()!r}"
        if self._waiting or self._starts.waiting or self._done >= len(self._inits):
            return self._waiting or self._starts.waiting
        if self._failure or self._output is None:
            return self._failure or "it does not listen yet"
        return f"init {self._number} has not ended: {tail(self._output, SHOWN_BYTES).strip()!r}"

    @property
    def _number(self) -> int:
        """The place of the next `[[init]]` in the recipe."""
        step = self._inits[self._done]
        return next(number for number, one in enumerate(self._recipe.init, 1) if one is step)

    async def prepare(
        self,
        is_stopping: Callable[[], bool],
        first_to_end: Callable[[list[Child]], Awaitable[Child | None]],
        start: Start,
    ) -> bool:
        """Wait for other nodes, and run the setup and the `[[start]]`. Return False if a stop came first.

        `start` watches the files, because a `[[start]]` may repair them. Raises `ServerError` or OSError.
        """
        while waiting := self._awaited():
            self._waiting = waiting
            if is_stopping():
                return False
            await asyncio.sleep(_LOOK_S)
        self._waiting = ""
        mark = self._config.data_dir / SET_UP_FILE
        if self._recipe.setup and not mark.exists():
            self._waiting = "its setup has not ended"
            for step in self._filler.own(self._recipe.setup):
                if (ended := await first_to_end([self._programs.start(step)])) is None:
                    return False
                if ended.returncode:
                    raise ServerError(f"setup: {describe_end(ended)}")
            write_atomically(mark, "")
            self._waiting = ""

        async def capture(place: str, step: Command) -> tuple[Child, str] | None:
            with tempfile.TemporaryFile(dir=self._config.run_dir) as output:
                child = self._programs.start(step, start, output=output.fileno())
                self._waiting, self._output = f"{place} has not ended", output
                try:
                    ended = await first_to_end([child])
                finally:
                    self._waiting, self._output = "", None
                _log(text := tail(output, _LOGGED_BYTES))
                return None if ended is None else (ended, text)

        return await self._starts.prepare(capture, is_stopping, _log)

    def _awaited(self) -> str:
        config, first = self._config, min(self._filler.layout)
        # After a restart of the cluster, the first node may need the others to become ready.
        is_new = config.node != first and not (config.data_dir / STARTED_FILE).exists()
        for name in self._recipe.after:
            if name != FIRST:
                if late := self._before("done", part_named(self._filler.server.parts, name).nodes):
                    return f"it waits for {name} ({late})"
            elif is_new and (late := self._before("ready", [first])):
                return f"it waits for {late}"
        return ""

    async def follow(self, is_ready: Callable[[], bool]) -> None:
        """Beside the running server: do the `[[init]]`, and tell the other hosts. Raises `ServerError` or OSError.

        `is_ready` also opens the proxy's listeners for the server's open ports, so that whoever is told can connect.
        """
        if self._recipe.init or self._recipe.after or self._filler.server.parts[1:]:
            ports = {pair.inner for pair in self._filler.ports.values()}
            await _until(lambda: not ports or not ports.isdisjoint(listening_ports()))
            is_ready()
            self._mark("listens", self._config.node).touch()
            await asyncio.gather(self._initialize(), self._tell_ready(is_ready))
            self._mark("done", self._config.node).touch()
        elif self._recipe.start:
            await self._tell_ready(is_ready)

    async def _tell_ready(self, is_ready: Callable[[], bool]) -> None:
        await _until(is_ready)
        self._starts.note_ready()
        self.is_start_noted = True
        started = self._config.data_dir / STARTED_FILE
        if FIRST in self._recipe.after and not started.exists():
            write_atomically(started, "")
        self._mark("ready", self._config.node).touch()

    async def _initialize(self) -> None:
        while self._done < len(self._inits) and (
            late := self._before("listens", self._filler.layout)
        ):
            self._waiting = f"init {self._number} waits for {late} to listen"
            await asyncio.sleep(_LOOK_S)
        self._waiting = ""
        while self._done < len(self._inits):
            self._failure = await self._attempt(self._inits[self._done])
            if self._failure:
                await asyncio.sleep(RETRY_S)
            else:
                write_atomically(self._config.data_dir / INIT_FILE, f"{self._done + 1}\n")
                self._done += 1

    async def _attempt(self, step: Command) -> str:
        """Run an `[[init]]` once. Return what went wrong, if anything did."""
        with tempfile.TemporaryFile(dir=self._config.run_dir) as output:
            child = self._programs.start(step, output=output.fileno())
            self._output = output
            try:
                await _until(lambda: child.returncode is not None)  # the host reaps it
            finally:
                self._output = None
            text = tail(output, _LOGGED_BYTES)
        said = text[-SHOWN_BYTES:].strip()
        failure = (
            f"init {self._number}: {describe_end(child)}: {said!r}" if child.returncode else ""
        )
        if not failure or failure != self._failure:
            _log(text)
        return failure

    def _before(self, stage: Stage, nodes: Iterable[int]) -> str:
        """Name those of the nodes that have not reached a stage."""
        return NUMBERED.join(node for node in nodes if not self._mark(stage, node).exists())

    def _mark(self, stage: Stage, node: int) -> Path:
        return self._config.run_dir / f"{NUMBERED(node)}.{stage}"


def _log(text: str) -> None:
    if text:
        with contextlib.suppress(OSError):  # the disk is full
            os.write(2, f"{text.rstrip()}\n".encode())


async def _until(holds: Callable[[], bool]) -> None:
    while not holds():
        await asyncio.sleep(_LOOK_S)


def tail(file: IO[bytes], size: int) -> str:
    """Read without moving the position, which the command shares."""
    end = os.fstat(file.fileno()).st_size
    return os.pread(file.fileno(), size, max(0, end - size)).decode(errors="replace")


def _read_count(path: Path) -> int:
    try:
        return int(path.read_bytes())
    except FileNotFoundError:
        return 0
    except ValueError:
        advice = "write the number of the [[init]] that have succeeded into it"
        raise ServerError(f"{path} is damaged; {advice}") from None
