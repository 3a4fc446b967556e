"""Operations that run at the same time."""

import pytest

from cluster.emulator.supervisor.operations import together


def after(steps, result):
    yield from [None] * steps
    return result


def test_results_keep_the_order_of_their_operations_whichever_ends_first():
    running = together([after(1, "slow"), after(0, "quick")])
    next(running)
    with pytest.raises(StopIteration) as end:
        next(running)
    assert end.value.value == ["slow", "quick"]
