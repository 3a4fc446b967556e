"""The exporter: one process beside the nodes that serves their metrics over HTTP.

    python -P -m cluster.services.metrics.exporter RUN_DIR SUPERVISOR_PID

    /metrics       everything, as `raftdeck metrics` prints it
    /targets       the following pages as targets for Prometheus (its HTTP service discovery)
    /metrics/own   raftdeck's names
    /metrics/n1    etcd's names for one node; status 503 if the node does not answer

etcd's alerts count members with `up`, which Prometheus itself sets for each target. That is why each node
is a target, and why the page of a dead node fails.
"""

import contextlib
import json
import sys
import threading
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import Any, Final, override

from cluster.common.exits import CommandError
from cluster.common.files.endpoints import WHOLE_CLUSTER, Published
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.control import report_start
from cluster.external.proxy.guard import Guard
from cluster.services.common.host_header import WRONG_HOST, is_own_host
from cluster.services.metrics.families import all_points, etcd_points, own_points, text_of
from node.config import EVERYBODY
from node.console import say
from node.system.orphans import die_with_parent

TEXT: Final = "text/plain; version=0.0.4; charset=utf-8"
ASK_S: Final = 3.0
"""How long the supervisor may take for a frame. Prometheus waits 10 s by default."""
IDLE_S: Final = 5.0
"""A client that sends or reads nothing for this time loses its connection and its thread."""
CONNECTIONS_MAX: Final = 128
"""Each has a thread. Several Prometheus servers with 16 targets each fit."""

Page = tuple[HTTPStatus, str, bytes]
"""Status, type of content, and content."""


def page_of(frame: ClusterFrame, path: str, address: str) -> Page:
    """Answer a request. `address` is the "HOST:PORT" under which the client has reached us."""
    if path == "/metrics":
        return HTTPStatus.OK, TEXT, text_of(all_points(frame))
    if path == "/metrics/own":
        return HTTPStatus.OK, TEXT, text_of(own_points(frame))
    if path == "/targets":
        return HTTPStatus.OK, "application/json", _targets(frame, address)
    part = next((part for part in frame.nodes if path == f"/metrics/n{part.node}"), None)
    if part is None:
        return HTTPStatus.NOT_FOUND, TEXT, b"no such page; there are /metrics and /targets\n"
    if not part.fresh:
        state = part.process.state
        why = "silent" if state is ProcessState.RUNNING else state.value
        return HTTPStatus.SERVICE_UNAVAILABLE, TEXT, f"n{part.node} is {why}\n".encode()
    return HTTPStatus.OK, TEXT, text_of(etcd_points(frame, part))


def _targets(frame: ClusterFrame, address: str) -> bytes:
    """List the targets. etcd's rules select jobs with "etcd" in their name, one job for each cluster."""
    pages = [("raftdeck", frame.name, "own")]
    pages += [(f"etcd-{frame.name}", f"n{part.node}", f"n{part.node}") for part in frame.nodes]
    targets = [
        {
            "targets": [address],
            "labels": {"job": job, "instance": instance, "__metrics_path__": f"/metrics/{page}"},
        }
        for job, instance, page in pages
    ]
    return json.dumps(targets).encode()


class _Exporter(ThreadingTCPServer):
    """Not an `HTTPServer`: that looks up its own name, which can take 35 s on macOS."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 64  # Prometheus may connect for all 16 targets at once

    def __init__(self, cluster: LocalCluster, address: tuple[str, int]) -> None:
        super().__init__(address, _Request)
        self._cluster, self._lock = cluster, threading.Lock()
        self.is_private = self.socket.getsockname()[0].startswith("127.")
        self._guard = Guard(cluster.run_dir, cluster.spec.open_to if self.is_private else EVERYBODY)

    @override
    def verify_request(self, request: Any, client_address: object) -> bool:
        return self._guard.admits(request) and threading.active_count() < CONNECTIONS_MAX

    def page(self, path: str, address: str) -> Page:
        try:
            with self._lock:
                frame = self._cluster.last_frame(ASK_S)
        except CommandError as error:
            return HTTPStatus.SERVICE_UNAVAILABLE, TEXT, f"{error}\n".encode()
        return page_of(frame, path, address)


class _Request(BaseHTTPRequestHandler):
    server: _Exporter
    timeout = IDLE_S

    @override
    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client has left
            super().handle()

    def do_GET(self) -> None:
        own = "{}:{}".format(*self.connection.getsockname())
        path = self.path.partition("?")[0]
        host = self.headers.get("Host", own)
        if self.server.is_private and not is_own_host(host):
            self.send_error(HTTPStatus.FORBIDDEN, WRONG_HOST)
            return
        status, kind, content = self.server.page(path, host)
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    @override
    def log_message(self, format: str, *args: object) -> None:
        """Keep the supervisor's log free of a line for each request."""


def serve(cluster: LocalCluster) -> None:
    """Serve for ever. If the port cannot be opened, publish the reason and return."""
    host, port = cluster.spec.metrics_address
    # An exporter before us may have chosen the port.
    port = port or Published.read(cluster.run_dir, "metrics").ports.get(WHOLE_CLUSTER, 0)
    try:
        exporter = _Exporter(cluster, (host, port))
    except (OSError, TypeError) as error:  # TypeError: the host is no valid name
        problem = f"metrics on {host}:{port}: {error.args[-1]}"
        Published(problem=problem).write(cluster.run_dir, "metrics")
        say(problem)
        return
    Published({WHOLE_CLUSTER: exporter.server_address[1]}).write(cluster.run_dir, "metrics")
    report_start(cluster.run_dir)
    exporter.serve_forever()


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    serve(LocalCluster(Path(sys.argv[1])))
