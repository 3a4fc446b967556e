"""Every engine is the same ordered map."""

import gc
import inspect
import resource
import signal
import weakref
from contextlib import closing, suppress
from random import Random

import psutil
import pytest

from node.config import BADGER, DISK_ENGINES, ENGINES
from node.engines.directory import open_engine
from node.engines.memory import MemoryEngine
from node.engines.protocol import EngineError
from tests.support.suites import first_by_default

LONG = b"l" * 478
KEYS = [b"\0", b"a", b"a\0", b"ab", b"b", b"\xff", *(LONG + end for end in (b"", b"l", b"la", b"lb", b"lc" * 1800, b"m"))]  # fmt: skip
END = b"\xff\xff"
IN_PROCESS = [name for name in DISK_ENGINES if name != BADGER]
"""This process's counters and limits do not reach BadgerDB's. test_badger.py has these tests for it."""


def opened(name, path):
    return closing(MemoryEngine() if name == "memory" else open_engine(name, path / "0"))


def change(engine, model, rng):
    changes = [(rng.choice(KEYS), rng.choice([None, b"", rng.randbytes(300)])) for _ in range(4)]
    engine.batch(changes)
    return {key: value for key, value in (model | dict(changes)).items() if value is not None}


@pytest.mark.parametrize("name", first_by_default(ENGINES, core=True))
def test_an_engine_behaves_like_a_sorted_dictionary_also_after_it_was_closed(name, tmp_path):
    rng, model = Random(1), dict[bytes, bytes]()
    for _ in range(2 if name in DISK_ENGINES else 1):
        with opened(name, tmp_path) as engine:
            for _ in range(150):
                start, end = rng.choice([b"", *KEYS]), rng.choice([END, *KEYS])
                assert list(engine.scan(start, end)) == sorted(
                    x for x in model.items() if start <= x[0] < end
                )
                assert [*map(engine.get, KEYS)] == [*map(model.get, KEYS)]
                model = change(engine, model, rng)
            engine.flush()


def test_removed_ranges_leave_the_index_of_the_memory_engine_exact(monkeypatch):
    monkeypatch.setattr("node.engines.index.BUCKET_KEYS", 8)
    rng, engine, model = Random(3), MemoryEngine(), set()
    for _ in range(200):
        start = rng.randrange(100)
        gone = [b"%03d" % n for n in range(start, start + rng.randrange(60), rng.choice([1, 1, 2]))]
        new = [b"%03d" % rng.randrange(150) for _ in range(rng.randrange(30))]
        engine.batch([(key, None) for key in gone] + [(key, b"") for key in new])
        model = model - set(gone) | set(new)
        assert [key for key, _ in engine.scan(b"", END)] == sorted(model)


@pytest.mark.parametrize("name", ENGINES)
def test_a_snapshot_does_not_see_later_writes(name, tmp_path):
    rng, model, copy = Random(2), dict.fromkeys(KEYS, b"first"), MemoryEngine[bytes]()
    with opened(name, tmp_path) as engine:
        engine.batch(model.items())
        engine.delete(model.popitem()[0])
        for key, value, _ in engine.snapshot():
            copy.batch([(key, value)])
            change(engine, {}, rng)
    assert dict(copy.scan(b"", END)) == model


@pytest.mark.parametrize("name", IN_PROCESS)
@pytest.mark.linux
def test_an_engine_counts_what_the_kernel_counts(name, tmp_path):
    with opened(name, tmp_path) as engine:
        before = psutil.Process().io_counters().write_chars
        for number in range(100):
            engine.put(b"%010d" % number, bytes(9_990))
        written = psutil.Process().io_counters().write_chars - before
        assert engine.stats().user_bytes == 1_000_000
        assert engine.stats().written_bytes == pytest.approx(written, rel=0.05)


@pytest.mark.parametrize("name", IN_PROCESS)
def test_a_batch_that_does_not_fit_is_an_error_and_leaves_nothing(name, tmp_path):
    assert signal.getsignal(signal.SIGXFSZ) is signal.SIG_IGN
    limits, engine = resource.getrlimit(resource.RLIMIT_FSIZE), open_engine(name, tmp_path / "0")
    engine.put(b"a", b"old")
    resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 19, limits[1]))
    try:
        with pytest.raises(EngineError, match=str(tmp_path)):
            engine.batch([(b"a", b"new"), (b"b", bytes(1 << 20))])
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    with suppress(EngineError):
        engine.close()
    with opened(name, tmp_path) as engine:
        assert list(engine.scan(b"", END)) == [(b"a", b"old")]


def test_a_snapshot_in_memory_keeps_an_old_value_only_until_it_is_read():
    engine = MemoryEngine[Random]()
    engine.batch((key, Random()) for key in KEYS)
    old = weakref.WeakSet(value for _, value in engine.scan(b"", END))
    for count, _ in enumerate(engine.snapshot()):
        engine.batch((key, None) for key in KEYS)
        assert len(old) == len(KEYS) - count


@pytest.mark.parametrize(("limit", "visited"), [(len(KEYS), True), (len(KEYS) - 1, False)])
def test_the_garbage_collector_does_not_visit_the_keys_of_a_large_snapshot(
    monkeypatch, limit, visited
):
    """With a million keys, one visit would stop the node for 200 ms."""
    monkeypatch.setattr("node.engines.memory.COLLECTED_KEYS_MAX", limit)
    engine = MemoryEngine[bytes]()
    engine.batch((key, b"") for key in KEYS)
    next(rows := engine.snapshot())
    keys = inspect.getgeneratorlocals(rows)["keys"]
    assert any(each is keys for each in gc.get_objects()) is visited


@pytest.mark.parametrize("name", first_by_default(list(DISK_ENGINES)))
def test_buffers_are_copied_as_bytes_and_a_wrong_batch_changes_nothing(name, tmp_path):
    wide, value = memoryview(b"8 bytes!").cast("d"), bytearray(b"value")
    stored = [(b"8 bytes!", b"value"), (b"value", b"8 bytes!")]
    wrong = [("text", b""), (1, b""), b"k", (b"k", 0), (b"k", "")]
    with opened(name, tmp_path) as engine:
        engine.batch([(wide, value), (value, wide)])
        value[0] = 0
        for each in wrong:
            with pytest.raises(TypeError, match="must be"):
                engine.batch([(b"first", b""), each])
        for call in (engine.get, engine.delete, lambda start: engine.scan(start, END)):
            with pytest.raises(TypeError, match="must be bytes, not str"):
                call("text")
        assert engine.get(wide) == b"value"
        assert list(engine.scan(b"", END)) == stored
    with opened(name, tmp_path) as engine:
        assert list(engine.scan(b"", END)) == stored


def test_the_memory_engine_keeps_any_ordered_key_and_the_value_itself(tmp_path):
    with opened("memory", tmp_path) as engine:
        engine.put("text", value := bytearray())
        assert engine.get("text") is value


def test_a_ledger_with_an_empty_key_closes_and_opens(tmp_path):
    with opened("ledger", tmp_path) as engine:
        engine.put(b"", b"value")
    with opened("ledger", tmp_path) as engine:
        assert engine.get(b"") == b"value"


@pytest.mark.parametrize("name", first_by_default(ENGINES))
def test_a_change_may_be_any_iterable_of_two(name, tmp_path):
    with opened(name, tmp_path) as engine:
        engine.batch(map(str.encode, line.split("=")) for line in ("a=1", "b=2"))
        assert list(engine.scan(b"", END)) == [(b"a", b"1"), (b"b", b"2")]
