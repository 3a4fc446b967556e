"""The cluster's own load counts its lost writes without sending all values through an emulated card."""

from contextlib import closing

import pytest

from cluster.kinds.built_in.load import load_target
from cluster.load.audit import key_of
from tests.support.dlog import launched


@pytest.mark.process
@pytest.mark.long(10)
def test_the_keys_are_read_back_around_the_card(home):
    keys = [*map(key_of, range(64))]
    with launched(home, groups=2) as (cluster, _), closing(load_target(cluster)) as target:
        for key in keys:
            target.put_nowait(key, bytes(1 << 17), 60).result()
        cluster.tune(nic="50kB/s")
        assert [item.version for item in target.read(keys)] == [1] * 64
