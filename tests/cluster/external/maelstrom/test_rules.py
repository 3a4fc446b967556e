"""The rules for status messages find each breach, and demand no more than Raft does."""

import pytest

from cluster.common.names import NUMBERED
from cluster.external.maelstrom import rules
from cluster.external.maelstrom.rules import Claim, Rules


def says(node, term, role="follower", life=1, **fields):
    return Claim(node, life, 0, role, term, **fields)


def broken(*claims, nodes=3):
    checker = Rules(nodes, NUMBERED)
    for claim in claims:
        checker.take(claim)
    return list(checker.breaches)


COMMITTED = says(1, 3, commit=5, last=7)
SHORT_LEADER = says(2, 4, "leader", vote=2, last=4)
CANDIDATE = says(1, 3, "candidate", vote=1)
ALLOWED = {
    "a restart loses what was not synced": [COMMITTED, says(1, 2, life=2, commit=0, last=4)],
    "fields are left out": [COMMITTED, says(1, 3), says(2, 4, "leader", vote=2)],
    "entries after the commit are removed": [COMMITTED, says(1, 4, commit=5, last=5)],
    "a node wins an old term late": [COMMITTED, says(2, 2, "leader", vote=2, last=1)],
    "the leader's first status arrives late": [COMMITTED, says(2, 3, "leader", vote=2, last=1)],
    "a node stores nothing": [COMMITTED, says(1, 0, life=2, last=0), SHORT_LEADER],
    "a leader in Paxos fetches entries later": [COMMITTED, says(2, 4, "leader", last=4)],
    "a pre-vote fails": [CANDIDATE, says(1, 2)],
    "a follower notes its leader as its vote": [CANDIDATE, says(1, 3, vote=2)],
}


@pytest.mark.parametrize(
    ("claims", "rule"),
    [
        ([COMMITTED, says(1, 2)], rules.TERM_RISES),
        ([COMMITTED, says(1, 3), says(1, 4, commit=4)], rules.COMMIT_RISES),
        ([COMMITTED, says(1, 4, commit=5, last=4)], rules.ENTRIES_KEPT),
        ([COMMITTED, SHORT_LEADER], rules.LEADER_COMPLETE),
        ([SHORT_LEADER, COMMITTED], rules.LEADER_COMPLETE),
        ([COMMITTED, says(1, 3, life=2, last=7), SHORT_LEADER], rules.LEADER_COMPLETE),
        ([SHORT_LEADER, says(1, 4, "leader")], rules.ONE_LEADER),
        ([CANDIDATE, says(1, 3, "candidate", vote=2)], rules.ONE_VOTE),
    ],
)
def test_a_breach_is_found_with_its_rule(claims, rule):
    assert broken(*claims) == [rule]


@pytest.mark.parametrize("name", ALLOWED)
def test_what_a_correct_node_may_report_is_no_breach(name):
    assert broken(*ALLOWED[name]) == []


def test_a_single_node_may_report_a_commit_before_its_sync():
    assert broken(COMMITTED, says(1, 4, "leader", life=2, vote=1, last=4), nodes=1) == []


def test_the_rules_of_the_log_hold_only_for_lin_kv():
    fall = rules.Breach(rules.COMMIT_RISES, "", 0)
    assert (fall.applies_to("lin-kv"), fall.applies_to("kafka")) == (True, False)


def settled(node, index, voters, **fields):
    return says(
        node, 1, **{"commit": index, "last": index, "applied": index} | fields, voters=voters
    )


def test_two_nodes_with_the_same_applied_log_must_have_the_same_voters():
    assert broken(settled(1, 4, (1, 2)), settled(2, 4, (1, 2, 3))) == [rules.SAME_VOTERS]


@pytest.mark.parametrize(
    "other",
    [
        settled(2, 5, (1, 2, 3)),
        settled(2, 4, (1, 2, 3), last=5),
        settled(2, 4, (1, 2, 3), applied=3),
        settled(2, 4, (1, 2, 3), applied=None),
        settled(2, 4, ()),
    ],
)
def test_voters_may_differ_unless_the_same_whole_log_is_applied(other):
    assert broken(settled(1, 4, (1, 2)), other) == []


@pytest.mark.parametrize(
    ("forgetful", "old_voters", "found"),
    [((2, 3), None, [rules.VOTES_KEPT]), ((3, 4, 5), None, []), ((2, 3), (1, 4, 5), [])],
)
def test_forgotten_votes_count_among_the_voters(forgetful, old_voters, found):
    won = says(1, 1, "leader", vote=1, voters=(1, 2, 3), old_voters=old_voters)
    votes = [says(node, 1, vote=vote) for node in forgetful for vote in (1, 0)]
    assert broken(won, *votes, nodes=5) == found


def test_only_the_voters_of_the_newest_log_must_catch_up():
    leader, removed = says(1, 1, "leader", commit=9, voters=(1, 2)), settled(3, 2, (1, 2, 3))
    assert rules.lagging([removed, leader], 9, NUMBERED) is None
    assert "n2 stays at 2" in rules.lagging([leader, settled(2, 2, (1,))], 9, NUMBERED).text
