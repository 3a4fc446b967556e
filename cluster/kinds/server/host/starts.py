"""A recipe's `[[start]]`: the first start of a node, later ones, and the start after all nodes have died.

Theory of operation. Each host locks a file in the run directory, such as `n2.start`, and writes its state there: its
rank while it waits, and then `runs`. The lock ends with the host, so nobody believes the file of a dead one. A node
that comes back joins as soon as another one runs. If none does, it waits for the rank of every node that has ever been
ready, because a missing node may be the most advanced. All hosts then see the same ranks, and choose the same node.
A node that has never been ready has nothing to join, so it says `runs` only once it is, unless it founds the cluster.
"""

import asyncio
import os
import re
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED
from cluster.kinds.server.cut_off import restart_mark
from cluster.kinds.server.fault_format import FaultStep, Start, judge_output
from cluster.kinds.server.host.programs import ServerError, describe_end
from cluster.kinds.server.placeholders import Filler
from cluster.kinds.server.recipe import ARGS, Command, words_of
from node.config import NodeConfig
from node.identity import write_atomically

STARTED_DIR: Final = "started"
"""In the cluster's directory: a file for each node that has been ready. A wiped node must not found a new cluster."""
SHOWN_BYTES: Final = 400
_RUNS: Final = "runs"
_LOOK_S: Final = 0.05

Capture = Callable[[str, Command], Awaitable[tuple[subprocess.Popen[bytes], str] | None]]
"""Runs the command of a place, and returns its process and output; None if a stop came first."""


