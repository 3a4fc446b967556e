"""An episode over HTTP: odd JSON, the shapes of answers and errors, and the probes."""

import json
from contextlib import closing
from http.client import HTTPConnection

from tests.cluster.services.comparison.etcd.client import IDS, without
from tests.cluster.services.etcd.auth.caller import WAIT_S


def fetch(address, path, body=None, headers=()):
    """Return the status and the first line of the answer."""
    with closing(HTTPConnection(address, timeout=WAIT_S)) as connection:
        connection.request("GET" if body is None else "POST", path, body, dict(headers))
        with connection.getresponse() as response:
            line = response.readline().decode()
        return response.status, without(IDS, json.loads(line)) if line[:1] == "{" else line


def odd_requests():
    values = (
        '1|1.0|1e0|"1"|"1.0"|"1e0"|"+1"|"01"|"0_1"|" 1"|"-0"|""|true|"true"|null|[1]|[]|[300]|{}|NaN|1e999|"KEY"|"key"'
        '|"Yg"|"Yg=="|"Yg==="|"YWJj="|"-_8="|99999999999999999999'
    )
    fields = ("limit", "sort_target", "keys_only", "range_end", "unknown")
    places = [
        *(("kv/range", f'{{"key": "YQ==", "{field}": %s}}') for field in fields),
        ("maintenance/alarm", '{"memberID": %s}'), ("auth/role/add", '{"name": %s}'), ("kv/txn", "%s"),
        ("kv/txn", '{"compare": [{"key": "YQ==", "version": %s}]}'), ("kv/txn", '{"success": %s}'),
    ]  # fmt: skip
    return [(path, body % value) for path, body in places for value in values.split("|")]


def over_http(cluster, rng):
    address = cluster.etcd_endpoints()[1]
    for path, body in odd_requests():
        yield f"status of {path} {body}", fetch(address, f"/v3/{path}", body)[0]
    for path in ("/health", "/livez", "/readyz", "/version", "/none", "/v3/none", "/v3/kv/range"):
        yield f"GET {path}", fetch(address, path)
    for path, body in (
        ("v3/kv/put", {"key": "YQ=="}), ("v3/kv/range", {"key": "YQ=="}), ("v3beta/kv/range", {"key": "YQ=="}),
        ("v3/kv/put", {}), ("v3/kv/compaction", {"revision": 99}), ("v3/lease/revoke", {"ID": 9}),
        ("v3/lease/keepalive", {"ID": 9}), ("v3/watch", {"create_request": {"key": "YQ=="}}),
        ("v3/auth/enable", {}), ("v3/auth/user/add", {"name": "root", "password": "p"}),
        ("v3/auth/user/grant", {"user": "root", "role": "root"}), ("v3/auth/enable", {}),
        ("v3/kv/range", {"key": "YQ=="}), ("v3/lease/keepalive", {"ID": 9}), ("v3/maintenance/snapshot", {}),
    ):  # fmt: skip
        status, answer = fetch(address, f"/{path}", json.dumps(body))
        if status != 200 and isinstance(answer, dict):
            error = answer if "message" in answer else answer["error"]
            yield f"fields of the error of {path}", sorted(error)
            answer = error.get("code"), error["message"]
        yield f"POST {path} {body}", (status, answer)
    yield "GET /health with users", fetch(address, "/health")
