"""A small server in several designs, each of which is right unless a mistake is named.

    server.py NODE PORT PORTS DESIGN [MISTAKE]

A request is a line of JSON, `[verb, *arguments]`, and so is its answer. An error closes the connection. The rows of
tests/planted/verdict_rows.py say what each mistake is. The program needs only the standard library.
"""

import contextlib
import json
import os
import random
import socket
import socketserver
import sys
import tempfile
import threading
import time
from pathlib import Path

NODE, PORT = int(sys.argv[1]), int(sys.argv[2])
PORTS = dict(enumerate(map(int, sys.argv[3].split(",")), 1))
PEERS = [node for node in PORTS if node != NODE]
DESIGN, MISTAKE = [*sys.argv[4:], None][:2]
READS = ("get", "members")
SILENT_S = 2
"""A peer that has not answered for this long counts as lost."""
CUT_OFF_EXIT = 75

RESTARTED = Path("started").exists()
Path("started").touch()


def apply(state, verb, *arguments):
    """Return the next state and the answer. A state is never changed in place."""
    items = state.get("items", [])
    match verb, *arguments:
        case "get", key:
            return state, state.get(str(key))
        case "put", key, value:
            return state | {str(key): value}, None
        case "cas", key, old, new:
            if MISTAKE == "cas-raises":
                raise ValueError("not implemented")
            if state.get(str(key)) != old or MISTAKE == "cas-refuses":
                return state, False
            return state | {str(key): new}, True
        case ("members",):
            return state, items
        case "add", item:
            return state | {"items": [*items, item]}, None
        case ("take",):
            return state | {"items": items[1:]}, items[0] if items else None
        case ("next",):
            number = state.get("last", 0) + 1
            return state | {"last": number}, number
    raise ValueError(verb)


