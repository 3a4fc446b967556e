#!/usr/bin/env python3
"""A Raft node that serves a key-value store (the workload lin-kv). It needs only Python.

It follows Figure 2 of the Raft paper, and has no snapshots and no changes of members. Every
request goes through the log, also a read. Only the leader serves clients.

    raftdeck test raft-election --bin ./reference_raft.py
    raftdeck sim run --bin ./reference_raft.py
"""

import json
import queue
import random
import sys
import threading
import time
from collections import deque
from typing import Any

HEARTBEAT_S = 0.05
ELECTION_S = 0.3  # an election timeout is drawn between this and twice as much
BATCH_MAX = 64  # entries in one message

Body = dict[str, Any]


class Clock:
    """Real time, or the virtual time that the simulator sends with each message."""

    virtual_ms: int | None = None

    def now(self) -> float:
        """Return the time in seconds. Use no other clock, or a seed cannot be repeated."""
        return time.monotonic() if self.virtual_ms is None else self.virtual_ms / 1000


clock = Clock()


class Node:
    """One member. A single thread calls all methods, so there are no locks."""

    def __init__(self, name: str, names: list[str]) -> None:
        self.name = name
        self.peers = [other for other in names if other != name]
        self.majority = len(names) // 2 + 1
        # This state must survive a crash. The log begins at index 1; entry 0 is a placeholder.
        self.term = 0
        self.vote: str | None = None
        self.log: list[Body] = [{"term": 0}]
        # This state begins anew after a crash.
        self.role = "follower"
        self.leader: str | None = None
        self.commit = self.applied = 0
        self.values: dict[str, Any] = {}
        self.votes: set[str] = set()
        self.next: dict[str, int] = {}  # for each peer, the next index to send
        self.match: dict[str, int] = {}  # for each peer, the last index that it has confirmed
        self.deadline = 0.0  # when on_timeout is called, by clock.now()
        # Numbers of records in the write-ahead log, and the messages that wait for their sync.
        self.stored = self.syncing = self.synced = 0
        self.outbox: deque[tuple[int, str, Body]] = deque()
        self.status: Body = {}
        self.reset_election_timer()

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return len(self.log) - 1

    # ---- Stage 1: election ----

    def reset_election_timer(self) -> None:
        """Set the deadline to a random election timeout from now, so that votes seldom split."""
        self.deadline = clock.now() + random.uniform(ELECTION_S, 2 * ELECTION_S)

    def on_timeout(self) -> None:
        """A leader sends heartbeats. Any other node begins a term, and sends vote_request to all."""
        if self.role == "leader":
            self.replicate()
            return
        self.role, self.leader, self.votes = "candidate", None, set()
        self.save_vote(self.term + 1, self.name)
        self.reset_election_timer()
        last = {"last_index": self.last, "last_term": self.log[-1]["term"]}
        for peer in self.peers:
            self.send(peer, {"type": "vote_request", "term": self.term, **last})
        self.count_vote(self.name)

    def see_term(self, term: int) -> None:
        """Become a follower if the term is newer. This runs before each message of a peer."""
        if term > self.term:
            if self.role == "leader":
                self.reset_election_timer()
            self.role, self.leader = "follower", None
            self.save_vote(term, None)

    def on_vote_request(self, peer: str, body: Body) -> None:
        """Send vote_reply. Grant one vote per term, and only for a log as new as ours (§5.4.1)."""
        is_free = body["term"] == self.term and self.vote in (None, peer)
        is_new = (body["last_term"], body["last_index"]) >= (self.log[-1]["term"], self.last)
        if is_free and is_new:
            self.save_vote(self.term, peer)
            self.reset_election_timer()
        self.send(peer, {"type": "vote_reply", "term": self.term, "ok": is_free and is_new})

    def on_vote_reply(self, peer: str, body: Body) -> None:
        """Count a vote that was granted for the current candidacy."""
        if self.role == "candidate" and body["term"] == self.term and body["ok"]:
            self.count_vote(peer)

    def count_vote(self, voter: str) -> None:
        """Become the leader once a majority has voted for this node."""
        self.votes.add(voter)
        if len(self.votes) >= self.majority:
            self.role, self.leader = "leader", self.name
            self.next = dict.fromkeys(self.peers, self.last + 1)
            self.match = dict.fromkeys(self.peers, 0)
            self.replicate()

    def replicate(self) -> None:
        """Send append_request to every peer, and set the deadline for the next heartbeat."""
        for peer in self.peers:
            self.send_entries(peer)
        self.deadline = clock.now() + HEARTBEAT_S

    # ---- Stage 2: replication. Stage 3 tests the same methods with partitions. ----

    def on_request(self, client: str, request: Body) -> None:
        """A leader appends a client's request to its log. Any other node answers with error 11."""
        if self.role != "leader":
            self.answer(client, request, error(11, "this node is not the leader"))
            return
        self.save_entry(self.last + 1, {"term": self.term, "client": client, "request": request})
        self.replicate()
        self.advance_commit()  # a single node is its own majority

    def send_entries(self, peer: str) -> None:
        """Send the entries that a peer lacks, with the index and term of the one before them."""
        prev = self.next[peer] - 1
        body = {"type": "append_request", "term": self.term, "commit": self.commit}
        body |= {"prev_index": prev, "prev_term": self.log[prev]["term"]}
        self.send(peer, body | {"entries": self.log[prev + 1 : prev + 1 + BATCH_MAX]})

    def on_append_request(self, peer: str, body: Body) -> None:
        """Follow a current leader. Take its entries if they continue our log. Send append_reply."""
        prev, is_current = body["prev_index"], body["term"] == self.term
        if is_current:
            self.role, self.leader = "follower", peer
            self.reset_election_timer()
        reply = {"type": "append_reply", "term": self.term}
        if not is_current or prev > self.last or self.log[prev]["term"] != body["prev_term"]:
            self.send(peer, reply | {"ok": False, "index": max(0, min(prev - 1, self.last))})
            return
        for index, entry in enumerate(body["entries"], prev + 1):
            # Only a conflict removes entries. A late copy of an old message must remove none.
            if index > self.last or self.log[index]["term"] != entry["term"]:
                self.save_entry(index, entry)
        matched = prev + len(body["entries"])
        self.commit_until(min(body["commit"], matched))
        self.send(peer, reply | {"ok": True, "index": matched})

    def on_append_reply(self, peer: str, body: Body) -> None:
        """Note how far a peer's log matches ours. After a refusal, send earlier entries."""
        if self.role != "leader" or body["term"] != self.term:
            return
        self.next[peer] = min(body["index"], self.last) + 1
        if body["ok"]:
            self.match[peer] = max(self.match[peer], body["index"])
            self.advance_commit()
        else:
            self.send_entries(peer)

    def advance_commit(self) -> None:
        """Commit the last entry that a majority has, if it is of the current term (§5.4.2)."""
        index = sorted([self.last, *self.match.values()])[-self.majority]
        if self.log[index]["term"] == self.term:
            self.commit_until(index)

    def commit_until(self, index: int) -> None:
        """Raise the commit index, and execute the new entries. Their leader answers the clients."""
        self.commit = max(self.commit, index)
        while self.applied < self.commit:
            self.applied += 1
            entry = self.log[self.applied]
            result = self.execute(entry["request"])
            if self.role == "leader" and entry["term"] == self.term:
                self.answer(entry["client"], entry["request"], result)

    # ---- Stage 4: persistence ----

    def save_vote(self, term: int, vote: str | None) -> None:
        """Set the term and the vote. From stage 4 on, store them too."""
        self.term, self.vote = term, vote
        self.store({"term": term, "vote": vote})

    def save_entry(self, index: int, entry: Body) -> None:
        """Put an entry at an index, and remove all later ones. From stage 4 on, store it too."""
        self.log[index:] = [entry]
        self.store({"index": index, "entry": entry})

    def restore(self, record: Body) -> None:
        """Repeat the change that a record describes. At the start, all stored records come here."""
        if "entry" in record:
            self.log[record["index"] :] = [record["entry"]]
        else:
            self.term, self.vote = record["term"], record["vote"]

    # ---- Stage 5: power cuts ----

    def send(self, dest: str, body: Body) -> None:
        """Send a message. From stage 5 on, it waits until all records stored so far are durable."""
        self.outbox.append((self.stored, dest, body))

    def flush(self) -> None:
        """Ask the service wal for a sync, and emit what waits no longer. Runs after each event."""
        if self.syncing == self.synced < self.stored:  # later records share the next sync
            self.syncing = self.stored
            emit(self.name, "wal", {"type": "sync", "msg_id": self.stored})
        while self.outbox and self.outbox[0][0] <= self.synced:
            _, dest, body = self.outbox.popleft()
            emit(self.name, dest, body)

    def on_sync_ok(self, body: Body) -> None:
        """Note that the records up to the number body["last"] are durable."""
        self.syncing = self.synced = body["last"]

    # ---- The rest is not Raft ----

    def execute(self, request: Body) -> Body:
        """Apply a read, write or cas to the key-value store, and return the answer."""
        kind = request["type"]
        key = json.dumps(request["key"])
        if kind != "write" and key not in self.values:
            return error(20, "no such key")
        if kind == "read":
            return {"type": "read_ok", "value": self.values[key]}
        if kind == "cas" and self.values[key] != request["from"]:
            return error(22, "the key has another value")
        self.values[key] = request["to" if kind == "cas" else "value"]
        return {"type": f"{kind}_ok"}

    def answer(self, client: str, request: Body, body: Body) -> None:
        """Send the answer to a request."""
        self.send(client, body | {"in_reply_to": request["msg_id"]})

    def store(self, record: Body) -> None:
        """Append a record to the write-ahead log. It is durable only after a sync."""
        self.stored += 1
        emit(self.name, "wal", {"type": "append", "entries": [record]})

    def report(self) -> None:
        """Tell raftdeck the state of this node, if it has changed."""
        status = {"type": "status", "role": self.role, "term": self.term, "leader": self.leader}
        status |= {"vote": self.vote, "last": self.last, "commit": self.commit}
        if status != self.status:
            self.status = status
            self.send("raftdeck", status | {"applied": self.applied})

    def receive(self, src: str, body: Body) -> None:
        """Pass a message to its method. A peer's message of the type x goes to on_x."""
        if src in self.peers:
            self.see_term(body["term"])
            getattr(self, f"on_{body['type']}")(src, body)
        elif body["type"] in ("read", "write", "cas"):
            self.on_request(src, body)
        elif body["type"] == "sync_ok":
            self.on_sync_ok(body)
        elif src == "wal":  # a node that cannot store must not go on
            sys.exit(f"the write-ahead log has failed: {body}")
        else:
            self.answer(src, body, error(10, "this node serves only lin-kv"))


