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
        {"if self.log.term(self.commit) != self.term:": "if False:"},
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
}
