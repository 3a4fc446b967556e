"""`open_wal` acknowledges nothing into a deleted file."""

import shutil

import pytest

from tests.wal.support import SMALL
from wal import (
    CorruptLogError,
    IdentityMismatchError,
    LogIdentity,
    LostLogError,
    OsFilesystem,
    open_wal,
)
from wal.guard import INTERVAL_NS
from wal.policy import policy_of_text
from wal.tools.repair import repair


@pytest.fixture
def clock(monkeypatch):
    now = [0]
    monkeypatch.setattr("wal.plain_guard.monotonic_ns", lambda: now[0])
    return now


@pytest.mark.parametrize("policy", ["", "buffered"])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_deleted_segment_stops_all_writes_and_its_indexes_are_not_reused(
    tmp_path, clock, policy, is_replaced
):
    place = tmp_path / "log"
    with open_wal(place, policy_of_text(policy, SMALL)) as log:
        while log.raw.head_number < 2:
            clock[0] += INTERVAL_NS
            log.append(bytes(10_000))
        segment = place / "00000002.wal"
        segment.unlink()
        if is_replaced:
            segment.touch()
        last = log.append(b"within the interval")
        clock[0] += INTERVAL_NS
        for call in (lambda: log.append(b""), lambda: log.submit([b""]), lambda: log.trim(1)):
            with pytest.raises(LostLogError, match=r"00000002\.wal was removed or replaced"):
                call()
        assert log.last_index == last
    with pytest.raises(CorruptLogError, match="was durable up to"):
        open_wal(place)
    repair(OsFilesystem(), str(place))
    with open_wal(place, SMALL) as log:
        assert log.append(b"next") > last


@pytest.mark.parametrize("call", ["flush", "close", "trim"])
def test_a_log_whose_directory_was_replaced_fails_and_leaves_the_new_log_alone(
    tmp_path, clock, call
):
    place = tmp_path / "log"
    with open_wal(place, SMALL) as old:
        old.trim(old.append_many([b"a", b"b", b"c"])[1])
        shutil.rmtree(place)
        with open_wal(place, SMALL) as new:
            new.append(b"new")
        clock[0] += INTERVAL_NS * (call == "trim")
        with pytest.raises(LostLogError):
            old.trim(3) if call == "trim" else getattr(old, call)()
    with open_wal(place, SMALL) as new:
        assert list(new.replay()) == [(1, b"new")]


def test_a_deleted_bookmark_is_written_again(tmp_path):
    with open_wal(tmp_path, SMALL) as log:
        log.append(b"record")
        (tmp_path / "BOOKMARK").unlink()
        log.flush()
        log.raw.abort()
    (tmp_path / "00000001.wal").unlink()
    with pytest.raises(LostLogError, match="the log is gone"):
        open_wal(tmp_path)


def test_a_kill_directly_after_an_append_into_a_deleted_file_is_noticed(tmp_path, clock):
    with open_wal(tmp_path, SMALL) as log:
        log.append(b"before")
        (tmp_path / "00000001.wal").unlink()
        last = log.append(b"within the interval")
        noted = (tmp_path / "BOOKMARK").read_bytes()
        with pytest.raises(LostLogError):
            log.flush()
    (tmp_path / "BOOKMARK").write_bytes(noted)
    repair(OsFilesystem(), str(tmp_path))
    with open_wal(tmp_path, SMALL) as log:
        assert log.append(b"next") == last + 1


@pytest.mark.parametrize("damage", ["foreign", "zeros", "cut"])
def test_a_foreign_or_blank_bookmark_is_refused_and_its_repair_loses_no_record(tmp_path, damage):
    with open_wal(tmp_path / "other", SMALL) as log:
        log.trim(log.append(b"gone"))
    with open_wal(tmp_path / "log", SMALL) as log:
        for _ in range(9):
            log.append(b"kept")
    foreign = (tmp_path / "other/BOOKMARK").read_bytes()
    content = {"foreign": foreign, "zeros": bytes(512), "cut": foreign[:40]}[damage]
    (tmp_path / "log/BOOKMARK").write_bytes(content)
    with pytest.raises(CorruptLogError, match=r"BOOKMARK (is damaged|belongs to another log)"):
        open_wal(tmp_path / "log")
    repair(OsFilesystem(), str(tmp_path / "log"))
    with open_wal(tmp_path / "log", SMALL) as log:
        assert len(log) == 9


def test_the_bookmark_of_another_owner_is_refused_where_no_segment_can_be_compared(tmp_path):
    with open_wal(tmp_path / "other", SMALL, owner=LogIdentity(bytes(16), 0)) as log:
        while log.raw.head_number < 2:
            log.append(bytes(10_000))
    with open_wal(tmp_path / "log", SMALL) as log:
        log.append(b"kept")
    shutil.copy(tmp_path / "other/BOOKMARK", tmp_path / "log")
    with pytest.raises(IdentityMismatchError, match="BOOKMARK belongs to another log"):
        open_wal(tmp_path / "log")


def test_a_bookmark_of_a_released_segment_trims_nothing(tmp_path):
    with open_wal(tmp_path / "other", SMALL) as log:
        log.trim(log.append_many([b""] * 90)[-1])
    with open_wal(tmp_path / "log", SMALL) as log:
        for _ in range(40):
            log.append(bytes(10_000))
        log.trim(30)
    assert not (tmp_path / "log/00000001.wal").exists()
    shutil.copy(tmp_path / "other/BOOKMARK", tmp_path / "log")
    with open_wal(tmp_path / "log", SMALL) as log:
        assert (log.first_index, log.last_index) == (31, 40)
