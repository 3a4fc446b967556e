"""A lin-kv store on virtual time, whose fixed primary n0 serves all requests: `primary.py MODE`.

The mode says how the other nodes forward a request:

    plain     unchanged
    opaque    encoded
    queued    encoded, at their next tick
    relayed   like `queued`, and through n1
    wrapped   like `queued`, and all messages between nodes have one type
    sealed    like `wrapped`, and they also have the same fields

Unless it is `plain`, they also greet n0 at each tick, with a message that has a field named `key`.
"""

import json
import sys


class Node:
    def __init__(self, name, mode):
        self.name, self.mode = name, mode
        self.values, self.queue = {}, []

    def send(self, dest, **body):
        if dest == "n0" and self.mode in ("wrapped", "sealed"):
            body = {"type": "peer", "inner": body if self.mode == "wrapped" else json.dumps(body)}
        print(json.dumps({"src": self.name, "dest": dest, "body": body}))

    def tick(self):
        self.forward()
        if self.mode != "plain" and self.name != "n0":
            self.send("n0", type="hello", key=1)

    def forward(self):
        dest = "n1" if self.mode == "relayed" and self.name != "n1" else "n0"
        for request in self.queue:
            self.send(dest, type="propose", data=json.dumps(request).encode().hex())
        self.queue = []

    def request(self, body):
        if self.name == "n0":
            self.send(body["client"], in_reply_to=body["msg_id"], **self.execute(body))
        elif self.mode == "plain":
            self.send("n0", **body)
        else:
            self.queue.append(body)
            if self.mode == "opaque":
                self.forward()

    def execute(self, body):
        kind, key = body["type"], body["key"]
        if kind != "write" and key not in self.values:
            return {"type": "error", "code": 20}
        if kind == "read":
            return {"type": "read_ok", "value": self.values[key]}
        if kind == "cas" and self.values[key] != body["from"]:
            return {"type": "error", "code": 22}
        self.values[key] = body["to" if kind == "cas" else "value"]
        return {"type": f"{kind}_ok"}


def main(mode):
    for line in sys.stdin:
        message = json.loads(line)
        body = message["body"]
        if body["type"] == "peer":
            body = body["inner"] if mode == "wrapped" else json.loads(body["inner"])
        if body["type"] == "init":
            node = Node(body["node_id"], mode)
            node.send(message["src"], type="init_ok", in_reply_to=body["msg_id"])
        elif body["type"] == "tick":
            node.tick()
        elif body["type"] == "propose":
            node.request(json.loads(bytes.fromhex(body["data"])))
        elif body["type"] != "hello":
            node.request({"client": message["src"]} | body)
        node.send("raftdeck", type="done", wake=message["now"] // 200 * 200 + 200, reset=True)
        sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
