"""A set on a primary, with a standby that checks the primary by a bare `connect`. Also its client.

    standby.py NODE HOST PORT PRIMARY_HOST PRIMARY_PORT [--never-promote]

The standby answers each request with the primary's address. After some failed checks it promotes itself, without
fencing. So a partition splits its brain, but only if `connect` really fails.
"""

import contextlib
import json
import socket
import sys
import threading

MISSES_MAX = 3


class Client:
    """Follows the address that a standby announces."""

    def __init__(self, host, port):
        self.address = host, port

    def _ask(self, element):
        address = self.address
        for _ in range(2):
            with socket.create_connection(address) as link, link.makefile() as lines:
                link.sendall(f"{json.dumps(element)}\n".encode())
                answer = json.loads(lines.readline())
            if "set" in answer:
                return answer["set"]
            address = tuple(answer["primary"])
        raise ConnectionError("the primary is a standby")

    def add(self, element):
        self._ask(element)

    def read(self):
        return self._ask(None)


def promote_when_alone(primary, leads):
    misses = None  # until the primary has been seen
    while misses != MISSES_MAX:
        try:
            socket.create_connection(primary, 0.4).close()
            misses = 0
        except OSError:
            misses = None if misses is None else misses + 1
        leads.wait(0.2)
    leads.set()


def serve(node, host, port, primary_host, *rest):
    primary_port, *flags = rest
    primary, leads, elements = (primary_host, int(primary_port)), threading.Event(), set()
    if node == "1":
        leads.set()
    elif "--never-promote" not in flags:
        threading.Thread(target=promote_when_alone, args=(primary, leads), daemon=True).start()

    def answer(link):
        with link, link.makefile() as lines, contextlib.suppress(OSError, ValueError):
            element, is_primary = json.loads(lines.readline()), leads.is_set()
            if is_primary and element is not None:
                elements.add(element)
            reply = {"set": list(elements)} if is_primary else {"primary": primary}
            link.sendall(f"{json.dumps(reply)}\n".encode())

    listener = socket.create_server((host, int(port)), backlog=128)
    while True:
        threading.Thread(target=answer, args=(listener.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    serve(*sys.argv[1:])
