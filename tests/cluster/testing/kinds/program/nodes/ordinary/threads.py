#!/usr/bin/env python3
"""A node for g-set with threads: one reads, a pool answers, and a timer gossips. The main thread ends early."""

import json
import queue
import random
import sys
import threading

lock, requests, elements = threading.Lock(), queue.Queue(), set()


def send(dest, **body):
    print(json.dumps({"src": init["dest"], "dest": dest, "body": body}), flush=True)


def gossip():
    with lock:
        for peer in init["body"]["node_ids"]:
            if peer != init["dest"]:
                send(peer, type="merge", elements=sorted(elements))
    threading.Timer(random.uniform(0.1, 0.3), gossip).start()


def work():
    while message := requests.get():
        body = message["body"]
        with lock:
            if body["type"] == "merge":
                elements.update(body["elements"])
            elif body["type"] == "add":
                elements.add(body["element"])
                send(message["src"], type="add_ok", in_reply_to=body["msg_id"])
            else:
                value = sorted(elements)
                send(message["src"], type="read_ok", in_reply_to=body["msg_id"], value=value)


def read():
    for line in sys.stdin:
        requests.put(json.loads(line))


init = json.loads(input())
send(init["src"], type="init_ok", in_reply_to=init["body"]["msg_id"])
for target in (read, work, work):
    threading.Thread(target=target).start()
gossip()
