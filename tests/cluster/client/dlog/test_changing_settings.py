"""Retention, trims and repair while settings, members and transactions change, on real processes."""

import json
import re

import pytest
from confluent_kafka import admin as kafka
from raftdeck import Admin, ClusterSpec, LocalCluster, Producer, TransactionalProducer

from cluster.client.dlog.groups import Offset, Progress
from cluster.client.types import ClientError
from cluster.emulator.status import dlog
from cluster.emulator.status.conditions import parse_conditions
from dashboard.cli.main import main
from node.dlog.catalog import CATALOG_KEY
from tests.support.dlog import WAIT_S, launched, numbered, read, settled_leaders, write

pytestmark = pytest.mark.process
CAUGHT_UP = parse_conditions("caughtup=all")


def run(cluster, command):
    assert main([*command.split(), "-c", str(cluster.spec.data_dir)]) == 0


def retain(cluster, admin, seconds):
    if not cluster.spec.kafka:
        admin.alter("log", retain_s=seconds)
        return
    client = kafka.AdminClient({"bootstrap.servers": cluster.kafka_bootstrap()})
    value, how = str(1000 * seconds or -1), kafka.AlterConfigOpType.SET
    entry = kafka.ConfigEntry("retention.ms", value, incremental_operation=how)
    resource = kafka.ConfigResource("topic", "log", incremental_configs=[entry])
    client.incremental_alter_configs([resource])[resource].result(WAIT_S)


@pytest.mark.long(10)
@pytest.mark.parametrize("port", [{}, {"kafka": True, "kafka_port": 0}], ids=["own", "kafka"])
def test_a_restart_with_a_backlog_ignores_a_retention_that_was_switched_off(home, port):
    spec = ClusterSpec("retention", home / "data", 3, **port)
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints(), WAIT_S) as admin:
        admin.create("log", 4)
        retain(cluster, admin, 1)
        run(
            cluster, "load --ops 200000 --seconds 4 --bulk 100 --outstanding 1000 --value-bytes 100"
        )
        retain(cluster, admin, 0)
        write(admin, numbered(0, 200))
        admin.create("clock", retain_s=1)  # tells when the former retention has run out
        write(admin, numbered(0, 1), "clock")
        cluster.wait_for(lambda _: not admin.offsets("clock")[0], WAIT_S)
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints(), WAIT_S) as admin:
        cluster.wait_for(CAUGHT_UP, WAIT_S)
        assert sorted(read(admin)) == list(range(200))


@pytest.mark.long(3, core=True)
def test_no_trim_passes_an_open_transaction(home, capsys):
    with (
        launched(home, 1, dlog_groups=1) as (cluster, admin),
        TransactionalProducer(admin.endpoints, "p", expire_s=WAIT_S, timeout=WAIT_S) as producer,
    ):
        admin.create("log")
        write(admin, numbered(0, 1))
        with producer.transaction():
            producer.send("log", b"1".ljust(2_000)).result()
            assert admin.trim("log", 0, 2) == 1
            run(cluster, "dlog trim log --before 2 --json")
            assert json.loads(capsys.readouterr().out)["held"] == [0]
            run(cluster, "dlog transactions --json")
            assert 0 < json.loads(capsys.readouterr().out)["transactions"][0]["left_s"] <= WAIT_S
            producer.send("log", b"2".ljust(2_000)).result()
            admin.alter("log", retain_bytes=1_000)
            cluster.wait_for(lambda x: "open transaction" in str(dlog.troubles(x)), WAIT_S)
        # Two rounds of retention in another log give this one the time for a round.
        admin.create("clock", retain_bytes=1)
        write(admin, numbered(0, 1), "clock")
        for start in (1, 2):
            write(admin, numbered(0, 1), "clock")
            cluster.wait_for(lambda _, x=start: admin.offsets("clock")[0].start == x, WAIT_S)
        assert read(admin) == [1, 2]
        write(admin, numbered(3, 4, 2_000))
        cluster.wait_for(lambda _: admin.offsets("log")[0].start == 4, WAIT_S)


@pytest.mark.long(3)
def test_a_new_node_is_caught_up_when_it_has_the_records_of_the_smaller_cluster(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        run(cluster, "node remove n3")
        write(admin, numbered(0, 10))
        run(cluster, "node add")
        assert dlog.reports(cluster.wait_for(CAUGHT_UP, WAIT_S))[4].copysets == (((1, 2), 10),)


@pytest.mark.parametrize("command", ["kv put /dlog/catalog oops", "kv del /dlog/catalog"])
@pytest.mark.long(3)
def test_records_outlive_a_lost_catalog_and_keep_their_node(home, capsys, command):
    with launched(home, 1, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 2))
        run(cluster, command)
        undo = re.search(r"raftdeck (kv put .*) -c ", capsys.readouterr().err)[1]
        cluster.wait_for(lambda x: [y.total for y in dlog.reports(x).values()] == [0], WAIT_S)
        cluster.wait_for(lambda x: "all logs are stopped" in str(dlog.troubles(x)), WAIT_S)
        run(
            cluster, f"snapshot save {home}/backup --accept-loss"
        )  # after a snapshot, no catalog is replayed
        run(cluster, "node restart n1")
        cluster.wait_for(lambda x: "all logs are stopped" in str(dlog.troubles(x)), WAIT_S)
        assert main(["node", "replace", "n1", "-c", str(cluster.spec.data_dir)])
        assert "lists no log" in capsys.readouterr().err
        run(cluster, undo)
        write(admin, numbered(2, 4))
        assert read(admin) == [0, 1, 2, 3]


