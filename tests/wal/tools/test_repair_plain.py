"""The tools on a log of `open_wal`: live records stay, trimmed ones stay away, and no index is used twice."""

import json
from dataclasses import replace
from itertools import count
from random import Random

import pytest
from click.testing import CliRunner

from dashboard.cli.repair.wal import repair_command, stat, verify
from dashboard.cli.repair.wal_dump import dump
from tests.wal.support import SMALL, copy_of, cut_after, cut_power
from wal import (
    CorruptLogError,
    Kind,
    LogIdentity,
    OpenOptions,
    OsFilesystem,
    ReleasedError,
    open_wal,
    recover,
)
from wal.cwal.convert import from_cwal, to_cwal
from wal.cwal.format import CwalStop
from wal.cwal.reader import read_file
from wal.faults.memory_disk import MemoryDisk
from wal.faults.power_cut import PowerCut
from wal.plain import OWNER
from wal.tools.repair import Loss, RepairError, repair
from wal.tools.survey import walk

POLICY = replace(SMALL, driver="inline")
OTHER = LogIdentity(b"another program ", 7)
BOOKMARK = "/log/BOOKMARK"
TRIMMED, LAST = 11, 21


def job(index, size=0):
    return (b"job %03d" % index).ljust(size, b".")


def jobs(first, last, size=0):
    return [(index, job(index, size)) for index in range(first, last + 1)]


def opened(fs, owner=OWNER):
    return open_wal("/log", POLICY, fs=fs, owner=owner)


def queue(size=0, owner=OWNER, *, is_killed=False):
    """Return a disk with every kind of frame, appends of three records, and a trim inside one."""
    fs = MemoryDisk()
    log = opened(fs, owner)
    for first in range(1, LAST, 3):
        log.append_many(record for _, record in jobs(first, first + 2, size))
        if trim := {1: 3, 16: TRIMMED}.get(first):
            log.trim(trim)
    if is_killed:
        log.flush()
        fs.kill()
    else:
        log.close()
    return fs


def repaired(fs, **options):
    return repair(fs, "/log", OpenOptions(POLICY), **options)


def after_repair(fs, owner=OWNER):
    """Return the records and the next index."""
    with opened(fs, owner) as log:
        records = list(log.replay())
        assert len(log) == len(records)
        assert log.first_index == (records[0][0] if records else log.last_index + 1)
        following = log.append(b"next")
        assert list(log.replay()) == [*records, (following, b"next")]
    recover(fs, "/log")
    return records, following


def flip(fs, sight, offset):
    fs.flip(f"/log/{sight.position >> 32:08d}.wal", (sight.position & 0xFFFF_FFFF) + offset)


def flip_job(fs, index):
    fs.flip("/log/00000001.wal", fs.read("/log/00000001.wal").index(job(index)))


def damages(fs):
    """Yield a frame, and a copy of the disk with a flipped bit in its prefix, header, body or padding."""
    for sight in list(walk(fs, "/log")):
        for offset in {0, 60, min(98, sight.size - 1), sight.size - 1}:
            copy = copy_of(fs)
            flip(copy, sight, offset)
            yield sight.header, copy


def last_kept(header):
    is_live = header.kind is Kind.BATCH and header.base_index + header.count - 1 > TRIMMED
    return header.base_index - 1 if is_live else LAST


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("owner", [OWNER, OTHER])
@pytest.mark.parametrize("size", [0, 7000])
@pytest.mark.parametrize("is_killed", [False, True])
def test_damage_in_any_frame_costs_only_the_live_records_from_there_on(size, owner, is_killed):
    for header, fs in damages(queue(size, owner, is_killed=is_killed)):
        with pytest.raises(CorruptLogError):
            opened(fs, owner)
        done, kept = repaired(fs), max(TRIMMED, last_kept(header))
        assert after_repair(fs, owner) == (jobs(TRIMMED + 1, kept, size), LAST + 1), header
        assert done.losses == ([Loss(0, kept + 1, LAST)] if kept < LAST else [])
        assert not done.records.is_trim_in_doubt


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("size", [0, 7000])
def test_without_a_bookmark_a_repair_reuses_no_index_and_warns_of_a_hidden_trim(size):
    disk = queue(size)
    disk.unlink(BOOKMARK)
    for header, fs in damages(disk):
        done = repaired(fs)
        records, following = after_repair(fs)
        assert following > LAST
        assert set(jobs(TRIMMED + 1, last_kept(header), size)) <= set(records), header
        assert done.records.is_trim_in_doubt or all(index > TRIMMED for index, _ in records)


@pytest.mark.parametrize("lost", ["newest", "all", "end"])
def test_the_indexes_of_missing_files_are_not_used_again(lost):
    fs = queue(7000, is_killed=True)
    segments = sorted(path for path in fs.names if path.endswith(".wal"))
    if lost == "end":
        fs.put(segments[-1], fs.read(segments[-1])[:4096])
    for path in {"newest": segments[-1:], "all": segments, "end": []}[lost]:
        fs.unlink(path)
    with pytest.raises(CorruptLogError, match="was durable up to"):
        opened(fs)
    [loss] = repaired(fs).losses
    assert after_repair(fs) == (jobs(TRIMMED + 1, loss.first - 1, 7000), LAST + 1)


