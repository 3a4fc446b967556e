"""A node for `echo` that never sleeps, and answers each request 30 ms late: `polls.py WAY`."""

import asyncio
import json
import os
import queue
import select
import sys
import threading
import time

WAY, waiting, lines = sys.argv[1], [], queue.Queue()


def received():
    if WAY == "queue":
        return [] if lines.empty() else [lines.get()]
    if WAY == "read":
        try:
            return os.read(0, 1 << 16).splitlines()
        except BlockingIOError:
            return []
    if WAY == "clock" or select.select([0], [], [], 0)[0]:
        return os.read(0, 1 << 16).splitlines()
    return []


def turn():
    waiting.extend((time.time() + 0.03, json.loads(line)) for line in received())
    while waiting and (WAY == "clock" or waiting[0][0] <= time.time()):
        due, message = waiting.pop(0)
        while time.time() < due:
            pass
        body = message["body"]
        reply = {**body, "type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
        print(json.dumps({"src": message["dest"], "dest": message["src"], "body": reply}))
        sys.stdout.flush()


async def turns():
    while True:
        turn()
        await asyncio.sleep(0)


os.set_blocking(0, WAY != "read")
if WAY == "queue":
    threading.Thread(target=lambda: list(map(lines.put, sys.stdin)), daemon=True).start()
if WAY == "asyncio":
    asyncio.run(turns())
while True:
    turn()
