"""A small replicated store for every workload: python store.py PORT PRIMARY_PORT NAME [FLAW ...]

n1 is the primary, and syncs each write to a file. The others forward writes to it, and answer the reads of sets and
counters from a copy of its log. A line is a request as JSON, or Valkey's SADD or SMEMBERS. The flaws:

    forgetful   it stores nothing in a file       stale    replicas also answer the reads of keys
    lag=S       replicas copy a write S s late    refusing it applies every fifth `add`, but refuses it
"""

import contextlib
import json
import os
import socket
import socketserver
import sys
import threading
import time
from collections import defaultdict
from pathlib import Path

PORT, PRIMARY, IS_PRIMARY = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3] == "n1"
FLAWS = dict(word.partition("=")[::2] for word in sys.argv[4:])
lock, log, numbers, keys, lists = threading.Lock(), [], [], {}, defaultdict(list)


def apply(request):
    match request:
        case ["add", number]:
            numbers.append(number)
        case ["members"]:
            return list(numbers)
        case ["get", key]:
            return keys.get(key)
        case ["put", key, value]:
            keys[key] = value
        case ["cas", key, old, new]:
            if is_same := keys.get(key) == old:
                keys[key] = new
            return is_same
        case ["txn", steps]:
            done = []
            for f, key, value in steps:
                lists[key] += [] if f == "r" else [value]
                done.append([f, key, list(lists[key]) if f == "r" else value])
            return done
        case ["push", key, value]:
            lists[key].append(value)
            return len(lists[key]) - 1
        case ["range", key, start]:
            return list(enumerate(lists[key]))[start:]
        case ["log", start]:
            due = time.monotonic() - float(FLAWS.get("lag", 0))
            return [one for at, one in log[start:] if at <= due]
    return None


def ask_primary(request):
    with socket.create_connection(("127.0.0.1", PRIMARY), 1) as link, link.makefile("rw") as file:
        print(json.dumps(request), file=file, flush=True)
        return json.loads(file.readline())


def answer(request):
    is_local = request[0] == "members" or (request[0] == "get" and "stale" in FLAWS)
    if not IS_PRIMARY and not is_local:
        return ask_primary(request)
    with lock:
        value = apply(request)
        if request[0] in ("add", "put", "cas", "txn", "push"):
            log.append((time.monotonic(), request))
            if "forgetful" not in FLAWS:
                os.write(FILE, json.dumps(request).encode() + b"\n")
                os.fsync(FILE)
    is_refused = "refusing" in FLAWS and request[0] == "add" and request[1] % 5 == 4
    return {"refused": "busy"} if is_refused else {"value": value}


def follow():
    while True:
        with contextlib.suppress(OSError, ValueError):
            for request in ask_primary(["log", len(log)])["value"]:
                log.append(apply(request))
        threading.Event().wait(0.1)


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError, ValueError):
            for line in self.rfile:
                if line.startswith(b"SADD"):
                    answer(["add", int(line.split()[2])])
                    reply = ":1\r\n"
                elif line.startswith(b"SMEMBERS"):
                    found = answer(["members"])["value"]
                    reply = f"*{len(found)}\r\n" + "".join(
                        f"${len(str(n))}\r\n{n}\r\n" for n in found
                    )
                else:
                    reply = json.dumps(answer(json.loads(line))) + "\n"
                self.wfile.write(reply.encode())


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 128


if __name__ == "__main__":
    FILE = os.open("log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    os.fsync(os.open(".", os.O_RDONLY))
    whole = Path("log").read_bytes().partition(b"\0")[0]  # a power cut can leave zeros in an append
    os.ftruncate(FILE, whole.rfind(b"\n") + 1)
    for stored in whole.split(b"\n")[:-1]:
        log.append((0, json.loads(stored)))
        apply(log[-1][1])
    if not IS_PRIMARY:
        threading.Thread(target=follow, daemon=True).start()
    Server(("127.0.0.1", PORT), Handler).serve_forever()
