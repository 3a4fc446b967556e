"""Services of etcd's JSON API, each with a planted bug and without: on_etcd.py ROLE SERVICE buggy|fixed.

The roles are setup, serve, until and check. Each service handles the keys below jobs/.
"""

import base64
import contextlib
import http.client
import json
import os
import signal
import sys
import threading
from pathlib import Path

JOBS = {"jobs/a": 10, "jobs/b": 20}
RUNS = Path("runs.txt")
COPY = os.environ.get("RAFTDECK_COPY", "")
pause = threading.Event().wait


def encoded(text):
    return base64.b64encode(str(text).encode()).decode()


def call(path, **request):
    address = os.environ["ETCD_ENDPOINTS"].partition(",")[0]
    with contextlib.closing(http.client.HTTPConnection(address, timeout=3)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(request))
        reply = connection.getresponse()
        if reply.status != 200:
            raise OSError(reply.read().decode())
        return json.load(reply)


def below(prefix):
    found = call("kv/range", key=encoded(prefix), range_end=encoded(f"{prefix}~")).get("kvs", ())
    return {
        base64.b64decode(x["key"]).decode(): base64.b64decode(x["value"]).decode() for x in found
    }


def put(key, value, **more):
    return {"request_put": {"key": encoded(key), "value": encoded(value), **more}}


def delete(key):
    return {"request_delete_range": {"key": encoded(key)}}


def absent(key):
    return {"key": encoded(key), "target": "VERSION", "version": 0}


def present(key):
    return absent(key) | {"result": "GREATER"}


def txn(guards, *steps):
    return call("kv/txn", compare=guards, success=steps).get("succeeded", False)


def move(*, is_fixed):
    """Moves each job to done/. The bug: it takes two steps, although it repeats each until that succeeds."""
    for key, value in below("jobs/").items():
        steps = delete(key), put(f"done/{key}", value)
        for together in [steps] if is_fixed else zip(steps):
            while True:
                with contextlib.suppress(OSError):
                    txn([], *together)
                    break


def lock_forever(*, is_fixed):
    """Moves the jobs under a lock. The bug: the lock has no lease, so a crash leaves it for ever."""
    if not (jobs := below("jobs/")):
        return
    lease = {"lease": call("lease/grant", TTL=60)["ID"]} if is_fixed else {}
    is_holder = os.getpid() == int(below("lock").get("lock", 0))  # an error may have hidden that
    if not is_holder and not txn([absent("lock")], put("lock", os.getpid(), **lease)):
        return
    for key, value in jobs.items():
        txn([present(key)], delete(key), put(f"done/{key}", value))
    txn([], delete("lock"))


def add_up(*, is_fixed):
    """Adds the jobs to a sum, under a lock. The bug: it writes without a fence, also after its lease has expired."""
    if not below("jobs/"):
        return
    lease = call("lease/grant", TTL=60)["ID"]
    try:
        if txn([absent("lock")], put("lock", COPY, lease=lease)):
            fence = [{"key": encoded("lock"), "target": "LEASE", "lease": lease}]
            state = below("jobs/") | below("sum")
            for key in sorted(state.keys() & JOBS)[:1]:
                total = int(state.get("sum", 0)) + int(state[key])
                txn(fence if is_fixed else [], put("sum", total), delete(key))
    finally:
        for _ in range(100):
            with contextlib.suppress(OSError):
                txn([{"key": encoded("lock"), "target": "LEASE", "lease": lease}], delete("lock"))
                break
            pause(0.1)


def schedule(*, is_fixed):
    """Runs the first job at most once. The bug: it checks for a claim, and claims in a second request."""
    if not below("claims/") and txn(
        [absent("claims/a")] if is_fixed else [], put("claims/a", COPY)
    ):
        with RUNS.open("a") as runs:
            runs.write(f"copy {COPY}\n")


def serve(turn, *, is_fixed):
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    if turn is schedule:
        pause(int(COPY) - 1)  # so the copies never meet by chance
    while True:
        try:
            turn(is_fixed=is_fixed)
        except OSError as error:
            print("will try again:", error, flush=True)
        pause(0.2)


def outcome(turn):
    """Return what the service has done, and what it should have."""
    if turn is schedule:
        return RUNS.read_text().splitlines()[1:], []
    if turn is add_up:
        return below("sum"), {"sum": str(sum(JOBS.values()))}
    return below("done/"), {f"done/{key}": str(value) for key, value in JOBS.items()}


def main(role, name, design):
    turn = {x.__name__: x for x in (move, lock_forever, add_up, schedule)}[name]
    if role == "setup":
        RUNS.write_text("")
        txn([], *(put(key, value) for key, value in JOBS.items()))
    elif role == "serve":
        serve(turn, is_fixed=design == "fixed")
    elif role == "until":
        sys.exit(not below("claims/") if turn is schedule else bool(below("jobs/")))
    elif (found := outcome(turn))[0] != found[1]:
        sys.exit(f"found {found[0]}, instead of {found[1]}")


main(*sys.argv[1:])
