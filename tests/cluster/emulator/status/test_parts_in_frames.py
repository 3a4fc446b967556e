"""Each part of a system, and each shard of a server, has its own leader."""

import json
from dataclasses import replace

import pytest

from cluster.common.exits import CommandError, Exit
from cluster.common.names import NUMBERED
from cluster.emulator.status import kafka
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.selectors import is_selector, select
from cluster.emulator.status.servers import why_not_ready
from cluster.emulator.status.symbols import standings
from cluster.emulator.status.tables import headline, status_table
from cluster.emulator.supervisor.observe.leaderless_time import PartLeaderlessTime
from node.status.server import KafkaSnapshot
from tests.support.parts import APP, STORE, server_node, sharded_frame, system_frame


@pytest.mark.parametrize(
    ("text", "nodes"),
    [
        ("etcd:leader", (2,)), ("app:leader", (5,)), ("leader", (5,)), ("leaders", (2, 5)),
        ("etcd", (1, 2, 3)), ("app:all,n1", (1, 4, 5, 6)), ("all", (1, 2, 3, 4, 5, 6)),
        ("etcd:followers", (1, 3)), ("followers", (4, 6)), ("etcd:majority", (1, 2)),
        ("etcd:minority", (3,)), ("minority", (6,)), ("APP:Leader", (5,)),
    ],
)  # fmt: skip
def test_a_selector_stays_within_its_part(text, nodes):
    assert select(text, system_frame()).nodes == nodes


@pytest.mark.parametrize(
    ("text", "frame", "nodes"),
    [
        ("etcd:random", system_frame(), {1, 3}),
        ("app:follower", system_frame(), {4, 6}),
        ("leader", sharded_frame(1, 3), {1, 3}),
        ("follower", sharded_frame(1, 3), {2, 4}),
    ],
)
def test_a_drawn_node_is_any_of_its_kind(text, frame, nodes):
    drawn = (select(text, frame, candidates=(1, 3, 4), seed=seed).nodes for seed in range(30))
    assert set(drawn) == {(node,) for node in nodes}


@pytest.mark.parametrize(
    ("text", "code", "said"),
    [
        ("ap:leader", Exit.USAGE, "there is no part 'ap' (did you mean 'app'?)"),
        ("app:boss", Exit.USAGE, "there is no 'boss'"),
        ("leader:app", Exit.USAGE, "write app:leader"),
        ("app:leader", Exit.FAILED, "no node leads app at present"),
        ("etcd:down", Exit.FAILED, "selector 'etcd:down': there is no such node now"),
    ],
)
def test_a_selector_that_finds_nothing_says_why(text, code, said):
    with pytest.raises(CommandError) as caught:
        select(text, system_frame(server_node(5, state="killed")))
    assert (caught.value.exit_code, said in str(caught.value)) == (code, True), caught.value


def test_a_scenario_may_name_any_part_but_only_known_words():
    assert is_selector("anything:minority")
    assert not is_selector("app:boss")


def test_status_names_each_part_and_compares_indexes_only_within_it():
    frame = system_frame()
    assert headline(frame) == (
        "cluster deck: etcd: 3 of 3 nodes healthy, n2 leads; app: 3 of 3 nodes healthy, n5 leads"
    )
    rows = [line.split() for line in status_table(frame).splitlines()]
    assert [row[1] for row in rows] == ["PART", *["etcd"] * 3, *["app"] * 3]
    behind = rows[0].index("BEHIND") + 1  # a role is a sign and a word
    assert {row[behind] for row in rows[1:]} == {"0"}
    assert [x for x, one in standings(frame, 0).items() if one.style == "leader"] == [2, 5]
    assert ClusterFrame.decode(json.loads(json.dumps(frame.encode()))).parts == frame.parts


def test_only_a_part_with_a_known_majority_can_lose_its_quorum():
    frame = system_frame(*(server_node(node, state="killed") for node in (1, 2, 4, 6)))
    assert headline(frame).endswith(
        "etcd: 1 of 3 nodes up, no leader, NO QUORUM; app: 1 of 3 nodes healthy, n5 leads"
    )


@pytest.mark.parametrize(
    ("frame", "said"),
    [
        (system_frame(), None),
        (system_frame(server_node(5)), "in app, no node reports that it leads"),
        (system_frame(server_node(4, "leader")), "in app, n4 and n5 both claim to lead"),
        (sharded_frame(1, 3), None),
        (sharded_frame(3), "only n3 leads (1 of 2 leaders)"),
        (sharded_frame(1, 2, 3), "n1, n2 and n3 all claim to lead"),
    ],
)
def test_up_waits_for_as_many_leaders_as_each_part_needs(frame, said):
    waiting = why_not_ready(frame)
    assert (waiting and waiting[1].partition(";")[0]) == said


@pytest.mark.parametrize(
    ("frame", "true", "false"),
    [
        (system_frame(), "leader=1,leaders=2,leaders=all,healthy=all,caughtup=all", "app:healthy=6"),
        (system_frame(server_node(2, state="killed")), "leader=1,app:healthy=all", "etcd:leader=1"),
        (sharded_frame(1, 3), "leader=1,leaders=2,healthy=all", "leaders=1"),
        (sharded_frame(1), "leaders=1", "leader=1"),
    ],
)  # fmt: skip
def test_a_condition_counts_within_its_part(frame, true, false):
    assert parse_conditions(true)(frame)
    assert not parse_conditions(false)(frame)
    assert parse_conditions(false).missing(frame).startswith(false.partition("=")[0] + " is ")


def test_an_election_is_reported_although_another_part_has_a_higher_term():
    leaderless_time = PartLeaderlessTime(NUMBERED, (STORE, APP))
    for node, term in ((2, 7), (5, 1), (4, 2)):
        (taken,) = leaderless_time.seen(server_node(node, "leader", term=term).snapshot, 0)
    assert taken.effect == "after n5 in term 1"


def test_only_the_nodes_of_its_own_part_count_for_kafka():
    controller = server_node(2, "leader", term=7, kafka=KafkaSnapshot(brokers=(1, 2, 3)))
    frame = system_frame(controller, parts=(replace(STORE, name="kafka", api="kafka"), APP))
    assert kafka.summary(frame).startswith("controller n2, brokers n1 n2 n3")
    assert parse_conditions("healthy=all")(frame)


def test_a_part_without_roles_is_healthy_beside_one_with_roles():
    blind = (server_node(node, has_roles=False) for node in APP.nodes)
    nodes = (replace(x, snapshot=replace(x.snapshot, groups=())) for x in blind)
    frame = system_frame(*nodes, parts=(STORE, replace(APP, has_roles=False)))
    assert (frame.healthy(), why_not_ready(frame)) == ((1, 2, 3, 4, 5, 6), None)
    with pytest.raises(CommandError, match=r"the part app has no \[role\]"):
        select("leader", frame)
