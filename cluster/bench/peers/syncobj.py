"""One member of a PySyncObj cluster. It answers three requests of etcd's HTTP gateway, so one client fits both.

    python syncobj.py DIRECTORY CLIENT_PORT BIND_ADDRESS OWN_ADDRESS OTHER_ADDRESS,...

All settings are the defaults, with a journal and a dump on disk. A read goes through the log, because
PySyncObj promises nothing for a local read. A request for `/load` measures its speed.
"""

import contextlib
import json
import os
import sys
import time
from base64 import b64decode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Final

from pysyncobj import SyncObj, SyncObjConf, SyncObjException, replicated

TIMEOUT_S: Final = 2.0


class _Map(SyncObj):  # type: ignore[misc]  # PySyncObj has no types
    def __init__(self, *arguments: object) -> None:
        super().__init__(*arguments)
        self.items: dict[bytes, dict[str, Any]] = {}
        self.revision = 0

    @replicated  # type: ignore[untyped-decorator]  # likewise
    def serve(self, request: dict[str, str]) -> dict[str, Any]:
        key, found = b64decode(request["key"]), []
        if "value" in request:
            self.revision += 1
            self.items[key] = {**request, "version": self.items.get(key, {}).get("version", 0) + 1}
        else:
            end = b64decode(request["range_end"])
            found = [self.items[one] for one in sorted(self.items) if key <= one < end]
        return {"header": {"revision": self.revision}, "kvs": found}

    @replicated  # type: ignore[untyped-decorator]  # likewise
    def put(self, key: bytes, value: bytes) -> None:
        self.items[key] = {"value": value}


def _load(store: _Map, seconds: float, outstanding: int, value_bytes: int, keys: int) -> float:
    """Keep puts outstanding for `seconds`. Return the acknowledged puts per second."""
    errors: SimpleQueue[int] = SimpleQueue()
    value, began, sent, acked = os.urandom(value_bytes), time.monotonic(), 0, 0
    while time.monotonic() < began + seconds:
        if sent >= outstanding:
            acked += not errors.get()
        store.put(b"key-%08d" % (sent % keys), value, callback=lambda _, error: errors.put(error))
        sent += 1
    acked += sum(not errors.get() for _ in range(min(sent, outstanding)))
    return acked / (time.monotonic() - began)


class _Gateway(BaseHTTPRequestHandler):
    store: _Map

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with contextlib.suppress(SyncObjException, OSError):  # the client gets no answer
            if self.path == "/load":
                answer = {"ops_per_s": _load(self.store, **request)}
            elif request:
                answer = self.store.serve(request, sync=True, timeout=TIMEOUT_S)
            else:
                answer = self._status()
            self._reply(answer)

    def do_GET(self) -> None:
        with contextlib.suppress(OSError):
            self._reply(self._status())

    def _reply(self, answer: dict[str, Any]) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    def _status(self) -> dict[str, Any]:
        status = self.store.getStatus()
        return {
            "header": {"member_id": str(status["self"])},
            "leader": str(status["leader"]),
            "raftTerm": status["raft_term"],
            "version": status["version"],
        }


def main() -> None:
    """Serve until the process is killed."""
    directory, port, bind, own, *others = sys.argv[1:]
    Path(directory).mkdir(exist_ok=True)
    files = {"journalFile": f"{directory}/journal", "fullDumpFile": f"{directory}/dump"}
    _Gateway.store = _Map(own, ",".join(others).split(","), SyncObjConf(bindAddress=bind, **files))
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(port)), _Gateway).serve_forever()


if __name__ == "__main__":
    main()
