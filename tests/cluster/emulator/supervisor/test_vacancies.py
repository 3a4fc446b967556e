"""How long nobody led, as it can be known (`cluster.emulator.supervisor.observe.leaderless_time`)."""

from dataclasses import replace

import pytest

from cluster.emulator.supervisor.events import EventLog
from cluster.emulator.supervisor.observe.leaderless_time import (
    GROUPS_WATCHED,
    LeaderlessTime,
    Takeover,
)
from node.status.metrics import GroupSnapshot, NodeSnapshot


def leading(node, term, *, led_ms=None, commit=20, log=(), group=0):
    led_at_ns = -1 if led_ms is None else 10**9 - led_ms * 1_000_000
    state = GroupSnapshot(
        group, "leader", term, node, node, 20, commit, 20, 20, 1, led_at_ns=led_at_ns, log=log
    )
    return NodeSnapshot(node, 1, 100 + node, 10**9, (state,))


@pytest.fixture
def leads():
    leads = LeaderlessTime()
    leads.seen(leading(1, 3), 10.0)
    return leads


def test_the_first_leader_ends_no_time_without_a_leader():
    assert LeaderlessTime().seen(leading(1, 3), 10.0) == [Takeover(0, 3, 1, "", 10.0)]


def test_the_gap_ends_when_the_new_leader_says_that_it_began(leads):
    assert leads.lost(1, 20.0) == 1
    [taken] = leads.seen(leading(2, 4, led_ms=79, commit=21, log=(1, 3, 21, 4)), 20.2)
    assert taken.effect == "121 ms leaderless · commits again within 200 ms"
    assert taken.took_s == 20.2 - 0.079
    assert leads.seen(leading(2, 4, led_ms=179), 20.3) == [], "it is told once"


def test_an_election_is_told_at_the_time_when_it_was_and_in_order():
    events = EventLog()
    killed = events.add("killed", "n1 killed", cause="user", node=1)
    soon = events.add("leader", "n2 leads", cause="system", node=2, ago_s=60.0)
    assert soon.unix_ms == killed.unix_ms


def test_without_a_commit_of_the_new_term_none_is_claimed(leads):
    leads.lost(1, 20.0)
    [taken] = leads.seen(leading(2, 4, led_ms=79, commit=20, log=(1, 3, 21, 4)), 20.2)
    assert taken.effect == "121 ms leaderless"


def test_a_leader_that_does_not_say_since_when_it_leads_gives_an_upper_bound(leads):
    leads.lost(1, 20.0)
    assert leads.seen(leading(2, 4), 20.2)[0].effect == "at most 200 ms leaderless"


def test_an_unseen_loss_has_no_duration(leads):
    assert leads.seen(leading(2, 4, led_ms=5), 20.2)[0].effect == "after n1 in term 3"


def test_a_frozen_leader_that_leads_on_was_not_lost(leads):
    leads.lost(1, 20.0)
    assert leads.seen(leading(1, 3), 20.05) == []
    assert leads.seen(leading(2, 4, led_ms=5), 30.0)[0].effect == "after n1 in term 3"


def test_an_old_leader_that_wakes_up_takes_no_lead(leads):
    leads.lost(1, 20.0)
    leads.seen(leading(2, 4, led_ms=5), 20.2)
    assert leads.seen(leading(1, 3), 21.0) == []
    assert leads.lost(1, 22.0) == 0


def test_elections_of_very_many_groups_are_not_told_one_by_one():
    state = leading(1, 3).groups[0]
    snapshot = NodeSnapshot(1, 1, 101, 10**9, (state,) * 2 * GROUPS_WATCHED)
    assert len(LeaderlessTime().seen(snapshot, 1.0)) == 1


def test_a_step_is_the_cause_of_what_its_verb_does_and_of_nothing_else():
    log = EventLog()
    with log.credited([2], "3: cut the leader off"):
        mine = log.add("killed", "n2 killed", cause="user", node=2, effect="exit -9", group=1)
        other = log.add("killed", "n3 killed", cause="user", node=3)
        crash = log.add("crashed", "n2 crashed", cause="system", node=2)
    later = log.add("started", "n2 started", cause="user", node=2)
    assert (mine.step, mine.by) == ("3: cut the leader off", "step 3: cut the leader off")
    assert [event.step for event in (other, crash, later)] == ["", "", ""]
    assert [event.by for event in (other, crash)] == ["you", "the system"]
    assert (mine.effect, mine.group, log.sequence) == ("exit -9", 1, 4)


@pytest.mark.parametrize("reaped_s", [20.19, None])
def test_a_busy_supervisor_takes_the_end_of_a_leader_from_its_follower(leads, reaped_s):
    """The nodes may have elected a new leader before the supervisor sees that the old one has ended."""
    if reaped_s is not None:
        leads.lost(1, reaped_s)
    status = leading(2, 4, led_ms=79)
    [state] = status.groups
    lost_at_ns = state.led_at_ns - 12_000_000
    state = replace(state, lost_reason="connection", lost_leader=1, lost_at_ns=lost_at_ns)
    [taken] = leads.seen(replace(status, groups=(state,)), 20.2)
    assert taken.effect.startswith("12 ms leaderless")
