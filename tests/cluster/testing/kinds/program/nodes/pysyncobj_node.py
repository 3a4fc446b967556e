"""Serves lin-kv with PySyncObj. The messages between nodes are the library's own, as JSON.

`--drop-cas` plants a mistake in the store: it acknowledges a cas, but keeps the old value.
The library assumes TCP, and never syncs its journal: use `--ordered-links`, and no power cuts.
"""

import base64
import json
import os
import select
import sys

from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated
from pysyncobj.node import Node
from pysyncobj.transport import Transport

TICK_S = 0.02
DROPS_CAS = "--drop-cas" in sys.argv


def send(src, dest, body):
    text = json.dumps({"src": src, "dest": dest, "body": body}, default=encoded)
    print(text, flush=True)


def encoded(raw):
    return {"bytes": base64.b64encode(raw).decode()}


def decoded(value):
    return base64.b64decode(value["bytes"]) if set(value) == {"bytes"} else value


class Wire(Transport):
    def __init__(self, name):
        super().__init__(None, None, None)
        self.name = name

    def send(self, node, message):
        send(self.name, node.id, message)
        return True

    def connect(self, node):
        self._onNodeConnected(node)

    def receive(self, src, body):
        self._onMessageReceived(Node(src), body)


class Store(SyncObj):
    def __init__(self, wire, others):
        directory = os.environ["RAFTDECK_NODE_DIR"]
        conf = SyncObjConf(
            autoTick=False,
            raftMinTimeout=0.3,
            raftMaxTimeout=0.6,
            appendEntriesPeriod=0.05,
            leaderFallbackTimeout=1.0,
            commandsWaitLeader=False,
            journalFile=f"{directory}/journal",
            logCompactionMinEntries=10**6,
        )
        super().__init__(Node(wire.name), others, conf, nodeClass=Node, transport=wire)
        self.values = {}

    @replicated
    def execute(self, request):
        key = request["key"]
        if request["type"] == "write":
            self.values[key] = request["value"]
        elif key not in self.values:
            return {"type": "error", "code": 20}
        elif request["type"] == "read":
            return {"value": self.values[key]}
        elif self.values[key] != request["from"]:
            return {"type": "error", "code": 22}
        elif not DROPS_CAS or self.raftLastApplied < 60:  # late, so that faults come first
            self.values[key] = request["to"]
        return {}


class Bridge:
    def __init__(self, init):
        self.wire = Wire(init["body"]["node_id"])
        self.names = init["body"]["node_ids"]
        others = [Node(name) for name in self.names if name != self.wire.name]
        self.store = Store(self.wire, others)
        for node in others:
            self.wire.connect(node)
        self.reply(init, {})

    def receive(self, message):
        if message["src"] in self.names:
            self.wire.receive(message["src"], message["body"])
        elif self.store.getStatus()["leader"] != self.store.selfNode:
            self.reply(message, {"type": "error", "code": 11})
        else:
            self.store.execute(message["body"], callback=lambda *end: self.ended(message, *end))

    def ended(self, request, result, error):
        self.reply(
            request, result if error == FAIL_REASON.SUCCESS else {"type": "error", "code": 13}
        )

    def reply(self, request, fields):
        body = {"type": request["body"]["type"] + "_ok", "in_reply_to": request["body"]["msg_id"]}
        send(self.wire.name, request["src"], body | fields)


def main():
    bridge, rest = None, b""
    while True:
        if select.select([0], [], [], TICK_S)[0]:
            if not (chunk := os.read(0, 1 << 20)):
                return
            *lines, rest = (rest + chunk).split(b"\n")
            for line in lines:
                message = json.loads(line, object_hook=decoded)
                if bridge:
                    bridge.receive(message)
                else:
                    bridge = Bridge(message)
        if bridge:
            bridge.store.doTick()


if __name__ == "__main__":
    main()
