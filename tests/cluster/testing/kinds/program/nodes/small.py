#!/usr/bin/env python3
"""A small node for each workload: `small.py WORKLOAD`, or with one mistake: `small.py WORKLOAD wrong`.

A request is handled by the method `on_TYPE`, which returns the fields of the reply. A method that
calls a service is a generator: it yields (service, body), and is sent the reply.
"""

import inspect
import itertools
import json
import os
import select
import sys
import time
import uuid

GOSSIP_S = 0.1


class RefusedError(Exception):
    """Its argument is the code of the error to reply with."""


class Node:
    def __init__(self, write, is_wrong):
        self.write, self.is_wrong = write, is_wrong
        self.name, self.peers = None, []
        self.waiting, self.ids = {}, itertools.count(1)

    def send(self, dest, body):
        self.write({"src": self.name, "dest": dest, "body": body})

    def receive(self, message):
        body = message["body"]
        if "in_reply_to" in body:
            if body["in_reply_to"] in self.waiting:
                self.resume(*self.waiting.pop(body["in_reply_to"]), body)
            return
        result = getattr(self, f"on_{body['type']}")(body)
        if inspect.isgenerator(result):
            self.resume(message, result, None)
        elif "msg_id" in body:
            self.reply(message, result)

    def resume(self, request, handler, answer):
        try:
            service, body = handler.send(answer)
        except StopIteration as end:
            self.reply(request, end.value)
        except RefusedError as error:
            self.reply(request, {"type": "error", "code": error.args[0]})
        else:
            number = next(self.ids)
            self.waiting[number] = (request, handler)
            self.send(service, body | {"msg_id": number})

    def reply(self, request, fields):
        body = {"type": f"{request['body']['type']}_ok", "in_reply_to": request["body"]["msg_id"]}
        self.send(request["src"], body | (fields or {}))

    def tick(self):
        pass

    def on_init(self, body):
        self.name = body["node_id"]
        self.peers = [name for name in body["node_ids"] if name != self.name]


def read(service, key, default):
    return (yield service, {"type": "read", "key": key}).get("value", default)


def swap(service, key, old, new):
    body = {"type": "cas", "key": key, "from": old, "to": new, "create_if_not_exists": True}
    return (yield service, body)["type"] == "cas_ok"


class Echo(Node):
    """The mistake: it returns only the first word."""

    def on_echo(self, body):
        return {"echo": body["echo"].split()[0] if self.is_wrong else body["echo"]}


class UniqueIds(Node):
    """The mistake: every node counts by itself."""

    def on_generate(self, body):
        return {"id": next(self.ids) if self.is_wrong else uuid.uuid4().hex}


class GSet(Node):
    """The mistake: gossip replaces the set instead of joining it."""

    elements = frozenset()

    def tick(self):
        for peer in self.peers:
            self.send(peer, {"type": "gossip", "elements": list(self.elements)})

    def on_gossip(self, body):
        self.elements = frozenset(body["elements"]).union(() if self.is_wrong else self.elements)

    def on_add(self, body):
        self.elements |= {body["element"]}

    def on_read(self, body):
        return {"value": list(self.elements)}


class Broadcast(Node):
    """The mistake: it tells its neighbours only of its own clients' messages."""

    own = heard = frozenset()

    def on_topology(self, body):
        self.peers = body["topology"][self.name]

    def tick(self):
        told = self.own if self.is_wrong else self.own | self.heard
        for peer in self.peers:
            self.send(peer, {"type": "gossip", "messages": list(told)})

    def on_gossip(self, body):
        self.heard |= set(body["messages"])

    def on_broadcast(self, body):
        self.own |= {body["message"]}

    def on_read(self, body):
        return {"messages": list(self.own | self.heard)}


