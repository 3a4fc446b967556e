"""One client of one node. It outlives its processes: one that hangs or ends is replaced.

After an error, the client gets `init` again before its next request, so a user writes no code to reconnect.
"""

import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.text.plain import printable
from cluster.emulator.local import LocalCluster
from cluster.external.maelstrom.services import Body, ErrorCode, error_body
from cluster.kinds.server.clients.process import ClientProcess, EndedError
from cluster.kinds.server.clients.program import START_S, FoundClient
from cluster.kinds.server.layout import public_address, read_layout
from cluster.testing.chaos.workloads.messages import Raised, Request
from cluster.testing.kinds.server.clients.calls import wrong_answer
from wal.common.system.clock import monotonic

TIMEOUT_S: Final = 5.0
CLOSE_S: Final = 1.0
"""How long the processes get to close their connections at the end."""
ERRORS_MAX: Final = 100
"""Then the process is replaced, so that connections which it fails to close do not pile up."""
_BACKOFF_S: Final = 0.01
"""The pause after each further error in a row is longer by this, up to ten times."""
_ANSWERS: Final = (ErrorCode.KEY_DOES_NOT_EXIST, ErrorCode.PRECONDITION_FAILED)
"""These errors are results."""


class ClientMistakeError(Exception):
    """The client has broken a rule, so its answers say nothing about the server."""


class UnsupportedError(ClientMistakeError):
    """The client does not have the method."""


def placed(client: FoundClient, cluster: LocalCluster) -> FoundClient:
    """Return a client that runs where it can reach the addresses that the servers announce."""
    network = str(cluster.run_dir) if cluster.spec.kind.has_switch else ""
    return msgspec.structs.replace(client, network=network)


def inits_of(cluster: LocalCluster, client: FoundClient) -> dict[str, Body]:
    """Return the request `init` for each node that serves clients, by its name. The client must be `placed`."""
    layout, names = read_layout(cluster.spec.data_dir), cluster.spec.names
    has_switch = bool(client.network)
    addresses = cluster.server_endpoints(inside=has_switch)
    endpoints: dict[str, dict[str, str]] = {}
    for node, ports in layout.items():
        for name, pair in ports.items():
            address = public_address(node, pair, has_switch=has_switch)
            endpoints.setdefault(name, {})[names(node)] = address
    return {
        names(node): {
            "type": "init",
            "address": address,
            "host": address.rpartition(":")[0],
            "port": int(address.rpartition(":")[2]),
            "addresses": list(addresses.values()),
            "node": names(node),
            "ports": {name: x.public(has_switch=has_switch) for name, x in layout[node].items()},
            "endpoints": endpoints,
            "options": client.options,
        }
        for node, address in addresses.items()
    }