def test_a_bookmark_survives_a_flipped_bit_and_is_repaired_after_worse():
    fs = queue()
    fs.flip(BOOKMARK, 45)
    assert not repaired(fs).damage
    fs.flip(BOOKMARK, 256 + 45)
    with pytest.raises(CorruptLogError, match="BOOKMARK is damaged"):
        opened(fs)
    assert repaired(fs).records.is_trim_in_doubt
    assert after_repair(fs) == (jobs(TRIMMED + 1, LAST), LAST + 1)


def test_keep_later_leaves_a_gap_that_reads_and_conversions_skip():
    fs, kept = queue(), jobs(12, 15) + jobs(19, LAST)
    flip_job(fs, 17)
    assert repaired(fs, keep_later=True).losses == [Loss(0, 16, 18)]
    to_cwal(fs, "/log", "/entries", 0)
    assert [x.data for x in read_file(fs, "/entries", CwalStop())] == [x for _, x in kept]
    with opened(fs) as log:
        assert (list(log.replay()), len(log)) == (kept, 7)
        assert log.read_next(16) == (19, job(19))
        with pytest.raises(ReleasedError, match="record 17 was lost in a repair"):
            log.read(17)
        log.trim(15)
        assert (log.first_index, len(log)) == (19, 3)
        assert list(log.replay(16)) == jobs(19, LAST)


def test_a_second_repair_keeps_the_records_behind_the_gap_of_the_first():
    fs = queue()
    flip_job(fs, 20)
    repaired(fs)
    assert after_repair(fs) == (jobs(12, 18), 22)
    fs.flip("/log/SEALED", 9)
    assert not repaired(fs).losses
    assert after_repair(fs) == ([*jobs(12, 18), (22, b"next")], 23)


@pytest.mark.long(1, core=True)
def test_a_power_cut_at_any_operation_of_a_repair_changes_no_result():
    for operation in count():
        fs = queue(owner=OTHER)
        flip_job(fs, 20)
        cut_after(fs, operation)
        try:
            repaired(fs)
            break
        except PowerCut:
            fs.before = lambda *_: None
        cut_power(fs, Random(operation))
        repaired(fs)
        assert after_repair(fs, OTHER) == (jobs(12, 18), LAST + 1), operation
    assert operation > 20


def test_the_commands_speak_of_records(tmp_path):
    place = tmp_path / "log"
    with open_wal(place, POLICY, owner=OTHER) as log:
        for index in range(1, 7):
            log.append(job(index))
        log.trim(2)

    def run(command, *options):
        return CliRunner().invoke(command, [*options, str(place)]).stdout

    meanings = [frame["meaning"] for frame in json.loads(run(dump, "--json"))["frames"]]
    assert list(filter(None, meanings)) == ["trimmed", "trimmed", "trim to 2"]
    segment = place / "00000001.wal"
    segment.write_bytes(segment.read_bytes().replace(job(4), job(0)))
    assert "repair --dry-run" in run(verify)
    said = run(repair_command, "--dry-run")
    assert "1 kept; the next index is 7\nlost       records 4 to 6\nreadable   2 of" in said
    assert "node" not in run(repair_command, "--keep-later").replace(str(tmp_path), "")
    for command in (verify, stat):
        assert "records    3 to 6\nlost       4 to 4" in run(command)
    to_cwal(OsFilesystem(), place, tmp_path / "file")
    from_cwal(OsFilesystem(), [tmp_path / "file"], tmp_path / "copy")
    with open_wal(tmp_path / "copy", POLICY, owner=OTHER) as log:
        assert list(log.replay()) == [*jobs(3, 3), *jobs(5, 6)]


def test_an_earlier_releases_log_of_another_owner_is_known_by_its_trim(fs):
    with opened(fs, OTHER) as log:
        for index in range(1, LAST + 1):
            log.append(job(index))
        log.trim(TRIMMED)
    fs.unlink(BOOKMARK)
    flip_job(fs, 3)
    done = repaired(fs)
    assert not done.losses
    assert f"treated as a log of open_wal that was trimmed up to {TRIMMED}" in done.damage
    assert after_repair(fs, OTHER) == (jobs(TRIMMED + 1, LAST), LAST + 1)


def test_a_repair_spares_a_log_that_has_the_name_of_its_working_directory(tmp_path):
    for name in ("log", "log.repaired"):
        with open_wal(tmp_path / name, POLICY) as log:
            log.append(name.encode())
    (tmp_path / "log" / "SEALED").write_bytes(b"damaged")
    with pytest.raises(RepairError, match=r"log\.repaired: is not empty"):
        repair(OsFilesystem(), str(tmp_path / "log"))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["log", "log.repaired"]
    with open_wal(tmp_path / "log.repaired", POLICY) as log:
        assert list(log.replay()) == [(1, b"log.repaired")]
