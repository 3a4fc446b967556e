"""A right client of store.py, for the workloads g-set, lin-kv, txn-list-append and kafka."""

import json
import socket


class RefusedError(Exception):
    pass


class Client:
    definite_errors = (RefusedError,)

    def __init__(self, host, port):
        self.file = socket.create_connection((host, port)).makefile("rw")

    def ask(self, *request):
        print(json.dumps(request), file=self.file, flush=True)
        reply = json.loads(self.file.readline())
        if "refused" in reply:
            raise RefusedError(reply["refused"])
        return reply["value"]

    def add(self, element):
        self.ask("add", element)

    def read(self, key=None):
        return self.ask("members") if key is None else self.ask("get", key)

    def write(self, key, value):
        self.ask("put", key, value)

    def cas(self, key, old, new):
        return self.ask("cas", key, old, new)

    def txn(self, steps):
        return self.ask("txn", steps)

    def send(self, key, msg):
        return self.ask("push", key, msg)

    def poll(self, offsets):
        return {key: self.ask("range", key, start) for key, start in offsets.items()}
