#!/usr/bin/env python3
"""A key-value store with quorums in Dynamo's style. It has no leader, no log and no clock.

All N nodes keep every key, in memory. The node that gets a request asks all nodes for their copies,
and takes the newest of the first R. A write then sends a higher version to all, and waits for W.
A read sends what it has found to all ("read repair"), but does not wait.

    raftdeck sim run --bin ./quorum_node.py --nodes 3 --nemesis partition -- -r 2 -w 2
"""

import argparse
import json
import sys
import uuid
from collections.abc import Generator
from contextlib import suppress
from typing import Any

Body = dict[str, Any]
Work = Generator[tuple[Body, int], list[Body]]
"""It yields a message for all nodes and a quorum, and continues with that many replies."""

ABSENT: Body = {"version": [0, ""], "value": None}
OPEN_MAX = 1_000  # rounds that wait for their quorum; a partition leaves some for ever


class Node:
    """One replica, which also coordinates the requests that it gets."""

    def __init__(self, init: Body, flags: argparse.Namespace) -> None:
        self.name = init["node_id"]
        self.names = init["node_ids"]
        majority = len(self.names) // 2 + 1
        self.r = majority if flags.r is None else flags.r
        self.w = majority if flags.w is None else flags.w
        self.waits = flags.wait
        if not (1 <= self.r <= len(self.names) and 1 <= self.w <= len(self.names)):
            sys.exit(f"give -r and -w from 1 to {len(self.names)}, the number of nodes")
        self.copies: dict[str, Body] = {}
        # With these two, `unique` makes names that differ from those before a restart.
        self.incarnation = init.get("seed", uuid.uuid4().hex)
        self.count = 0
        # A round is one message to all nodes. Each open one has its paused request, its quorum, and the replies so far.
        self.rounds: dict[str, tuple[Work, int, dict[str, Body]]] = {}

    def coordinate(self, client: str, request: Body) -> Work:
        """Serve a read, write or cas."""
        kind = request["type"]
        key = json.dumps(request["key"])
        # Each `yield` sends a message to all nodes, and resumes once the given number of them has replied.
        replies = yield {"type": "get", "key": key}, self.r
        copy = max((reply["copy"] for reply in replies), key=lambda copy: copy["version"])
        answer: Body = {"type": f"{kind}_ok"}
        if kind != "write" and copy == ABSENT:
            answer = {"type": "error", "code": 20, "text": "no such key"}
        elif kind == "read":
            answer["value"] = copy["value"]
            yield {"type": "put", "key": key, "copy": copy}, self.w if self.waits else 0
        elif kind == "cas" and copy["value"] != request["from"]:
            answer = {"type": "error", "code": 22, "text": "the key has another value"}
        else:
            version = [copy["version"][0] + 1, self.unique()]  # the second part breaks a tie
            copy = {"version": version, "value": request["to" if kind == "cas" else "value"]}
            yield {"type": "put", "key": key, "copy": copy}, self.w
        self.send(client, answer | {"in_reply_to": request["msg_id"]})

    def receive(self, src: str, body: Body) -> None:
        """Handle a message of a client or a node."""
        if body["type"] in ("read", "write", "cas"):
            work = self.coordinate(src, body)
            self.begin_round(work, *next(work))
        elif body["type"] in ("get", "put"):
            copy = self.copies.get(body["key"], ABSENT)
            if body["type"] == "put" and body["copy"]["version"] > copy["version"]:
                copy = self.copies[body["key"]] = body["copy"]
            self.send(src, {"type": f"{body['type']}_ok", "round": body["round"], "copy": copy})
        elif src not in self.names:
            error = {"type": "error", "code": 10, "text": "this node serves only lin-kv"}
            self.send(src, error | {"in_reply_to": body["msg_id"]})
        elif body["round"] in self.rounds:
            _, _, replies = self.rounds[body["round"]]
            replies[src] = body
            self.check_quorum(body["round"])

    def begin_round(self, work: Work, body: Body, quorum: int) -> None:
        """Send a message to all nodes, also to this one."""
        # A partition leaves rounds open for ever, so forget the oldest one.
        if len(self.rounds) >= OPEN_MAX:
            del self.rounds[next(iter(self.rounds))]
        name = self.unique()
        self.rounds[name] = work, quorum, {}
        for node in self.names:
            self.send(node, body | {"round": name})
        # A read repair has a quorum of 0, which is reached at once.
        self.check_quorum(name)

    def check_quorum(self, name: str) -> None:
        """Continue the work of a round if enough nodes have replied."""
        work, quorum, replies = self.rounds[name]
        if len(replies) >= quorum:
            del self.rounds[name]
            # `coordinate` resumes with the replies. It yields its next round, or ends.
            with suppress(StopIteration):
                self.begin_round(work, *work.send(list(replies.values())))

    def unique(self) -> str:
        """Return a name that no other node and no other start of this one uses."""
        self.count += 1
        return f"{self.name}-{self.incarnation}-{self.count}"

    def send(self, dest: str, body: Body) -> None:
        """Write a message."""
        sys.stdout.write(json.dumps({"src": self.name, "dest": dest, "body": body}) + "\n")


def main() -> None:
    """Handle messages, on real or virtual time, until standard input ends."""
    parser = argparse.ArgumentParser(description="A store with quorums in Dynamo's style.")
    parser.add_argument("-r", type=int, help="copies that a request reads [a majority]")
    parser.add_argument("-w", type=int, help="copies that a write waits for [a majority]")
    parser.add_argument("--wait", action="store_true", help="a read waits for W repaired copies")
    flags = parser.parse_args()
    node: Node | None = None
    for line in sys.stdin:
        message = json.loads(line)
        src = message["src"]
        body = message["body"]
        if body["type"] == "init":  # the simulator sends it again instead of a restart
            node = Node(body, flags)
            node.send(src, {"type": "init_ok", "in_reply_to": body["msg_id"]})
        elif node is None:
            sys.exit("the first message must be init")
        else:
            node.receive(src, body)
        # Only the simulator sends "now". It waits for "done" after each message.
        if "now" in message:
            node.send("raftdeck", {"type": "done", "wake": None, "reset": True})
        sys.stdout.flush()


if __name__ == "__main__":
    main()
