"""Bugs from the public trackers of Raft libraries, as edits of the course's full Raft.

    python -m tests.planted.hunt [NAME...]

To add one, add it to `BUGS`, show in `real_raft_schedules` that it can happen, and give it a row in
docs/reference/real-raft-bugs.md.

What exposes each bug:

    etcd-8243        A bare majority without a leader includes a node that has missed an election.
    etcd-5664        A follower crashes between the two writes.
    etcd-7331        A client reads the previous leader's last write during that time.
    canonical-196    The voters lose their leader, and their statuses show that the votes are gone.
    hashicorp-697    A deposed leader's log reaches beyond the snapshot, and no newer snapshot follows.
    nuraft-668       An outdated candidate asks a node that has taken a snapshot of its whole log, and has no entry since.
    ccf-8094         Voters begin a pre-vote, and then hear from their leader again.
    redislabs-49     Such an append arrives after the follower's first snapshot.
    scylladb-10578   A client reads while a follower has conflicting entries.
    yugabyte-32875   Such an append arrives during a sync, and the follower loses the entries in a crash.
    tikv-10476       That node leads, and sends a snapshot to an empty node before it applies an entry.
    hashicorp-248    A follower begins a snapshot just before the leader's arrives, and then restarts.
    camunda-57393    A leader that is cut off gets a change.
    canonical-250    A node takes a snapshot while it has such a change, which the next leader replaces.
    openraft-1808    A deposed leader with such a change needs a snapshot.
    async-raft-133   It learns of a change only from a snapshot.
    raft-rs-57       A bare majority needs a node that has missed its own promotion.
    copycat-23       Two leaders in a row make different changes to four voters, and each change then gets a majority.
"""

from typing import NamedTuple


class Bug(NamedTuple):
    """`edits` maps old texts to new ones. `escapes` says why a campaign may miss the bug."""

    report: str
    edits: dict[str, str]
    escapes: str = ""

    @property
    def design(self) -> dict[str, str]:
        """The edits that make a right Raft of the library's design, on which the bug builds."""
        designs = (AS_IN_TIKV, IN_THE_BACKGROUND)
        return next((x for x in designs if x.items() <= self.edits.items()), {})


AS_IN_TIKV = {
    "self.applied = self.round = 0": "self.applied = self.applied_term = self.round = 0",
    "if self.base < index <= self.last else -1": "if self.base < index <= self.last else 0",
    "entry = self.log.entry(self.applied)": "entry = self.log.entry(self.applied)\n"
    '            self.applied_term = entry["term"]',
    '"term": self.log.term(index), "values"': '"term": self.applied_term, "values"',
    "if prev < self.log.base:": "if prev < self.log.base:\n            self.take_snapshot()",
    "self.load_snapshot()\n        # A crash": "self.load_snapshot()\n"
    '        self.applied_term = self.snapshot["term"]\n        # A crash',
    "self.load_snapshot()\n            self.save_snapshot()": "self.load_snapshot()\n"
    '            self.applied_term = self.snapshot["term"]  # installed\n'
    "            self.save_snapshot()",
}
"""A right Raft whose leader takes a snapshot when a follower needs one, and whose missing entries have the term 0."""

IN_THE_BACKGROUND = {
    "self.applied = self.round = 0": "self.applied = self.round = self.written_at = 0\n"
    "        self.writing = None",
    "index, voters = self.applied,": "current = self.snapshot\n        index, voters = self.applied,",
    "self.log.compact(index - TRAILING)\n        self.save_snapshot()": """\
self.writing, self.snapshot, self.written_at = self.snapshot, current, self.now + 200

    def finish_snapshot(self):
        taken, self.writing = self.writing, None
        if taken["index"] > self.snapshot["index"]:
            self.snapshot = taken
            self.log.compact(taken["index"] - TRAILING)
            self.save_snapshot()""",
    "if self.applied >= self.snapshot[": """\
if self.writing and self.now >= self.written_at:
            self.finish_snapshot()
        if not self.writing and self.applied >= self.snapshot[""",
    'range(index, self.snapshot["index"], -1)': 'range(index, max(self.snapshot["index"], self.log.base), -1)',
}
"""A right Raft that goes on while it writes a snapshot, which takes 200 ms."""

