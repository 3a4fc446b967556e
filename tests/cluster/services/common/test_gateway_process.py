"""A port shares the fate of its node, for both APIs."""

import contextlib
import os
import signal
import socket
import struct
from concurrent.futures import ThreadPoolExecutor, wait

import confluent_kafka as confluent
import psutil
import pytest
from kafka import errors
from kafka.protocol.consumer import HeartbeatRequest, OffsetCommitRequest
from kafka.protocol.metadata import MetadataRequest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from tests.cluster.services.kafka.consumers import consumer_of, values_of
from tests.cluster.services.kafka.raw import ask, connect, coordinator_of
from tests.support.dlog import WAIT_S, launched, numbered, write
from tests.support.homes import processes_naming
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

BOTH = {"etcd": True, "etcd_port": 0, "kafka": True, "kafka_port": 0}
HELLO = {
    "etcd": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes([0, 0, 0, 4, 0, 0, 0, 0, 0]),
    "kafka": struct.pack(">ihhih", 10, 18, 0, 1, -1),
}
"""What a server answers without its node: HTTP/2's settings, and ApiVersions."""
SILENCE_S = 0.2


@pytest.fixture(scope="module")
def shared(module_home):
    with launched(module_home, **BOTH) as both:
        yield both


@pytest.fixture
def cluster(shared):
    yield shared[0]
    shared[0].act("heal", "all")
    shared[0].wait_ready(WAIT_S)


def answers(cluster, api, node, timeout_s=WAIT_S):
    with connect(cluster, api, node) as connection, contextlib.suppress(TimeoutError):
        connection.settimeout(timeout_s)
        connection.sendall(HELLO[api])
        return bool(connection.recv(1))
    return False


def process_of(cluster, api, node):
    (pid,) = processes_naming(f"{api}.gateway {cluster.run_dir} {cluster.supervisor_pid} {node}")
    port = psutil.Process(pid)
    assert port.ppid() == cluster.supervisor_pid
    return port


@pytest.mark.long(10)
def test_the_ports_of_a_frozen_node_answer_nothing_until_it_thaws(cluster):
    cluster.node.pause("n2")
    assert not any(answers(cluster, api, 2, SILENCE_S) for api in HELLO)
    assert all(answers(cluster, api, 1) for api in HELLO)
    cluster.node.resume("n2")
    assert all(answers(cluster, api, 2) for api in HELLO)


@pytest.mark.long(3)
def test_the_ports_of_a_killed_node_break_and_refuse_and_return_with_it(cluster):
    before = [cluster.api_endpoints(api) for api in HELLO]
    with connect(cluster, "etcd", 2) as etcd, connect(cluster, "kafka", 2) as kafka:
        cluster.node.kill("n2")
        for connection in (etcd, kafka):
            connection.setblocking(False)  # the end must be there already
            with contextlib.suppress(ConnectionResetError):
                while connection.recv(1_024):
                    pass
    for api in HELLO:
        with pytest.raises(ConnectionRefusedError):
            connect(cluster, api, 2)
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", int(cluster.api_endpoints(api)[2].split(":")[1])))
    cluster.node.start("n2")
    assert answers(cluster, "etcd", 2)
    cluster.wait_ready(WAIT_S)  # a broker listens only when its old session has ended
    assert all(answers(cluster, api, 2) for api in HELLO)
    assert [cluster.api_endpoints(api) for api in HELLO] == before


@pytest.mark.long(1)
@pytest.mark.linux
def test_a_port_is_a_fork_with_a_name_of_its_own(cluster):
    assert [process_of(cluster, api, 3).name() for api in HELLO] == ["etcd-n3", "kafka-n3"]
    assert "forker" not in (cluster.spec.data_dir / "supervisor.log").read_text()


@pytest.mark.long(3)
def test_a_verb_returns_only_when_the_port_has_followed(cluster):
    port = process_of(cluster, "etcd", 1)
    with ThreadPoolExecutor(1) as pool:
        port.suspend()
        try:
            verb = pool.submit(cluster.client.hang, "n1", seconds=WAIT_S)
            assert not wait([verb], 2 * SILENCE_S).done
        finally:
            port.resume()
    assert verb.result().notes == ()


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("api", HELLO)
def test_a_port_follows_signals_that_its_node_gets_from_outside(cluster, api):
    pid, port = cluster.frame().node(3).process.pid, process_of(cluster, api, 3)
    os.kill(pid, signal.SIGSTOP)
    cluster.wait_for(lambda _: port.status() == psutil.STATUS_STOPPED, WAIT_S)
    os.kill(pid, signal.SIGCONT)
    assert answers(cluster, api, 3)
    os.kill(pid, signal.SIGKILL)
    cluster.wait_for(lambda _: not port.is_running(), WAIT_S)
    cluster.node.start("n3")
    cluster.wait_ready(WAIT_S)  # a broker listens only when its old session has ended
    assert answers(cluster, api, 3)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("api", HELLO)
