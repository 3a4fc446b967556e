"""The host: the wrapper of a real server.

One event loop serves the admin channel and the proxy, and a thread asks the server for its status, so a slow server
delays neither. The host ends as soon as one command of the recipe ends.
"""

import asyncio
import contextlib
import gc
import json
import os
import subprocess
import threading
import time
from collections.abc import Mapping
from dataclasses import replace
from importlib import import_module
from pathlib import Path
from typing import Any, Final, Protocol, override

import msgspec

from cluster.common.exits import CommandError
from cluster.common.names import NUMBERED
from cluster.external.tracer.host_disk import wants_watching
from cluster.external.wrapper import SIGNALS, Wrapper, run_wrapper
from cluster.kinds.server.changes import steps_in_force, with_program
from cluster.kinds.server.host import probes
from cluster.kinds.server.host.client_listeners import PREDECESSOR_S
from cluster.kinds.server.host.health import Health
from cluster.kinds.server.host.programs import Programs, ServerError, describe_end
from cluster.kinds.server.host.proxy import Proxy
from cluster.kinds.server.host.starts import Starts
from cluster.kinds.server.host.steps import Steps
from cluster.kinds.server.host.uplink import Uplink
from cluster.kinds.server.layout import read_layout
from cluster.kinds.server.placeholders import Filler, Server, own_config
from cluster.kinds.server.starting import STARTED
from node.config import EVERYBODY, NodeConfig
from node.console import say
from node.exits import NodeExit, StartError
from node.status.metrics import NodeSnapshot
from node.system.connections import listening_ports
from wal.common.quantities import SECOND

LOOK_S: Final = 0.5
LOOPBACK_CHECK_S_MAX: Final = 30.0
"""The pause between two checks doubles up to this, because a server opens its ports early."""


class Reader(Protocol):
    """Asks a server for its status. The module for an API is named like it, and takes the config and the layout."""

    interval_s: float

    def read(self, base: NodeSnapshot) -> NodeSnapshot:
        """Add what the server says to `base`. This blocks, and raises OSError or ValueError if it says nothing."""