_CHANGED_AT = """\
    def changed_at(self, index):
        changes = [at for at in range(self.snapshot["index"] + 1, index + 1) if "voters" in self.log.entry(at)]
        return max(changes, default=self.snapshot["changed"])

"""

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
            "TRAILING = 2": "TRAILING = 0",  # otherwise no voter that matters has an empty log
            "ours = self.log.term(self.log.last), self.log.last": (
                "ours = self.log.term(self.log.last) if self.log.entries else 0, self.log.last"
            ),
        },
        escapes="the writes must end with a snapshot just before an outdated candidate asks",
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
    # Installing a snapshot did not set the term of the applied entry, so the node's next snapshot had a wrong
    # term. A new member got the term 0, which matched its empty log, and committed entries that it lacked.
    "tikv-10476": Bug(
        "https://github.com/tikv/tikv/pull/10476",
        AS_IN_TIKV | {'self.applied_term = self.snapshot["term"]  # installed': "pass"},
    ),
    # A snapshot that was written in the background replaced a newer one that the leader had sent meanwhile.
    "hashicorp-248": Bug(
        "https://github.com/hashicorp/raft/issues/248",
        IN_THE_BACKGROUND | {'if taken["index"] > self.snapshot["index"]:': "if True:"},
    ),
    # The voters of a change stayed in use when its entry was removed from the log.
    "camunda-57393": Bug(
        "https://github.com/camunda/camunda/issues/57393",
        {
            "self.voters = self.voters_at(self.log.last)\n        self.disk": (
                'self.voters = entry.get("voters", self.voters)\n        self.disk'
            )
        },
    ),
    # A snapshot got the newest voters, even if their change was not committed.
    "canonical-250": Bug(
        "https://github.com/canonical/raft/issues/250",
        {"self.applied, self.voters_at(self.applied)": "self.applied, self.voters"},
        escapes="a snapshot must fall between the append of a change and its replacement",
    ),
    # An installed snapshot did not replace the voters of a change with a higher index than its own change.
    "openraft-1808": Bug(
        "https://github.com/databendlabs/openraft/issues/1808",
        {
            'self.snapshot["voters"] = names': 'self.snapshot |= {"voters": names, "changed": 0}',
            "    def is_removed(": _CHANGED_AT + "    def is_removed(",
            "index, voters = self.applied,": "changed = self.changed_at(self.applied)\n"
            "        index, voters = self.applied,",
            'self.snapshot["voters"] = voters': 'self.snapshot |= {"voters": voters, "changed": changed}',
            'self.snapshot, self.commit = body["snapshot"], index': (
                "ours = {'voters': self.voters, 'changed': self.changed_at(self.log.last)}\n"
                "            is_newer = ours['changed'] > body['snapshot']['changed']\n"
                '            self.snapshot, self.commit = body["snapshot"] | (ours if is_newer else {}), index'
            ),
        },
        escapes="a deposed leader with a change must need a snapshot before the next change",
    ),
    # A follower stored the leader's snapshot with the voters of its own log.
    "async-raft-133": Bug(
        "https://github.com/async-raft/async-raft/issues/133",
        {
            'self.commit = body["snapshot"], index': 'self.commit = body["snapshot"] | '
            '{"voters": self.voters_at(min(index, self.log.last))}, index'
        },
    ),
    # A learner answered no request for a vote, although it may have been promoted without knowing it.
    "raft-rs-57": Bug(
        "https://github.com/tikv/raft-rs/issues/57",
        {
            '"vote") and self.has_leader():': '"vote") and (self.has_leader() or self.is_removed()):',
        },
    ),
    # A new leader accepted a change before it had committed an entry of its own term.
    "copycat-23": Bug(
        "https://github.com/atomix/copycat/issues/23",
        {"if not self.has_own_commit():  # an earlier leader's change": "if False:  # a change"},
        escapes="two leaders in a row must each reach just the right half of four voters",
    ),
}
