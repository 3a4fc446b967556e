"""A restart keeps the timeline of a data directory, and a restore does not."""

import shutil

import pytest

from cluster.system.timeline import continue_timeline, timeline_of


def started(data):
    continue_timeline(data)
    return timeline_of(data)


@pytest.mark.parametrize("copy_file", [shutil.copy, shutil.copy2])
def test_each_restore_of_one_copy_begins_a_timeline_that_restarts_keep(tmp_path, copy_file):
    data, copy = tmp_path / "data", tmp_path / "copy"
    data.mkdir()
    seen, stamp = {started(data)}, data / "timeline.stamp"
    shutil.copytree(data, copy, copy_function=copy_file)
    copied_ns = stamp.stat().st_ctime_ns
    while stamp.stat().st_ctime_ns == copied_ns:  # the kernel's clock for files is coarse
        assert started(data) in seen
    for _ in range(2):
        shutil.copytree(copy, data, copy_function=copy_file, dirs_exist_ok=True)
        seen |= {started(data), started(data)}
    assert len(seen) == 3


def test_a_damaged_file_counts_as_a_restore(tmp_path):
    first = started(tmp_path)
    (tmp_path / "timeline").write_bytes(b"\xff" * 100)
    assert first != started(tmp_path) == started(tmp_path)
