"""The client of server.py, for lin-kv, g-set, unique-ids and the workloads beside it."""

import json
import socket


class Client:
    def __init__(self, host, port, addresses, first_address=False):
        if first_address:
            host, port = addresses[0].split(":")
        self.link = socket.create_connection((host, port)).makefile("rw")

    def ask(self, *request):
        self.link.write(json.dumps(request) + "\n")
        self.link.flush()
        return json.loads(self.link.readline())

    def read(self, key=None):
        return self.ask("members") if key is None else self.ask("get", key)

    def write(self, key, value):
        self.ask("put", key, value)

    def cas(self, key, old, new):
        return self.ask("cas", key, old, new)

    def add(self, element):
        self.ask("add", element)

    def generate(self):
        return self.ask("next")

    def enqueue(self, item):
        self.ask("add", item)

    def dequeue(self):
        return self.ask("take")