class Host(Wrapper):
    """Runs the commands of a recipe behind a proxy."""

    def __init__(self, config: NodeConfig) -> None:
        super().__init__(config)
        server = msgspec.convert(json.loads(str(config.entry_options["server"])), Server)
        changes = steps_in_force(server, config.data_dir.parent, config.node)
        server = with_program(server, changes)
        self._recipe = server.recipe
        self._layout = read_layout(config.data_dir.parent)
        self._filler = Filler(server, config, self._layout)
        self._programs = Programs(self._filler, self._children)
        self._starts = Starts(config, self._filler, changes)
        self._steps = Steps(config, self._filler, self._programs, self._starts)
        front = Uplink if self._filler.has_switch else Proxy
        self._proxy = front(config, self._layout, server.recipe.api or "")
        self._health = Health(self._blank, self._started_ns)
        self._failure: Exception | None = None
        self._news = asyncio.Event()
        self._timer: asyncio.TimerHandle | None = None

    async def run(self) -> None:
        """Run the server until a stop is requested. Raises `ServerError` or OSError."""
        try:
            await self._run()
        except ServerError:
            self._disk.faults.name_hits()
            raise
        finally:
            self._is_stopping = True
            self._children.kill()

    async def _run(self) -> None:
        config, programs, loop = self._config, self._programs, asyncio.get_running_loop()
        for number in SIGNALS:
            loop.add_signal_handler(number, self._signalled, number)
        pid_file = config.run_dir / f"{NUMBERED(config.node)}.host.new"
        pid_file.write_text(f"{os.getpid()}\n")
        pid_file.replace(pid_file.with_suffix(""))
        await self._open_ports()
        if wants_watching(config):
            self._disk.watch()
        verbs = {"fault": lambda args, _: self._disk.apply(args), "tune": self._tune}
        loop.add_reader(self._open_admin(verbs | self._proxy.verbs), self._serve_admin)
        self._serve_admin()
        programs.write_files()
        if await self._steps.prepare(
            lambda: self._is_stopping, self._first_to_end, self._disk.start
        ):
            steps = self._starts.run_commands()
            running = [programs.start(step, self._disk.start) for step in steps]
            threading.Thread(target=self._read_for_ever, name="reader", daemon=True).start()
            following = asyncio.create_task(self._follow_steps())
            gc.freeze()
            if ended := await self._first_to_end(running):
                raise self._error_of(ended)
            following.cancel()
        self._starts.leave()
        self._children.terminate()
        while programs.look():  # the proxy goes on, because a leader hands over before it ends
            await self._await_news()
        self._disk.close()

    def _error_of(self, ended: subprocess.Popen[bytes]) -> ServerError:
        text, cut_off = describe_end(ended), self._recipe.cut_off
        is_declared = cut_off is not None and ended.returncode in cut_off.exit_codes
        if not (ended.returncode or is_declared):
            text += "; a server must stay in the foreground"
        if excuse := self._disk.excuse():
            return ServerError(f"{text}; {excuse}", exit_code=NodeExit.CALL_REFUSED)
        if is_declared:
            return ServerError(text, exit_code=NodeExit.DECLARED_EXIT)
        return ServerError(text)

    async def _open_ports(self) -> None:
        """Wait for free ports: a large server that was killed keeps them, and its locks, longer than its host."""
        deadline = time.monotonic() + PREDECESSOR_S
        await self._proxy.open()
        if self._filler.has_switch:
            while listening_ports() and time.monotonic() < deadline:
                await asyncio.sleep(0.02)
                self._proxy.listeners.watch()

    async def _follow_steps(self) -> None:
        def is_ready() -> bool:
            now = time.monotonic_ns()
            return _is_ready(self._proxy.report(self._health.status(now), now))

        try:
            await self._steps.follow(is_ready)
        except Exception as error:  # `_first_to_end` raises it
            self._failure = error

    async def _first_to_end(
        self, children: list[subprocess.Popen[bytes]]
    ) -> subprocess.Popen[bytes] | None:
        """Return the first of these that ends; None if a stop comes first."""
        while not self._is_stopping:
            self._programs.look()
            if failure := self._failure or self._proxy.listeners.failure:
                raise failure
            for child in children:
                if child.returncode is not None:
                    return child
            await self._await_news()
        return None

    async def _await_news(self) -> None:
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._news.wait(), LOOK_S)
        self._news.clear()

    @override
    def _signalled(self, number: int, _frame: object = None) -> None:
        super()._signalled(number)
        self._news.set()

    # ---- the reader's thread -----------------------------------------------------------------

    def _read_for_ever(self) -> None:
        try:
            reader, check_s, was_ready = self._new_reader(), 1.0, False
            is_on_machine = self._config.open_to == EVERYBODY and not self._filler.has_switch
            while not self._is_stopping:
                began_ns, reading = time.monotonic_ns(), self._read(reader)
                uptime_s = self._uptime_ns() / SECOND
                is_new = not was_ready and _is_ready(reading)
                if is_new:
                    self._programs.guard()  # a fault may follow the readiness at once
                    self._programs.check_owners()
                if is_on_machine and (is_new or uptime_s >= check_s):
                    self._programs.check_loopback()
                    check_s = uptime_s + min(uptime_s, LOOPBACK_CHECK_S_MAX)
                self._health.note(reading, began_ns, time.monotonic_ns())
                was_ready |= is_new
                # All hosts read at the same instants, so that their indexes can be compared.
                time.sleep(reader.interval_s - (time.monotonic() + 0.03) % reader.interval_s)
        except Exception as error:  # the loop raises it
            self._failure = error

    def _new_reader(self) -> Reader:
        if self._recipe.api is None:
            return probes.Reader(self._filler, self._programs.output)
        module = import_module(f"{__package__}.{self._recipe.api}")
        reader: Reader = module.Reader(self._config, self._filler.layout)
        return reader

    def _read(self, reader: Reader) -> NodeSnapshot | str:
        """Return what the server says, or why it says nothing."""
        try:
            return reader.read(replace(self._blank, uptime_ns=self._uptime_ns()))
        except (OSError, ValueError) as error:
            return str(error)

    def _uptime_ns(self) -> int:
        return time.monotonic_ns() - self._started_ns

    # ---- the admin channel -------------------------------------------------------------------

    def _serve_admin(self) -> None:
        now = time.monotonic_ns()
        self._health.turn(now)
        self._admin.push(now)
        self._admin.handle_ready(now)
        if self._timer is not None:
            self._timer.cancel()
        wait_s = 0 if self._has_request() else min(LOOK_S, (self._admin.next_ns - now) / 1e9)
        self._timer = asyncio.get_running_loop().call_later(wait_s, self._serve_admin)

    def _tune(self, args: Mapping[str, Any], now: int) -> bool:
        self._proxy.verbs["rules"]({}, now)  # it reads the NICs and regions too
        return self._disk.tune(args, now)

    @override
    def _snapshot(self, now: int) -> NodeSnapshot:
        reading = self._health.status(now)
        assert reading.server is not None
        server = replace(reading.server, has_roles=bool(self._recipe.api or self._recipe.role))
        is_early = server.ready and not self._steps.is_start_noted
        if problem := self._steps.problem or ("it is starting" if is_early else ""):
            server = replace(server, ready=False, ready_ns=0, is_failing=False, problem=problem)
        if self._is_stopping and not server.ready:  # nobody asks it any more
            server = replace(server, is_failing=False, problem="it is stopping")
        own = self._proxy.report(replace(reading, server=server), now)
        voters = self._config.voters
        groups = (replace(x, voters=x.voters or voters, settled=True) for x in own.groups)
        return replace(own, groups=tuple(groups))


def _is_ready(reading: NodeSnapshot | str) -> bool:
    return not isinstance(reading, str) and reading.server is not None and reading.server.ready


def _write(text: str) -> None:
    with contextlib.suppress(OSError):  # the disk is full
        os.write(2, text.encode())


async def _host(config: NodeConfig) -> None:
    await Host(own_config(config)).run()


def main() -> int:
    """Run a host until it stops, and return its exit code."""
    return run_wrapper(__package__, _run)


def _run(config: Path) -> int:
    _write(f"{STARTED}\n")
    try:
        asyncio.new_event_loop().run_until_complete(_host(NodeConfig.load(config)))
    except (ServerError, StartError, CommandError, OSError) as error:
        _write("\n")  # the server may have left a line unfinished
        say(f"raftdeck: {error}")
        return error.exit_code if isinstance(error, ServerError) else NodeExit.GUEST_FAILED
    return NodeExit.CLEAN
