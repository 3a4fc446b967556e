"""On slow hardware, a request of the log times out only when its answer is overdue there."""

from functools import partial
from types import SimpleNamespace

import pytest

from node.dlog import copies
from node.dlog.loop import Loop
from node.dlog.messages import Inspect, Store
from wal.common.quantities import SECOND

HEAD = SimpleNamespace(partition=1, epoch=1, offset=0, size=10)
STORE = partial(copies.store, nodes={1, 2}, request=Store(1, 1, HEAD, bytes(10)), needed=2)
FETCH = partial(copies.fetch, wanted=[SimpleNamespace(head=HEAD, holders=[1])])


@pytest.mark.parametrize("work", [STORE, FETCH], ids=["store", "fetch"])
@pytest.mark.parametrize("is_tuned_later", [False, True])
def test_a_batch_and_the_request_behind_it_get_the_time_of_its_bytes(work, is_tuned_later):
    loop = Loop(lambda *_: None)
    loop.allowance_ns = None if is_tuned_later else lambda size: size * SECOND
    loop.spawn(work(loop, timeout=SECOND))
    loop.run(0)
    behind = loop.ask(1, Inspect(1), SECOND)
    loop.allowance_ns = lambda size: size * SECOND
    loop.run(10 * SECOND)
    assert (len(loop), behind.done) == (1, False)
    loop.run(11 * SECOND)
    assert (len(loop), behind.done, loop.slack_ns) == (0, True, 0)
