"""A restart keeps the timeline of a data directory, and a restore does not."""

import os
import shutil

import pytest

from cluster.common.files.timeline import continue_timeline, running_timeline, timeline_of
from node.system.identity import file_identity
from tests.support.waiting import until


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


@pytest.fixture
def data(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


def tick(data):
    """Wait for the kernel's clock for files, which is coarse."""
    probe = data.with_name("probe")
    probe.touch()
    before = probe.stat().st_mtime_ns
    until(lambda: probe.touch() or probe.stat().st_mtime_ns > before)


def run(data, meanwhile=lambda: None):
    with running_timeline(data):
        timeline = timeline_of(data)
        tick(data)
        meanwhile()
    tick(data)
    return timeline


def test_a_new_mode_or_owner_keeps_the_timeline(data):
    if file_identity(data) is None:
        pytest.skip("the file system has no birth times")

    def change():
        for path in data.iterdir():
            path.chmod(0o640)
            os.chown(path, os.getuid(), -1)

    first = run(data, change)
    assert run(data) == first
    change()
    assert run(data) == first


@pytest.mark.parametrize("later_run", [run, started])
@pytest.mark.parametrize("is_in_place", [False, True])
def test_a_copy_of_a_stopped_cluster_begins_a_timeline(data, is_in_place, later_run):
    first = run(data)
    copy = shutil.copytree(data, data.with_name("copy"))
    assert later_run(data) == first
    if not is_in_place:
        shutil.rmtree(data)
    shutil.copytree(copy, data, dirs_exist_ok=True)
    assert run(data) != first


def test_a_copy_of_a_running_cluster_begins_a_timeline_even_if_the_stamp_is_not_restored(data):
    copy = data.with_name("copy")
    first = run(data, lambda: shutil.copytree(data, copy))
    shutil.copy2(copy / "timeline", data)
    assert run(data) != first


def test_a_stop_does_not_vouch_for_a_copy_that_was_restored_before_it(data):
    first = run(data)
    copy = shutil.copytree(data, data.with_name("copy"))
    run(data, lambda: shutil.copytree(copy, data, dirs_exist_ok=True))
    assert run(data) != first
