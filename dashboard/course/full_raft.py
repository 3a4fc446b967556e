#!/usr/bin/env python3
"""A Raft node with the extensions that real libraries have. It serves lin-kv, and needs only Python.

Read reference_raft.py first. This node adds the following, with the sections of the Raft thesis:

    members (4.1)         voters are added and removed one at a time; the other nodes only copy the log
    snapshots (5.1)       the log is compacted, and a follower that is far behind gets the state
    check-quorum (6.2)    a leader steps down if it does not hear from a majority
    sessions (6.3)        a request that a client sends again takes effect only once
    ReadIndex (6.4)       any node serves reads, and they do not go through the log
    pre-vote (9.6)        a node raises its term only if it could win the election
    pipelining (10.2)     a leader sends entries without waiting for replies or for its own sync
"""

import json
import queue
import random
import sys
import threading
import time
from collections import deque
from dataclasses import dataclass
from typing import Any

HEARTBEAT_MS = 100
ELECTION_MS = 300  # an election timeout is drawn between this and twice as much
READS_MAX = 10_000  # reads that wait at one node
# The next three are tiny, so that short tests reach the code behind them.
BATCH_MAX = 4  # entries in one message
SNAPSHOT_EVERY = 8  # applied entries between two snapshots
TRAILING = 2  # entries that stay although the snapshot covers them, for a slow follower
CHANGES = ("add_member", "remove_member")

Body = dict[str, Any]


@dataclass
class Log:
    """The entries after the index `base`. Of the entry at `base`, only the term is left."""

    base: int
    base_term: int
    entries: list[Body]

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.base + len(self.entries)

    def entry(self, index: int) -> Body:
        """Return an entry that the log has."""
        assert self.base < index <= self.last, f"the log has no entry {index}"
        return self.entries[index - self.base - 1]

    def term(self, index: int) -> int:
        """Return the term of an entry; -1 if it is compacted or beyond the end."""
        if index == self.base:
            return self.base_term
        return int(self.entry(index)["term"]) if self.base < index <= self.last else -1

    def put(self, index: int, entry: Body) -> None:
        """Put an entry at an index, and remove all later ones."""
        self.entries[index - self.base - 1 :] = [entry]

    def compact(self, index: int) -> None:
        """Forget the entries up to an index."""
        if index > self.base:
            self.base_term = self.term(index)
            self.base, self.entries = index, self.entries[index - self.base :]


