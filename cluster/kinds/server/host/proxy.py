"""The proxy of a real server: a door at each advertised port, which applies the faults of links and clients.

Theory of operation. A door applies the faults of both directions to the connections that it has accepted. Which
faults apply depends on the caller: another node, this node, or a client. A *survey* in a thread finds the callers
of all connections at once, and also the connections that bypass the doors. Without a fault, bytes never wait for
it. Under a fault, a connection waits until its caller is known, so nothing slips through. It also waits while
`raftdeck run` expects its first client, which must not be mistaken for a node.

A stream cannot lose bytes. So a cut holds them back and delivers them when it heals, as TCP's retransmission
would. A connection that begins during a cut reaches the server only afterwards, if its caller still waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

from cluster.faults.client_rules import ClientRule, read_client_rules
from cluster.kinds.server.host.callers import CLIENT, Callers, Survey
from cluster.kinds.server.host.links import Links
from cluster.kinds.server.host.relay import Relay
from cluster.kinds.server.layout import Layout
from cluster.proxy.door import (
    BACKLOG,
    QUEUED_BYTES_MAX,
    Brake,
    Door,
    Passage,
    has_hung_up,
    reset,
)
from cluster.proxy.faults import PortFaults
from cluster.system.endpoints import HOST
from node.config import NodeConfig
from node.console import say
from node.fault_rules import read_rules
from node.lanes.admin import Verb
from node.raft.types import FOREVER
from node.status.metrics import NodeSnapshot
from node.status.server import ServerSnapshot

SURVEY_S: Final = 2.0
SURVEY_S_UNDER_FAULT: Final = 0.25
SURVEY_S_MAX: Final = 60.0
"""A survey takes some ms of CPU time. Without faults the pauses double, because peers connect early."""
STRANDED_MAX: Final = 64
"""Connections that began during a cut, or that their callers gave up during a cut or hang. Beyond this, the
oldest are reset. With `QUEUED_BYTES_MAX` and one read each, retries take at most 80 MiB in a direction."""
BYPASSES_MAX: Final = 16
_KNOCK_S: Final = 0.02
"""How often a closed door tries whether the server listens."""
_GONE: Final = -1
"""The caller had closed its socket before the survey."""
_WAIT: Final = Brake(is_closed=True)


@dataclass(slots=True)
class _Call:
    """What is known about a connection."""

    ports: tuple[int, int]
    """The caller's and the door's."""
    caller: int | None = None
    resets: list[ClientRule] = field(default_factory=list)
    """They strike if the caller turns out to be a client."""


class Proxy:
    """All doors of one node. For the event loop of the main thread."""

    def __init__(self, config: NodeConfig, layout: Layout, api: str) -> None:
        """`api` is what the server speaks; empty if raftdeck does not know it."""
        self.verbs: dict[str, Verb] = {"rules": self._on_rules, "settled": self._on_settled}
        self.failure: OSError | None = None
        """Another program has taken a port before its door opened. The node must end."""
        self._node, self._run_dir = node, run_dir = int(config.node), config.run_dir
        self._ports = layout[node]
        inner = {pair.inner: name for name, pair in self._ports.items()}
        self._callers = Callers(run_dir, node, layout, inner)
        self._links = Links(run_dir, node)
        self._faults = PortFaults(run_dir, node, api)
        self._faults.verbs["reset"] = self._note_reset
        self._doors = {
            port: Door(self._faults, partial(Relay, port), steer=self._steer) for port in inner
        }
        self._closed: dict[int, socket.socket] = {}
        """By inner port: the sockets of the doors that do not listen yet."""
        self._calls: dict[Passage, _Call] = {}
        self._bypasses: list[str] = []
        self._wants_survey = asyncio.Event()
        self._orders = self._orders_surveyed = 0
        self._timer: asyncio.TimerHandle | None = None
        self._tasks: list[asyncio.Task[None]] = []

    async def open(self) -> None:
        """Take the ports. Each refuses connections until the server listens behind it. Raises OSError."""
        self._loop = asyncio.get_running_loop()
        for pair in self._ports.values():
            # asyncio sets TCP_NODELAY only if the protocol is named.
            listener = self._closed[pair.inner] = socket.socket(proto=socket.IPPROTO_TCP)
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((HOST, pair.outer))
        signal.signal(signal.SIGCONT, self._on_thaw)
        self._read_rules()
        self._tasks += map(asyncio.create_task, (self._await_server(), self._keep_surveying()))

    def report(self, snapshot: NodeSnapshot, now_ns: int) -> NodeSnapshot:
        """Add the proofs and the bypasses to a status."""
        self._open_doors()  # a server that is reported as ready must be reachable
        for task in self._tasks:
            if task.done():
                task.result()  # the loop would hide a crash
        server = replace(snapshot.server or ServerSnapshot(), bypasses=tuple(self._bypasses))
        if self.failure is not None:
            server = replace(server, ready=False, problem=str(self.failure))
        return replace(snapshot, strikes=tuple(self._links.strikes.items()), server=server)

    async def _await_server(self) -> None:
        began = time.monotonic()
        while self._closed:  # perhaps for ever: a node need not use all of its ports
            await asyncio.sleep(min(SURVEY_S, max(_KNOCK_S, (time.monotonic() - began) / 100)))
            self._open_doors()

    def _open_doors(self) -> None:
        for port in [port for port in self._closed if _is_listening(port)]:
            listener = self._closed.pop(port)
            try:
                listener.listen(BACKLOG)
            except OSError as error:  # on Linux, binding alone keeps nobody out
                problem = f"port {listener.getsockname()[1]}: {error.strerror}"
                self.failure = OSError(f"{problem}; end the program that uses it")
                listener.close()
                continue
            self._tasks.append(self._loop.create_task(self._doors[port].serve(listener)))

    # --- the rules ---------------------------------------------------------------------------

    def _on_rules(self, args: Mapping[str, Any], now_ns: int) -> dict[str, Any]:
        self._read_rules()
        self._orders += 1
        self._wants_survey.set()
        return {"order": self._orders}

    def _on_settled(self, args: Mapping[str, Any], now_ns: int) -> bool:
        """Tell whether a survey has followed an order, so that its rules have reached every connection."""
        return bool(self._orders_surveyed >= args["order"])

    def _on_thaw(self, *_: object) -> None:
        """Let nothing pass until the rules are read: a cut may have begun while the node was frozen.

        A handler of the loop would run too late, after the sockets that became readable meanwhile.
        """
        for passage in self._calls:
            passage.inbound.brake = passage.outbound.brake = _WAIT
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._read_rules)

    def _read_rules(self) -> None:
        now = time.monotonic_ns()
        next_ns = self._links.follow(read_rules(self._run_dir), now)
        if self._timer is not None:
            self._timer.cancel()
        if next_ns != FOREVER:
            self._timer = self._loop.call_later((next_ns - now) / 1e9, self._read_rules)
        self._faults.replace(read_client_rules(self._run_dir))  # the doors steer all connections

    def _note_reset(self, rule: ClientRule) -> None:
        for call in self._calls.values():
            if call.caller in (None, CLIENT):
                call.resets.append(rule)

    def _steer(self, passage: Passage) -> None:
        if (call := self._calls.get(passage)) is None:
            caller, door = map(passage.get_extra_info, ("peername", "sockname"))
            call = self._calls[passage] = _Call((caller[1] if caller else 0, door[1]))
        brakes = self._links.brakes
        needs_caller = brakes or self._faults.rules or not self._faults.first_client.has_come()
        if call.caller is None and needs_caller:
            self._wants_survey.set()
            passage.set_brakes(_WAIT, _WAIT)
        elif call.caller == _GONE and any(
            brake.is_closed for link, brake in brakes.items() if link[1] == self._node
        ):
            passage.set_brakes(_WAIT, _WAIT)  # it may have been a node behind the cut
        elif call.caller is None or call.caller in (CLIENT, _GONE):
            while call.caller == CLIENT and call.resets:
                passage.interrupt([call.resets.pop()])
            passage.treat_as_client(is_proof=call.caller == CLIENT)
        else:
            self._treat_as_node(passage, call.caller)

    def _treat_as_node(self, passage: Passage, caller: int) -> None:
        inbound = self._links.brakes.get((caller, self._node))
        if not passage.is_admitted:
            if passage.inbound.brake is not _WAIT and has_hung_up(passage):
                reset(passage)  # across a real cut, it would never have connected
            elif not (inbound and inbound.is_closed):
                passage.admit()
            elif passage.inbound.brake is not inbound:
                inbound.count()
        passage.set_brakes(inbound, self._links.brakes.get((self._node, caller)))

    # --- the surveys -------------------------------------------------------------------------

    async def _keep_surveying(self) -> None:
        began, thorough_s, routine_s = time.monotonic(), 0.0, 0.0
        while True:
            has_faults = self._links.brakes or self._faults.rules
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(SURVEY_S_UNDER_FAULT if has_faults else SURVEY_S):
                    await self._wants_survey.wait()
            self._drop_stranded()
            orders, now = self._orders, time.monotonic()
            if not (has_faults or self._wants_survey.is_set() or now >= routine_s):
                continue
            self._wants_survey.clear()
            routine_s = now + min(now - began, SURVEY_S_MAX)
            unknown = [one for one, call in self._calls.items() if call.caller in (None, _GONE)]
            if beyond_tcp := orders != self._orders_surveyed or now >= thorough_s:
                thorough_s = now + SURVEY_S
            try:
                survey = await asyncio.to_thread(self._callers.survey, beyond_tcp=beyond_tcp)
            except OSError as error:
                say(f"raftdeck: the proxy cannot list sockets, and will try again: {error}")
                await asyncio.sleep(SURVEY_S_UNDER_FAULT)
                self._wants_survey.set()
                continue
            self._take(survey, unknown)
            self._orders_surveyed = orders

    def _take(self, survey: Survey, unknown: list[Passage]) -> None:
        self._bypasses = list(dict.fromkeys(self._bypasses + survey.bypasses))[:BYPASSES_MAX]
        for passage in filter(self._is_open, unknown):
            call = self._calls[passage]
            is_gone = survey.lists_clients or has_hung_up(passage)
            call.caller = survey.callers.get(call.ports, _GONE if is_gone else CLIENT)
            self._steer(passage)

    def _is_open(self, passage: Passage) -> bool:
        return any(passage in door.passages for door in self._doors.values())

    def _drop_stranded(self) -> None:
        self._calls = {one: call for one, call in self._calls.items() if self._is_open(one)}
        known = (one for one, call in self._calls.items() if call.caller is not None)
        for passage in list(filter(_is_stranded, known))[:-STRANDED_MAX]:
            reset(passage)


def _is_stranded(passage: Passage) -> bool:
    """The close of a caller cannot arrive behind a full queue, so a full queue counts too."""
    inbound, outbound = passage.inbound, passage.outbound
    if not passage.is_admitted or (inbound.is_stalled and inbound.size >= QUEUED_BYTES_MAX):
        return True
    return (inbound.is_stalled or outbound.is_stalled) and has_hung_up(passage)


def _is_listening(port: int) -> bool:
    with contextlib.suppress(OSError), socket.socket() as probe:
        probe.settimeout(_KNOCK_S)
        probe.connect((HOST, port))
        return bool(probe.getsockname()[1] != port)  # TCP can connect a socket to itself
    return False
