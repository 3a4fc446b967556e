"""The proxy of a real server: a listener at each advertised port, which applies the faults of links and clients.

Theory of operation. A listener applies the faults of both directions to the connections that it has accepted. Which
faults apply depends on the caller: another node, this node, or a client. A *survey* in a thread finds the callers
of all connections at once, and also the connections that bypass the listeners. Without a fault, bytes never wait for
it. Under a fault or on emulated hardware, a connection waits until its caller is known, so nothing slips through. It also waits while
a test expects or observes the requests of a user's program, which must not be mistaken for a node.

The servers share a private loopback, unless the cluster is open to all users. Each advertised port then has two
listeners: one on the machine, which admits only the allowed users and has only clients, and one beside the servers.

A stream cannot lose bytes. So a cut holds them back and delivers them when it heals, as TCP's retransmission
would. A `connect` hangs during a cut (`client_listeners`).

It succeeds all the same on a system without SYN filters, and at a node that was frozen before the cut. The server then
sees the connection only after the cut. A caller that waits for an answer times out, as it would have in `connect`.
But one that hangs up at once has taken the success as its answer, so the cut proves nothing.

A caller that has closed its socket before the survey may have been a peer, so its bytes wait until no link to the
node is cut. It may also have been a client, so client faults affect it, but do not count it as proof. `net delay`,
`jitter` and `bandwidth` miss such a connection.
"""

import asyncio
import contextlib
import signal
import time
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from cluster.common.files.arrivals import OBSERVED_FILE, PAUSED_FILE
from cluster.external.proxy.client_rules import ClientRule
from cluster.external.proxy.guard import Guard
from cluster.external.proxy.listener import QUEUED_BYTES_MAX, Connection, Shaper, has_hung_up, reset
from cluster.external.switch.entry import LOOPBACK, enter
from cluster.kinds.server.host.callers import CLIENT, Callers, Survey
from cluster.kinds.server.host.client_listeners import ClientListeners, Ports, await_free
from cluster.kinds.server.host.syn_filter import can_shut, leave_gate
from cluster.kinds.server.layout import Layout, has_private_loopback
from node.config import EVERYBODY, NodeConfig
from node.console import say
from node.faults.rules import read_rules
from node.raft.types import FOREVER
from node.status.metrics import NodeSnapshot
from node.system.sockets import open_before_accept_s
from node.transport.admin import Verb

SURVEY_S: Final = 2.0
SURVEY_S_UNDER_FAULT: Final = 0.25
SURVEY_S_MAX: Final = 60.0
"""A survey takes some ms of CPU time. Without faults the pauses double, because peers connect early."""
STRANDED_MAX: Final = 64
"""Connections that began during a cut, or that their callers gave up during a cut or hang. Beyond this, the
oldest are reset. With `QUEUED_BYTES_MAX` and one read each, retries take at most 80 MiB in a direction."""
BYPASSES_MAX: Final = 16
_PATIENT_S: Final = 0.1
"""A caller that keeps a connection open for so long waits for an answer."""
_GONE: Final = -1
"""The caller had closed its socket before the survey."""
_WAIT: Final = Shaper(is_closed=True)


@dataclass(slots=True)
class _Call:
    """What is known about a connection."""

    ports: Ports
    caller: int | None = None
    resets: list[ClientRule] = field(default_factory=list)
    """They strike if the caller turns out to be a client."""
    heard_ns: int = 0
    """When the server last got bytes from it."""


