"""The sparse counter and Snowflake ids."""

import errno
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise

import pytest

from cluster.bench.dlog.ids import ids_around_a_step
from node.dlog.ids import EPOCH_MS, TWITTER, VARIANTS, IdError, Snowflake, SparseCounter


@pytest.mark.parametrize("variant", VARIANTS)
def test_every_number_is_below_a_synced_size_and_a_restart_repeats_none(
    tmp_path, variant, monkeypatch
):
    synced, taken = [0], list[int]()
    monkeypatch.setattr(os, "fdatasync", lambda file: synced.append(os.fstat(file).st_size))
    for _ in range(3):
        with closing(SparseCounter(tmp_path / "c", variant, block=8)) as counter:
            for count in (1, 1, 7, 20, 1):
                taken += counter.take(count)
                assert taken[-1] < synced[-1]
    assert taken == sorted(set(taken))
    assert len(synced) == 1 + 3 * 4


@pytest.mark.parametrize("variant", ["hole", "ticket"])
def test_a_large_counter_takes_nearly_no_space(tmp_path, variant):
    with closing(SparseCounter(tmp_path / "c", variant)) as counter:
        counter.take(1_000_000)
    assert 512 * (tmp_path / "c").stat().st_blocks <= 16_384


def test_tickets_can_be_shared_and_other_variants_cannot(tmp_path):
    def draw(_):
        with closing(SparseCounter(tmp_path / "c", "ticket", block=3)) as counter:
            with pytest.raises(IdError, match="in use"):
                SparseCounter(tmp_path / "c")
            return [counter.take().start for _ in range(60)]

    with ThreadPoolExecutor(3) as pool:
        assert len(set().union(*pool.map(draw, range(3)))) == 180


def test_an_older_copy_and_the_limit_are_refused(tmp_path):
    with closing(SparseCounter(tmp_path / "c", limit=10)) as counter:
        assert counter.take(10) == range(10)
        with pytest.raises(IdError, match="limit of 10"):
            counter.take()
    os.truncate(tmp_path / "c", 9)
    with pytest.raises(IdError, match="older copy"):
        SparseCounter(tmp_path / "c", at_least=counter.reserved)


def test_a_failed_sync_is_never_tried_again(tmp_path, monkeypatch):
    def fail_once(_):
        monkeypatch.undo()
        raise OSError(errno.EIO, "broken")

    monkeypatch.setattr(os, "fdatasync", fail_once)
    with closing(SparseCounter(tmp_path / "c")) as counter:
        for _ in range(2):
            with pytest.raises(IdError, match="broken"):
                counter.take()


@pytest.mark.long(1, core=True)
def test_after_a_clock_step_only_the_documents_ids_repeat(tmp_path):
    theirs = ids_around_a_step(tmp_path / "a", 2_048, as_document=True)
    assert len(theirs) - len(set(theirs)) == 4 * 2_048
    ours = ids_around_a_step(tmp_path / "b", 2_048, as_document=False)
    assert all(earlier < later for earlier, later in pairwise(ours))


def test_a_full_millisecond_borrows_the_next_and_stays_below_the_mark(tmp_path):
    with closing(SparseCounter(tmp_path / "c")) as mark:
        ids = Snowflake(7, mark, lambda: EPOCH_MS + 5, window_ms=2)
        for time_ms in range(5, 12):
            assert TWITTER.unpack(ids.take(3_000)[-1]) == (time_ms, 7, 2_999)
            assert time_ms < mark.reserved