class Disk:
    """Writes records to the service wal. A crash loses only the newest requests to it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.stored = self.syncing = self.synced = 0  # numbers of records
        self.needed = 0  # a reply must wait until this record is durable

    def note(self, record: Body) -> None:
        """Append a record that a power cut may lose without harm."""
        self.stored += 1
        emit(self.name, "wal", {"type": "append", "entries": [record]})

    def store(self, record: Body) -> None:
        """Append a record that later replies depend on."""
        self.note(record)
        self.needed = self.stored

    def sync(self) -> None:
        """Ask for a sync if one is needed. Records that arrive during a sync share the next."""
        # Equal counters mean that no sync is in flight.
        if self.syncing == self.synced < self.needed:
            self.syncing = self.stored
            emit(self.name, "wal", {"type": "sync", "msg_id": self.stored})


@dataclass
class Progress:
    """What a leader knows about one member."""

    next: int
    match: int = 0
    is_probing: bool = True  # `next` is a guess, so nothing is sent ahead
    is_active: bool = False  # it has answered since the last check of the quorum
    round: int = 0  # the newest round of heartbeats that it has answered


class Node:
    """One member. A single thread calls all methods, so there are no locks."""

    def __init__(self, name: str, names: list[str]) -> None:
        self.name = name
        self.names = names
        self.peers = [other for other in names if other != name]
        # This state is stored.
        self.term = self.commit = 0
        self.vote: str | None = None
        self.log = Log(0, 0, [])
        self.snapshot: Body = {"index": 0, "term": 0, "values": {}, "sessions": {}}
        self.snapshot["voters"] = names
        # This state begins anew after a crash. Times are in ms.
        self.role = "follower"
        self.leader: str | None = None
        self.voters = names  # always those at the end of the log
        self.applied = self.round = 0
        self.values: dict[str, Any] = {}
        self.sessions: dict[str, Body] = {}  # for each session, its highest seq and the answer
        self.votes: set[str] = set()
        self.progress: dict[str, Progress] = {}
        self.now = self.deadline = self.heard_at = self.checked_at = 0
        self.reads: dict[int, tuple[str, Body]] = {}  # our clients' reads, by their ids
        self.postponed: list[tuple[str, Body]] = []  # requests for a read index
        self.unconfirmed: deque[tuple[int, str, Body]] = deque()  # replies that wait for a round
        self.confirmed: dict[int, int] = {}  # for a read, the index that must be applied first
        self.disk = Disk(name)
        self.outbox: deque[tuple[int, str, Body]] = deque()
        self.status: Body = {}

    # ---- Terms and elections ----

    def become(self, role: str, leader: str | None = None) -> None:
        """Take a role, and forget what belonged to the previous one."""
        self.role, self.leader, self.votes = role, leader, set()
        self.postponed = []
        self.unconfirmed = deque()
        self.reset_election_timer()

    def reset_election_timer(self) -> None:
        """Set the deadline to a random election timeout from now."""
        self.deadline = self.now + random.randrange(ELECTION_MS, 2 * ELECTION_MS)

    def has_leader(self) -> bool:
        """Tell whether this node leads, or has heard from its leader recently."""
        is_recent = self.now < self.heard_at + ELECTION_MS
        return self.role == "leader" or (self.leader is not None and is_recent)

    def step(self, peer: str, body: Body) -> None:
        """Compare the terms, and pass a member's message of the type x to on_x."""
        kind = body["type"]
        term = body["term"]
        is_from_leader = kind in ("append", "heartbeat", "snapshot")
        if term < self.term:
            # Tell an outdated leader or pre-candidate about our term. Drop all other outdated messages.
            if is_from_leader or kind == "pre_vote":
                self.reply(peer, {"type": "newer_term"})
            return
        # Ignore candidates while the leader is alive, so that they cannot disrupt it (thesis 4.2.3).
        if kind in ("pre_vote", "vote") and self.has_leader():
            return
        # A pre-vote and its grant carry a term that has not begun.
        is_proposed = kind == "pre_vote" or (kind == "pre_vote_reply" and body["ok"])
        if term > self.term and not is_proposed:
            self.save_vote(term, None)
            self.become("follower")
        if is_from_leader:
            self.become("follower", peer)
            self.heard_at = self.now
        # A newer_term message only carries a term, which is handled above.
        if kind != "newer_term":
            getattr(self, f"on_{kind}")(peer, body)

    def on_timeout(self) -> None:
        """A leader sends heartbeats. Any other voter begins a pre-vote."""
        if self.role == "leader":
            self.send_heartbeats()
        elif self.is_removed():
            self.become("follower")
        else:
            self.become("pre-candidate")
            self.campaign("pre_vote", self.term + 1)

    def check_quorum(self) -> None:
        """Step down if no majority has answered for an election timeout."""
        if self.now < self.checked_at + 2 * ELECTION_MS:
            return
        active = {peer for peer in self.peers if self.progress[peer].is_active}
        if not self.is_majority(active | {self.name}):
            self.become("follower")
        self.checked_at = self.now
        for progress in self.progress.values():
            progress.is_active = False

    def campaign(self, kind: str, term: int) -> None:
        """Ask for votes or pre-votes. Our own counts once our state is durable."""
        last = {"last_index": self.log.last, "last_term": self.log.term(self.log.last)}
        for peer in self.peers:
            # `reply` holds a message until our term and vote are durable.
            self.reply(peer, {"type": kind, "term": term, **last})
        self.reply(self.name, {"type": f"{kind}_reply", "term": term, "ok": True})

    def is_up_to_date(self, body: Body) -> bool:
        """Tell whether a candidate's log is at least as new as ours."""
        ours = self.log.term(self.log.last), self.log.last
        return (body["last_term"], body["last_index"]) >= ours

    def on_pre_vote(self, peer: str, body: Body) -> None:
        """Say whether we would vote in the proposed term. This promises nothing."""
        is_granted = body["term"] > self.term and self.is_up_to_date(body)
        # A grant repeats the proposed term. A refusal carries our term, so that an outdated peer learns it.
        term = body["term"] if is_granted else self.term
        self.reply(peer, {"type": "pre_vote_reply", "term": term, "ok": is_granted})

    def on_pre_vote_reply(self, peer: str, body: Body) -> None:
        """Begin the election once a majority would vote for this node."""
        if self.role == "pre-candidate" and body["ok"] and body["term"] == self.term + 1:
            self.votes.add(peer)
            if self.is_majority(self.votes):
                self.become("candidate")
                self.save_vote(self.term + 1, self.name)
                self.campaign("vote", self.term)

    def on_vote(self, peer: str, body: Body) -> None:
        """Grant one vote per term."""
        is_granted = self.vote in (None, peer) and self.is_up_to_date(body)
        if is_granted:
            self.save_vote(self.term, peer)
            self.reset_election_timer()
        self.reply(peer, {"type": "vote_reply", "ok": is_granted})

    def on_vote_reply(self, peer: str, body: Body) -> None:
        """Lead once a majority has voted for this node."""
        if self.role == "candidate" and body["ok"]:
            self.votes.add(peer)
            if self.is_majority(self.votes):
                self.lead()

    def lead(self) -> None:
        """Begin with an empty entry, whose commit also commits those of older terms."""
        self.become("leader", self.name)
        self.progress = {name: Progress(self.log.last + 1) for name in self.names}
        self.checked_at = self.now
        self.deadline = self.now + HEARTBEAT_MS
        self.propose({})
        for peer in self.peers:
            self.send_entries(peer)

    # ---- Replication ----

    def propose(self, entry: Body) -> None:
        """Append an entry and send it. The leader confirms it to itself after its own sync."""
        self.save_entry(self.log.last + 1, entry | {"term": self.term})
        self.accept(self.name, self.log.last)
        for peer in self.peers:
            if not self.progress[peer].is_probing:
                self.send_entries(peer)

    def send_entries(self, peer: str) -> None:
        """Send the next entries, or the snapshot if they are compacted."""
        progress = self.progress[peer]
        prev = progress.next - 1
        if prev < self.log.base:
            self.send(peer, {"type": "snapshot", "snapshot": self.snapshot})
            # If the snapshot is lost, the peer rejects the next probe, and gets it again.
            progress.next, progress.is_probing = self.snapshot["index"] + 1, True
            return
        entries = self.log.entries[prev - self.log.base :][:BATCH_MAX]
        body = {"type": "append", "prev_index": prev, "prev_term": self.log.term(prev)}
        self.send(peer, body | {"commit": self.commit, "entries": entries})
        # Pipelining: assume that the entries arrive, so that the next ones need not wait for the reply.
        if not progress.is_probing:
            progress.next += len(entries)

    def on_append(self, peer: str, body: Body) -> None:
        """Take entries that continue our log. Otherwise say where the logs may still agree."""
        prev = body["prev_index"]
        if prev < self.commit:  # that entry may be compacted, but committed entries always match
            self.accept(peer, self.commit)
        elif self.log.term(prev) != body["prev_term"]:
            # Skip our entries with a term above `prev_term`: the leader has none of these before `prev`.
            hint = min(prev - 1, self.log.last)
            while self.log.term(hint) > body["prev_term"]:
                hint -= 1
            self.reply(peer, {"type": "rejected", "index": prev, "hint": hint})
        else:
            for index, entry in enumerate(body["entries"], prev + 1):
                if self.log.term(index) != entry["term"]:
                    self.save_entry(index, entry)
            matched = prev + len(body["entries"])
            self.commit_until(min(body["commit"], matched))
            self.accept(peer, matched)

    def accept(self, leader: str, index: int) -> None:
        """Confirm that our log matches the leader's up to an index."""
        self.reply(leader, {"type": "accepted", "index": index})

    def on_accepted(self, peer: str, body: Body) -> None:
        """Note how far a member's log matches ours, commit, and send what it still lacks."""
        if self.role != "leader":
            return
        progress = self.progress[peer]
        progress.match = max(progress.match, body["index"])
        progress.is_active = True
        # The member has all entries before `next`, so probing is over.
        if progress.match + 1 >= progress.next:
            progress.next = progress.match + 1
            progress.is_probing = False
        self.advance_commit()
        if peer != self.name and not progress.is_probing and progress.next <= self.log.last:
            self.send_entries(peer)

    def on_rejected(self, peer: str, body: Body) -> None:
        """Probe an earlier index, unless the rejection is out of date."""
        if self.role != "leader":
            return
        progress = self.progress[peer]
        index = body["index"]
        # A rejection is out of date if that index has matched since, or if it does not answer the latest probe.
        if index <= progress.match or (progress.is_probing and index != progress.next - 1):
            return
        progress.next = max(progress.match, body["hint"]) + 1
        progress.is_probing = True
        self.send_entries(peer)

    def send_heartbeats(self) -> None:
        """Begin a round. A heartbeat compares no logs, so it commits only what is known to match."""
        self.round += 1
        self.progress[self.name].round = self.round
        for peer in self.peers:
            commit = min(self.commit, self.progress[peer].match)
            self.send(peer, {"type": "heartbeat", "commit": commit, "round": self.round})
        self.deadline = self.now + HEARTBEAT_MS

    def on_heartbeat(self, peer: str, body: Body) -> None:
        """Learn the commit index, and confirm that the sender still leads."""
        self.commit_until(body["commit"])
        self.reply(peer, {"type": "heartbeat_reply", "round": body["round"]})

    def on_heartbeat_reply(self, peer: str, body: Body) -> None:
        """Confirm reads. A peer that is behind gets an append, because one may have been lost."""
        if self.role != "leader":
            return
        progress = self.progress[peer]
        progress.round = max(progress.round, body["round"])
        progress.is_active = True
        self.confirm_reads()
        if progress.match < self.log.last:
            self.send_entries(peer)

    def advance_commit(self) -> None:
        """Commit the last entry that a majority has, if it is of the current term."""
        index = reached([self.progress[voter].match for voter in self.voters])
        if self.log.term(index) == self.term:
            self.commit_until(index)
            # An entry of our term is committed now, so the reads that waited for that can continue.
            while self.postponed:
                self.on_read_index(*self.postponed.pop())

    def has_own_commit(self) -> bool:
        """Tell whether an entry of the present term is committed."""
        return self.log.term(self.commit) == self.term

    def commit_until(self, index: int) -> None:
        """Raise the commit index. It is stored, so that a restart can apply the log at once."""
        if index > self.commit:
            self.commit = index
            self.disk.note(self.hard_state())

    def apply(self) -> None:
        """Execute the committed entries. The leader that has proposed one answers its client."""
        while self.applied < self.commit:
            self.applied += 1
            entry = self.log.entry(self.applied)
            if "request" in entry:
                result = self.execute_once(entry["request"])
                if self.role == "leader" and entry["term"] == self.term:
                    self.answer(entry["client"], entry["request"], result)

    def execute_once(self, request: Body) -> Body:
        """Execute a committed request, unless its session has had it."""
        if "session" not in request:
            return self.execute(request)
        name, seq = str(request["session"]), request["seq"]  # JSON keys are text
        if name not in self.sessions or seq > self.sessions[name]["seq"]:
            self.sessions[name] = {"seq": seq, "answer": self.execute(request)}
        if seq < self.sessions[name]["seq"]:
            return error(13, "the session has a newer request")
        return dict(self.sessions[name]["answer"])

    # ---- Reads ----

    def begin_read(self, leader: str, client: str, request: Body) -> None:
        """Ask the leader which index the answer must include."""
        if len(self.reads) >= READS_MAX:
            # Drop the oldest read. Its client will time out.
            del self.reads[next(iter(self.reads))]
        read = random.getrandbits(52)  # a counter would repeat its ids after a restart
        self.reads[read] = client, request
        self.send(leader, {"type": "read_index", "read": read})

    def on_read_index(self, peer: str, body: Body) -> None:
        """Note the commit index, and check with a round of heartbeats that this node still leads."""
        if self.role != "leader":
            return
        if not self.has_own_commit():  # an earlier leader may have committed more
            self.postponed.append((peer, body))
            return
        self.send_heartbeats()
        reply = {"type": "read_index_reply", "read": body["read"], "index": self.commit}
        self.unconfirmed.append((self.round, peer, reply))
        self.confirm_reads()  # a single node is its own majority

    def confirm_reads(self) -> None:
        """Send the read indexes whose round a majority has answered."""
        answered = reached([self.progress[voter].round for voter in self.voters])
        # Each item is (round, peer, reply), oldest first.
        while self.unconfirmed and self.unconfirmed[0][0] <= answered:
            _, peer, reply = self.unconfirmed.popleft()
            self.send(peer, reply)

    def on_read_index_reply(self, _: str, body: Body) -> None:
        """Let a read wait for its index."""
        self.confirmed[body["read"]] = body["index"]

    def serve_reads(self) -> None:
        """Answer the reads whose index is applied."""
        for read in [read for read, index in self.confirmed.items() if index <= self.applied]:
            del self.confirmed[read]
            if read in self.reads:
                client, request = self.reads.pop(read)
                self.answer(client, request, self.execute(request))

    # ---- Members ----

    def is_majority(self, nodes: set[str]) -> bool:
        """Tell whether these nodes include more than half of the voters."""
        return 2 * len(nodes.intersection(self.voters)) > len(self.voters)

    def voters_at(self, index: int) -> list[str]:
        """Return the voters of the newest change up to an index, or else those of the snapshot."""
        for at in range(index, self.snapshot["index"], -1):
            if "voters" in self.log.entry(at):
                return list(self.log.entry(at)["voters"])
        return list(self.snapshot["voters"])

    def is_removed(self) -> bool:
        """Tell whether our removal is committed. Until then, the others may need us to lead."""
        return self.name not in self.voters and self.name not in self.voters_at(self.commit)

    def change_members(self, client: str, request: Body) -> None:
        """Propose other voters. They differ by one node, so an old and a new majority overlap."""
        node, is_added = request["node"], request["type"] == "add_member"
        wanted = {*self.voters, node} if is_added else set(self.voters) - {node}
        voters = [name for name in self.names if name in wanted]
        if not self.has_own_commit():  # an earlier leader's change may still commit
            self.answer(client, request, error(11, "this leader has not committed an entry yet"))
        elif self.voters != self.voters_at(self.commit):
            self.answer(client, request, error(11, "another change is in progress"))
        elif voters in ([], self.voters):
            self.answer(client, request, error(11, "this would change nothing, or leave no voter"))
        else:
            self.propose({"client": client, "request": request, "voters": voters})

    # ---- Snapshots ----

    def take_snapshot(self) -> None:
        """Replace the applied entries by a copy of the values, the sessions and the voters."""
        index, voters = self.applied, self.voters_at(self.applied)
        self.snapshot = {"index": index, "term": self.log.term(index), "values": dict(self.values)}
        self.snapshot["sessions"] = dict(self.sessions)
        self.snapshot["voters"] = voters
        self.log.compact(index - TRAILING)
        self.save_snapshot()

    def on_snapshot(self, peer: str, body: Body) -> None:
        """Replace our state and log by the leader's snapshot, unless we have what it covers."""
        index, term = body["snapshot"]["index"], body["snapshot"]["term"]
        if self.log.term(index) == term:  # we may have confirmed later entries, so they must stay
            self.commit_until(index)
        elif index > self.commit:
            self.snapshot, self.commit = body["snapshot"], index
            self.log = Log(index, term, [])
            self.load_snapshot()
            self.save_snapshot()
        self.accept(peer, self.commit)

    def load_snapshot(self) -> None:
        """Set the key-value store to the snapshot, and find the voters."""
        self.snapshot.setdefault("voters", self.names)  # an older version did not store them
        self.applied = self.snapshot["index"]
        self.values = dict(self.snapshot["values"])
        self.sessions = dict(self.snapshot["sessions"])
        self.voters = self.voters_at(self.log.last)

    def save_snapshot(self) -> None:
        """Store all that must survive, and only then drop the older records."""
        first = self.disk.stored + 1
        self.disk.store({"snapshot": self.snapshot, "log": vars(self.log)})
        self.disk.store(self.hard_state())
        emit(self.name, "wal", {"type": "drop", "before": first})

    # ---- Persistence ----

    def hard_state(self) -> Body:
        """Return the record of the term, the vote and the commit index."""
        return {"term": self.term, "vote": self.vote, "commit": self.commit}

    def save_vote(self, term: int, vote: str | None) -> None:
        """Set and store the term and the vote."""
        self.term, self.vote = term, vote
        self.disk.store(self.hard_state())

    def save_entry(self, index: int, entry: Body) -> None:
        """Put an entry into the log, and store it. A change of the voters counts at once."""
        self.log.put(index, entry)
        self.voters = self.voters_at(self.log.last)
        self.disk.store({"index": index, "entry": entry})

    def restore(self, record: Body) -> None:
        """Repeat the change that a stored record describes."""
        if "snapshot" in record:
            self.snapshot, self.log = record["snapshot"], Log(**record["log"])
        elif "entry" in record:
            self.log.put(record["index"], record["entry"])
        else:
            self.term, self.vote, self.commit = record["term"], record["vote"], record["commit"]

    def start(self) -> None:
        """Finish the recovery, after the last record."""
        self.load_snapshot()
        # A crash can come between the record of a snapshot and that of its commit index.
        self.commit = max(self.commit, self.applied)
        assert self.applied <= self.commit <= self.log.last, "the commit index is out of range"
        self.disk.needed = self.disk.stored  # what has survived a kill may not be durable yet
        self.reset_election_timer()

    # ---- Messages and the key-value store ----

    def send(self, dest: str, body: Body) -> None:
        """Send a message to a member at once. It may be this node."""
        body = body | {"term": body.get("term", self.term)}
        if dest == self.name:
            self.step(dest, body)
        else:
            emit(self.name, dest, body)

    def reply(self, dest: str, body: Body) -> None:
        """Send a message to a member once all that was stored so far is durable."""
        self.outbox.append((self.disk.needed, dest, body | {"term": body.get("term", self.term)}))

    def answer(self, client: str, request: Body, body: Body) -> None:
        """Send the answer to a client's request."""
        emit(self.name, client, body | {"in_reply_to": request["msg_id"]})

    def receive(self, src: str, body: Body) -> None:
        """Handle a message of a peer, the service wal or a client."""
        if src in self.peers:
            self.step(src, body)
        elif body["type"] == "sync_ok":
            self.disk.synced = self.disk.syncing
        elif src == "wal":
            sys.exit(f"the write-ahead log has failed: {body}")
        elif body["type"] not in ("read", "write", "cas", *CHANGES):
            self.answer(src, body, error(10, "this node serves only lin-kv"))
        elif body["type"] == "read" and self.leader:
            self.begin_read(self.leader, src, body)
        elif self.role == "leader" and body["type"] in CHANGES:
            self.change_members(src, body)
        elif self.role == "leader":
            self.propose({"client": src, "request": body})
        else:
            self.answer(src, body, error(11, "this node is not the leader"))

    def advance(self) -> None:
        """Do the work that has become due. This runs after each event."""
        if self.now >= self.deadline:
            self.on_timeout()
        if self.role == "leader":
            self.check_quorum()
        # Each item begins with the number of the record that must be durable before it is sent.
        while self.outbox and self.outbox[0][0] <= self.disk.synced:
            _, dest, body = self.outbox.popleft()
            self.send(dest, body)
        self.apply()
        self.serve_reads()
        if self.role == "leader" and self.is_removed():
            self.become("follower")
        if self.applied >= self.snapshot["index"] + SNAPSHOT_EVERY:
            self.take_snapshot()
        self.disk.sync()
        self.report()

    def report(self) -> None:
        """Tell raftdeck the state of this node, if it has changed."""
        status: Body = {"type": "status", "role": self.role.removeprefix("pre-")}
        status |= self.hard_state() | {"leader": self.leader, "last": self.log.last}
        status |= {"applied": self.applied, "voters": self.voters}
        if status != self.status:
            self.status = status
            emit(self.name, "raftdeck", status)

    def execute(self, request: Body) -> Body:
        """Apply a read, write or cas to the key-value store, and return the answer."""
        if request["type"] in CHANGES:  # it has counted since its append
            return {"type": f"{request['type']}_ok"}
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


