"""The workshop's store: killed with SIGKILL while it writes, opened again, nothing lost."""

import random
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from dashboard.course.durable_kv import DurableKV
from dashboard.course.log_experiments import kill_writer
from tests.support.paths import ROOT
from tests.wal.support import SMALL, cut_power
from wal import Log, LogIdentity, OpenOptions, OsFilesystem, batch_record
from wal.faults.memory_disk import MemoryDisk

pytestmark = pytest.mark.process


def found(directory: Path, acknowledged: int) -> int:
    with DurableKV(OsFilesystem(), str(directory)) as store:
        return sum(
            store.get(b"key %d" % number) == b"value %d" % number
            for number in range(1, acknowledged + 1)
        )


@pytest.mark.long(3)
def test_what_was_acknowledged_survives_sigkill_again_and_again(tmp_path: Path) -> None:
    acknowledged = 0
    for life in range(3):
        acknowledged = kill_writer(tmp_path / "store", acknowledged + 100)
        assert acknowledged >= 100 * (life + 1)
        assert found(tmp_path / "store", acknowledged) == acknowledged


@pytest.mark.long(1, core=True)
def test_a_store_that_acknowledges_too_early_loses_keys_and_the_check_sees_it(
    tmp_path: Path,
) -> None:
    acknowledged = there = lives = 0
    while (
        there == acknowledged
    ):  # who is killed just behind the storing of a batch has lost nothing
        lives += 1
        store = tmp_path / str(lives)
        acknowledged = kill_writer(store, 1_500, ["--unsafe"])
        there = found(store, acknowledged)
    answer = subprocess.run(
        [sys.executable, "-m", "dashboard.course.durable_kv", "check", str(tmp_path / str(lives)),
         str(acknowledged)],
        cwd=ROOT, capture_output=True, text=True, check=False, timeout=60,
    )  # fmt: skip
    assert answer.returncode == 1
    assert f"acknowledged {acknowledged}, found {there}" in answer.stdout


# ---- without processes -------------------------------------------------------------------


def test_the_store_is_a_dictionary_that_is_there_again() -> None:
    fs, model, rng = MemoryDisk(), dict[bytes, bytes](), random.Random(5)
    for _ in range(6):
        with DurableKV(fs, "/store", SMALL) as store:
            assert store.items() == model
            for _ in range(60):
                key = b"k%d" % rng.randrange(20)
                if rng.random() < 0.3:
                    assert store.delete(key) == (model.pop(key, None) is not None)
                elif rng.random() < 0.2:
                    pairs = {b"k%d" % n: rng.randbytes(300) for n in range(5)}
                    store.put_many(pairs)
                    model |= pairs
                else:
                    model[key] = rng.randbytes(rng.randrange(2000))
                    store.put(key, model[key])
                assert store.get(key) == model.get(key)
            if rng.random() < 0.5:
                store.compact()
            assert len(store) == len(model)


def test_a_store_of_an_earlier_release_opens() -> None:
    fs = MemoryDisk()
    log, _ = Log.open(fs, "/store", LogIdentity(b"durable-kv-store", 1), OpenOptions(SMALL))
    put = bytes([1, 1, 0, 0, 0])
    log.append(
        [batch_record(0, 1, 1, [put + b"x0"]), batch_record(0, 1, 2, [put + b"a1", put + b"b2"])]
    )
    log.release(0, 1, 1)
    log.seal_and_close()
    with DurableKV(fs, "/store", SMALL) as store:
        assert store.items() == {b"a": b"1", b"b": b"2"}


@pytest.mark.long(1)
@pytest.mark.parametrize("seed", range(20))
def test_a_power_cut_keeps_what_was_acknowledged(seed: int) -> None:
    rng = random.Random(seed)
    fs, acked = MemoryDisk(), dict[bytes, bytes]()
    for _ in range(3):
        store = DurableKV(fs, "/store", SMALL)
        assert store.items() == acked
        for _ in range(rng.randrange(30)):
            key, value = b"k%d" % rng.randrange(9), rng.randbytes(700)
            store.put(key, value)
            acked[key] = value
        if rng.random() < 0.5:
            store.compact()
        store.log.abort()
        cut_power(fs, rng)


@pytest.mark.long(1)
def test_the_log_is_rewritten_when_it_is_much_larger_than_the_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("dashboard.course.durable_kv.LOG_BYTES_MIN", 100_000)
    fs = MemoryDisk()
    with DurableKV(fs, "/store", SMALL) as store:
        for number in range(1_000):
            store.put(b"one key", b"%d" % number * 200)
        assert store.log.stats().segments <= 5
        assert store.log.stats().segments_released > 3
    with DurableKV(fs, "/store", SMALL) as store:
        assert store.get(b"one key") == b"999" * 200
        assert store.replayed < 300


@pytest.mark.long(1)
def test_writers_of_one_key_leave_what_the_log_says(tmp_path: Path) -> None:
    """Their threads wake in any order; the store, also a compacted one, follows the log's."""
    for turn in range(5):
        with DurableKV(OsFilesystem(), str(tmp_path / "store")) as store:

            def write(number: int, store: DurableKV = store, turn: int = turn) -> None:
                for at in range(40):
                    store.put(b"key %d" % (at % 3), b"%d/%d/%d" % (turn, number, at))
                    if at % 10 == number:
                        store.compact()

            threads = [threading.Thread(target=write, args=(number,)) for number in range(6)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
            seen = store.items()
        with DurableKV(OsFilesystem(), str(tmp_path / "store")) as store:
            assert store.items() == seen


def test_writers_share_their_syncs(tmp_path: Path) -> None:
    with DurableKV(OsFilesystem(), str(tmp_path / "store")) as store:

        def write(number: int) -> None:
            for turn in range(50):
                store.put(b"%d" % number, b"%d" % turn)

        threads = [threading.Thread(target=write, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert store.items() == {b"%d" % number: b"49" for number in range(8)}
        assert store.log.stats().syncs < 400


def test_a_key_stays_visible_at_every_line_of_its_overwrite(tmp_path):
    seen = set()

    def read_as_another_thread(frame, _event, _argument):
        if frame.f_code.co_name != "_apply":
            return None
        seen.add(store.get(b"key"))
        return read_as_another_thread

    with DurableKV(OsFilesystem(), str(tmp_path / "kv")) as store:
        store.put(b"key", b"old")
        tracer = sys.gettrace()
        sys.settrace(read_as_another_thread)
        try:
            store.put(b"key", b"new")
        finally:
            sys.settrace(tracer)
    assert seen == {b"old", b"new"}
