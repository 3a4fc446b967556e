"""The audit names the rule that a short exchange of messages breaks, and none if the exchange is right."""

import json

import pytest

from cluster.external.maelstrom.journal import Incident, Sent, Step
from cluster.external.maelstrom.rules import Rule
from cluster.external.maelstrom.wire import guest_numbers
from cluster.testing.check.audit.findings import NO_RULE, conclusion, first_cause
from cluster.testing.check.audit.inquiry import Inquiry
from wal.common.quantities import MS


class Talk:
    """Three nodes whose messages arrive at once. n0 leads term 1, and n1 has confirmed its two entries."""

    def __init__(self, shift=0, nodes=3, *, begins=True):
        self.shift = shift
        """With -1, every index in its messages is one lower, as if logs began at index 0."""
        self.numbers, self.now = guest_numbers(nodes), 0
        self.asked = list(self.numbers)
        """The nodes that a candidate asks. Only the request to one of them arrives."""
        self.journal = [Incident(0, "start", (node,)) for node in self.numbers.values()]
        if begins:
            self.vote("n0", "n1", 1)
            self.append("n0", "n1", 1, (0, 0), [1, 1])

    def send(self, src, dest, kind, *, arrives=True, **fields):
        self.now += 10 * MS
        body, sender = json.dumps({"type": kind, **fields}).encode(), self.numbers.get(src, 0)
        sent = Sent(0, self.now, sender, src, dest, kind, body)
        if sender:
            self.journal.append(Step(self.now, sender, 0, None, b"", sent=[sent]))
        if arrives and dest in self.numbers:
            self.journal.append(Step(self.now, self.numbers[dest], 0, sent, b""))

    def campaign(self, candidate, voter, term, last=(0, 0), **fields):
        fields |= {"term": term, "lastLogIndex": last[0] + self.shift, "lastLogTerm": last[1]}
        for name in (x for x in self.asked if x != candidate):
            self.send(candidate, name, "requestVote", arrives=name == voter, **fields)

    def vote(self, candidate, voter, term, last=(0, 0), *, ok=True, answer_term=None):
        self.campaign(candidate, voter, term, last)
        self.send(voter, candidate, "requestVoteRes", term=answer_term or term, voteGranted=ok)

    def offer(self, leader, follower, term, prev, terms=(), *, commit=0, **fields):
        fields |= self.position(prev, commit) | {"entries": [{"term": each} for each in terms]}
        self.send(leader, follower, "appendEntries", term=term, **fields)

    def append(
        self, leader, follower, term, prev, terms=(), *, commit=0, ok=True, answer_term=None
    ):
        self.offer(leader, follower, term, prev, terms, commit=commit)
        self.send(follower, leader, "appendEntriesRes", term=answer_term or term, success=ok)

    def position(self, prev, commit):
        index, commit = prev[0] + self.shift, commit + self.shift
        return {"prevLogIndex": index, "prevLogTerm": prev[1], "leaderCommit": commit}

    def restart(self, name):
        self.journal.append(Incident(self.now, "start", (self.numbers[name],)))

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
        self.journal.append(Incident(self.now, "power", (self.numbers["n1"],)))
        self.restart("n1")

    @property
    def audit(self):
        return Inquiry(len(self.numbers), "lin-kv", self.journal, self.now).audit

    @property
    def rules(self):
        """Those of all offences, proven or not."""
        return [one.rules for one in self.audit.found.offences]

    @property
    def proven(self):
        return [one.rules for one in self.audit.found.offences if one.is_proven]


BREACHES = {
    Rule.ONE_VOTE: lambda x: (x.vote("n2", "n0", 1, (2, 1)),),
    Rule.VOTE_STORED: lambda x: (x.restart("n1"), x.vote("n2", "n1", 1, (2, 1))),
    Rule.VOTE_LOG: lambda x: (x.vote("n2", "n1", 2, (1, 1)),),
    Rule.ELECTED: lambda x: (x.vote("n2", "n1", 2, ok=False), x.append("n2", "n1", 2, (0, 0))),
    Rule.NEWER_TERM: lambda x: (x.append("n0", "n1", 2, (2, 1)),),
    Rule.OLDER_TERM: lambda x: (x.succeed(), x.append("n0", "n1", 1, (2, 1), answer_term=2)),
    Rule.TERM_RISES: lambda x: (
        x.append("n0", "n1", 1, (2, 1), ok=False, answer_term=3),
        x.append("n0", "n1", 1, (2, 1)),
    ),
    Rule.TERM_STORED: lambda x: (
        x.vote("n2", "n1", 3, (2, 1)),
        x.restart("n1"),
        x.append("n0", "n1", 1, (2, 1)),
    ),
    Rule.PREVIOUS: lambda x: (x.vote("n2", "n0", 3, (2, 2)), x.append("n2", "n1", 3, (2, 2), [3])),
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
    Rule.READ: lambda x: (
        x.succeed(),
        x.append("n1", "n2", 2, (2, 1), [2]),
        x.append("n1", "n2", 2, (3, 2), commit=3),
        x.ask("n0", "read"),
    ),
}


