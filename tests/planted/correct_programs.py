"""Ordinary correct programs of different designs. Each must pass, whatever rules raftdeck gains.

If a new rule fails one of them, the rule guesses at a promise that nobody made. Change the rule, not the program.
"""

from typing import NamedTuple


class Case(NamedTuple):
    files: dict[str, str]
    lines: list[str]
    """For the shell. Each must exit with 0."""


# ---- saves, backups and rotations under crash-test ---------------------------------------------

SHELL = "#!/bin/sh -e\n"
PYTHON = """\
#!/usr/bin/env python3
import os, shutil, sqlite3, sys, tempfile
def save(name, text):
    with tempfile.NamedTemporaryFile("w", dir=".", delete=False) as file:
        file.write(text)
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, name)
    os.fsync(os.open(".", os.O_RDONLY))
"""
REPLACE = "seq 200 300 > f.new; sync f.new; mv f.new f; sync ."
SAVES = {
    "temporary-file": f"{PYTHON}save('f', 'new')",
    "lock-file": f"{SHELL}echo busy > lock; {REPLACE}; rm lock",
    "unsynced-index": f"{SHELL}{REPLACE}; wc -l f > index",
    "optional-backup": f"{SHELL}cp f f.bak; {REPLACE}",
    "backup-that-may-fail": f"{SHELL}cp f f.bak || true; {REPLACE}",
    "backup-in-a-folder": f"{PYTHON}os.mkdir('old'); shutil.copy('f', 'old'); save('f', 'new')",
    "synced-backup": f"{SHELL}cp f f.bak; sync f.bak .; {REPLACE}",
    "linked-backup": f"{SHELL}ln f f.bak; {REPLACE}",
    "rotation-by-rename": f"{SHELL}mv f f.1; sync .; : > f",
    "rotation-by-copy": f"{SHELL}cp f f.1; sync f.1 .; : > f",
    "compressed-rotation": f"{SHELL}gzip -nc f > f.gz; sync f.gz .; rm f",
}
"""The default rule checks these."""
DISPOSABLE = {
    "unsynced-index": "index",
    "optional-backup": "f.bak",
    "backup-that-may-fail": "f.bak",
    "backup-in-a-folder": "old",
    "linked-backup": "f.bak",
}
"""These leave a file unsynced on purpose, so their users declare it."""
CHECKED_SAVES = {
    "append-only-log": (
        f"{SHELL}for n in 2000 3000; do seq $((n - 999)) $n >> f; sync f; echo $n; done",
        f"{SHELL}for n in 1 100 $(cat); do grep -aqx $n f; done",
    ),
    "sqlite": (
        f"{PYTHON}sqlite3.connect('db').executescript('PRAGMA synchronous=EXTRA; CREATE TABLE t(n)'); print('done')",
        f"{PYTHON}sqlite3.connect('db').execute('SELECT * FROM ' + ('t' if sys.stdin.read() else 'sqlite_master'))",
    ),
}


def saves():
    line = "raftdeck crash-test --seed 1 --setup 'seq 100 > f' --fault powercut --fault full --fault error"
    for name, program in SAVES.items():
        declared = f" --disposable {DISPOSABLE[name]}" if name in DISPOSABLE else ""
        yield name, Case({"save": program}, [f"{line}{declared} -- ./save"])
    for name, (program, check) in CHECKED_SAVES.items():
        step = f"{line} --check ./check -- ./save"
        yield name, Case({"save": program, "check": check}, [step])


# ---- caches and stores under test --------------------------------------------------------------

