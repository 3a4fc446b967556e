"""Snapshots for the reference node as a learner might add them, and mistakes for the stage raft-snapshots."""

from typing import NamedTuple

from tests.planted.real_raft_bugs import BUGS

_METHODS = """    base = 0

    def compact(self, snapshot, tail):
        self.restore({"snapshot": snapshot, "tail": tail})
        first = self.stored + 1
        self.store({"snapshot": snapshot, "tail": tail})
        self.store({"term": self.term, "vote": self.vote})  # again
        emit(self.name, "wal", {"type": "drop", "before": first})

    def on_install(self, peer, body):
        index, term, _ = body["snapshot"]
        if body["term"] == self.term and index > self.commit:
            matches = index <= self.last and self.log[index]["term"] == term
            self.compact(body["snapshot"], self.log[index + 1 :] if matches else [])
        self.on_append_request(peer, body | {"prev_index": index, "prev_term": term, "entries": []})

"""
_SEND = """prev = self.next[peer] - 1
        if prev < self.base:
            return self.send(peer, {"type": "install", "term": self.term, "commit": 0, "snapshot": self.snapshot})"""
_COVERED = """if is_current and prev < self.base:
            return self.send(peer, reply | {"ok": True, "index": self.base})
        if not is_current or"""
_RESTORE = """if "snapshot" in record:
            self.base, term, values = self.snapshot = record["snapshot"]
            self.log = [{"term": -1}] * self.base + [{"term": term}] + record["tail"]
            self.commit = self.applied = self.base
            self.values = dict(values)
        elif "entry" in record:"""
_TAKE = """if (index := node.applied) >= node.base + 200:
                node.compact([index, node.log[index]["term"], node.values], node.log[index + 1 :])
            node.report()"""

WITH_SNAPSHOTS = {
    "    # ---- The rest is not Raft ----\n": _METHODS,
    "prev = self.next[peer] - 1": _SEND,
    "if not is_current or": _COVERED,
    'if "entry" in record:': _RESTORE,
    "node.report()": _TAKE,
    "for record in page": 'node.stored = node.stored or page.get("first", 1) - 1\n        for record in page',
    '"from": node.stored + 1': '"from": node.stored + 1 if page else None',
}
"""A correct node of another design than the full one: rare snapshots, no trailing entries, no pre-vote."""


class SnapshotMistake(NamedTuple):
    """The stage must fail this node of the course, with a reason in which `caught_by` is found."""

    node: str
    caught_by: str
    edits: dict[str, str]


MISTAKES = {
    "no snapshots": SnapshotMistake("reference", "had not dropped.*every 200 entries", {}),
    "the drop takes the term and the vote": SnapshotMistake(
        "reference",
        "both led in term|the term and the vote",
        WITH_SNAPSHOTS | {'self.store({"term": self.term, "vote": self.vote})  # again': "pass"},
    ),
    "the snapshot is never sent": SnapshotMistake(
        "full",
        "stays at.*Send the snapshot",
        {'self.send(peer, {"type": "snapshot", "snapshot": self.snapshot})': "return"},
    ),
    "a restart loses the values": SnapshotMistake(
        "full",
        "does not exist.*Restore the values",
        {"node.start()": "node.start(), node.values.clear()"},
    ),
    "a follower keeps its own values": SnapshotMistake(
        "full",
        "does not exist.*replaces the values",
        {'= body["snapshot"], index': '= body["snapshot"] | {"values": self.values}, index'},
    ),
    "a follower keeps its conflicting log": SnapshotMistake(
        "full", "stays at.*discards its whole log", BUGS["hashicorp-697"].edits
    ),
    "the leader's snapshot is not stored": SnapshotMistake(
        "full",
        "out of range|has no entry",
        {"self.load_snapshot()\n            self.save_snapshot()": "self.load_snapshot()"},
    ),
    "a snapshot is confirmed before its sync": SnapshotMistake(
        "full",
        "has no entry|only after sync_ok",
        {
            "self.save_snapshot()\n        self.accept(peer, self.commit)": "self.save_snapshot()\n"
            '        self.send(peer, {"type": "accepted", "index": self.commit})'
        },
    ),
}
