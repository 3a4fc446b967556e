#!/usr/bin/env python3
"""A node for unique-ids with a blocking loop and a strict parser. An id shows every clock and generator."""

import json
import os
import random
import secrets
import select
import time
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime


@dataclass
class Message:
    src: str
    dest: str
    body: dict
    id: int = 0


def new_id():
    before = time.monotonic()
    select.select([], [], [], 0.01)
    assert time.monotonic() - before >= 0.01
    clocks = time.time(), time.perf_counter_ns(), datetime.now(UTC), time.strftime("%c")
    draws = random.random(), random.Random().random(), secrets.token_hex(), os.urandom(4)
    return str([clocks, draws, uuid.uuid1(), uuid.uuid4(), os.getpid(), {"a", "b", "c"}])


assert not hasattr(json, "has_lived")
json.has_lived = True
with open(0) as lines:
    for line in lines:
        message = Message(**json.loads(line))
        body = {"type": message.body["type"] + "_ok", "in_reply_to": message.body["msg_id"]}
        if message.body["type"] == "generate":
            body["id"] = new_id()
        print(json.dumps({"src": message.dest, "dest": message.src, "body": body}), flush=True)
