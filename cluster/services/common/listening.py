"""Opens and probes the port of a service: a process beside the nodes, with one port for the whole cluster.

Unlike the gateways of etcd and Kafka, it does not share the fate of a node. It asks whichever nodes are alive.
"""

import contextlib
import socket
import sys
from collections.abc import Callable
from typing import Final, NamedTuple

from cluster.common.exits import Exit
from cluster.common.files.endpoints import HOST, WHOLE_CLUSTER, Published, Service
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.control import report_start
from node.console import say

FLIGHT_SERVICE: Final = "arrow.flight.protocol.FlightService"
FLIGHT_LOAD: Final = "raftdeck-load"
"""A trailer of the answer to ListActions."""
PROBE_S: Final = 3.0


class Health(NamedTuple):
    """What a probe has found. `text` is a line for the user."""

    answers: bool
    text: str


def open_port(cluster: LocalCluster, service: Service, bind: Callable[[int], int]) -> None:
    """Listen, and tell the supervisor. If that fails, publish the reason and exit.

    `bind` gets a port or 0, returns the port on which it listens, and raises OSError.
    """
    run_dir = cluster.run_dir
    before = Published.read(run_dir, service).ports  # an earlier process may have chosen the port
    port = getattr(cluster.spec, f"{service}_port") or before.get(WHOLE_CLUSTER, 0)
    try:
        port = bind(port)
    except OSError as error:
        problem = f"{service} on {HOST}:{port}: {error.args[-1]}"
        Published(before, problem).write(run_dir, service)
        say(problem)
        sys.exit(Exit.UNFIT)
    Published({WHOLE_CLUSTER: port}).write(run_dir, service)
    report_start(run_dir)


def probe(cluster: LocalCluster, service: Service) -> Health:
    """Send a request that needs no node to the port, as a client would."""
    published = Published.read(cluster.run_dir, service)
    if published.problem or not published.ports:
        return Health(False, published.problem or "it has not started; see supervisor.log")
    port = published.ports[WHOLE_CLUSTER]
    try:
        load = _ask_flight(port) if service == "flight" else _ask_registry(port)
    except OSError as error:
        why = f"within {PROBE_S:g} s" if isinstance(error, TimeoutError) else "now"
        return Health(False, f"{HOST}:{port} does not answer {why}; see supervisor.log")
    return Health(True, f"{HOST}:{port} answers" + (f"; {load}" if load else ""))


def _ask_registry(port: int) -> str:
    from http.client import HTTPConnection, HTTPException

    with contextlib.closing(HTTPConnection(HOST, port, timeout=PROBE_S)) as connection:
        try:
            connection.request("GET", "/")
            connection.getresponse().read()
        except HTTPException as error:
            raise ConnectionError(error) from None
    return ""


def _ask_flight(port: int) -> str:
    try:
        import grpc
    except ImportError:  # another installation has started the cluster
        socket.create_connection((HOST, port), PROBE_S).close()
        return ""

    with grpc.insecure_channel(f"{HOST}:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_stream(f"/{FLIGHT_SERVICE}/ListActions")(b"", timeout=PROBE_S)
        try:
            list(call)
        except grpc.RpcError:
            is_late = call.code() == grpc.StatusCode.DEADLINE_EXCEEDED
            raise (TimeoutError if is_late else ConnectionError) from None
        return str(dict(call.trailing_metadata()).get(FLIGHT_LOAD, ""))