def reached(numbers: list[int]) -> int:
    """Return the highest number that a majority of these has reached."""
    return sorted(numbers)[(len(numbers) - 1) // 2]


def error(code: int, text: str) -> Body:
    """Return the body of an error."""
    return {"type": "error", "code": code, "text": text}


def emit(src: str, dest: str, body: Body) -> None:
    """Write a message. Standard output is only for messages; debug on standard error."""
    sys.stdout.write(json.dumps({"src": src, "dest": dest, "body": body}) + "\n")


def load(node: Node, init: Body, page: Body) -> bool:
    """Restore a page of the write-ahead log. Ask for the next, or answer init and return True."""
    for record in page["entries"]:
        node.restore(record)
    # Records count from 1. After a snapshot, the first page begins later, because older records were dropped.
    node.disk.stored = max(node.disk.stored, page.get("first", 1) - 1) + len(page["entries"])
    if node.disk.stored < page["last"]:
        emit(node.name, "wal", {"type": "read", "from": node.disk.stored + 1, "msg_id": 1})
        return False
    node.start()
    node.answer(init["src"], init["body"], {"type": "init_ok", "changes_members": True})
    return True


def read_lines(lines: queue.Queue[str]) -> None:
    """Pass on standard input, so that the main thread can wait for it with a timeout."""
    for line in sys.stdin:
        lines.put(line)
    # An empty line tells the main thread that the input has ended.
    lines.put("")


def main() -> None:
    """Handle messages and timeouts, on real or virtual time, until standard input ends."""
    lines: queue.Queue[str] = queue.Queue()
    line = sys.stdin.readline()
    # Only the simulator's messages have "now". On real time, a thread reads the input, so that a wait can time out.
    if line and "now" not in json.loads(line):
        threading.Thread(target=read_lines, args=(lines,), daemon=True).start()
    init, node, is_loaded = {}, Node("", []), False  # until the first message, which is init
    while line:
        message = json.loads(line)
        body = message["body"]
        node.now = message.get("now", time.monotonic_ns() // 1_000_000)
        if body["type"] == "init":  # the simulator sends it again instead of a restart
            random.seed(body.get("seed"))
            init = message
            node = Node(body["node_id"], body["node_ids"])
            is_loaded = False
            emit(node.name, "wal", {"type": "read", "msg_id": 1})
        elif not is_loaded:
            is_loaded = load(node, init, body)
        # A message from "raftdeck" is a tick, which only wakes the node.
        elif message["src"] != "raftdeck":
            node.receive(message["src"], body)
        if is_loaded:
            node.advance()
        if "now" in message:
            # Tell the simulator that this step is done, when to wake us, and that a new init can replace a restart.
            wake = node.deadline if is_loaded else None
            emit(node.name, "raftdeck", {"type": "done", "wake": wake, "reset": True})
            sys.stdout.flush()
            line = sys.stdin.readline()
            continue
        sys.stdout.flush()
        try:
            line = lines.get(timeout=(node.deadline - node.now) / 1000 if is_loaded else None)
        except queue.Empty:
            line = '{"src": "raftdeck", "body": {"type": "tick"}}'


if __name__ == "__main__":
    main()
