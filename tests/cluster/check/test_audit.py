"""The audit names the rule that a short exchange of messages breaks, and none if the exchange is right."""

import json

import pytest

from cluster.check.audit.audit import Audit
from cluster.check.audit.letters import Reader
from cluster.check.audit.rules import NO_RULE, conclusion
from node.guest.rules import Rule
from wal.common.quantities import MS

NAMES = ("n0", "n1", "n2")


class Talk:
    """Three nodes whose messages arrive at once. n0 leads term 1, and n1 has confirmed its two entries."""

    def __init__(self, shift=0):
        self.shift = shift
        """With -1, every index in its messages is one lower, as if logs began at index 0."""
        self.audit, self.reader, self.now = Audit(NAMES), Reader(NAMES), 0
        self.vote("n0", "n1", 1)
        self.append("n0", "n1", 1, (0, 0), [1, 1])

    def send(self, src, dest, kind, **fields):
        self.now += 10 * MS
        body = json.dumps({"type": kind, **fields}).encode()
        letter = self.reader.read(self.now, (src, dest), kind, body)
        if src in NAMES:
            self.audit.sent(letter)
        if dest in NAMES:
            self.audit.received(letter, self.now)

    def vote(self, candidate, voter, term, last=(0, 0), *, ok=True, answer_term=None):
        log = {"lastLogIndex": last[0] + self.shift, "lastLogTerm": last[1]}
        self.send(candidate, voter, "requestVote", term=term, **log)
        self.send(voter, candidate, "requestVoteRes", term=answer_term or term, voteGranted=ok)

    def append(
        self, leader, follower, term, prev, terms=(), *, commit=0, ok=True, answer_term=None
    ):
        log = self.position(prev, commit)
        entries = [{"term": each} for each in terms]
        self.send(leader, follower, "appendEntries", term=term, entries=entries, **log)
        self.send(follower, leader, "appendEntriesRes", term=answer_term or term, success=ok)

    def position(self, prev, commit):
        index, commit = prev[0] + self.shift, commit + self.shift
        return {"prevLogIndex": index, "prevLogTerm": prev[1], "leaderCommit": commit}

    def restart(self, name):
        self.audit.restarted(name, self.now)

    def succeed(self):
        """n1 wins term 2 with the vote of n2."""
        self.vote("n1", "n2", 2, (2, 1))

    def ask(self, node, kind):
        self.send("c1", node, kind, key=1, msg_id=1)
        self.send(node, "c1", f"{kind}_ok", in_reply_to=1)

    def lose_power(self):
        """n1 confirms a third entry while its sync is under way."""
        log = self.position((2, 1), 0)
        self.send("n0", "n1", "appendEntries", term=1, entries=[{"term": 1}], **log)
        self.send("n1", "wal", "append", entries=[{"index": 3}])
        self.send("n1", "wal", "sync")
        self.send("n1", "n0", "appendEntriesRes", term=1, success=True)
        self.audit.power_failed("n1")
        self.restart("n1")

    @property
    def rules(self):
        return [one.rules for one in self.audit.found.offences]