class Connection:
    """One thread at a time may call it. `interrupt` is for any thread."""

    def __init__(self, client: FoundClient, workload: str, init: Body, log: Path) -> None:
        self._client, self._workload, self._init, self._log = client, workload, init, log
        self._process: ClientProcess | None = None
        self._is_open = self._is_interrupted = False
        self._errors = self._errors_in_a_row = 0
        self.ends = Counter[str]()
        """How often a process has ended by itself, by how it did."""

    def aim(self, init: Body) -> None:
        """Send the next requests to another node."""
        self._is_open &= init is self._init
        self._init = init

    def call(self, request: Request, timeout_s: float) -> Body | None:
        """Return the reply, or None after a timeout.

        Raises ConnectionError if the request was not sent, and `ClientMistakeError`.
        """
        process, kind = self.open(timeout_s), request.body["type"]
        body = request.body
        if self._client.python:
            arguments = {name: value for name, value in body.items() if name != "type"}
            body = {"type": kind, "arguments": arguments, "result": request.result}
        try:
            reply = process.ask(body, timeout_s)
        except TimeoutError:
            self._replace()
            return None
        except EndedError as error:
            self._replace(str(error))
            return Raised(error_body(ErrorCode.CRASH, f"the end of its process: it {error}"))
        if reply["type"] == "error":
            self._check_error(kind, reply)
        is_python = bool(self._client.python)
        if problem := wrong_answer(self._workload, request, reply, is_python=is_python):
            raise ClientMistakeError(problem)
        if reply["type"] != "error" or reply.get("code") in _ANSWERS:
            self._errors_in_a_row = 0
            return reply
        self._count_error()
        return Raised(reply) if is_python else reply

    def interrupt(self) -> None:
        """End the open call as if it had timed out, and refuse further ones."""
        self._is_interrupted = True
        if (process := self._process) is not None:
            process.interrupt()

    def end_input(self) -> None:
        """Ask the process to end."""
        if self._process is not None:
            self._process.end_input()

    def close(self, wait_s: float = 0) -> None:
        """Kill the process, unless it ends in this time."""
        process, self._process, self._is_open = self._process, None, False
        if process is not None:
            process.close(wait_s)

    def open(self, timeout_s: float) -> ClientProcess:
        """Start the process and send it `init`, unless that is done. Raises as `call` does."""
        if self._process is not None and self._is_open:
            return self._process
        if self._errors >= ERRORS_MAX:
            self.close()
        time.sleep(_BACKOFF_S * min(10, max(0, self._errors_in_a_row - 1)))
        try:
            process = self._process or self._start()
            reply = process.ask(self._init, max(timeout_s, TIMEOUT_S))
        except TimeoutError:
            output = self._process.last_output() if self._process else ""
            problem = f"no answer within {max(timeout_s, TIMEOUT_S):g} s{output}"
            if not self._client.python:
                problem += "; it must end each reply with a newline, and flush it"
            self._replace()
        except EndedError as error:
            problem = f"its process {error}"
            self._replace(str(error))
        else:
            if reply["type"] == "init_ok":
                self._is_open = True
                process.note_children()
                return process
            self._check_error("init", reply)
            self._count_error()
            problem = printable(str(reply.get("text") or reply))
        raise ConnectionError(f"the client did not connect: {problem}")

    def _start(self) -> ClientProcess:
        if self._is_interrupted:
            raise ConnectionError("the client was closed")
        try:
            self._process, self._errors = self._client.start(self._log), 0
        except OSError as error:
            raise ClientMistakeError(f"it cannot start: {error.strerror}") from None
        if self._client.python and "methods" not in (reply := self._client.describe(self._process)):
            self.close()
            raise ClientMistakeError(f"it can no longer be imported: {reply.get('text')}")
        return self._process

    def _check_error(self, kind: str, reply: Body) -> None:
        text = printable(f"{reply.get('text', '')!s:.300}")
        if reply.get("code") == ErrorCode.NOT_SUPPORTED:
            raise UnsupportedError(f"it does not implement `{kind}`")
        if reply.get("code") == ErrorCode.MALFORMED_REQUEST:
            raise ClientMistakeError(
                text if self._client.python else f"it refused `{kind}`: {text}"
            )

    def _count_error(self) -> None:
        self._is_open = False
        self._errors += 1
        self._errors_in_a_row += 1

    def _replace(self, end: str = "") -> None:
        if end:
            self.ends[end] += 1
        self._count_error()
        self.close()


def set_up(connection: Connection, inits: Iterable[Body]) -> str:
    """Call `setup` at one node after the other, until one succeeds. Return the last error if none does.

    Raises `ClientMistakeError`.
    """
    problem = ""
    for init in inits:
        connection.aim(init)
        try:
            reply = connection.call(Request({"type": "setup"}), START_S / 2)
        except UnsupportedError:
            return ""
        except ConnectionError as error:
            problem = str(error)
            continue
        if reply is not None and reply["type"] == "setup_ok":
            return ""
        text = (reply.get("text") or reply) if reply else f"no answer within {START_S / 2:g} s"
        problem = f"`setup` failed: {printable(str(text)):.300}"
    return problem


def close_all(connections: Iterable[Connection]) -> None:
    """Let the processes close their connections, and then kill what is left."""
    waiting, deadline = list(connections), monotonic() + CLOSE_S
    for connection in waiting:
        connection.end_input()
    for connection in waiting:
        connection.close(max(0, deadline - monotonic()))
