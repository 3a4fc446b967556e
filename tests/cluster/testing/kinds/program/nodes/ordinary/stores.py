"""A single node for `g-set` that keeps its elements in files: `stores.py DESIGN [what it leaves out]...`."""

import json
import mmap
import os
import sqlite3
import sys

DESIGN, *WITHOUT = sys.argv[1:]
os.chdir(os.environ["RAFTDECK_NODE_DIR"])
if "place" in WITHOUT:
    if "diary" not in WITHOUT:
        open("diary", "a").close()
    os.chdir(os.environ["TMPDIR"])


def sync(file):
    if "flush" not in WITHOUT:
        file.flush()
    if "sync" not in WITHOUT:
        os.fsync(file.fileno())


def sync_directory():
    if "directory" not in WITHOUT:
        os.fsync(descriptor := os.open(".", os.O_RDONLY))
        os.close(descriptor)


def numbers(name):
    """Return those of the complete lines, and cut off the rest."""
    with open(name, "a+b") as file:
        file.seek(0)
        whole = file.read().partition(b"\0")[0].rpartition(b"\n")[0]
        file.truncate(len(whole) + bool(whole))
    sync_directory()
    return list(map(int, whole.split()))


def append(elements):
    with open("set", "a") as file:
        print(elements[-1], file=file)
        sync(file)


def synchronous(elements):
    descriptor = os.open("set", os.O_WRONLY | os.O_APPEND | os.O_DSYNC)
    os.write(descriptor, b"%d\n" % elements[-1])
    os.close(descriptor)


def overwrite(elements, name="set"):
    with open(name, "w") as file:
        print(*elements, sep="\n", file=file)
        sync(file)


def rename(elements):
    overwrite(elements, "set.new")
    os.replace("set.new", "set")
    sync_directory()


def mapped(elements):
    with open("set", "r+b") as file:
        file.truncate(1 << 16)
        sync(file)
        with mmap.mmap(file.fileno(), 0) as view:
            view.write(b"".join(b"%d\n" % each for each in elements))


def database(elements):
    connection.execute("insert into elements values (?)", elements[-1:])


if DESIGN == "database":
    connection = sqlite3.connect("set", isolation_level=None)
    if "journal" in WITHOUT:
        connection.execute("pragma journal_mode = wal")
    connection.execute(f"pragma synchronous = {'off' if 'sync' in WITHOUT else 'extra'}")
    connection.execute("create table if not exists elements (element)")
    elements = [row[0] for row in connection.execute("select * from elements")]
else:
    elements = numbers("set")
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    reply = {"type": body["type"] + "_ok", "in_reply_to": body["msg_id"]}
    reply |= {"value": elements} if body["type"] == "read" else {}
    answer = json.dumps({"src": message["dest"], "dest": message["src"], "body": reply})
    if "waiting" in WITHOUT:
        print(answer, flush=True)
    if body["type"] == "add":
        elements.append(body["element"])
        globals()[DESIGN](elements)
    if "waiting" not in WITHOUT:
        print(answer, flush=True)