class Starts:
    """For the event loop of the main thread."""

    def __init__(self, config: NodeConfig, filler: Filler, changes: Sequence[FaultStep]) -> None:
        self._config, self._filler = config, filler
        self._tables = filler.server.recipe.start
        self._args = [word for step in changes for word in words_of(step.args)]
        self._env = {name: text for step in changes for name, text in step.env.items()}
        self._has_bootstrap = any(table.when == "bootstrap" for table in self._tables)
        self._lock: int | None = None
        self.waiting = ""
        """Why the server has not been started yet."""

    def run_commands(self) -> list[Command]:
        """Return the node's `[[run]]`, with what this start and the declared faults add."""
        commands = []
        for step in self._filler.own(self._filler.server.recipe.run):
            words = words_of(step.command)
            after = words.index(ARGS) if ARGS in words else None
            if after is not None:  # the user's own flags come last, and so override these
                words[after:after] = self._args
            commands.append(Command(tuple(words), env=step.env | self._env))
        return commands

    async def prepare(
        self, capture: Capture, is_stopping: Callable[[], bool], log: Callable[[str], None]
    ) -> bool:
        """Apply the tables of this start. Return False if a stop came first. Raises `ServerError` or OSError."""
        if not await self._await_restart(is_stopping):
            return False
        is_first = not self._started(self._config.node).exists()
        if not await self._apply("first" if is_first else "later", capture):
            return False
        if not self._has_bootstrap or (is_first and not self._founds()):
            return True
        if not is_first and (ranks := await self._await_choice(is_stopping)):
            listed = ", ".join(f"{NUMBERED(node)}: {text or '-'}" for node, text in ranks.items())
            log(f"--- raftdeck: no node runs, so this one bootstraps; the ranks are {listed}")
            if not await self._apply("bootstrap", capture):
                return False
        self._publish(_RUNS)
        return not is_stopping()

    def note_ready(self) -> None:
        """From now on, the starts of this node are later ones. Raises OSError."""
        if self._tables and not (mark := self._started(self._config.node)).exists():
            if self._has_bootstrap:
                self._publish(_RUNS)
            mark.parent.mkdir(exist_ok=True)
            write_atomically(mark, "")

    def leave(self) -> None:
        """Tell the other hosts that nobody can join this node any more."""
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    async def _await_restart(self, is_stopping: Callable[[], bool]) -> bool:
        mark = restart_mark(self._config.run_dir, self._config.node)
        if (table := self._filler.server.recipe.cut_off) and mark.exists():
            mark.unlink()
            self.waiting = "it has exited on purpose, and waits for its restart"
            deadline = time.monotonic() + table.restart_s
            while time.monotonic() < deadline and not is_stopping():
                await asyncio.sleep(_LOOK_S)
            self.waiting = ""
        return not is_stopping()

    def _founds(self) -> bool:
        """Tell whether this is the first node, and its first start differs from that of the others."""
        is_special = any(table.when == "first" and table.on != "all" for table in self._tables)
        return is_special and self._config.node == min(self._filler.layout)

    async def _apply(self, when: str, capture: Capture) -> bool:
        for number, table in enumerate(self._tables, 1):
            if table.when != when or not self._filler.own([table]):
                continue
            if table.command:
                place = f"start {number}"
                if (ended := await capture(place, Command(table.command, env=table.env))) is None:
                    return False
                self._take(place, table, *ended)
            self._args += words_of(table.args)
            self._env |= table.env
        return True

    def _take(self, place: str, table: Start, child: subprocess.Popen[bytes], output: str) -> None:
        said = repr(output[-SHOWN_BYTES:].strip())
        if child.returncode:
            raise ServerError(f"{place}: {describe_end(child)}: {said}")
        try:
            self._filler.add(judge_output(table, output, self._filler.pattern))
        except ValueError as error:
            raise ServerError(f"{place}: the command {error}: {said}") from None

    async def _await_choice(self, is_stopping: Callable[[], bool]) -> dict[int, str] | None:
        """Wait until this node may start. Return all ranks if it must bootstrap."""
        own = self._config.node
        self._publish(rank := f"rank {self._rank()}")
        try:
            while not is_stopping():
                states = {x: rank if x == own else self._state_of(x) for x in self._filler.layout}
                if _RUNS in states.values():
                    return None
                voters = [node for node in states if self._started(node).exists()]
                if missing := NUMBERED.join(node for node in voters if not states[node]):
                    self.waiting = f"no node runs; it waits for {missing}, to choose who bootstraps"
                else:
                    ranks = {node: states[node].removeprefix("rank ") for node in voters}
                    best = max(ranks, key=lambda x: [int(word) for word in ranks[x].split()])
                    if best == own:
                        return ranks
                    self.waiting = f"it waits for {NUMBERED(best)} to bootstrap"
                await asyncio.sleep(_LOOK_S)
        finally:
            self.waiting = ""
        return None

    def _rank(self) -> str:
        template = next((table.rank for table in self._tables if table.rank), "")
        try:
            text = " ".join(self._filler.text(template).split())
        except KeyError as error:
            raise ServerError(f"start: rank: no command of this node finds {error}") from None
        if template and not re.fullmatch(r"-?[0-9]{1,30}( -?[0-9]{1,30})*", text):
            raise ServerError(f"start: rank: expected integers, got {text!r}")
        return text

    def _publish(self, state: str) -> None:
        if self._lock is None:
            flags = os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_APPEND
            self._lock = os.open(self._state_file(self._config.node), flags, 0o600)
            os.lockf(self._lock, os.F_LOCK, 0)
        os.write(self._lock, f"{state}\n".encode())

    def _state_of(self, node: int) -> str:
        """Return the last state of another host; "" if it has none, or has ended."""
        try:
            with self._state_file(node).open("rb", buffering=0) as file:
                try:
                    os.lockf(file.fileno(), os.F_TEST, 0)
                except PermissionError, BlockingIOError:
                    complete: str = file.read().decode().rpartition("\n")[0]
                    return complete.rpartition("\n")[2]
        except FileNotFoundError:
            return ""
        return ""

    def _state_file(self, node: int) -> Path:
        return self._config.run_dir / f"{NUMBERED(node)}.start"

    def _started(self, node: int) -> Path:
        return self._config.data_dir.parent / STARTED_DIR / NUMBERED(node)
