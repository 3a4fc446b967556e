"""Bugs from the public trackers of Raft libraries, as edits of the course's full Raft.

    python -m tests.planted.hunt [NAME...]

To add one, add it to `BUGS`, and give it a row in docs/reference/real-raft-bugs.md.
"""

from __future__ import annotations

from typing import NamedTuple


class Bug(NamedTuple):
    """`edits` maps old texts to new ones. `escapes` says why the simulator misses the bug, if it does."""

    report: str
    edits: dict[str, str]
    escapes: str = ""


BUGS = {
    # A pre-vote was answered in the voter's own term, and messages of older terms were ignored. So a node
    # that had missed an election could neither grant a pre-vote nor learn the newer term.
    "etcd-8243": Bug(
        "https://github.com/etcd-io/etcd/issues/8243",
        {
            'if is_from_leader or kind == "pre_vote":': "if is_from_leader:",
            'term = body["term"] if is_granted else self.term': "term = self.term",
            ' and body["term"] == self.term + 1:': ":",
        },
    ),
    # The snapshot was stored before the commit index, and recovery refused a snapshot that was ahead of it
    # (pull request 5690). The window is narrower here, because no sync separates the two writes.
    "etcd-5664": Bug(
        "https://github.com/etcd-io/etcd/issues/5664",
        {"self.commit = max(self.commit, self.applied)": "pass"},
    ),
    # A new leader used its commit index for reads before it had committed an entry of its own term.
    "etcd-7331": Bug(
        "https://github.com/etcd-io/etcd/issues/7331",
        {"if not self.has_own_commit():  # an earlier leader may": "if False:  # it may"},
    ),
    # A node cleared its vote when it began a pre-vote, although its term stayed the same.
    "canonical-196": Bug(
        "https://github.com/canonical/raft/issues/196",
        {
            'self.become("pre-candidate")': 'self.become("pre-candidate")\n'
            "            self.save_vote(self.term, None)"
        },
    ),
    # A follower whose log reached beyond a snapshot kept its conflicting entries, and rejected every append.
    "hashicorp-697": Bug(
        "https://github.com/hashicorp/raft/issues/697",
        {
            "self.log = Log(index, term, [])": "if self.log.last > index:\n"
            "                self.log.compact(min(index, self.log.last - TRAILING))\n"
            "            else:\n"
            "                self.log = Log(index, term, [])"
        },
    ),
    # A voter whose whole log was compacted took 0 as its last term, so an outdated candidate got its vote.
    "nuraft-668": Bug(
        "https://github.com/eBay/NuRaft/pull/668",
        {
            "ours = self.log.term(self.log.last), self.log.last": (
                "ours = self.log.term(self.log.last) if self.log.entries else 0, self.log.last"
            )
        },
        escapes="an outdated candidate must ask between a snapshot's installation and the next append",
    ),
    # A campaigning node that stepped down for a leader of its own term cleared its vote.
    "ccf-8094": Bug(
        "https://github.com/microsoft/CCF/pull/8094",
        {
            'self.become("follower", peer)': 'if self.role != "follower":\n'
            "                self.save_vote(term, None)\n"
            '            self.become("follower", peer)'
        },
    ),
    # An append from index 1 was not checked, so a compacted log got those entries again (the first item).
    "redislabs-49": Bug(
        "https://github.com/RedisLabs/raft/issues/49",
        {
            "if prev < self.commit:": "if prev == 0 < self.log.base:\n"
            '            for entry in body["entries"]:\n'
            "                self.save_entry(self.log.last + 1, entry)\n"
            '            self.commit_until(min(body["commit"], self.log.last))\n'
            '            self.accept(peer, len(body["entries"]))\n'
            "        elif prev < self.commit:"
        },
    ),
    # The round that confirms a read carried the leader's commit index, even to a follower with another log.
    "scylladb-10578": Bug(
        "https://github.com/scylladb/scylladb/issues/10578",
        {
            "def send_heartbeats(self)": "def send_heartbeats(self, is_read: bool = False)",
            "self.send_heartbeats()\n        reply =": "self.send_heartbeats(True)\n        reply =",
            "commit = min(self.commit, self": "commit = self.commit if is_read else min(self.commit, self",
            'self.commit_until(body["commit"])': 'self.commit_until(min(body["commit"], self.log.last))',
        },
    ),
    # A follower confirmed an append without new entries at once, although the earlier ones were not durable.
    "yugabyte-32875": Bug(
        "https://github.com/yugabyte/yugabyte-db/issues/32875",
        {
            'prev = body["prev_index"]': 'prev, needed = body["prev_index"], self.disk.needed',
            "self.accept(peer, matched)": "send = self.send if self.disk.needed == needed else self.reply\n"
            '            send(peer, {"type": "accepted", "index": matched})',
        },
    ),
}
