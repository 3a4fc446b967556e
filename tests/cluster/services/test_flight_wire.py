"""A result costs on the wire what its rows cost, whatever buffers they share with other rows."""

import pyarrow as pa
import pytest

from cluster.services.flight import wire
from cluster.services.flight.buffers import compacted
from cluster.services.flight.failures import CallError

COUNT, VIEW = 2_000, pa.string_view()
TEXTS = [None if n % 7 == 3 else f"{n:08} " + "x" * 1_000 for n in range(COUNT)]


def wrapped(wrap, kind):
    return lambda: pa.array([None if n % 5 == 1 else wrap(x) for n, x in enumerate(TEXTS)], kind)


ARRAYS = {
    "string": wrapped(lambda x: x, pa.string()),
    "string view": wrapped(lambda x: x, VIEW),
    "binary view": wrapped(lambda x: x, pa.binary_view()),
    "dictionary": lambda: pa.array(TEXTS).dictionary_encode(),
    "dictionary of views": lambda: pa.DictionaryArray.from_arrays([*range(COUNT)], pa.array(TEXTS, VIEW)),
    "list": wrapped(lambda x: [x, "short"], pa.list_(VIEW)),
    "large list": wrapped(lambda x: [x], pa.large_list(VIEW)),
    "fixed list": wrapped(lambda x: [x, "short"], pa.list_(VIEW, 2)),
    "map": wrapped(lambda x: [("key", x)], pa.map_(VIEW, VIEW)),
    "struct": wrapped(lambda x: {"n": 1, "all": [x]}, pa.struct({"n": pa.int8(), "all": pa.list_(VIEW)})),
}  # fmt: skip
each_array = pytest.mark.parametrize("make", ARRAYS.values(), ids=ARRAYS)


def sizes_of(array):
    return [*map(len, wire.batch_messages(pa.record_batch({"x": array})))]


@each_array
def test_a_compacted_array_is_equal(make):
    array = make()
    for part in (array, array[:0], array[:9], array[1:2], array[3:4], array[11:40]):
        (found := compacted(part)).validate(full=True)
        assert (found.type, found.to_pylist()) == (part.type, part.to_pylist())


@each_array
def test_messages_have_only_the_text_of_their_own_rows(make):
    array = make()
    assert sum(sizes_of(array[:10])) + sum(sizes_of(array[100:110])) < 25_000
    sizes = sizes_of(array)
    assert sum(sizes) < COUNT * 1_100
    assert max(sizes) < 1.01 * wire.BATCH_BYTES_MAX


def test_a_large_text_that_all_rows_share_is_sent_once():
    one = pa.array(["x" * 2_000_000], VIEW)
    views = pa.py_buffer(one.buffers()[1].to_pybytes()[:16] * 20)
    shared = pa.Array.from_buffers(VIEW, 20, [None, views, one.buffers()[2]])
    for array in (shared, pa.DictionaryArray.from_arrays([0] * 20, one.cast(pa.string()))):
        assert sum(sizes_of(array)) < 2_100_000


def test_a_row_beyond_the_limit_is_refused(monkeypatch):
    monkeypatch.setattr(wire, "ROW_BYTES_MAX", 2 * wire.BATCH_BYTES_MAX)
    with pytest.raises(CallError, match="a row of the result has 3 MiB, and the limit is 2 MiB"):
        sizes_of(pa.array([b"", bytes(3 * wire.BATCH_BYTES_MAX)]))
