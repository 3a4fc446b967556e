"""What is known of a node's log outside of its directory."""

import os
import shutil
from unittest.mock import Mock

import pytest

from node.exits import StartError
from node.storage.guard import GONE_NS, LogGuard, end_path, read_end
from tests.wal.support import batch, open_log
from wal import LostLogError
from wal.guard import INTERVAL_NS

SEGMENT = 1 << 32


@pytest.fixture
def clock(monkeypatch):
    """The guard's time in ns, to be set."""
    now = [10 * INTERVAL_NS]
    monkeypatch.setattr("node.storage.guard.time.monotonic_ns", lambda: now[0])
    return now


@pytest.fixture
def log(tmp_path):
    log, _ = open_log(directory=tmp_path / "n1" / "wal")
    log.flush().wait()
    yield log
    log.abort()


def test_an_end_is_noted_at_once_then_once_in_an_interval_and_at_the_stop(tmp_path, clock):
    node = LogGuard(tmp_path / "n1")
    assert node.known_end == 0
    for end, passed, noted in (
        (SEGMENT, 0, 0),  # its first segment is about to be made
        (SEGMENT + 400, 0, SEGMENT + 400),
        (SEGMENT + 500, INTERVAL_NS - 1, SEGMENT + 400),
        (SEGMENT + 600, 1, SEGMENT + 600),
        (2 * SEGMENT + 100, 0, 2 * SEGMENT + 100),
    ):
        clock[0] += passed
        node.reached(end)
        assert read_end(tmp_path / "n1") == noted
    node.close(2 * SEGMENT + 200)
    assert LogGuard(tmp_path / "n1").known_end == 2 * SEGMENT + 200


def test_the_last_writes_before_a_rest_are_noted_at_the_next_look(tmp_path, clock, log):
    node = LogGuard(tmp_path / "n1")
    node.reached(log.durable)
    log.append([batch(1)]).wait()
    node.reached(log.durable)  # within the interval: not noted
    assert read_end(tmp_path / "n1") < log.durable
    node.check(log, INTERVAL_NS)
    assert read_end(tmp_path / "n1") == log.durable


def test_the_first_note_of_a_life_and_of_a_segment_is_synced(tmp_path, clock, monkeypatch):
    node = LogGuard(tmp_path / "n1")
    synced: list[int] = []
    monkeypatch.setattr(os, "fdatasync", synced.append)
    for end in (SEGMENT + 100, SEGMENT + 200, 2 * SEGMENT + 100, 2 * SEGMENT + 200):
        clock[0] += INTERVAL_NS
        node.reached(end)
    assert len(synced) == 2


def test_a_disk_that_takes_no_note_keeps_the_older_one(tmp_path, clock, monkeypatch):
    node = LogGuard(tmp_path / "n1")
    node.reached(SEGMENT + 100)

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", Mock(side_effect=OSError("full")))
        clock[0] += INTERVAL_NS
        node.reached(SEGMENT + 200)
    assert read_end(tmp_path / "n1") == SEGMENT + 100


@pytest.mark.parametrize("text", ["", "what", "00000001", "00000001 0000000100"])
def test_a_damaged_note_is_refused_and_named(tmp_path, text):
    LogGuard(tmp_path / "n1").close(SEGMENT + 100)
    end_path(tmp_path / "n1").write_text(text)
    with pytest.raises(StartError, match="log-ends/n1: does not hold a valid log position"):
        LogGuard(tmp_path / "n1")


@pytest.mark.parametrize("replaced", [False, True])
def test_a_log_that_is_deleted_is_noticed_once_an_interval_has_passed(tmp_path, replaced, log):
    node = LogGuard(tmp_path / "n1")
    node.check(log, 0)
    segment = tmp_path / "n1" / "wal" / "00000001.wal"
    shutil.copy(segment, tmp_path / "copy")
    segment.unlink()
    if replaced:
        (tmp_path / "copy").rename(segment)
    node.check(log, INTERVAL_NS - 1)
    with pytest.raises(LostLogError, match=r"00000001\.wal was removed or replaced"):
        node.check(log, INTERVAL_NS)


@pytest.mark.parametrize("removed", ["file", "directory", "replaced"])
def test_a_removed_note_is_written_again(tmp_path, clock, removed, log):
    note = end_path(tmp_path / "n1")
    node = LogGuard(tmp_path / "n1")
    node.reached(log.durable)
    if removed == "replaced":
        (tmp_path / "other").write_text(note.read_text())
        (tmp_path / "other").rename(note)
    else:
        note.unlink()
    if removed == "directory":
        shutil.rmtree(note.parent)
    node.check(log, 0)
    node.check(log, GONE_NS)
    assert read_end(tmp_path / "n1") == log.durable
    clock[0] += INTERVAL_NS
    node.reached(log.durable + 8)
    assert read_end(tmp_path / "n1") == log.durable + 8


def test_a_clean_stop_leaves_a_note_though_it_was_removed(tmp_path):
    node = LogGuard(tmp_path / "n1")
    node.reached(SEGMENT + 100)
    end_path(tmp_path / "n1").unlink()
    node.close(SEGMENT + 200)
    assert read_end(tmp_path / "n1") == SEGMENT + 200
