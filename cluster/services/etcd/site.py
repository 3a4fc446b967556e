"""HTTP/1.1 at an etcd gateway: the probes, /version, /metrics, and the way to the JSON API.

aiohttp is imported at the start, because an import at the first HTTP request made clients time out on a busy machine.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from aiohttp import web

from cluster.emulator.local import LocalCluster
from cluster.services.common.host_header import WRONG_HOST, is_own_host
from cluster.services.etcd import json_gateway
from cluster.services.etcd.calls import Calls
from cluster.services.etcd.health import PROBES, failure_of, illness_of
from cluster.services.etcd.json_gateway import ROUTES, encoded
from cluster.services.etcd.loopback import Loopback
from cluster.services.etcd.protos import HEALTH
from cluster.services.etcd.services import VERSION
from cluster.services.metrics.families import Family, Point, etcd_points, text_of

CLUSTER_VERSION: Final = VERSION.rpartition(".")[0]
_SERVER_VERSION: Final = Family("etcd_server_version", "gauge", "1 for the reported version.")
_CLUSTER_VERSION: Final = Family("etcd_cluster_version", "gauge", "1 for the reported version.")
_SERVER_ID: Final = Family("etcd_server_id", "gauge", "1 for the member's id, in hexadecimal.")
_IS_LEARNER: Final = Family("etcd_server_is_learner", "gauge", "1 if the node does not vote.")


class Site:
    """Answers the HTTP requests of one member."""

    def __init__(self, calls: Calls, own: Loopback, node: int, run_dir: Path) -> None:
        self._calls, self._own, self._node, self._run_dir = calls, own, node, run_dir
        probes = PROBES.items()
        self._checks_by_path = {
            **{f"/{probe}": checks for probe, checks in probes},
            **{f"/{probe}/{check}": (check,) for probe, checks in probes for check in checks},
        }
        # gRPC's health service has no route, and its method Watch must not hide etcd's.
        methods = (one for one in calls.methods.values() if one.service != HEALTH.full_name)
        self._methods = {method.name: method for method in methods}
        self.protocol = web.Server(self._answer, handler_cancellation=True, access_log=None)
        """Makes the protocol of a connection. A request is cancelled when its connection ends."""

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if "Origin" in request.headers:
            # Otherwise every page in the user's browser could write keys and remove nodes.
            return _text("raftdeck refuses requests from web pages (with an Origin header)\n", 403)
        if not is_own_host(request.headers.get("Host") or "localhost"):
            return _text(f"{WRONG_HOST}\n", 403)
        prefix, _, rest = request.path[1:].partition("/")
        if prefix in ("v3", "v3beta"):
            return await self._call(rest, request)
        if request.path not in ("/health", "/version", "/metrics", *self._checks_by_path):
            return _text("404 page not found\n", 404)
        if request.method != "GET":
            return _not_allowed("GET")
        match request.path:
            case "/health":
                return await self._health(request)
            case "/version":
                body = encoded({"etcdserver": VERSION, "etcdcluster": f"{CLUSTER_VERSION}.0"})
                return web.Response(body=body, content_type="application/json")
            case "/metrics":
                kind = {"Content-Type": "text/plain; version=0.0.4; charset=utf-8"}
                return web.Response(
                    body=await asyncio.to_thread(text_of, self._points()), headers=kind
                )
        return await self._probe(request)

    async def _call(self, path: str, request: web.BaseRequest) -> web.StreamResponse:
        if path not in ROUTES:
            return _text("Not Found\n", 404)
        if request.method != "POST":
            return _not_allowed("POST")
        if request.headers.get("Expect", "").lower() == "100-continue" and request.transport:
            request.transport.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        return await json_gateway.answer(self._calls, self._methods[ROUTES[path]], request)

    async def _health(self, request: web.BaseRequest) -> web.Response:
        excluded, local = request.query.getall("exclude", ()), request.query.get("serializable")
        reason = await illness_of(self._own, excluded, serializable=local == "true")
        text = encoded({"health": "false" if reason else "true", "reason": reason}).decode()
        return _text(f"{text}\n", 503) if reason else _text(text)

    async def _probe(self, request: web.BaseRequest) -> web.Response:
        excluded = request.query.getall("exclude", ()) if request.path[1:] in PROBES else ()
        checks = [check for check in self._checks_by_path[request.path] if check not in excluded]
        failures = {check: await failure_of(self._own, check) for check in checks}
        report = "".join(
            f"[-]{check} failed: {failure}\n" if failure else f"[+]{check} ok\n"
            for check, failure in failures.items()
        )
        if any(failures.values()):
            return _text(f"{report}\n", 503)
        return _text(f"{report}ok\n" if "verbose" in request.query else "ok\n")

    def _points(self) -> Iterator[Point]:
        """Yield the metrics. It asks the supervisor for a frame, and so blocks."""
        with LocalCluster(self._run_dir) as cluster:
            frame, node = cluster.frame(), self._node
        yield Point(_SERVER_VERSION, {"server_version": VERSION}, 1)
        yield Point(_CLUSTER_VERSION, {"cluster_version": CLUSTER_VERSION}, 1)
        yield Point(_SERVER_ID, {"server_id": f"{node:x}"}, 1)
        yield Point(_IS_LEARNER, {}, node not in frame.voters())
        yield from etcd_points(frame, frame.node(node))


def _text(text: str, status: int = 200) -> web.Response:
    return web.Response(text=text, status=status)


def _not_allowed(method: str) -> web.Response:
    return web.Response(text="Method Not Allowed\n", status=405, headers={"Allow": method})