BREACHES = {
    Rule.ONE_VOTE: lambda x: (x.vote("n2", "n0", 1, (2, 1)),),
    Rule.VOTE_STORED: lambda x: (x.restart("n1"), x.vote("n2", "n1", 1, (2, 1))),
    Rule.VOTE_LOG: lambda x: (x.vote("n2", "n1", 2, (1, 1)),),
    Rule.ELECTED: lambda x: (x.vote("n2", "n1", 2, ok=False), x.append("n2", "n1", 2, (0, 0))),
    Rule.NEWER_TERM: lambda x: (x.append("n0", "n1", 2, (2, 1)),),
    Rule.OLDER_TERM: lambda x: (x.append("n0", "n1", 1, (2, 1), answer_term=2),),
    Rule.TERM_RISES: lambda x: (
        x.append("n0", "n1", 1, (2, 1), ok=False, answer_term=3),
        x.append("n0", "n1", 1, (2, 1)),
    ),
    Rule.TERM_STORED: lambda x: (
        x.vote("n2", "n1", 3, (2, 1)),
        x.restart("n1"),
        x.append("n0", "n1", 1, (2, 1)),
    ),
    Rule.PREVIOUS: lambda x: (x.vote("n2", "n0", 3, (2, 2)), x.append("n2", "n1", 3, (2, 2))),
    Rule.KEEPS: lambda x: (x.append("n0", "n1", 1, (0, 0), [1]), x.vote("n1", "n2", 2, (1, 1))),
    Rule.LOG_STORED: lambda x: (x.restart("n1"), x.vote("n1", "n2", 2)),
    Rule.SYNCED: lambda x: (x.lose_power(), x.succeed()),
    Rule.COMMITTED: lambda x: (x.append("n0", "n2", 1, (2, 1), [1], commit=3, ok=False),),
    Rule.OWN_TERM: lambda x: (
        x.append("n0", "n2", 1, (2, 1), [1], ok=False),
        x.vote("n0", "n1", 2, (3, 1)),
        x.append("n0", "n1", 2, (2, 1), [1]),
        x.append("n0", "n1", 2, (3, 1), commit=3),
    ),
    Rule.ANSWER: lambda x: (x.ask("n0", "write"),),
    Rule.READ: lambda x: (x.succeed(), x.append("n1", "n2", 2, (2, 1), [2]), x.ask("n0", "read")),
}


ORIGINS = pytest.mark.parametrize("shift", [0, -1], ids=["from 1", "from 0"])


@ORIGINS
@pytest.mark.parametrize("rule", BREACHES, ids=lambda rule: rule.name)
def test_the_first_offence_names_the_broken_rule(rule, shift):
    talk = Talk(shift)
    assert talk.rules == []
    BREACHES[rule](talk)
    assert talk.rules[0] == (rule,)


@ORIGINS
def test_a_late_copy_a_lease_a_restart_and_a_new_leader_break_no_rule(shift):
    talk = Talk(shift)
    talk.append("n0", "n1", 1, (0, 0), [1])
    talk.ask("n0", "read")
    talk.restart("n1")
    talk.succeed()
    talk.append("n1", "n2", 2, (0, 0), [1, 1, 2], commit=2)
    talk.append("n1", "n2", 2, (3, 2), commit=3)
    assert talk.rules == []


def test_a_vote_for_an_older_log_after_a_restart_fits_two_rules():
    talk = Talk()
    talk.restart("n1")
    talk.vote("n2", "n1", 2)
    assert talk.rules == [(Rule.VOTE_LOG, Rule.LOG_STORED)]
    assert conclusion(talk.rules[0]).startswith(NO_RULE)


def test_a_log_from_index_0_whose_commit_is_a_count_breaks_no_rule():
    class Counting(Talk):
        def position(self, prev, commit):
            return super().position(prev, commit + 1)

    talk = Counting(-1)
    talk.append("n0", "n1", 1, (2, 1), commit=2)
    assert talk.rules == []


def test_a_retry_that_is_answered_at_once_breaks_no_rule():
    talk = Talk()
    for client in ("c1", "c2"):
        talk.send(client, "n0", "write", key=1, value=2, session=1, seq=1, msg_id=1)
        if client == "c1":
            talk.append("n0", "n1", 1, (2, 1), [1])
        talk.send("n0", client, "write_ok", in_reply_to=1)
    assert talk.rules == []


def test_a_log_that_a_late_heartbeat_has_cut_names_the_rule_of_removal():
    talk = Talk()
    talk.append("n0", "n1", 1, (1, 1))
    talk.vote("n1", "n2", 2, (1, 1))
    assert talk.rules == [(Rule.KEEPS,)]


def test_huge_indexes_take_no_time():
    talk, far = Talk(), 1 << 60
    talk.append("n0", "n1", 1, (far, 1), [1])
    talk.vote("n2", "n0", 2, (far + 1, 1))
    talk.append("n2", "n1", 2, (2, 1), commit=far)
    assert talk.audit.members["n1"].last == far + 1


def test_a_fixed_primary_breaks_no_rule_of_raft():
    talk = Talk()
    talk.audit, talk.reader = Audit(NAMES), Reader(NAMES)
    for index in (1, 2):
        log = {"index": index, "entries": [{"term": 1}], "commit": index - 1}
        talk.send("n0", "n1", "replicate", term=1, **log)
    assert (talk.rules, talk.audit.found.deeds) == ([], [])