@pytest.mark.linux
def test_a_throttle_and_a_shortage_of_descriptors_strike_the_port(cluster, api):
    port = process_of(cluster, api, 1)
    cluster.act("throttle", "n1", share=20)
    # Not `wait_for`: its frame arrives when the node runs, so it would look only at those times.
    for status in (psutil.STATUS_STOPPED, psutil.STATUS_SLEEPING):
        assert wait_until(lambda status=status: port.status() == status, WAIT_S)
    cluster.act("heal", "n1")
    cluster.act("descriptors", "n1")
    assert port.rlimit(psutil.RLIMIT_NOFILE)[0] == 16
    cluster.act("heal", "n1")
    assert answers(cluster, api, 1)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("api", HELLO)
def test_a_port_that_crashes_is_reported_and_starts_again(cluster, api):
    port, since = process_of(cluster, api, 1), cluster.events()[-1].sequence
    port.kill()

    def is_back(_):
        with contextlib.suppress(ConnectionError):
            return not port.is_running() and answers(cluster, api, 1)

    cluster.wait_for(is_back, WAIT_S)
    (event,) = (x for x in cluster.events(since) if x.kind == "gateway")
    assert f"the {api} gateway of n1 ended" in event.text


@pytest.mark.long(3)
@pytest.mark.linux
def test_ports_come_and_go_with_their_nodes_and_none_outlives_the_supervisor(home):
    with LocalCluster.launch(ClusterSpec("fate", home / "fate", 2, **BOTH)) as cluster:
        cluster.wait_ready(WAIT_S)
        assert cluster.add_nodes() == (3,)
        assert all(answers(cluster, api, 3) for api in HELLO)
        leaving = [process_of(cluster, api, 2) for api in HELLO]
        cluster.act("remove", "n2")
        assert all(cluster.api_endpoints(api).keys() == {1, 3} for api in HELLO)
        assert not psutil.wait_procs(leaving, WAIT_S)[1]
        cluster.node.pause("n3")
        supervisor = psutil.Process(cluster.supervisor_pid)
        family = supervisor.children(recursive=True)
        assert len(family) == 3 + 2 + 4  # forkers, nodes and ports
        supervisor.kill()
        assert all(x.status() == psutil.STATUS_ZOMBIE for x in psutil.wait_procs(family, 5)[1])


@pytest.mark.long(10)
def test_a_group_has_one_coordinator_and_the_other_brokers_refuse_it(cluster):
    coordinator = coordinator_of(cluster, "one", [1, 2, 3])
    for node in (1, 2, 3):
        beat = ask(cluster, node, HeartbeatRequest, 0, group_id="one", member_id="nobody")
        error = errors.UnknownMemberIdError if node == coordinator else errors.NotCoordinatorError
        assert beat.error_code == error.errno


@pytest.mark.long(3)
@pytest.mark.parametrize("verb", ["kill", "pause"])
def test_a_group_moves_to_another_coordinator_and_back_without_a_rebalance(shared, cluster, verb):
    admin, name = shared[1], f"moving-{verb}"
    admin.create(name)
    write(admin, numbered(0, 1), name)
    with consumer_of(cluster.kafka_bootstrap(), name) as consumer:
        consumer.subscribe([name])
        values_of(consumer, 1)
        number, generation = admin.session.run(admin.groups.generation, name)
        member = {"group_id": name, "generation_id": number, "member_id": generation.members[0]}

        def is_known(nodes):
            node = coordinator_of(cluster, name, nodes)
            return lambda _: not ask(cluster, node, HeartbeatRequest, 0, **member).error_code

        first = coordinator_of(cluster, name, [1, 2, 3])
        cluster.act(verb, f"n{first}")
        cluster.wait_for(is_known({1, 2, 3} - {first}), WAIT_S)
        cluster.act("heal", "all")
        cluster.wait_for("healthy=all", WAIT_S)
        cluster.wait_for(is_known([1, 2, 3]), WAIT_S)
        consumer.commit(offsets=[confluent.TopicPartition(name, 0, 1)], asynchronous=False)
        assert admin.session.run(admin.groups.generation, name)[0] == number


@pytest.mark.long(10)
def test_a_coordinator_that_is_cut_off_lets_a_commit_time_out(cluster):
    first = coordinator_of(cluster, "cut", [1, 2, 3])
    cluster.net.isolate(f"n{first}")
    topics = [{"name": "any", "partitions": [{"committed_offset": 1}]}]
    answer = ask(cluster, first, OffsetCommitRequest, 2, group_id="cut", topics=topics)
    assert answer.topics[0].partitions[0].error_code == errors.CoordinatorNotAvailableError.errno


@pytest.mark.long(1)
def test_a_broker_names_the_brokers_without_reading_the_catalog(cluster):
    cluster.net.isolate("n2")
    cluster.node.restart("n2")  # the new port has no catalog, and cannot read one
    assert ask(cluster, 2, MetadataRequest, 12, topics=[]).brokers


@pytest.mark.long(30)
def test_an_offset_goes_to_the_topic_that_has_the_name_now(shared, cluster):
    admin, node = shared[1], coordinator_of(cluster, "again", [1, 2, 3])
    for offset in (1, 2):
        log = admin.create("again")
        topics = [{"name": "again", "partitions": [{"committed_offset": offset}]}]
        ask(cluster, node, OffsetCommitRequest, 2, group_id="again", topics=topics)
        stored = admin.session.run(admin.groups.offsets, "again")
        assert stored[log.partitions[0].id].offset == offset
        admin.remove("again")
