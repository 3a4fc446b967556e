"""The supervisor's part of a cluster of guests: the shared services, and what the hosts report.

The services live here because no fault of a node reaches the supervisor. Each host has one connection, which
carries its guest's requests and its own reports as lines of `cluster.external.maelstrom.wire`.
"""

import resource
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, override

import msgspec
import zmq

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.guests import GuestReport, Mistake, StatusChange, describe
from cluster.emulator.supervisor.children.processes import NodeProcess
from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.supervision import Supervision
from cluster.external.maelstrom.counts import (
    CLIENTS,
    DROPPED,
    SERVERS,
    map_counts,
    reset_counts,
    total,
    used_links,
)
from cluster.external.maelstrom.rules import Claim, Rules
from cluster.external.maelstrom.services import ErrorCode, Services, error_body
from cluster.external.maelstrom.streams import Stream, Streams, services_path
from cluster.external.maelstrom.wire import (
    LINE_BYTES_MAX,
    RAFTDECK,
    Envelope,
    decode_line,
    envelope_of,
)

STATUSES_MAX: Final = 16_000
"""One array of a reply holds 16,384 items (`node.transport.admin`)."""
MISTAKES_MAX: Final = 200
"""The first and the last hundred are kept, each with up to 16 KB of stderr."""
STDERR_LINES: Final = 32
"""In Go and Java, the reason of a crash stands above its stack."""
_LIMITS: Final = (resource.RLIMIT_AS, resource.RLIMIT_NOFILE)
_HOST_MARK: Final = " raftdeck: "
"""After the time, this marks a line of the host in the node's log."""


class Guests(Supervision):
    """See `Supervision`."""

    def __init__(
        self,
        spec: ClusterSpec,
        run_dir: Path,
        processes: Mapping[int, NodeProcess],
        events: EventLog,
    ) -> None:
        super().__init__(spec, run_dir, processes, events)
        self._streams: Streams | None = None
        self._services = Services(spec.seed)
        self._statuses: list[StatusChange] = []
        self._statuses_lost = 0
        self._rules = Rules(spec.nodes, spec.names)
        self._first: list[Mistake] = []
        self._last: deque[Mistake] = deque(maxlen=MISTAKES_MAX // 2)

    @override
    def open(self) -> None:
        """Listen for the hosts. Call this before the first one starts."""
        self._streams = streams = Streams()
        try:
            reset_counts(self._spec.data_dir, self._spec.nodes)
            self._counts = map_counts(self._spec.data_dir)
            streams.listen(services_path(self._run_dir), lambda fd: Stream(streams, fd, self._take))
        except OSError as error:
            raise UnfitEnvironmentError(f"{error.filename}: {error.strerror}") from None

    @property
    @override
    def descriptors(self) -> dict[int, zmq.PollEvent]:
        """What `step` waits for, with the flags of ZeroMQ's poller."""
        if self._streams is None:
            return {}
        full = {
            each.fd: zmq.POLLIN | zmq.POLLOUT for each in self._streams.open if each.awaits_room
        }
        return dict.fromkeys(self._streams.readers, zmq.POLLIN) | full

    @override
    def close(self) -> None:
        """Close the sockets."""
        if self._streams is not None:
            self._streams.close()

    @override
    def step(self) -> None:
        """Answer the requests that have arrived, and take the reports."""
        if (streams := self._streams) is not None:
            for _ in range(2):  # the first round may only accept a connection
                streams.dispatch(streams.wait(0))
                streams.flush()

    @override
    def describe(self, kind: str, fields: Mapping[str, Any]) -> tuple[str, str]:
        """See `Supervision`."""
        return describe(kind, fields)

    @override
    def report(self) -> Any:
        """Return a `GuestReport` as plain values."""
        self.step()
        report = GuestReport(
            tuple(self._statuses),
            self._statuses_lost,
            (*self._first, *self._last),
            client_messages=total(self._counts, CLIENTS),
            server_messages=total(self._counts, SERVERS),
            dropped_messages=total(self._counts, DROPPED),
            used_links=used_links(self._counts),
            breaches=tuple(self._rules.breaches.values()),
            latest=tuple(self._rules.latest.values()),
            led_commit=self._rules.led_commit,
        )
        return msgspec.to_builtins(report)

    def _take(self, host: Stream, line: bytes) -> None:
        message = msgspec.json.decode(line, type=Envelope)
        if message.dest == RAFTDECK:
            self._take_report(msgspec.json.decode(message.body))
            return
        src, dest = message.src, message.dest
        try:
            body = self._services.answer(dest, src, msgspec.json.decode(message.body))
            reply = envelope_of(dest, src, body).line()
            if len(reply) > LINE_BYTES_MAX:
                raise ValueError(f"the reply would have more than {LINE_BYTES_MAX >> 20} MiB")
        except (ValueError, msgspec.MsgspecError) as error:  # the number 1e999, for example
            body = error_body(ErrorCode.MALFORMED_REQUEST, str(error))
            msg_id = decode_line(line)[1].msg_id
            reply = envelope_of(dest, src, body | {"in_reply_to": msg_id}).line()
        host.send(reply)

    def _take_report(self, body: Mapping[str, Any]) -> None:
        node, unix_ms = body["node"], body["unix_ms"]
        if body["type"] == "mistake":
            process = self._processes[node]
            if body["mistake"] == "crash" and any(map(process.soft_limit, _LIMITS)):
                return  # a fault has starved it; the fault's proof and the node's end say so
            lines = process.log.last_lines(2 * STDERR_LINES)
            own = [line for line in lines if _HOST_MARK not in line][-STDERR_LINES:]
            name = self._spec.names(node)
            mistake = Mistake(node, unix_ms, body["mistake"], f"{name} {body['text']}", tuple(own))
            (self._first if len(self._first) < MISTAKES_MAX // 2 else self._last).append(mistake)
            effect = f"stderr: {own[-1]}" if own else ""
            self._events.add("mistake", mistake.text, cause="system", node=node, effect=effect)
            return
        claim = msgspec.convert(body["claim"], Claim)
        self._rules.take(claim)
        if body["type"] == "progress":
            return
        if len(self._statuses) < STATUSES_MAX:
            self._statuses.append(
                StatusChange(node, claim.at_ms, claim.role, claim.term, claim.vote, body["leader"])
            )
        else:
            self._statuses_lost += 1
