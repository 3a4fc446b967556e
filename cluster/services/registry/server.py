"""The process that serves the schema registry over HTTP. It keeps no state.

python -P -m cluster.services.registry.server RUN_DIR SUPERVISOR_PID
"""

import contextlib
import json
import re
import socket
import sys
import threading
import time
import traceback
from collections.abc import Iterator
from dataclasses import replace
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import Any, Final, override

from cluster.client.api import Client, timeout_for
from cluster.common.files.endpoints import HOST
from cluster.emulator.local import LocalCluster
from cluster.external.proxy.guard import Guard
from cluster.services.common.host_header import WRONG_HOST, is_own_host
from cluster.services.common.listening import open_port
from cluster.services.registry.api import Code, RestError, answer
from node.limits import MIB
from node.system.orphans import die_with_parent

BODY_BYTES_MAX: Final = MIB
"""Escapes make a stored schema at most three times as long, which still fits into a value."""
DRAINED_BYTES_MAX: Final = 16 * MIB
"""A refused body of up to this size is read and dropped. Most clients read no answer before they have sent all."""
IDLE_S: Final = 30.0
"""A client that sends or reads nothing for this time loses its connection and its thread."""
CONNECTIONS_MAX: Final = 256
"""Each has a thread. Every producer and consumer of a test suite may keep one.

A further connection replaces the one that has waited longest for its client.
"""
_JSON: Final = "application/vnd.schemaregistry.v1+json"
_BODY_TYPES: Final = (
    _JSON, "application/vnd.schemaregistry+json", "application/json", "application/octet-stream",
)  # fmt: skip
"""A web page cannot send these to another origin without the server's consent."""


class _Server(ThreadingTCPServer):
    """Not an `HTTPServer`: that looks up its own name, which can take 35 s on macOS."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 128

    def __init__(self, client: Client, guard: Guard) -> None:
        super().__init__((HOST, 0), _Request, bind_and_activate=False)
        self.client, self._guard = client, guard
        self._lock = threading.Lock()
        self._waiting_since: dict[socket.socket, float | None] = {}
        """By connection: since when it waits for its client. None while a request is being answered."""

    def listen(self, port: int) -> int:
        self.server_address = HOST, port
        self.server_bind()
        self.server_activate()
        return int(self.socket.getsockname()[1])

    @override
    def verify_request(self, request: Any, client_address: object) -> bool:
        if not self._guard.admits(request):
            return False
        with self._lock:
            if len(self._waiting_since) >= CONNECTIONS_MAX:
                waiting = {
                    x: since for x, since in self._waiting_since.items() if since is not None
                }
                if not waiting:
                    return False
                del self._waiting_since[oldest := min(waiting, key=waiting.__getitem__)]
                with contextlib.suppress(OSError):  # its client has just closed it
                    oldest.shutdown(socket.SHUT_RDWR)
            self._waiting_since[request] = time.monotonic()
        return True

    @override
    def shutdown_request(self, request: Any) -> None:
        with self._lock:
            self._waiting_since.pop(request, None)
        super().shutdown_request(request)

    @contextlib.contextmanager
    def answering(self, connection: socket.socket) -> Iterator[None]:
        """Keep a connection from being replaced. Raises ConnectionError if it has been."""
        with self._lock:
            if connection not in self._waiting_since:
                raise ConnectionAbortedError
            self._waiting_since[connection] = None
        try:
            yield
        finally:
            with self._lock:
                self._waiting_since[connection] = time.monotonic()


class _Request(BaseHTTPRequestHandler):
    server: _Server
    timeout = IDLE_S
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    @override
    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client has left
            super().handle()

    def do_GET(self) -> None:
        try:
            body = self._read_body()
            if not is_own_host(self.headers.get("Host", HOST)):
                raise RestError(HTTPStatus.FORBIDDEN, WRONG_HOST)
            if body and self.headers.get_content_type() not in _BODY_TYPES:
                raise RestError(HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"send Content-Type: {_JSON}")
            with self.server.answering(self.connection):
                content = self._answer(body)
            self._send(HTTPStatus.OK, content)
        except RestError as error:
            document = {"error_code": error.code, "message": str(error)}
            self._send(error.status, json.dumps(document).encode())

    do_POST = do_PUT = do_DELETE = do_GET

    def _answer(self, body: bytes) -> bytes:
        try:
            return answer(self.server.client, self.command, self.path, body)
        except RestError:
            raise
        except Exception as error:  # a bug, which the client shall not see as a closed connection
            traceback.print_exc()
            raise RestError(Code.STORE_FAILED, f"{error!r:.200}; see supervisor.log") from None

    def _read_body(self) -> bytes:
        length = self.headers.get("Content-Length", "0").strip()
        if "Transfer-Encoding" in self.headers or not re.fullmatch(r"[0-9]{1,18}", length):
            self.close_connection = True
            raise RestError(HTTPStatus.LENGTH_REQUIRED, "send the body with a Content-Length")
        if (size := int(length)) <= BODY_BYTES_MAX:
            return self.rfile.read(size)
        self.close_connection = True
        left = size if size <= DRAINED_BYTES_MAX else 0
        while left and (dropped := self.rfile.read(min(left, BODY_BYTES_MAX))):
            left -= len(dropped)
        text = f"the body has {size} bytes; the limit is {BODY_BYTES_MAX}"
        raise RestError(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, text)

    def _send(self, status: int, content: bytes) -> None:
        self.send_response(status)
        self.send_header("Content-Type", _JSON)
        self.send_header("Content-Length", str(len(content)))
        if self.close_connection:
            self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(content)

    @override
    def log_message(self, format: str, *args: object) -> None:
        """Keep the supervisor's log free of a line for each request."""


def serve(cluster: LocalCluster) -> None:
    """Serve for ever."""
    # The registry is in group 0.
    endpoints = replace(cluster.endpoints(), groups=1, is_observed=True)
    server = _Server(
        Client(endpoints, timeout_for(endpoints)), Guard(cluster.run_dir, cluster.spec.open_to)
    )
    open_port(cluster, "registry", server.listen)
    while True:
        server.handle_request()  # `serve_forever` would wake twice a second


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    serve(LocalCluster(Path(sys.argv[1])))