ORIGINS = pytest.mark.parametrize("shift", [0, -1], ids=["from 1", "from 0"])


@ORIGINS
@pytest.mark.parametrize("rule", BREACHES, ids=lambda rule: rule.name)
def test_the_first_offence_names_the_broken_rule(rule, shift):
    talk = Talk(shift)
    assert talk.rules == []
    BREACHES[rule](talk)
    assert talk.rules[0] == talk.proven[0] == (rule,)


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


@pytest.mark.parametrize("candidate", ["n0", "n1"], ids=["loser", "winner"])
def test_a_vote_whose_reply_a_crash_prevented_may_be_repeated_with_a_longer_log(candidate):
    talk = Talk(nodes=5, begins=False)
    talk.campaign(candidate, "n2", 1)
    talk.restart("n2")
    talk.vote("n1", "n3", 1)
    talk.vote("n1", "n4", 1)
    talk.append("n1", "n2", 1, (0, 0), [1])
    talk.vote(candidate, "n2", 1)
    assert talk.rules == []


def test_a_second_request_does_not_excuse_a_vote_for_an_older_log_in_a_term_without_a_leader():
    talk = Talk()
    talk.campaign("n2", "n1", 2, (1, 1))
    talk.vote("n2", "n1", 2, (1, 1))
    assert talk.proven == [(Rule.VOTE_LOG,)]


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
    talk = Talk(begins=False)
    for index in (1, 2):
        log = {"index": index, "entries": [{"term": 1}], "commit": index - 1}
        talk.send("n0", "n1", "replicate", term=1, **log)
    assert (talk.rules, talk.audit.found.deeds) == ([], [])


def with_learners(talk):
    """n0 leads five nodes with the vote and the copy of n1."""
    talk.vote("n0", "n1", 1)
    talk.append("n0", "n1", 1, (0, 0), [1])
    talk.append("n0", "n1", 1, (1, 1), commit=1)
    talk.ask("n0", "read")


def unread_replies(x):
    x.offer("n0", "n2", 1, (0, 0), [1, 1, 1])
    x.send("n2", "n0", "next_node_idx", next_node_idx=4, success=True)
    x.offer("n0", "n2", 1, (3, 1), commit=3)


def unread_vote(x):
    x.campaign("n1", "n2", 2, (2, 1))
    x.send("n2", "n1", "batch", messages=[{"type": "requestVoteRes", "term": 2}])
    x.offer("n1", "n2", 2, (2, 1))


def unread_append(x):
    x.succeed()
    x.send("n1", "n0", "packed", data="AAEC")
    x.vote("n0", "n2", 3, (1, 1), ok=False)


def hidden_pre_vote(x):
    for candidate in ("n0", "n1"):
        x.campaign(candidate, "n2", 2, (2, 1), dryRun=True)
        x.send("n2", candidate, "requestVoteRes", term=2, voteGranted=True)


def late_pre_vote_reply(x):
    x.campaign("n1", "n2", 2, (2, 1), preVote=True)
    x.send("n2", "n1", "requestVoteRes", term=2, voteGranted=True)
    x.vote("n0", "n2", 2, (2, 1))
    x.campaign("n1", "n2", 2, (2, 1))
    x.send("n2", "n1", "requestVoteRes", term=2, voteGranted=True, preVote=True)


def answer_in_a_text(x):
    x.campaign("n2", "n1", 1, (2, 1))
    x.send("n1", "n2", "voteAnswer", term=1, result="denied")


