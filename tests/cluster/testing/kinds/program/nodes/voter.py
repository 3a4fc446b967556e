"""A small node for the simulator: elections under unusual names, echo and broadcast. Its argument is a flaw."""

import json
import os
import random
import sys

FLAW = sys.argv[1]
inits = 0


def send(dest, kind, **fields):
    print(json.dumps({"src": me, "dest": dest, "body": {"type": kind, **fields}}))


for line in sys.stdin:
    message = json.loads(line)
    src, body, now = message["src"], message["body"], message["now"]
    kind, reply = body["type"], {}
    if kind == "init":
        me, inits = body["node_id"], inits + 1
        peers = [name for name in body["node_ids"] if name != me]
        random.seed(body["seed"])
        era, role, vote, fans, values = 0, "follower", None, set(), []
        wake = None if FLAW == "no retry" else now + random.randint(300, 600)
        print(f"hello from \x1b{me}", file=sys.stderr, flush=True)
    elif kind == "tick":
        era, role, vote, fans, wake = era + 1, "candidate", me, {me}, now + random.randint(300, 600)
        for peer in peers:
            send(peer, "beg", era=era)
    elif kind == "beg" and body["era"] > era:
        assert FLAW != "crash", "no begging"
        era, role, vote = body["era"], "follower", src
        send(src, "nod", era=era)
    elif kind == "nod" and (body["era"] == era or FLAW == "old votes") and role == "candidate":
        fans.add(src)
        role = "leader" if 2 * len(fans) > len(peers) + 1 else role
    elif kind == "echo":
        wrong = {"random": os.urandom(8).hex(), "leak": inits > 1 and "again", "wrong": "no"}
        reply = {"echo": wrong.get(FLAW) or body["echo"]}
    elif kind in ("broadcast", "rumour"):
        values.append(body["message"])
        for peer in peers * (kind == "broadcast"):
            send(peer, "rumour", message=body["message"])
    elif kind == "read":
        reply = {"messages": values}
    if "msg_id" in body and (FLAW, kind) != ("mute", "echo"):
        send(src, f"{kind}_ok", in_reply_to=body["msg_id"], **reply)
    if wake:
        send("raftdeck", "status", role=role, term=era, vote=vote)
    send("raftdeck", "done", wake=wake, reset=True)
    sys.stdout.flush()
