#!/usr/bin/env python3
"""A node for broadcast with asyncio: a task for each request, and calls with timeouts.

Its argument names the way in which it reads stdin.
"""

import asyncio
import json
import random
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor


async def open_stdin(way):
    loop = asyncio.get_running_loop()
    if way == "pipe":
        reader = asyncio.StreamReader()
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        return reader.readline
    if way == "reader":
        reader = asyncio.StreamReader()
        loop.add_reader(sys.stdin, lambda: reader.feed_data(sys.stdin.buffer.read1()))
        return reader.readline
    pool = ThreadPoolExecutor(1)
    return {
        "executor": lambda: loop.run_in_executor(None, sys.stdin.readline),
        "pool": lambda: loop.run_in_executor(pool, lambda: sys.stdin.readline().strip()),
        "to_thread": lambda: asyncio.to_thread(input),
    }[way]


class Node:
    def __init__(self):
        self.name, self.neighbours, self.seen, self.calls = None, [], set(), {}

    def send(self, dest, **body):
        print(json.dumps({"src": self.name, "dest": dest, "body": body}), flush=True)

    async def spread(self, peer, message):
        token = uuid.uuid4().hex
        self.calls[token] = confirmed = asyncio.Event()
        while not confirmed.is_set():
            self.send(peer, type="gossip", message=message, token=token)
            try:
                await asyncio.wait_for(confirmed.wait(), 0.3)
            except TimeoutError:
                await asyncio.sleep(random.uniform(0, 0.3))

    async def handle(self, src, body):
        kind = body["type"]
        if kind == "init":
            self.name = body["node_id"]
            self.neighbours = [one for one in body["node_ids"] if one != self.name]
        if kind == "gossip":
            self.send(src, type="confirm", token=body["token"])
        elif kind == "confirm":
            self.calls[body["token"]].set()
        else:
            fields = {"messages": sorted(self.seen)} if kind == "read" else {}
            self.send(src, type=f"{kind}_ok", in_reply_to=body["msg_id"], **fields)
        if "message" in body:
            self.seen.add(body["message"])
        if kind == "broadcast":
            await asyncio.gather(*(self.spread(one, body["message"]) for one in self.neighbours))


async def main(way="pipe"):
    node, readline = Node(), await open_stdin(way)
    async with asyncio.TaskGroup() as tasks:
        while line := await readline():
            message = json.loads(line)
            tasks.create_task(node.handle(message["src"], message["body"]))


asyncio.run(main(*sys.argv[1:]))