def stickiness(x):
    for term in (2, 3):
        x.vote("n2", "n1", term, (2, 1), ok=False, answer_term=1)


def reply_before_the_new_term(x):
    x.vote("n1", "n2", 2, (2, 1))
    x.append("n1", "n0", 2, (2, 1), [2], answer_term=1)
    x.append("n1", "n0", 2, (3, 2), commit=3)


def echoed_term(x):
    x.succeed()
    x.append("n1", "n2", 2, (0, 0), [1, 1, 2])
    x.restart("n2")
    x.append("n0", "n2", 1, (2, 1), ok=False)


def news_for_an_old_leader(x):
    x.succeed()
    x.offer("n0", "n2", 1, (2, 1), [1])
    x.send("n2", "n0", "MsgAppResp", term=2, index=0, reject=False)


def late_thread(x):
    x.vote("n0", "n1", 2, (2, 1))
    x.offer("n0", "n1", 2, (2, 1), [2])
    x.offer("n0", "n2", 1, (2, 1))


def one_reply_for_a_pipeline(x):
    x.offer("n0", "n1", 1, (2, 1), [1])
    x.append("n0", "n1", 1, (3, 1), [1])
    x.offer("n0", "n1", 1, (4, 1), commit=4)


def reply_with_the_next_index(x):
    x.offer("n0", "n1", 1, (2, 1), [1], msg_id=1)
    x.offer("n0", "n1", 1, (2, 1), msg_id=2)
    x.send("n1", "n0", "appendEntriesRes", term=1, success=True, nextIndex=4, in_reply_to=2)
    x.offer("n0", "n1", 1, (3, 1), commit=3)


def heartbeat_that_compares_nothing(x):
    x.vote("n2", "n0", 3, (2, 2))
    x.append("n2", "n1", 3, (2, 2))


def old_entry_on_every_node(x):
    x.offer("n0", "n2", 1, (0, 0), [1, 1, 1])
    x.vote("n0", "n1", 2, (3, 1))
    for name in ("n1", "n2"):
        x.append("n0", name, 2, (2, 1), [1])
    x.offer("n0", "n1", 2, (3, 1), commit=3)


def removal_of_what_the_leader_lacks(x):
    x.offer("n0", "n2", 1, (2, 1), [1], arrives=False)
    x.succeed()
    x.offer("n1", "n0", 2, (2, 1))
    x.vote("n0", "n2", 3, (2, 1))


def commit_before_the_own_sync(x):
    for name in ("n1", "n2"):
        x.append("n0", name, 1, (0, 0), [1, 1, 1])
    x.offer("n0", "n1", 1, (3, 1), commit=3)
    x.restart("n0")
    x.vote("n0", "n1", 2, ok=False)


def commit_index_from_0_again(x):
    x.append("n0", "n1", 1, (2, 1), commit=2)
    x.restart("n1")
    x.succeed()
    x.offer("n1", "n2", 2, (2, 1), commit=0)


def proposal_in_one_struct(x):
    x.send("n1", "n0", "MsgProp", term=0, index=0, logTerm=0, commit=0, entries=[{"term": 0}])


def snapshot(x):
    x.succeed()
    x.send("n1", "n0", "installSnapshot", term=2, lastIndex=1, lastTerm=1)
    x.vote("n0", "n2", 3, (1, 1), ok=False)


def removed_member(x):
    x.send("c1", "n0", "remove_member", node="n1", msg_id=1)
    x.offer("n0", "n1", 1, (2, 1), [1], commit=3)


def forwarded_write(x):
    x.send("c1", "n0", "write", key=1, value=2, msg_id=1)
    x.send("n0", "n1", "submit", key=1, value=2)
    x.send("n0", "c1", "write_ok", in_reply_to=1)


def lease_until_the_next_commit(x):
    x.succeed()
    x.append("n1", "n2", 2, (0, 0), [1, 1, 2])
    x.ask("n0", "read")


def term_of_the_time_of_sending(x):
    x.offer("n0", "n1", 1, (2, 1), [1])
    x.campaign("n2", "n1", 2)
    x.send("n1", "n0", "appendEntriesRes", term=2, success=True)


def reply_to_a_snapshot(x):
    x.send("n0", "n2", "installSnapshot", term=1, lastIndex=1, lastTerm=1)
    x.offer("n0", "n2", 1, (2, 1), [1])
    x.send("n2", "n0", "installSnapshotRes", term=1)
    x.vote("n2", "n1", 2, (1, 1), ok=False)


