"""Votes, refusals and repairs as events, and as lines of `leader why` (`cluster.emulator.status.ballots`)."""

import pytest
from msgspec.structs import replace

from cluster.emulator.status.ballots import GROUPS_WATCHED, REFUSALS_MAX, EventFilter, ballots
from cluster.emulator.supervisor.events import EventLog, MessageEvents
from tests.cluster.emulator.status.votes import record, vote

OLD_LOG = "your log ends in term 2, mine in 3"


def refusal(at_s, voter="n3", candidate="n1", reason=OLD_LOG, group=0):
    values = {"reason": reason, "group": group, "term": 3, "granted": False}
    return record(at_s, "PreVoteReply", voter, candidate, **values)


def discard(at_s, entries=3, group=0):
    return record(at_s, "discard", "n1", group=group, first=18, entries=entries, term=3)


def told(records, groups=1):
    notices = filter(None, map(EventFilter(groups).take, records))
    return [f"{notice.text}: {notice.effect}" for notice in notices]


def test_refusals_and_repairs_are_events_and_granted_votes_are_not():
    ignored = record(2, "ignore", "n2", reason="I hear n3", candidate=1, term=9)
    assert told([refusal(1), ignored, vote(3, "n3", "n2", 4), discard(4), discard(5, 1)]) == [
        f"n3 refuses n1 a pre-vote: {OLD_LOG}",
        "n2 refuses n1 a vote in term 9: I hear n3",
        "n1 discards 3 entries of term 3: its log differs from the leader's at index 18",
        "n1 discards 1 entry of term 3: its log differs from the leader's at index 18",
    ]


def test_a_node_that_campaigns_for_an_hour_makes_one_event_per_reason():
    records = [refusal(n / 2, f"n{2 + n % 2}", reason=f"mine ends at {n}") for n in range(7200)]
    assert len(told(records)) == 1
    assert len(told([*records, *[refusal(3600, reason="I hear n2")] * 3])) == 2


@pytest.mark.parametrize(
    "reason", ["I still hear my leader n2", "your log ends at index 7, mine at 9"]
)
def test_the_refused_pre_votes_of_ordinary_elections_are_no_events(reason):
    campaign = [refusal(1, f"n{voter}", reason=reason) for voter in range(2, 12)]
    assert told([*campaign, *campaign, record(2, "elected", "n2", term=4)] * 3) == []
    assert told(campaign * 3) == [f"n2 refuses n1 a pre-vote: {reason}"]


@pytest.mark.parametrize("later", [[record(2, "elected", "n2", term=4), refusal(3)], [refusal(40)]])
def test_a_refusal_is_told_again_after_an_election_or_a_quiet_time(later):
    assert len(told([refusal(1), *later])) == 2


def test_the_events_say_when_they_stop_listing_refusals():
    found = told(refusal(1, f"n{a}", f"n{b}") for a in range(1, 16) for b in range(1, 16) if a != b)
    assert found[REFUSALS_MAX:] == ["more votes are refused: see raftdeck messages"]


def test_a_thousand_groups_make_few_events():
    found = told((x for g in range(1000) for x in (refusal(1, group=g), discard(2, 3, g))), 1000)
    assert len(found) == 1 + GROUPS_WATCHED + 1
    assert found[0].startswith("n3 refuses n1 a pre-vote in group 0")
    assert found[1].startswith("n1 discards 3 entries of term 3 in group 0")
    assert found[-1] == "n1 discards entries in groups above 15: see raftdeck messages"


def test_repairs_in_unwatched_groups_are_told_again_after_a_quiet_time():
    assert len(told((discard(at_s, group=GROUPS_WATCHED) for at_s in (1, 2, 40)), 1000)) == 2


def test_a_duplicated_answer_is_no_second_answer():
    copy = replace(refusal(1), duplicate=True)
    assert told([copy]) == []
    assert ballots([refusal(1), copy], 0, None) == [f"n3 refuses n1 a pre-vote: {OLD_LOG}"]


def test_a_repair_follows_an_election_that_the_supervisor_reads_in_the_same_turn():
    log = EventLog()
    events = MessageEvents(log, 1)
    events.take(refusal(1))
    events.take(discard(3))
    log.add("leader", "n2 elected leader", cause="system")
    events.step()
    events.step()
    found = [(event.kind, event.node) for event in log.since(0)]
    assert found == [("refused", 3), ("leader", None), ("repaired", 1)]


def test_a_repair_waits_for_the_status_that_shows_its_leader():
    log = EventLog()

    def look():
        yield
        log.add("leader", "n2 elected leader", cause="system")

    events = MessageEvents(log, 1, look)
    events.take(discard(3))
    events.step()
    events.step()
    assert [event.kind for event in log.since(0)] == ["leader", "repaired"]


STORY = [
    vote(1, "n3", "n1", 3), record(1.1, "elected", "n1", term=3), vote(1.2, "n2", "n1", 3),
    refusal(2, "n3", "n2", "long ago"),
    refusal(9.5), refusal(9.7), refusal(9.8, group=1), record(9.9, "timeout", "n2"),
    record(9.95, "PreVoteReply", "n3", "n2", term=4, granted=True),
    vote(10, "n3", "n2", 4), vote(10.01, "n4", "n2", 4, fate="dropped"),
    record(10.1, "elected", "n2", term=4), discard(15),
]  # fmt: skip
CAMPAIGNS = [
    f"n3 refuses n1 a pre-vote: {OLD_LOG} (the last of 2)",
    "n3 votes for n2 in term 4",
    "n4 votes for n2 in term 4 [dropped]",
]


def test_the_ballots_of_a_term_are_those_of_its_election_and_its_group():
    assert ballots(STORY, 0, 4) == [*CAMPAIGNS, "n1 discards 3 entries of term 3"]
    assert ballots(STORY, 0, 5) == ballots(STORY, 1, 4) == []


def test_the_ballots_of_a_term_leave_out_what_came_before_its_election():
    first, second = record(1, "elected", "n2", term=3), record(1.5, "elected", "n2", term=4)
    story = [refusal(0.9), first, discard(1.1), vote(1.4, "n3", "n2", 4, fate="held"), second]
    assert ballots(story, 0, 4) == ["n3 votes for n2 in term 4 [held]"]
    assert ballots(story, 0, 3)[0].startswith("n3 refuses n1"), "the frame is older than the record"


def test_without_a_leader_the_ballots_are_those_of_the_latest_campaigns():
    assert ballots(STORY[:-2], 0, None) == CAMPAIGNS
    assert ballots(STORY[:3], 0, None) == []


def test_a_slow_election_is_told_from_its_beginning():
    slow = [refusal(7), record(8, "timeout", "n2"), record(10, "elected", "n2", term=4)]
    assert ballots(slow, 0, 4) == [f"n3 refuses n1 a pre-vote: {OLD_LOG}"]


def test_a_repair_in_a_group_of_partitions_names_it_although_the_keys_have_one_group():
    assert told([discard(1, group=5)])[0].startswith("n1 discards 3 entries of term 3 in group 5")