def sync_directory():
    directory = os.open(".", os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


def save(value):
    with open("state.new", "w") as file:
        file.write(json.dumps(value))
        file.flush()
        os.fsync(file.fileno())
    os.replace("state.new", "state")
    if MISTAKE != "no-directory-sync":
        sync_directory()


def load(default):
    if not Path("state").exists():
        return default
    sync_directory()  # a kill may have come between the rename and its sync
    return json.loads(Path("state").read_text())


def background(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


links = threading.local()


def ask(node, *request, timeout_s=SILENT_S):
    """Send a request on this thread's connection to a peer. Raises OSError if no answer comes."""
    link = vars(links).pop(str(node), None) or socket.create_connection(
        ("127.0.0.1", PORTS[node]), timeout_s
    ).makefile("rw")
    link.write(json.dumps(request) + "\n")
    link.flush()
    if not (line := link.readline()).endswith("\n"):
        raise ConnectionResetError
    vars(links)[str(node)] = link
    return json.loads(line)


class Log:
    """One node, which appends each change to a log and replays it at a start."""

    def __init__(self):
        self.lock, self.state = threading.RLock(), {}
        self.writable_s = time.monotonic() + (5 if RESTARTED and DESIGN == "slow-log" else 0)
        if MISTAKE == "stale-lock":
            Path("lock").touch(exist_ok=False)
        path = Path("log")
        if MISTAKE == "data-outside":
            path = Path(tempfile.gettempdir(), f"items-{PORT}.db")
        self.file = path.open("a+b", buffering=1 << 16)
        self.file.seek(0)
        stored = self.file.read().partition(b"\0")[0]  # a power cut can leave zeros in an append
        whole = [line for line in stored.splitlines(keepends=True) if line.endswith(b"\n")]
        self.file.truncate(sum(map(len, whole)))
        self.sync()
        sync_directory()
        if DESIGN == "rewritten-log" and whole:
            self.rewrite(path, whole)
        self.unplayed = [json.loads(line) for line in whole]
        if MISTAKE == "reads-before-replay":
            threading.Timer(1, self.replay).start()
        elif MISTAKE != "no-replay":
            self.replay()

    def rewrite(self, path, lines):
        """Write the log anew before the port opens, as a compaction would. That takes 0.3 s."""
        print("recovering", flush=True)
        new = path if MISTAKE == "rewrite-in-place" else Path("log.new")
        self.file = new.open("wb")
        threading.Event().wait(0.3)
        self.file.writelines(lines)
        self.sync()
        new.replace(path)
        sync_directory()

    def replay(self):
        with self.lock:
            while self.unplayed:
                self.state, _ = apply(self.state, *self.unplayed.pop(0))

    def sync(self):
        if MISTAKE != "no-flush":
            self.file.flush()
        if MISTAKE not in ("no-sync", "data-outside"):
            os.fsync(self.file.fileno())

    def leads(self):
        return True

    def answer(self, verb, *arguments):
        with self.lock:
            state, answer = apply(self.state, verb, *arguments)
            if verb in READS:
                return answer
            if (MISTAKE == "read-only" and RESTARTED) or time.monotonic() < self.writable_s:
                raise ValueError("read-only")
            if MISTAKE == "reads-before-replay" and self.unplayed:
                raise ValueError("loading")
            if MISTAKE == "stuck-cursor" and RESTARTED and verb == "take":
                return answer
            self.file.write(json.dumps([verb, *arguments]).encode() + b"\n")
            self.sync()
            self.state = state
            return answer


class Snapshot:
    """One node, which replaces one file with each change. Its diary and pid file lie outside its directory."""

    def __init__(self):
        self.lock, self.state = threading.Lock(), load({})
        Path(tempfile.gettempdir(), f"server-{PORT}.pid").write_text(str(os.getpid()))
        self.diary = Path(tempfile.gettempdir(), f"server-{PORT}.out").open("a", buffering=1)  # noqa: SIM115

    def leads(self):
        return True

    def answer(self, verb, *arguments):
        with self.lock:
            print(verb, *arguments, file=self.diary)
            state, answer = apply(self.state, verb, *arguments)
            if state is not self.state:
                save(state)
            self.state = state
            return answer


class Primary:
    """n1 orders all requests, and copies each change to the peers that answer. They forward their requests."""

    def __init__(self):
        self.lock, self.silent = threading.RLock(), set()
        self.version, self.state = load([0, {}])
        self.has_met = self.has_given_up = False

    def leads(self):
        return NODE == 1

    def copy_to(self, peer):
        try:
            ask(peer, "copy", self.version, self.state)
        except OSError:
            self.silent.add(peer)
            background(self.recall, peer)

    def recall(self, peer):
        while True:
            threading.Event().wait(0.2)
            with contextlib.suppress(OSError):  # it is still lost
                ask(peer, "role")
                with self.lock:
                    self.silent.remove(peer)
                    return self.copy_to(peer)

    def forward(self, verb, *arguments):
        if (
            verb == "cas"
            and MISTAKE == "stale-refusals"
            and not apply(self.state, verb, *arguments)[1]
        ):
            return False
        if self.has_given_up:
            raise ValueError("no primary")
        is_impatient = DESIGN == "exiting-primary" or MISTAKE == "gives-up"
        try:
            answer = ask(1, verb, *arguments, timeout_s=1.5 * SILENT_S if is_impatient else 60)
        except TimeoutError:
            if DESIGN == "exiting-primary" and self.has_met:
                print("cut off from the primary", flush=True)
                os._exit(CUT_OFF_EXIT)
            self.has_given_up = self.has_met and MISTAKE == "gives-up"
            raise
        self.has_met = True
        return answer

    def answer(self, verb, *arguments):
        if verb == "copy":
            with self.lock:
                if arguments[0] > self.version:
                    self.version, self.state = arguments
            return None
        if NODE != 1 and not (verb in READS and MISTAKE == "follower-reads"):
            return self.forward(verb, *arguments)
        with self.lock:
            state, answer = apply(self.state, verb, *arguments)
            if state is not self.state:
                save([self.version + 1, state])
                self.version, self.state = self.version + 1, state
                for peer in sorted(set(PEERS) - self.silent):
                    self.copy_to(peer)
            return answer


class Elected:
    """Paxos on the whole state. A new leader takes the newest state of a majority, and a majority confirms each answer."""

    def __init__(self):
        self.changed = threading.Condition()
        self.term, self.stamp, self.state = load([0, [0, 0], {}])
        self.leader, self.heard_s, self.confirmed = None, time.monotonic(), {}
        self.round, self.confirmed_round, self.rounds, self.silent = 0, 0, {}, set()
        background(self.watch)

    def leads(self):
        return self.leader == NODE

    def store(self):
        save([self.term, self.stamp, self.state])

    def majority(self):
        members = len(PORTS) - (len(self.silent) if MISTAKE == "majority-of-the-living" else 0)
        return members // 2 + 1

    def watch(self):
        while True:
            threading.Event().wait(random.uniform(0.2, 0.8))
            if not self.leads() and time.monotonic() - self.heard_s > SILENT_S:
                self.campaign()

    def campaign(self):
        def collect(peer):
            try:
                vote = ask(peer, "vote", term)
            except OSError:
                self.silent.add(peer)
                return
            with self.changed:
                self.silent.discard(peer)
                votes.extend([vote] if vote else [])
                self.changed.notify_all()

        with self.changed:
            term = self.term = self.term + 1
            self.leader, votes = None, [[self.stamp, self.state]]
            self.store()
            for peer in PEERS:
                background(collect, peer)
            won = self.changed.wait_for(lambda: len(votes) >= self.majority(), SILENT_S / 2)
            if won and self.term == term and self.leader is None:
                self.state = self.confirmed = max(votes, key=lambda vote: vote[0])[1]
                self.leader, self.stamp, self.rounds = NODE, [term, 0], {}
                self.store()
                for peer in PEERS:
                    background(self.feed, peer, term)

    def feed(self, peer, term):
        sent, done = None, -1
        while True:
            with self.changed:
                self.changed.wait_for(lambda done=done: self.round > done, 0.3)
                if self.term != term:
                    return
                number, stamp, state = self.round, self.stamp, self.state
            try:
                theirs = ask(peer, "copy", term, NODE, stamp, None if stamp == sent else state)
            except OSError:
                theirs = None
                threading.Event().wait(0.2)
            with self.changed:
                (self.silent.discard if theirs else self.silent.add)(peer)
                if theirs and theirs > self.term:
                    self.term, self.leader, self.heard_s = theirs, None, time.monotonic()
                    self.store()
                elif theirs == term == self.term:
                    sent, done, self.rounds[peer] = stamp, number, number
                self.changed.notify_all()

    def vote(self, term):
        if term <= self.term:
            return None
        self.term, self.leader, self.heard_s = term, None, time.monotonic()
        self.store()
        return [self.stamp, self.state]

    def copy(self, term, leader, stamp, state):
        if term >= self.term:
            self.term, self.leader, self.heard_s = term, leader, time.monotonic()
            if state is not None and stamp > self.stamp:
                self.stamp, self.state = stamp, state
                self.store()
        return self.term

    def lead(self, verb, *arguments):
        if verb in READS and MISTAKE == "leader-reads":
            return apply(self.confirmed, verb, *arguments)[1]
        state, answer = apply(self.state, verb, *arguments)
        if state is not self.state:
            self.stamp, self.state = [self.term, self.stamp[1] + 1], state
            self.store()
        term, number = self.term, self.round + 1
        self.round = number
        self.changed.notify_all()
        if verb not in READS and MISTAKE == "early-ack":
            return answer

        def is_over():
            copies = 1 + sum(done >= number for done in self.rounds.values())
            return self.term != term or copies >= self.majority()

        if not self.changed.wait_for(is_over, 10) or self.term != term:
            raise ValueError("no majority")
        if self.confirmed_round < number:
            self.confirmed, self.confirmed_round = state, number
        return answer

    def answer(self, verb, *arguments):
        with self.changed:
            if verb in ("vote", "copy"):
                return getattr(self, verb)(*arguments)
            is_forwarded = verb == "forwarded"
            if self.leads():
                return self.lead(*arguments) if is_forwarded else self.lead(verb, *arguments)
            leader = self.leader
        if leader is None or is_forwarded:
            raise ValueError("no leader")
        return ask(leader, "forwarded", verb, *arguments, timeout_s=10)


class Gossip:
    """A set without a leader. Every node takes additions, and sends each peer what that has not confirmed."""

    def __init__(self):
        self.lock, self.items = threading.Lock(), set(load([]))
        for peer in PEERS:
            background(self.feed, peer)

    def leads(self):
        return False

    def feed(self, peer):
        sent = set()
        while True:
            threading.Event().wait(0.3)
            with self.lock:
                news = self.items - sent
            try:
                ask(peer, "role")
                ask(peer, "add", *news)
            except OSError:
                if MISTAKE != "no-repair":
                    continue
            sent |= news

    def answer(self, verb, *items):
        with self.lock:
            if verb == "members":
                return sorted(self.items)
            if not self.items.issuperset(items):
                save([*self.items.union(items)])
                self.items.update(items)
            return None


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError, ValueError):  # the caller sees the connection close
            for line in self.rfile:
                verb, *arguments = json.loads(line)
                if verb == "role":
                    answer = "leader" if design.leads() else "follower"
                else:
                    answer = design.answer(verb, *arguments)
                self.wfile.write(json.dumps(answer).encode() + b"\n")


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address, daemon_threads, request_queue_size = True, True, 128


DESIGNS = {x.__name__.lower(): x for x in (Log, Snapshot, Primary, Elected, Gossip)}
design = DESIGNS[DESIGN.rpartition("-")[2]]()  # a prefix names a variant that is right too
Server(("127.0.0.1", PORT), Handler).serve_forever()
