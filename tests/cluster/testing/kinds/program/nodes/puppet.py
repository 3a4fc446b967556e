#!/usr/bin/env python3
"""A guest that does what a test tells it. Its argument may name a mistake to make at the start."""

import json
import os
import sys

MISTAKE = sys.argv[1] if sys.argv[1:] else ""
seen = []
asked = {}


def send(src, dest, body):
    line = json.dumps({"src": src, "dest": dest, "body": body})
    print(line, end="" if MISTAKE == "newline" else "\n", flush=MISTAKE != "flush")


def reply(request, **fields):
    body = request["body"]
    head = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    send(request["dest"], request["src"], head | fields)


print("puppet starts", file=sys.stderr)
if MISTAKE == "crash":
    raise KeyError("leader")
for number, text in enumerate(sys.stdin):
    message = json.loads(text)
    body, me = message["body"], message["dest"]
    if number == 0:
        init = body
        reply(message)
        MISTAKE = MISTAKE.removeprefix("later-")
    elif body.get("in_reply_to") in asked:
        reply(asked.pop(body["in_reply_to"]), answer=body)
    elif body["type"] == "echo":
        reply(message, echo=body.get("echo"), by=me)
    elif body["type"] == "look":
        files = os.environ["RAFTDECK_NODE_DIR"]
        reply(message, init=init, seen=seen, files=files, cwd=os.getcwd(), pid=os.getpid())
    elif body["type"] == "ask":
        asked[number] = message
        send(me, body["dest"], body["body"] | {"msg_id": number})
    elif body["type"] == "tell":
        for _ in range(body.get("times", 1)):
            send(me, body["dest"], body["body"])
        reply(message)
    elif body["type"] == "forward":
        send(message["src"], body["dest"], {"type": "echo", "msg_id": body["msg_id"]})
    elif body["type"] == "write":
        print(body["text"] * body.get("times", 1), flush=True)
        reply(message)
    elif body["type"] == "note":
        seen.append(body["note"])
    elif body["type"] == "run":
        exec(body["code"])
        reply(message)
    elif body["type"] == "block":
        reply(message)
        os.read(os.pipe()[0], 1)
