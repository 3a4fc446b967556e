"""A cut-off node may refuse a cas at once, so a client that has waited there tries that first."""

from itertools import pairwise

import pytest

from tests.planted.promises.world import World


@pytest.mark.long(1)
def test_the_request_after_a_timeout_is_a_cas():
    following = []
    for seed in (1, 2):
        (world := World("lin-kv", seed, 20)).play()
        operations = world.history.operations
        for writer in {op.process for op in operations if op.f != "read"}:
            own = [op for op in operations if op.process == writer]
            following += [
                two.f for one, two in pairwise(own) if "time" in (one.error or "").lower()
            ]
    assert set(following) == {"cas"}