@pytest.mark.long(3, core=True)
def test_a_sequencer_that_cannot_reach_the_leader_of_group_0_hands_over(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        assert settled_leaders(cluster, admin, "log") == [2]
        run(cluster, "node lead n1")
        run(cluster, "net cut n1 --peer n2 --for 5m")
        admin.seal("log")
        write(admin, numbered(0, 2))
        assert read(admin) == [0, 1]


@pytest.mark.long(3)
def test_a_catalog_that_is_deleted_after_its_logs_is_not_missed(home):
    """This is how a shared cluster is emptied."""
    with launched(home, 1, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        write(admin, numbered(0, 2))
        admin.remove("log")
        admin.map.delete(CATALOG_KEY)
        run(cluster, "node kill n1")
        run(cluster, "node start n1")
        run(cluster, "node replace n1")


@pytest.mark.long(10)
def test_a_node_is_caught_up_when_it_has_the_copies_of_the_open_epoch(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        admin.create("log")
        assert settled_leaders(cluster, admin, "log") == [2]
        run(cluster, "node kill n3")
        write(admin, numbered(0, 200, 100_000))
        run(cluster, "node start n3")
        assert dlog.reports(cluster.wait_for(CAUGHT_UP, WAIT_S))[3].copysets == (((1, 2, 3), 200),)


@pytest.mark.long(3)
def test_a_removed_log_takes_no_records_although_its_sequencer_lags(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        admin.create("log", nodes=(2,))
        assert settled_leaders(cluster, admin, "log") == [2]
        run(cluster, "node lead n1")
        with Producer(admin.endpoints, "log", timeout=WAIT_S) as producer:
            producer.send(b"0").result()
            run(cluster, "net cut n1 --peer n2 --for 5m")
            admin.remove("log")
            with pytest.raises(ClientError, match="removed"), producer:
                producer.send(b"1").result()


@pytest.mark.long(3, core=True)
def test_status_names_the_node_for_which_retention_waits(home):
    with launched(home, dlog_groups=1) as (cluster, admin):
        admin.create("log", nodes=(3,))
        with TransactionalProducer(admin.endpoints, "p") as producer, producer.transaction():
            producer.send("log", b"0")
        admin.alter("log", nodes=(1,))
        cluster.wait_for(lambda _: admin.describe("log")[0].now.nodes == (1,), WAIT_S)
        run(cluster, "node kill n3")
        admin.alter("log", retain_s=1)
        cluster.wait_for(lambda x: "retention waits for n3" in str(dlog.troubles(x)), WAIT_S)
        run(cluster, "node start n3")
        cluster.wait_for(lambda x: not admin.offsets("log")[0] and not dlog.troubles(x), WAIT_S)


@pytest.mark.long(3, core=True)
def test_repeating_an_interrupted_seal_moves_groups_back_to_the_loss(home, monkeypatch):
    async def interrupt(*_):
        raise ClientError("interrupted")

    with launched(home, dlog_groups=1) as (cluster, admin):
        log, groups = admin.create("log", nodes=(3,)), admin.groups
        partition = log.partitions[0].id
        write(admin, numbered(0, 2))
        admin.checkpoint(log, [0])
        run(cluster, "node kill n3")
        # It has read three more records, which no checkpoint covers.
        admin.session.run(groups.commit, Progress("early", None, {partition: Offset(5)}))
        run(cluster, "node replace n3 --logs stop")
        with monkeypatch.context() as patch:
            patch.setattr(groups, "pull_back", interrupt)
            with pytest.raises(ClientError, match="interrupted"):
                admin.seal("log", accept_loss=True)
        write(admin, numbered(2, 9))
        admin.session.run(groups.commit, Progress("later", None, {partition: Offset(5)}))
        no_epoch = Offset(5, leader_epoch=0)  # as some of Kafka's clients commit it
        admin.session.run(groups.commit, Progress("zero", None, {partition: no_epoch}))
        admin.seal("log", accept_loss=True)
        assert admin.session.run(groups.positions, log) == {"early": [2], "later": [5], "zero": [5]}
