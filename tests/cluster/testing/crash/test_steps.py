"""The order of a sample: every kind of step comes before the second step of any kind."""

import random
import string
import uuid

import pytest

from cluster.external.tracer.records import Operation
from cluster.testing.crash.steps import Kinds, by_kind, in_turns

draws = random.Random(1)


def rare_first(operations, seed):
    return list(in_turns(by_kind(map(Kinds().of_next, operations), seed)))


def letters():
    return "".join(draws.choices(string.ascii_letters + string.digits, k=8))


def saves(names):
    return [
        step
        for name in names
        for step in (Operation("write", name, size=4, growth=4), Operation("sync", name))
    ]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "name",
    [
        lambda _: "log",
        lambda number: f"wal/{number:06}.log",
        lambda _: f"tmp{letters()}",
        lambda _: f".f.{letters()}",
        lambda _: f"tmp{letters()}/part",
        lambda _: str(uuid.UUID(int=draws.getrandbits(128))),
    ],
)
def test_one_write_to_another_file_comes_early_among_a_thousand(name, seed):
    names = [name(number) for number in range(500)]
    operations = saves([*names[:300], "index", *names[300:]])

    order = rare_first(operations, seed)

    assert sorted(order) == list(range(len(operations)))
    assert {600, 601, 602} <= set(order[:40])


def test_the_step_after_a_sync_that_was_left_out_comes_first():
    operations = saves(["log"] * 500)
    del operations[601]

    assert 601 in rare_first(operations, 1)[:2]


def test_the_steps_of_one_kind_come_in_an_order_that_the_seed_draws():
    operations = saves(["log"] * 500)

    assert rare_first(operations, 1) == rare_first(operations, 1) != rare_first(operations, 2)
    assert max(rare_first(operations, 1)[:20]) > 500
