"""The request `drop` of the service `wal`, on a real disk."""

import threading
import time

import msgspec
import psutil
import pytest

from cluster.external.maelstrom import wal_service
from cluster.external.maelstrom.wire import decode_line, envelope_of
from node.config import NodeConfig
from node.faults.disk import DiskFaults
from wal import OsFilesystem, SyncPolicy

SEGMENT_BYTES = 64 << 10


class Host:
    def __init__(self, directory):
        self.config = NodeConfig(
            cluster_id="0" * 32, cluster_name="g", node=1, voters=(1,), run_dir=directory, guests=True,
            data_dir=directory, wal=SyncPolicy(segment_bytes=SEGMENT_BYTES, fill_step_bytes=4096),
        )  # fmt: skip
        self.start()

    def start(self):
        self.disk = DiskFaults(self.config, OsFilesystem())
        self.woken = threading.Semaphore(0)
        self.wal = wal_service.WalService(self.config, self.disk, self.woken.release)
        self.replies = []

    def restart(self):
        self.wal.log.abort()
        self.start()

    def send(self, kind, **body):
        self.wal.take(*decode_line(envelope_of("n0", "wal", {"type": kind, **body}).line()))

    def run_until(self, condition):
        deadline = time.monotonic() + 30
        while not condition():
            assert time.monotonic() < deadline
            self.woken.acquire(timeout=0.05)
            self.replies += self.wal.replies(time.monotonic_ns())

    def ask(self, kind, **body):
        self.send(kind, msg_id=1, **body)
        self.run_until(lambda: self.replies)
        return msgspec.json.decode(self.replies.pop().body)

    def content(self):
        reply = self.ask("read")
        return reply.get("first"), reply["entries"], reply["last"]


@pytest.fixture
def host(tmp_path):
    host = Host(tmp_path)
    yield host
    host.wal.close()


def test_entries_keep_their_numbers_after_a_drop_and_a_kill(host):
    host.ask("append", entries=list("abcde"))
    assert host.content() == (None, list("abcde"), 5)
    assert [host.ask("drop", before=n)["first"] for n in (3, 2)] == [3, 3]
    host.ask("truncate", **{"from": 5})
    host.restart()
    host.ask("append", entries=["f"])
    assert host.content() == (3, list("cdf"), 5)
    assert host.ask("read", **{"from": 4})["entries"] == list("df")


@pytest.mark.parametrize("entries", [[], ["a"]])
def test_a_drop_beyond_the_end_sets_the_number_of_the_next_entry(host, entries):
    host.ask("append", entries=entries)
    host.ask("drop", before=10)
    host.restart()
    assert host.content() == (10, [], 9)
    assert host.ask("append", entries=["b"])["last"] == 10


def test_a_wrong_number_is_refused_and_changes_nothing(host):
    host.ask("append", entries=list("abc"))
    host.ask("drop", before=2)
    for before in (None, 0, -1, "3", 2.5, 1 << 63):
        assert "before" in host.ask("drop", before=before)["text"]
    for kind in ("read", "truncate"):
        assert "entry 1 was dropped; the log begins at 2" in host.ask(kind, **{"from": 1})["text"]
    assert host.content() == (2, list("bc"), 3)


def test_on_a_full_disk_a_drop_does_not_overtake_the_snapshot_before_it(host):
    host.ask("append", entries=["old"])
    host.ask("sync")
    host.disk.apply({"kind": "full"}, host.wal.log)
    host.send("append", entries=["snapshot" * SEGMENT_BYTES])
    host.send("drop", before=2)
    retried = time.monotonic_ns() + 2 * wal_service.DISK_FULL_RETRY_NS
    host.run_until(lambda: time.monotonic_ns() > retried and host.wal.log.waits_for_space)
    host.restart()
    assert host.content() == (None, ["old"], 1)


def test_a_drop_frees_memory_and_files_also_those_that_recovery_has_read(host, monkeypatch):
    monkeypatch.setattr(wal_service, "STORED_BYTES_MAX", 1 << 20)
    entries, directory = ["x" * 20_000] * 40, host.config.wal_dir
    host.ask("append", entries=entries)
    host.restart()
    descriptors = psutil.Process().num_fds()
    assert len(list(directory.glob("*.wal"))) > 10
    assert "the log is full" in host.ask("append", entries=entries)["text"]
    host.ask("drop", before=40)
    host.run_until(lambda: len([*directory.glob("*.wal"), *directory.glob("*.free")]) <= 3)
    host.run_until(lambda: psutil.Process().num_fds() <= descriptors - 10)
    assert host.ask("append", entries=entries)["last"] == 80
    host.restart()
    assert host.content() == (40, entries[:1] + entries, 80)


def test_only_a_drop_reads_the_field_before(host):
    assert host.ask("append", entries=["a"], before="reply")["type"] == "append_ok"
    assert host.ask("drop", before="reply")["type"] == "error"
