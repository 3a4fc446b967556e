"""Carries the requests of a workload through a user's client to a real server."""

import contextlib
import time
from collections import Counter
from typing import Any, Final, override

from cluster.common.files.own_client import CLIENT_LOGS
from cluster.emulator.local import LocalCluster
from cluster.external.maelstrom.services import Body, ErrorCode, error_body
from cluster.kinds.server.clients.program import FoundClient
from cluster.testing.chaos.play.clients import Transport
from cluster.testing.chaos.play.player import STEP_TIMEOUT_S
from cluster.testing.chaos.scenario.script import Traffic
from cluster.testing.chaos.workloads.base import POLL_S, Client, Delivery, Workload
from cluster.testing.chaos.workloads.last_reads import CHANGES_MIN
from cluster.testing.chaos.workloads.messages import Raised, Sent
from cluster.testing.kinds.server.clients.calls import CALLS
from cluster.testing.kinds.server.clients.connection import (
    TIMEOUT_S,
    ClientMistakeError,
    Connection,
    UnsupportedError,
    close_all,
    inits_of,
    placed,
    set_up,
)
from wal.common.system.clock import monotonic

_SHOWN_MAX: Final = 3


class ClientTransport(Transport):
    """Each client of the workload gets a process. See `workloads.messages` for the replies."""

    delivery = Delivery(
        has_closed_loop=True,
        may_lag=True,
        writes_min=CHANGES_MIN,
        is_strict=True,
        pair_every=4,
    )

    def __init__(self, cluster: LocalCluster, client: FoundClient, traffic: Traffic) -> None:
        self._client, self._workload = placed(client, cluster), traffic.kind
        self._timeout_s = traffic.timeout_s or TIMEOUT_S
        self._inits = inits_of(cluster, self._client)
        self._logs = cluster.spec.data_dir / CLIENT_LOGS
        self._logs.mkdir(exist_ok=True)
        self._connections: dict[str, Connection] = {}
        self._committed: dict[str, int] = {}
        self._lacking: set[str] = set()
        """The optional methods that the client does not have."""
        self._errors = Counter[str]()
        self._is_cancelled = False
        self.nodes = tuple(self._inits)

    def set_up(self) -> None:
        """Call `setup` of the first client until it succeeds, or set `problem`."""
        if self._client.python and "setup" not in self._client.methods:
            return
        connection, deadline = self._connection("c1", self.nodes[0]), monotonic() + STEP_TIMEOUT_S
        try:
            while (problem := set_up(connection, self._inits.values())) and monotonic() < deadline:
                time.sleep(POLL_S)
        except ClientMistakeError as error:
            problem = str(error)
        if problem:
            self._give_up(problem)
        connection.aim(self._inits[self.nodes[0]])

    @override
    def prepare(self, client: Client) -> None:
        """See `Transport`. The client's first request meets any error again, and reports it."""
        if not (self.problem or self._is_cancelled):
            with contextlib.suppress(ConnectionError, ClientMistakeError):
                self._connection(client.name, client.node).open(self._timeout_s)

    @override
    def call(self, workload: Workload, client: Client, request: Any) -> Any:
        """See `Transport`."""
        assert isinstance(request, Sent)
        if self.problem or self._is_cancelled:
            raise ConnectionError("the run has ended")
        try:
            reply = self._call(self._connection(client.name, client.node), request)
        except ClientMistakeError as error:
            self._give_up(str(error))
            return Raised(error_body(ErrorCode.CRASH, f"a mistake of the client: {error}"))
        except ConnectionError as error:
            self._count(workload, str(error))
            raise
        if request.request.ends_client:
            self._connections[client.name].close()
        if reply is None:
            self._count(workload, f"`{request['type']}` took more than {self._timeout_s:g} s")
        elif reply["type"] == "error":
            self._count(workload, f"`{request['type']}`: {reply.get('text') or reply!s:.300}")
        return reply

    def note_no_success(self) -> None:
        """Set `problem`, because no write has succeeded although there was no fault."""
        errors = "".join(
            f"\n  {n:,} times: {text}" for text, n in self._errors.most_common(_SHOWN_MAX)
        )
        self._give_up(f"no write succeeded in {STEP_TIMEOUT_S:g} s, before any fault{errors}")

    def notes(self) -> list[str]:
        """Say which processes were replaced, and what raftdeck has done in place of the client."""
        ends = sum((one.ends for one in list(self._connections.values())), Counter[str]())
        notes = []
        if ends:
            how, _ = ends.most_common(1)[0]
            notes.append(f"warning: raftdeck replaced {ends.total():,} client processes; one {how}")
        if "commit_offsets" in self._lacking:
            notes.append("the client has no `commit_offsets`, so committed offsets were not tested")
        return notes

    @override
    def cancel(self) -> None:
        """See `Transport`."""
        self._is_cancelled = True
        for connection in list(self._connections.values()):
            connection.interrupt()

    @override
    def close(self) -> None:
        """End the processes."""
        close_all(self._connections.values())

    def _give_up(self, problem: str) -> None:
        self.problem = self.problem or f"{self._client.name}: {problem}"

    def _connection(self, name: str, node: str) -> Connection:
        if name not in self._connections:
            log = self._logs / f"{name}.log"
            self._connections[name] = Connection(
                self._client, self._workload, self._inits[node], log
            )
        return self._connections[name]

    def _call(self, connection: Connection, sent: Sent) -> Body | None:
        kind = sent["type"]
        try:
            if kind not in self._lacking:
                return connection.call(sent.request, self._timeout_s)
        except UnsupportedError:
            call = CALLS.get(self._workload, {}).get(kind)
            if call is None or not call.is_optional:
                raise
            self._lacking.add(kind)
            if kind == "commit_offsets":  # the server has none to list
                self._lacking.add("list_committed_offsets")
        if kind == "ack":  # the workload must know whether `dequeue` removes the value
            return error_body(ErrorCode.NOT_SUPPORTED, "")
        if kind == "list_committed_offsets":
            offsets = {key: self._committed[key] for key in sent["keys"] if key in self._committed}
            return {"type": f"{kind}_ok", "offsets": offsets}
        self._committed.update(sent.get("offsets", {}))
        return {"type": f"{kind}_ok"}

    def _count(self, workload: Workload, error: str) -> None:
        if not workload.writes:
            self._errors[error] += 1
