"""The nodes of small.py on virtual time: `virtual.py WORKLOAD [wrong] [files] [leaky] [once] [do=PYTHON]`.

files: a set is kept in a file. leaky: it survives a reset. once: no reset is offered. do=: runs at each request.
"""

import json
import os
import random
import sys
import uuid

import small


def main(workload, *flags):
    uuid.uuid4 = lambda: uuid.UUID(int=random.getrandbits(128))
    path, kept = os.environ["RAFTDECK_NODE_DIR"] + "/set", frozenset()
    for line in sys.stdin:
        message = json.loads(line)
        body, now = message["body"], message["now"]
        if body["type"] == "init":
            random.seed(body["seed"])
            node = small.NODES[workload](lambda sent: print(json.dumps(sent)), "wrong" in flags)
            node.elements, wake = kept, now + 500
            if os.path.exists(path):
                with open(path) as file:
                    node.elements = frozenset(json.load(file))
        elif message["src"].startswith("c") and flags and flags[-1].startswith("do="):
            exec(flags[-1].removeprefix("do="))
        if body["type"] == "tick":
            wake = now + 500
            node.tick()
        else:
            node.receive(message)
        if "files" in flags and body["type"] == "add":
            with open(path, "w") as file:
                json.dump(list(node.elements), file)
        if "leaky" in flags:
            kept = node.elements
        node.send("raftdeck", {"type": "done", "wake": wake, "reset": "once" not in flags})
        sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
