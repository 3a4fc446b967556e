"""A single node for `g-set` that keeps its elements in a file of its own. It syncs only with the argument `sync`."""

import json
import os
import sys
from pathlib import Path

path = Path(os.environ["RAFTDECK_NODE_DIR"], "journal")
with path.open("a") as journal:
    stored = path.read_text().partition("\0")[0]  # a power cut can leave zeros, or half a line
    journal.truncate(stored.rfind("\n") + 1)
    elements = [json.loads(line) for line in stored.split("\n")[:-1]]
    for line in sys.stdin:
        message = json.loads(line)
        body = message["body"]
        reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
        if body["type"] == "add":
            elements.append(body["element"])
            print(json.dumps(body["element"]), file=journal, flush=True)
            if "sync" in sys.argv:
                os.fsync(journal.fileno())
        elif body["type"] == "read":
            reply["value"] = elements
        answer = {"src": message["dest"], "dest": message["src"], "body": reply}
        print(json.dumps(answer), flush=True)
