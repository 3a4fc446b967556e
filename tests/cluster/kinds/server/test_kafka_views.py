"""How a real Kafka is found, and what selectors, conditions and the screen make of its status."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.status import kafka
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.selectors import select
from cluster.kinds.server.find import MissingServerError, find_server
from cluster.testing.chaos.command.player import CommandPlayer
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.script import AimedStep, Scenario
from dashboard.presenter.pages.dlog.kafka import partitions_box
from dashboard.presenter.screen import screen_text
from dashboard.presenter.view import Size
from node.status.server import (
    GROUPS_TOPIC,
    TRANSACTIONS_TOPIC,
    KafkaPartition,
    KafkaSnapshot,
    ServerSnapshot,
)
from tests.support.frames import frame_of, node_frame

ALL = 1, 2, 3
OLD = KafkaPartition("orders", 0, 1, 0, ALL, ALL)
NEW = KafkaPartition("orders", 0, 3, 1, ALL, (2, 3))


def broker(node, *rows, role="follower", **more):
    part = node_frame(node, role=role, leader=2)
    view = KafkaSnapshot(**{"brokers": ALL, "partitions": rows, "total": len(rows)} | more)
    server = ServerSnapshot(ready=True, known=("term", "leader"), has_roles=True, kafka=view)
    return replace(part, snapshot=replace(part.snapshot, server=server))


def brokers(*nodes):
    return replace(frame_of(*nodes), server="kafka")


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_the_old_metadata_of_an_isolated_broker_does_not_count(role):
    frame = brokers(broker(1, OLD), broker(2, NEW, role=role), broker(3, OLD))
    assert select("leader:orders", frame).nodes == (3,)
    words = " ".join(screen_text(partitions_box(frame, Size(100, 6))).split())
    assert "orders/0 under-replicated n3 1 n1 n2 n3 n2 n3" in words
    assert ("controller n2" in words) == (role == "leader")


@pytest.mark.parametrize("row", [OLD, NEW])
def test_all_are_healthy_only_with_all_replicas_in_sync(row):
    frame = brokers(broker(1, row), broker(2, row, role="leader"), broker(3, row))
    assert parse_conditions("healthy=all")(frame) == (row is OLD)
    assert parse_conditions(f"caughtup={len(row.in_sync)}")(frame)


@pytest.mark.parametrize(
    ("row", "victim"),
    [(NEW, "n3"), (replace(NEW, leader=0), "n2"), (replace(NEW, topic=GROUPS_TOPIC), "n2")],
)
def test_a_commands_nemesis_aims_at_the_leader_of_its_topic_or_else_the_controller(row, victim):
    frame, struck = brokers(broker(1, row), broker(2, row, role="leader"), broker(3, row)), []

    def act(verb, selector, **options):
        struck.append(selector)
        return SimpleNamespace(nodes=(), fault=1)

    system = SimpleNamespace(frame=lambda: frame, act=act)
    player = CommandPlayer(system, Evidence(Scenario(""), 1), lambda: 0, failover_s=1)
    list(player.play_step(AimedStep(do=parse_command("node kill n1")), 1))
    assert struck == [victim]


def test_a_dead_broker_keeps_its_partition_until_kafka_moves_it():
    frame = brokers(node_frame(1, "killed"), broker(2, OLD, role="leader"))
    assert kafka.cells(frame, OLD)[:3] == ("orders/0", "waits for n1", "n1")


@pytest.mark.parametrize(
    ("node", "problem"),
    [
        (broker(1, replace(OLD, topic="order")), "there is no partition orders/0.*order/0"),
        (broker(1, replace(OLD, leader=0)), "orders/0 has no leader"),
        (broker(1, OLD, replace(OLD, number=1)), "several partitions"),
        (broker(1, total=900), "not among the 0 partitions"),
        (node_frame(1, "killed"), "no Kafka broker answers"),
    ],
)
def test_a_selector_says_why_it_finds_no_leader(node, problem):
    with pytest.raises(CommandError, match=problem):
        select("leader:orders", brokers(node))


def test_a_name_is_a_group_only_if_its_broker_knows_no_such_transactional_id():
    rows = replace(OLD, topic=GROUPS_TOPIC), replace(NEW, topic=TRANSACTIONS_TOPIC)
    frame = brokers(broker(1, *rows), broker(3, *rows, transactional_ids=("till",)))
    assert [select(f"coordinator:{x}", frame).nodes for x in ("till", "cooks")] == [(3,), (1,)]
    with pytest.raises(CommandError, match="n3 does not report"):
        select("coordinator:till", brokers(broker(1, *rows), node_frame(3, "killed")))


@pytest.mark.parametrize("folder", ["libs", "libexec/libs", "."])
def test_the_jars_are_found_by_kafka_home_and_by_a_path(folder, tmp_path, monkeypatch):
    for file in (tmp_path / folder / "kafka_2.13-4.1.0.jar", tmp_path / "bin" / "java"):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch(0o755)
    monkeypatch.setenv("JAVA_HOME", str(tmp_path))
    by_path = find_server(tmp_path).values
    assert by_path["classpath"] == str(tmp_path / folder / "*")
    assert by_path["program"] == str(tmp_path / "bin" / "java")
    monkeypatch.setenv("KAFKA_HOME", str(tmp_path))
    assert find_server("kafka").values == by_path


def test_a_missing_or_old_kafka_gets_one_line_on_how_to_install_it(tmp_path, monkeypatch):
    monkeypatch.delenv("KAFKA_HOME", raising=False)
    with pytest.raises(MissingServerError, match="KAFKA_HOME is not set; to install it"):
        find_server("kafka")
    with pytest.raises(MissingServerError, match=r"has no kafka_.*to install it"):
        find_server(tmp_path)
    (tmp_path / "kafka_2.13-3.9.0.jar").touch()
    with pytest.raises(MissingServerError, match=r"3\.9\.0, which is too old"):
        find_server(tmp_path)
