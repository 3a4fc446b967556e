"""The ordered keys against a plain set, with buckets so small that they split and vanish all the time."""

from itertools import chain
from random import Random

import pytest

from node.engines import index


@pytest.mark.parametrize("seed", range(5))
def test_the_index_is_a_sorted_set(seed, monkeypatch):
    for name, value in (("BUCKET_KEYS", 5), ("RUN_KEYS", 2), ("_INSERTED_MAX", 2)):
        monkeypatch.setattr(index, name, value)
    rng, keys, model = Random(seed), index.KeyIndex(), set[bytes]()
    for step in range(4_000):
        key, grows = rng.randbytes(1), step // 500 % 2 == 0
        if key not in model and (grows or rng.random() < 0.1):
            keys.add(key)
            model.add(key)
        elif key in model and not grows:
            keys.discard(key)
            model.remove(key)
        if step % 40 == 0:
            start, end = rng.randbytes(rng.randrange(3)), rng.randbytes(2)
            assert [*chain(*keys.between(start, end))] == sorted(
                x for x in model if start <= x < end
            )
            assert max(map(len, keys._sorted + keys._fresh)) <= 5
    for key in model:
        keys.discard(key)
    assert keys._sorted == [[]]