def error(code: int, text: str) -> Body:
    """Return the body of an error."""
    return {"type": "error", "code": code, "text": text}


def emit(src: str, dest: str, body: Body) -> None:
    """Write a message. Standard output is only for messages; debug on standard error."""
    sys.stdout.write(json.dumps({"src": src, "dest": dest, "body": body}) + "\n")


def load(node: Node, init: Body, page: Body | None) -> bool:
    """Restore a page of the write-ahead log. Ask for the next, or answer init and return True."""
    # After init, the service wal returns the stored records in pages. `page` is None before the first one.
    if page:
        for record in page["entries"]:
            node.restore(record)
            node.stored += 1
    if not page or node.stored < page["last"]:
        emit(node.name, "wal", {"type": "read", "from": node.stored + 1, "msg_id": 1})
        return False
    emit(node.name, init["src"], {"type": "init_ok", "in_reply_to": init["body"]["msg_id"]})
    node.reset_election_timer()
    return True


def read_lines(lines: queue.Queue[str]) -> None:
    """Pass on standard input, so that the main thread can wait for it with a timeout."""
    for line in sys.stdin:
        lines.put(line)
    lines.put("")


def main() -> None:
    """Handle messages and timeouts, one at a time, until standard input ends."""
    lines: queue.Queue[str] = queue.Queue()
    line = sys.stdin.readline()
    # Only the simulator sends "now". In real time, a thread reads the input, so that the loop can time out.
    if line and "now" not in json.loads(line):
        threading.Thread(target=read_lines, args=(lines,), daemon=True).start()
    init, node, is_loaded = {}, Node("", []), False  # until the first message, which is init
    while line:
        message = json.loads(line)
        body = message["body"]
        clock.virtual_ms = message.get("now")
        if body["type"] == "init":  # the simulator sends it again instead of a restart
            random.seed(body.get("seed"))
            init = message
            node = Node(body["node_id"], body["node_ids"])
            is_loaded = load(node, init, None)
        elif not is_loaded:
            is_loaded = load(node, init, body)
        elif message["src"] != "raftdeck":
            node.receive(message["src"], body)
        if is_loaded:
            if clock.now() >= node.deadline:
                node.on_timeout()
            node.report()
            node.flush()
        if clock.virtual_ms is not None:
            # Tell the simulator that this message is handled, and when the next timeout is due.
            wake = node.deadline * 1000 if is_loaded else None
            emit(node.name, "raftdeck", {"type": "done", "wake": wake, "reset": True})
            sys.stdout.flush()
            line = sys.stdin.readline()
            continue
        sys.stdout.flush()
        try:
            line = lines.get(timeout=max(0.001, node.deadline - clock.now()) if is_loaded else None)
        except queue.Empty:
            line = '{"src": "raftdeck", "body": {"type": "tick"}}'


if __name__ == "__main__":
    main()