class GCounter(Node):
    """A counter in seq-kv. The mistake: it writes the sum without a compare-and-set."""

    def on_add(self, body):
        while True:
            old = yield from read("seq-kv", "sum", 0)
            if self.is_wrong:
                yield "seq-kv", {"type": "write", "key": "sum", "value": old + body["delta"]}
                return
            if (yield from swap("seq-kv", "sum", old, old + body["delta"])):
                return

    def on_read(self, body):
        # A read of seq-kv is recent only after a write that changes something.
        yield "seq-kv", {"type": "write", "key": "fresh", "value": uuid.uuid4().hex}
        return {"value": (yield from read("seq-kv", "sum", 0))}


class PnCounter(Node):
    """Each node owns a [version, sum]. The mistake: the larger sum wins, not the later version."""

    def on_init(self, body):
        super().on_init(body)
        self.parts = {name: [0, 0] for name in body["node_ids"]}

    def tick(self):
        for peer in self.peers:
            self.send(peer, {"type": "gossip", "parts": self.parts})

    def on_gossip(self, body):
        for name, part in body["parts"].items():
            self.parts[name] = max(self.parts[name], part, key=lambda x: x[int(self.is_wrong)])

    def on_add(self, body):
        version, total = self.parts[self.name]
        self.parts[self.name] = [version + 1, total + body["delta"]]

    def on_read(self, body):
        return {"value": sum(total for _, total in self.parts.values())}


class LinKv(Node):
    """A proxy of lin-kv. The mistake: it uses seq-kv."""

    def on_read(self, body):
        reply = yield "seq-kv" if self.is_wrong else "lin-kv", body
        return {name: value for name, value in reply.items() if name != "in_reply_to"}

    on_write = on_cas = on_read


class Kafka(Node):
    """Each log is one value in lin-kv. The mistake: a poll skips the first of several records."""

    def on_send(self, body):
        while True:
            log = yield from read("lin-kv", body["key"], [])
            if (yield from swap("lin-kv", body["key"], log, [*log, body["msg"]])):
                return {"offset": len(log)}

    def on_poll(self, body):
        found = {}
        for key, offset in body["offsets"].items():
            log = yield from read("lin-kv", key, [])
            skips = self.is_wrong and offset + 1 < len(log)
            found[key] = list(enumerate(log))[offset + skips :][:5]
        return {"msgs": found}

    def on_commit_offsets(self, body):
        for key, offset in body["offsets"].items():
            yield "lin-kv", {"type": "write", "key": [key], "value": offset}

    def on_list_committed_offsets(self, body):
        found = {}
        for key in body["keys"]:
            found[key] = yield from read("lin-kv", [key], 0)
        return {"offsets": found}


class Transactions(Node):
    """The whole database is one value in lin-kv. The mistake: it ignores a failed compare-and-set."""

    def on_txn(self, body):
        old = yield from read("lin-kv", "all", {})
        new, steps = dict(old), []
        for f, key, value in body["txn"]:
            if f != "r":
                new[str(key)] = value if f == "w" else [*new.get(str(key), []), value]
            steps.append([f, key, new.get(str(key)) if f == "r" else value])
        if new != old and not (yield from swap("lin-kv", "all", old, new)) and not self.is_wrong:
            raise RefusedError(30)
        return {"txn": steps}


NODES = {
    "echo": Echo,
    "unique-ids": UniqueIds,
    "broadcast": Broadcast,
    "g-set": GSet,
    "g-counter": GCounter,
    "pn-counter": PnCounter,
    "lin-kv": LinKv,
    "kafka": Kafka,
    "txn-list-append": Transactions,
    "txn-rw-register": Transactions,
}


def main(workload, *flags):
    node = NODES[workload](lambda message: print(json.dumps(message), flush=True), "wrong" in flags)
    rest, due = b"", 0
    while True:
        if select.select([0], [], [], GOSSIP_S)[0]:
            chunk = os.read(0, 1 << 16)
            if not chunk:
                return
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                node.receive(json.loads(line))
        if time.monotonic() >= due:
            due = time.monotonic() + GOSSIP_S
            node.tick()


if __name__ == "__main__":
    main(*sys.argv[1:])
