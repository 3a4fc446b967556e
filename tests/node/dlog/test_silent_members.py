"""Which nodes may still have the records that a repair does not find."""

import asyncio
from types import SimpleNamespace

import pytest

from node.dlog import copies
from node.dlog.messages import Describe
from node.dlog.repair import Repair


@pytest.mark.parametrize(
    ("leaving", "answered_first", "silent"),
    [((), {3, 4, 5}, {1, 2}), ((), {3, 4}, {1, 2, 5}), ((2,), {3, 4, 5}, {1, 2})],
)
def test_a_member_that_stops_after_a_loss_is_not_awaited(
    leaving, answered_first, silent, monkeypatch
):
    gaps, answers = [copies.Gap(0, 10, 0)], [answered_first, {3, 4}]

    async def survey(*_):
        return gaps, answers.pop(0)

    monkeypatch.setattr(copies, "survey", survey)
    monkeypatch.setattr(copies, "merge", lambda *_: gaps)
    host = SimpleNamespace(node=3, members=(3, 4, 5), leaving=leaving, loop=None)
    repair = Repair(host, SimpleNamespace(describe=lambda _: None))
    epoch = SimpleNamespace(placement=SimpleNamespace(nodes=(1, 2, 3)))
    while answers:
        assert asyncio.run(repair._check(epoch, Describe(7, 1, 0, 10))) == (10, gaps)
    assert repair.silent(SimpleNamespace(partition=SimpleNamespace(id=7))) == silent
