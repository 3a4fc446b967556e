#!/usr/bin/env python3
"""A node that spreads updates by gossip. It serves the workload broadcast, and ignores its topology.

At a fixed interval, a node sends all that it knows to a few random peers ("push"). A peer that knows
more replies with the rest ("pull"). Nothing is acknowledged: a later round makes up for any loss.

    raftdeck sim run --bin ./gossip_node.py -w broadcast --nodes 25 --seeds 3 -- --every 200 --peers 3
"""

import argparse
import json
import queue
import random
import sys
import threading
import time
from typing import Any

Body = dict[str, Any]


class Node:
    """One member. Times are in ms."""

    def __init__(self, init: Body, now: float, flags: argparse.Namespace) -> None:
        self.name = init["node_id"]
        self.every = flags.every
        self.others = [name for name in init["node_ids"] if name != self.name]
        self.peers = min(flags.peers, len(self.others))
        self.random = random.Random(init.get("seed"))
        self.known: set[int] = set()
        self.deadline = now + self.random.uniform(0, self.every)  # the nodes are not in step

    def gossip(self, now: float) -> None:
        """Begin a round, if it is due."""
        if now >= self.deadline:
            self.deadline = now + self.every
            for peer in self.random.sample(self.others, self.peers):
                self.send(peer, {"type": "push", "updates": sorted(self.known)})

    def receive(self, src: str, body: Body) -> None:
        """Handle a message of a peer or a client."""
        if src in self.others:
            self.known.update(body["updates"])
            if body["type"] == "push" and (rest := self.known.difference(body["updates"])):
                self.send(src, {"type": "pull", "updates": sorted(rest)})
            return
        answer = {"type": f"{body['type']}_ok", "in_reply_to": body["msg_id"]}
        if body["type"] == "broadcast":
            self.known.add(body["message"])
        elif body["type"] == "read":
            answer["messages"] = sorted(self.known)
        elif body["type"] not in ("init", "topology"):
            # 10 is Maelstrom's error code for "not supported".
            answer |= {"type": "error", "code": 10, "text": "this node serves only broadcast"}
        self.send(src, answer)

    def send(self, dest: str, body: Body) -> None:
        """Write a message."""
        sys.stdout.write(json.dumps({"src": self.name, "dest": dest, "body": body}) + "\n")


def read_lines(lines: queue.Queue[str]) -> None:
    """Pass on standard input, so that the main thread can wait for it with a timeout."""
    for line in sys.stdin:
        lines.put(line)
    # An empty line tells the main thread that the input has ended.
    lines.put("")


def main() -> None:
    """Handle messages and rounds, on real or virtual time, until standard input ends."""
    parser = argparse.ArgumentParser(description="A node that spreads updates by gossip.")
    parser.add_argument("--every", type=int, default=200, help="ms between two rounds [200]")
    parser.add_argument("--peers", type=int, default=3, help="peers in a round [3]")
    flags = parser.parse_args()
    if min(flags.every, flags.peers) < 1:
        parser.error("--every and --peers must be at least 1")
    lines: queue.Queue[str] = queue.Queue()
    line = sys.stdin.readline()
    # Only the simulator's messages have "now". On real time, a thread reads the input, so that a wait can time out.
    if line and "now" not in json.loads(line):
        threading.Thread(target=read_lines, args=(lines,), daemon=True).start()
    node: Node | None = None
    while line:
        message = json.loads(line)
        body = message["body"]
        now = message.get("now", time.monotonic() * 1000)
        if body["type"] == "init":  # the simulator sends it again instead of a restart
            node = Node(body, now, flags)
        elif node is None:
            sys.exit("the first message must be init")
        # A message from "raftdeck" is a tick, which only wakes the node.
        if message["src"] != "raftdeck":
            node.receive(message["src"], body)
        node.gossip(now)
        if "now" in message:
            # Tell the simulator that this step is done, when to wake us, and that a new init can replace a restart.
            node.send("raftdeck", {"type": "done", "wake": node.deadline, "reset": True})
        sys.stdout.flush()
        try:
            wait_s = (node.deadline - now) / 1000
            line = sys.stdin.readline() if "now" in message else lines.get(timeout=wait_s)
        except queue.Empty:
            line = '{"src": "raftdeck", "body": {"type": "tick"}}'


if __name__ == "__main__":
    main()
