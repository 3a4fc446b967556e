"""64 quiescent groups on three nodes cost one beat per peer; each wakes by itself, and only when needed.

Whole nodes over real logs and codecs (`rig`), one virtual clock. See `node.runtime.multiraft`.
"""

from collections import Counter

import pytest
from msgspec import structs

from node.raft.messages import TimeoutNow
from node.raft.types import GroupId, NodeId, Role, Term
from node.status.status import group_row, row_key
from node.status.wire import RowTable
from node.storage.budget import DiskBudget
from node.wire.messages import NodeBeat
from tests.node.rig import MS, SESSION, read_of, write_of
from tests.node.town import BEAT, NODES, Town, of_groups


@pytest.fixture
def town() -> Town:
    """All groups are quiescent, their leaders spread over the nodes."""
    made = Town()
    made.run(3000 * MS)
    assert made.all_quiescent()
    made.take_sent()
    return made


def write(town: Town, group: int) -> int:
    """Write to a group at its leader; return how many answers there are."""
    leader = town.cluster[town.leader(group)]
    leader.replies.take()
    request = structs.replace(write_of(SESSION), group=GroupId(group))
    leader.multi.groups[GroupId(group)].write([request])
    leader.turn()
    town.run(0)
    return len(leader.replies.take())


@pytest.mark.long(3, core=True)
def test_an_idle_cluster_sends_one_beat_per_peer_and_interval_and_nothing_else(town):
    assert [town.leader(group) for group in town.groups] == [g % 3 + 1 for g in town.groups]
    assert all(node.multi.next_deadline > town.now for node in town.nodes())
    assert not any(node.multi.table.active for node in town.nodes())
    town.run(20 * BEAT)
    sent = town.take_sent()
    assert of_groups(sent) == set()
    routes = Counter((message.sender, message.to) for message in sent)
    assert set(routes) == {(a, b) for a in NODES for b in NODES if a != b}
    assert all(19 <= count <= 21 for count in routes.values()), routes


def test_a_follower_of_everything_only_answers_now_and_then():
    """Beats come from leaders' nodes; an answer is asked for after two thirds of a timeout."""
    town = Town(1)
    town.run(1500 * MS)
    assert town.all_quiescent()
    leader = town.leader(0)
    town.take_sent()
    town.run(60 * BEAT)
    routes = Counter(message.sender == leader for message in town.take_sent())
    assert 118 <= routes[True] <= 122
    assert 30 <= routes[False] <= 60, "every second or third beat of each"


@pytest.mark.long(1)
def test_one_group_works_while_the_others_stay_quiescent(town):
    assert write(town, 7) == 1
    assert not town.is_quiescent(7)
    for _ in range(10):
        town.run(BEAT)
        assert write(town, 7) == 1
    assert of_groups(town.take_sent()) == {7}
    assert all(town.is_quiescent(group) for group in town.groups if group != 7)
    town.run(1000 * MS)
    assert town.all_quiescent()


@pytest.mark.long(1)
def test_a_linearizable_read_wakes_its_group_and_is_answered(town):
    leader = town.cluster[town.leader(9)]
    leader.multi.groups[GroupId(9)].read([structs.replace(read_of([1, b"k"]), group=GroupId(9))])
    leader.turn()
    assert leader.replies.take() == [], "not without a round"
    town.run(0)
    assert len(leader.replies.take()) == 1
    assert of_groups(town.take_sent()) == {9}


@pytest.mark.long(1)
def test_a_local_read_wakes_no_group(town):
    node = town.cluster[2]
    request = structs.replace(read_of([1, b"k"], local=True), group=GroupId(0))
    node.multi.groups[GroupId(0)].read([request])
    node.turn()
    assert len(node.replies.take()) == 1
    town.run(0)
    assert of_groups(town.take_sent()) == set()
    assert town.all_quiescent()


@pytest.mark.parametrize("noticed", [True, False], ids=["noticed", "silent"])
@pytest.mark.long(1)
def test_all_groups_of_a_dead_node_get_leaders_and_no_others_are_disturbed(town, noticed):
    before = {group: town.leader(group) for group in town.groups}
    terms = town.terms()
    town.kill(1, noticed=noticed)
    orphans = {group for group in town.groups if before[group] == 1}
    for node in town.nodes():
        assert set(node.multi.table.active) == (orphans if noticed else set())
    town.run((60 if noticed else 700) * MS)
    after = {group: town.leader(group) for group in town.groups}
    assert all(after[group] in (2, 3) for group in town.groups)
    kept = {group for group in town.groups if before[group] != 1}
    assert {after[group] for group in kept} == {2, 3}
    assert all(after[group] == before[group] for group in kept)
    assert of_groups(town.take_sent()) == set(town.groups) - kept
    now = town.cluster[2].multi.groups
    assert all(now[GroupId(group)].core.term == terms[group] for group in kept)
    assert write(town, 0) == 1