class Proxy:
    """Steers the connections at the listeners of one node. For the event loop of the main thread."""

    def __init__(self, config: NodeConfig, layout: Layout, api: str) -> None:
        """`api` is what the server speaks; empty if raftdeck does not know it."""
        self.verbs: dict[str, Verb] = {"rules": self._on_rules, "settled": self._on_settled}
        self._node, self._run_dir = node, run_dir = int(config.node), config.run_dir
        inner = {pair.inner: name for name, pair in layout[node].items()}
        self._callers = Callers(run_dir, node, layout, inner)
        self.listeners = listeners = ClientListeners(run_dir, node, layout, api, self._steer)
        self._links, self._cards, self._faults = listeners.links, listeners.cards, listeners.faults
        self._faults.verbs["reset"] = self._note_reset
        listeners.hear, self._marks = self._hear, (run_dir / PAUSED_FILE, run_dir / OBSERVED_FILE)
        self._open_to = config.open_to
        self._ports = layout[node].values()
        self._calls: dict[Connection, _Call] = {}
        self._bypasses: list[str] = []
        self._wants_survey = listeners.wants_survey
        self._orders = self._orders_surveyed = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def failure(self) -> OSError | None:
        """See `ClientListeners.failure`."""
        return self.listeners.failure

    async def open(self) -> None:
        """Take the ports. Each refuses connections until the server listens behind it. Raises OSError.

        The process moves into the private loopback, so it must still have only one thread.
        """
        self._loop = asyncio.get_running_loop()
        if has_private_loopback(self._open_to, has_switch=False):
            await await_free(pair.outer for pair in self._ports)
            self.listeners.bind(Guard(self._run_dir, self._open_to))
            enter(self._run_dir, LOOPBACK)
        await await_free(port for pair in self._ports for port in pair)
        self.listeners.bind_for_peers(Guard(self._run_dir, EVERYBODY))
        signal.signal(signal.SIGCONT, self._on_thaw)
        self._read_rules()
        self.listeners.watch()
        self.listeners.start(self._keep_surveying())

    def report(self, snapshot: NodeSnapshot, now_ns: int) -> NodeSnapshot:
        """Add the proofs and the bypasses to a status."""
        if any(call.caller is None for call in self._calls.values()) and self._counts_clients():
            self._wants_survey.set()
        snapshot = replace(snapshot, strikes=tuple(self._links.strikes.items()))
        return self.listeners.report(snapshot, now_ns, bypasses=tuple(self._bypasses))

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
        for connection in self._calls:
            connection.inbound.shaper = connection.outbound.shaper = _WAIT
        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._read_rules)

    def _read_rules(self) -> None:
        now = time.monotonic_ns()
        next_ns = self._links.follow(read_rules(self._run_dir), now)
        if self._timer is not None:
            self._timer.cancel()
        if next_ns != FOREVER:
            self._timer = self._loop.call_later((next_ns - now) / 1e9, self._read_rules)
        self.listeners.read_rules()

    def _note_reset(self, rule: ClientRule) -> None:
        for call in self._calls.values():
            if call.caller in (None, CLIENT):
                call.resets.append(rule)

    def _steer(self, connection: Connection) -> None:
        call = self._calls.get(connection) or self._note_call(connection)
        shapers = self._links.shapers
        needs_caller = shapers or self._faults.rules or not self._faults.first_client.has_come()
        needs_caller = needs_caller or self._cards.hardware is not None
        if call.caller is None and (needs_caller or self._counts_clients()):
            self._wants_survey.set()
            connection.set_shapers(_WAIT, _WAIT)
        elif call.caller == _GONE and any(
            shaper.is_closed for link, shaper in shapers.items() if link[1] == self._node
        ):
            connection.set_shapers(_WAIT, _WAIT)  # it may have been a node behind the cut
        elif call.caller is None or call.caller in (CLIENT, _GONE):
            while call.caller == CLIENT and call.resets:
                connection.interrupt([call.resets.pop()])
            connection.treat_as_client(is_proof=call.caller == CLIENT)
        else:
            self._treat_as_node(connection, call.caller)

    def _counts_clients(self) -> bool:
        return any(mark.exists() for mark in self._marks)

    def _hear(self, connection: Connection) -> None:
        if call := self._calls.get(connection):
            call.heard_ns = time.monotonic_ns()
            if call.caller == CLIENT:
                self.listeners.note_arrival(call.heard_ns)

    def _note_call(self, connection: Connection) -> _Call:
        caller, listener, link = map(connection.get_extra_info, ("peername", "sockname", "socket"))
        ports, joining = (caller[1] if caller else 0, listener[1]), self.listeners.joining
        if not self.listeners.may_be_peer(connection):
            call = self._calls[connection] = _Call(ports, CLIENT)
            return call
        call = self._calls[connection] = _Call(ports, joining.get(ports))
        if can_shut():
            leave_gate(link)
        if self._links.has_cuts and ports not in joining:
            cut_off = {
                node for link in self._links.shapers for node in link if self._links.cut_with(node)
            }
            if (left_s := _PATIENT_S - open_before_accept_s(link)) > 0:
                self._loop.call_later(left_s, self._check_crossing, connection, call, cut_off)
        return call

    def _check_crossing(self, connection: Connection, call: _Call, cut_off: set[int]) -> None:
        """Report a `connect` that has succeeded during a cut, if its caller has not waited for an answer."""
        if call.caller in (None, _GONE, *cut_off) and has_hung_up(connection):
            text = (
                f"a connect to n{self._node} succeeded during a cut, and its caller waited for no"
                ' answer; on Linux, network = "packets" in the recipe stops every connect'
            )
            self._add_bypasses([text])

    def _add_bypasses(self, texts: list[str]) -> None:
        self._bypasses = list(dict.fromkeys(self._bypasses + texts))[:BYPASSES_MAX]

    def _treat_as_node(self, connection: Connection, caller: int) -> None:
        connection.inbound.way = self._cards.way(caller, self._node)
        connection.outbound.way = self._cards.way(self._node, caller)
        if not connection.is_admitted:
            if connection.inbound.shaper not in (_WAIT, None) and has_hung_up(connection):
                reset(connection)  # across a real cut, it would never have connected
            elif cut := self._links.cut_with(caller):
                if connection.inbound.shaper is not cut:
                    cut.count()
                connection.set_shapers(cut, cut)
                return
            else:
                connection.admit()
        shapers = self._links.shapers
        connection.set_shapers(shapers.get((caller, self._node)), shapers.get((self._node, caller)))

    # --- the surveys -------------------------------------------------------------------------

    async def _keep_surveying(self) -> None:
        began, thorough_s, routine_s = time.monotonic(), 0.0, 0.0
        while True:
            has_faults = self._links.shapers or self._faults.rules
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
            strangers = self.listeners.strangers()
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
            for ports, one in strangers.items():
                one.caller = survey.callers.get(ports, _GONE)
            self.listeners.let_in()
            self._orders_surveyed = orders

    def _take(self, survey: Survey, unknown: list[Connection]) -> None:
        self._add_bypasses(survey.bypasses)
        for connection in filter(self.listeners.is_open, unknown):
            call = self._calls[connection]
            is_gone = survey.lists_clients or has_hung_up(connection)
            call.caller = survey.callers.get(call.ports, _GONE if is_gone else CLIENT)
            if call.caller == CLIENT:
                self.listeners.note_arrival(call.heard_ns)
            self._steer(connection)

    def _drop_stranded(self) -> None:
        self._calls = {
            one: call for one, call in self._calls.items() if self.listeners.is_open(one)
        }
        known = (one for one, call in self._calls.items() if call.caller is not None)
        for connection in list(filter(_is_stranded, known))[:-STRANDED_MAX]:
            reset(connection)


def _is_stranded(connection: Connection) -> bool:
    """The close of a caller cannot arrive behind a full queue, so a full queue counts too."""
    inbound, outbound = connection.inbound, connection.outbound
    if not connection.is_admitted or (inbound.is_stalled and inbound.size >= QUEUED_BYTES_MAX):
        return True
    return (inbound.is_stalled or outbound.is_stalled) and has_hung_up(connection)