def reply_with_the_durable_index(x):
    x.offer("n0", "n1", 1, (2, 1), [1])
    x.send("n1", "n0", "appendEntriesRes", term=1, success=True, index=3, lastSynced=2)
    x.restart("n1")
    x.succeed()


def read_of_the_only_voter(x):
    x.succeed()
    x.append("n1", "n0", 2, (2, 1), [2])
    x.append("n1", "n0", 2, (3, 2), commit=3)
    for voters in (["n0", "n1", "n2"], ["n0"]):
        x.send("n0", "raftdeck", "status", voters=voters)
    x.ask("n0", "read")


RIGHT = [
    term_of_the_time_of_sending, reply_to_a_snapshot, reply_with_the_durable_index, read_of_the_only_voter,
    unread_replies, unread_vote, unread_append, hidden_pre_vote, late_pre_vote_reply, answer_in_a_text, stickiness,
    reply_before_the_new_term, echoed_term, news_for_an_old_leader, late_thread, one_reply_for_a_pipeline,
    reply_with_the_next_index, heartbeat_that_compares_nothing, old_entry_on_every_node,
    removal_of_what_the_leader_lacks, commit_before_the_own_sync, commit_index_from_0_again, proposal_in_one_struct,
    snapshot, removed_member, forwarded_write, lease_until_the_next_commit,
]  # fmt: skip


@pytest.mark.parametrize("steps", RIGHT)
def test_what_a_right_raft_may_do_is_not_even_suspected(steps):
    steps(talk := Talk())
    assert talk.rules == []


def test_the_last_entry_before_an_append_is_not_taken_for_what_a_reply_confirms():
    talk = Talk(begins=False)
    talk.vote("n0", "n1", 1)
    for last in range(3):
        talk.offer("n0", "n1", 1, (last, min(last, 1)), [1], commit=last)
        talk.send("n1", "n0", "appendEntriesRes", term=1, success=True, lastLog=last)
    assert talk.rules == []


def test_learners_do_not_count_if_a_status_names_the_voters_or_nobody_asks_them():
    told, unasked = Talk(nodes=5, begins=False), Talk(nodes=5, begins=False)
    unasked.asked = ["n0", "n1", "n2"]
    told.send("n0", "raftdeck", "status", voters=unasked.asked)
    for talk in (told, unasked):
        with_learners(talk)
        assert talk.rules == []
        talk.offer("n0", "n3", 1, (1, 1), [1])
        talk.send("n3", "n0", "appendEntriesRes", term=1, success=True)
        talk.vote("n2", "n1", 2, ok=False)
        talk.offer("n0", "n3", 1, (2, 1), commit=2)
        assert talk.proven == [(Rule.COMMITTED,)]


def test_a_missing_majority_is_unproven_while_the_silent_nodes_may_be_learners():
    with_learners(talk := Talk(nodes=5, begins=False))
    assert (talk.rules, talk.proven) == ([(Rule.ELECTED,), (Rule.COMMITTED,)], [])
    for name in ("n2", "n3"):
        talk.campaign(name, "n4", 2)
    assert talk.proven == talk.rules


def test_a_refusal_alone_proves_no_lost_entry():
    talk = Talk()
    talk.restart("n1")
    talk.append("n0", "n1", 1, (2, 1), ok=False)
    assert (talk.rules, talk.proven) == ([(Rule.LOG_STORED,)], [])
    talk.vote("n1", "n2", 2)
    assert first_cause(talk.audit.found.offences).is_proven


def test_a_follower_that_stays_in_its_term_is_accused_at_its_second_reply():
    talk = Talk()
    talk.succeed()
    for proven in ([], [(Rule.NEWER_TERM,)]):
        talk.append("n1", "n0", 2, (2, 1), answer_term=1)
        assert talk.proven == proven


def test_the_votes_that_a_leader_lists_as_voters_are_not_the_members():
    talk = Talk(begins=False)
    talk.vote("n0", "n1", 1)
    talk.send("n0", "raftdeck", "status", role="leader", term=1, voters=["n0", "n1"])
    talk.append("n0", "n2", 1, (0, 0), [1])
    talk.append("n0", "n2", 1, (1, 1), commit=1)
    assert talk.rules == []