@pytest.mark.long(1)
def test_a_peer_that_returns_wakes_only_the_groups_that_this_node_leads(town):
    """It may have missed anything, and nothing else would tell the leader."""
    node = town.cluster[1]
    led = {group for group in town.groups if town.leader(group) == 1}
    beat = NodeBeat(GroupId(0), NodeId(2), NodeId(1), Term(0), False)
    assert of_groups(node.turn(beat)) == set(), "it was never away"
    node.multi.detector.contacts[NodeId(2)] -= 301 * MS
    assert of_groups(node.turn(beat)) == led


@pytest.mark.long(1)
def test_a_node_that_returns_gets_its_groups_back(town):
    town.kill(1, noticed=True)
    town.run(2000 * MS)
    assert town.leaders()[1] == 0
    assert all(write(town, group) == 1 for group in (0, 1, 2))
    town.start(1)
    town.run(12_000 * MS)
    assert [town.leader(group) for group in town.groups] == [g % 3 + 1 for g in town.groups]
    assert town.all_quiescent()
    commits = {node.multi.groups[GroupId(0)].core.commit for node in town.nodes()}
    assert len(commits) == 1


@pytest.mark.long(3)
def test_an_unnoticed_restart_leaves_no_group_without_a_leader(town):
    """Its node is heard all the time: only its own campaign wakes the followers."""
    town.start(1)
    town.run(1500 * MS)
    assert town.leaders()[0] == 0
    assert all(write(town, group) == 1 for group in town.groups)


@pytest.mark.long(1)
def test_a_leader_that_is_cut_off_steps_down_in_its_quiescent_groups_and_they_fail_over(town):
    town.cluster.cut = {1}
    town.run(1000 * MS)
    roles = {group.core.role for group in town.cluster[1].multi.groups.values()}
    assert Role.LEADER not in roles
    assert {town.leader(group) for group in town.groups} == {2, 3}
    town.cluster.cut = set()
    town.run(12_000 * MS)
    assert town.all_quiescent()
    assert [town.leader(group) for group in town.groups] == [g % 3 + 1 for g in town.groups]


@pytest.mark.long(1)
def test_a_peer_that_missed_a_write_to_a_quiescent_group_gets_it_when_it_returns(town):
    group = next(g for g in town.groups if town.leader(g) == 2)
    town.cluster.cut = {3}
    assert write(town, group) == 1
    town.run(1000 * MS)
    town.cluster.cut = set()
    town.run(1000 * MS)
    states = [node.multi.groups[GroupId(group)] for node in town.nodes()]
    assert len({state.applied for state in states}) == 1
    assert town.leader(group) == 2


@pytest.mark.parametrize(
    ("full", "deaf", "leader"), [({1}, 0, 2), ({1}, 2, 3), ({1, 2}, 0, 1), ({1, 2, 3}, 0, 1)]
)
@pytest.mark.long(1, core=True)
def test_an_idle_leader_with_a_full_disk_hands_over_once_if_a_quorum_has_space(
    monkeypatch, full, deaf, leader
):
    """Node 1 is the preferred one. The node `deaf` never hears that it shall take over."""
    town = Town(3)
    town.run(3_000 * MS)
    assert (town.leader(0), town.all_quiescent()) == (1, True)
    term, spaces = town.terms()[0], [town.cluster[node].multi._ports.store.space for node in full]
    take = town.cluster[1].wire.take
    monkeypatch.setattr(
        town.cluster[1].wire,
        "take",
        lambda: [m for m in take() if (type(m), m.to) != (TimeoutNow, deaf)],
    )
    monkeypatch.setattr(DiskBudget, "disk_full", property(lambda space: space in spaces))
    town.run(10_000 * MS)
    assert (town.leader(0), town.terms()[0]) == (leader, term + (leader != 1))


def test_the_status_shows_what_changed_while_a_group_was_awake_between_two_looks():
    """Here only the match index of a follower changes; with the old one, status calls it stuck."""
    town = Town(1)
    town.run(2000 * MS)
    leader = town.cluster[town.leader(0)]
    town.cluster.cut = {leader.number % 3 + 1}
    write(town, 0)
    town.run(2000 * MS)
    table = RowTable(row_key, group_row)
    table.check(leader.multi.groups, town.now)
    town.cluster.cut = set()
    town.run(2000 * MS)
    assert town.all_quiescent()
    table.check(leader.multi.groups, town.now)
    (row,) = table.changed_after(0)
    last = leader.multi.groups[GroupId(0)].core.log.last_index
    assert [match for _, match, *_ in row[-1]] == [last, last]