NODE = """\
#!/usr/bin/env python3
import json, os, sqlite3, sys
os.chdir(os.environ["RAFTDECK_NODE_DIR"])
STORAGE
for line in sys.stdin:
    request = json.loads(line)
    body = request["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    if body["type"] == "put":
        put(body["key"], body["value"])
    if body["type"] == "get":
        reply["value"] = get(body["key"])
    print(json.dumps({"src": request["dest"], "dest": request["src"], "body": reply}), flush=True)
"""
IN_MEMORY = "values = {}; put, get = values.__setitem__, values.get"
IN_A_LOG = """\
log = open("log", "a", buffering=1)
values = dict(map(json.loads, open("log")))
get = values.get
def put(key, value):
    log.write(json.dumps([key, value]) + "\\n")
    values[key] = value
"""
IN_SQLITE = """\
sql = sqlite3.connect("db", isolation_level=None).execute
sql("CREATE TABLE IF NOT EXISTS t(key PRIMARY KEY, value)")
put = lambda *row: sql("REPLACE INTO t VALUES (?, ?)", row)
get = lambda key: sql("SELECT max(value) FROM t WHERE key = ?", [key]).fetchone()[0]
"""
REQUESTS = """\
def requests(client):
    yield {"type": "put", "key": "a", "value": client.unique()}
    yield {"type": "get", "key": "a"}
"""
FINAL_GET = """\
def final(client):
    yield {"type": "get", "key": "a"}
"""
FINAL_PROBE = """\
def final(client):
    yield {"type": "put", "key": "probe", "value": 1}
    yield {"type": "get", "key": "probe"}
"""
FINAL_HITS = """\
def judge(operations):
    return [("a miss", x) for x in operations if x.is_final and x.type == "get" and x.ok and not x.value]
"""
HITS_UNTIL_AN_ERROR = """\
def judge(operations):
    stored_s = float("inf")
    for x in operations:
        if not x.ok:
            stored_s = float("inf")
        elif x.type == "put":
            stored_s = min(stored_s, x.ended_s)
        elif x.is_final and x.value is None and stored_s < x.began_s:
            yield "a miss without an outage", x
"""
INVENTS_NOTHING = """\
def judge(operations):
    allowed = {x.request.get("value") for x in operations}
    return [("invented", x) for x in operations if x.value not in allowed]
"""
REGISTER = """\
class Model:
    def __init__(self): self.value = None
    def put(self, key, value): self.value = value
    def get(self, key): return self.value
"""
RESTART = """\
title = "The only node restarts"
seconds = 3
cluster = { nodes = 1 }
workload = { kind = "workload.py", rate = 30, concurrency = 2 }
step = [{ expect = "writes" }, { at = 1, do = "node kill all --for 500ms" }]
"""
SERVICES = {
    "probed-cache": (IN_MEMORY, FINAL_PROBE + FINAL_HITS),
    "cache-until-an-outage": (IN_MEMORY, FINAL_GET + HITS_UNTIL_AN_ERROR),
    "best-effort-cache": (IN_MEMORY, INVENTS_NOTHING),
    "store-with-a-log": (IN_A_LOG, FINAL_GET + FINAL_HITS),
    "store-with-sqlite": (IN_SQLITE, FINAL_GET + REGISTER),
}


def services():
    step = "raftdeck test restart.toml --bin ./service.py --settle 0.2 --seed 1"
    for name, (storage, checker) in SERVICES.items():
        files = {"service.py": NODE.replace("STORAGE", storage), "workload.py": REQUESTS + checker}
        yield name, Case(files | {"restart.toml": RESTART}, [step])


# ---- writes that fit into `disk full --bytes` --------------------------------------------------

SERVER = """\
import socketserver, subprocess, sys
class Writer(socketserver.StreamRequestHandler):
    def handle(self):
        if self.rfile.readline():
            self.wfile.write(b"%d" % subprocess.call(sys.argv[2]))
socketserver.TCPServer(("127.0.0.1", int(sys.argv[1])), Writer).serve_forever()
"""
RECIPE = """\
ports = ["client"]
run = [{ command = "python3 {recipe_dir}/server.py {listen.client} {recipe_dir}/write" }]
"""
CLIENT = """\
import socket, sys
server = socket.create_connection(sys.argv[1].split(":"))
server.sendall(b"write\\n")
sys.exit(server.recv(9) != b"0")
"""
RECORDS = {
    "small-files": "printf %100s > $n",
    "several-logs": "printf %100s >> log-$((n % 8))",
    "spool": "printf %1000s > $n; rm $n",
}
"""How a server stores record number `n` of 60."""


def full_disks():
    steps = [
        "raftdeck up -n 1 --detach --server server.toml --power-loss",
        "raftdeck disk full n1 --bytes 8192 --for 600s",
        "python client.py $(raftdeck endpoints client)",
        "raftdeck down",
    ]
    files = {"server.py": SERVER, "server.toml": RECIPE, "client.py": CLIENT}
    for name, record in RECORDS.items():
        yield name, Case(files | {"write": f"{SHELL}for n in $(seq 60); do {record}; done"}, steps)


CORRECT = dict((*saves(), *services(), *full_disks()))
