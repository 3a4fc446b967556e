"""The parts of a host and its client, without a guest."""

import contextlib
import socket
import statistics
import time
from pathlib import Path

import msgspec
import pytest

from cluster.external.maelstrom.client import GuestClient, NodeDownError
from cluster.external.maelstrom.counts import reset_counts
from cluster.external.maelstrom.flood import BACKLOG_MIN, SENT_MAX, FloodWatch
from cluster.external.maelstrom.network import Network
from cluster.external.maelstrom.role import Role
from cluster.external.maelstrom.streams import QUEUE_BYTES_MAX, Streams
from cluster.external.maelstrom.wal_service import WalService
from cluster.external.maelstrom.wire import Head, MistakeError, decode_line, envelope_of
from node.config import NodeConfig
from node.faults.disk import DiskFaults
from node.system.channels import channel_path
from tests.support.waiting import until
from wal import OsFilesystem
from wal.common.quantities import MS, SECOND


def config_of(tmp_path, **settings):
    (tmp_path / "n1").mkdir()
    return NodeConfig(
        cluster_id="0" * 32, cluster_name="g", node=1, voters=(1,), run_dir=tmp_path,
        data_dir=tmp_path / "n1", guests=True, **settings,
    )  # fmt: skip


def message(dest, **body):
    return decode_line(envelope_of("n0", dest, body).line())


@pytest.fixture
def wal(tmp_path):
    config = config_of(tmp_path)
    service = WalService(config, DiskFaults(config, OsFilesystem()), lambda: None)
    yield service
    service.close()


def test_wal_reports_an_error_even_without_a_msg_id(wal):
    """Otherwise the next sync would confirm an entry that was never written."""
    wal.take(*message("wal", type="append", entry=[1]))
    wal.take(*message("wal", type="read"))
    (reply,) = (msgspec.json.decode(one.body) for one in wal.replies(0))
    assert (reply["code"], "in_reply_to" in reply) == (12, False)


def test_the_replies_that_wait_in_wal_are_limited_in_bytes(wal):
    wal.take(*message("wal", type="append", entries=["x" * (1 << 20)]))
    taken = sum(wal.take(*message("wal", type="read", msg_id=n)) for n in range(40))
    assert taken == QUEUE_BYTES_MAX >> 20
    until(lambda: wal.replies(0))
    assert wal.take(*message("wal", type="read", msg_id=40))


@pytest.mark.parametrize(
    ("kind", "median", "longest"),
    [("constant", 100, (100, 100)), ("uniform", 100, (195, 200)), ("exponential", 69, (500, 2000))],
)
def test_latencies_have_their_mean_and_their_shape(tmp_path, monkeypatch, kind, median, longest):
    config, delays, now = config_of(tmp_path, latency_ms=100, latency_dist=kind), [], 0
    monkeypatch.setattr(time, "monotonic_ns", lambda: now)
    reset_counts(tmp_path, 1)
    with contextlib.closing(Streams()) as streams:
        network = Network(config, streams, lambda *_: delays.append(now / MS))
        for _ in range(2000):
            network.send(*message("n0", type="note"))
        while len(delays) < 2000:
            network.release(now := network.next_ns)
    assert statistics.mean(delays) == pytest.approx(100, rel=0.08)
    assert statistics.median(delays) == pytest.approx(median, rel=0.1)
    assert longest[0] <= max(delays) <= longest[1]


def test_a_client_survives_a_socket_that_is_not_a_hosts(tmp_path):
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(channel_path(tmp_path, 1, "client")))
        listener.listen()
        with GuestClient(tmp_path, 1) as client, listener.accept()[0] as connection:
            answer = client.submit(1, {"type": "echo"}, timeout_s=0.05)
            connection.send(b"not a message\n")
            assert isinstance(answer.exception(5), TimeoutError)


@pytest.mark.parametrize(
    ("per_second", "is_asked", "is_flood"),
    [([60_000, 0, 0, 0, 0, 0, 60_000], False, False), ([30_000] * 4, False, True), ([SENT_MAX], True, False)],
    ids=["bursts", "loop", "replies"],
)  # fmt: skip
def test_only_a_lasting_rate_is_a_flood(per_second, is_asked, is_flood):
    now, head = 0, Head("gossip")
    watch = FloodWatch(lambda: now)
    with (
        pytest.raises(MistakeError, match="gossip to n1") if is_flood else contextlib.nullcontext()
    ):
        for count in per_second:
            now += SECOND
            for _ in range(count):
                if is_asked:
                    watch.asked()
                watch.sent(head, "n1")


@pytest.mark.parametrize(
    ("backlogs", "is_flood"),
    [([1, 2, 3, 4, 5, 6], True), ([1, 9, 8, 7, 6, 5, 4], False), ([0, 0.1, 0.2, 0.4, 1, 2], False)],
    ids=["storm", "after a pause", "short"],
)
def test_only_a_growing_backlog_is_a_flood(backlogs, is_flood):
    now = 0
    watch = FloodWatch(lambda: now)
    with pytest.raises(MistakeError, match="behind") if is_flood else contextlib.nullcontext():
        for backlog in backlogs:
            now += SECOND
            watch.look(lambda backlog=backlog: int(backlog * BACKLOG_MIN))


def test_a_new_vote_is_a_change_of_status_but_no_new_election():
    role = Role(1, {"n0": 2, "n1": 1})
    seen = [
        (role.take(message("raftdeck", type="status", role="candidate", **fields)[0], 0), role.vote)
        for fields in (
            {"term": 1, "vote": None},
            {"term": 1, "vote": "n0"},
            {"term": 1},
            {"term": 2},
        )
    ]
    assert seen == [(True, 0), (True, 2), (False, 2), (True, None)]
    assert role.group().elections == 2


def voters_claimed(voters):
    role = Role(1, {"n0": 2, "n1": 1})
    role.take(message("raftdeck", type="status", role="leader", term=1, voters=voters)[0], 0)
    return role.claim(1, 0).voters


@pytest.mark.parametrize(("voters", "numbers"), [(["n1", "n0"], (1, 2)), ([], ())])
def test_a_status_names_the_voters(voters, numbers):
    assert voters_claimed(voters) == numbers


@pytest.mark.parametrize("voters", [3, [0, 1], ["x"], {"n0": 1}])
def test_voters_that_are_not_a_list_of_nodes_are_a_mistake(voters):
    with pytest.raises(MistakeError, match="sent an invalid status"):
        voters_claimed(voters)


def test_a_request_to_a_node_that_has_just_died_fails_definitely(tmp_path, monkeypatch):
    """The client's thread has not seen the end of the connection yet."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Streams, "dispatch", lambda *_: None)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(channel_path(Path(), 1, "client")))
        listener.listen()
        with GuestClient(Path(), 1) as client:
            listener.accept()[0].close()
            with pytest.raises(NodeDownError):
                client.call(1, {"type": "echo"}, timeout_s=0.1)
