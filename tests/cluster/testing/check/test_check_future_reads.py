"""Who waits for which value, against the definition."""

import random

import pytest

from cluster.testing.check.history import NEVER
from cluster.testing.check.linearizable.future_reads import FutureReads

VALUES = 3


def naive(operations, unanswered, value, placed, placed_unanswered):
    """Somebody waits for `value`, and no maker that is left is called before he is answered."""
    writers = [
        call
        for n, (call, _, _, writes) in enumerate(operations)
        if n not in placed and writes == value
    ]
    writers += [
        call
        for n, (call, writes) in enumerate(unanswered)
        if n not in placed_unanswered and writes == value
    ]
    return any(
        n not in placed and reads == value and all(call > ret for call in writers)
        for n, (_, ret, reads, _) in enumerate(operations)
    )  # fmt: skip


def drawn(stream):
    """Operations by invocation: (call, ret, reads, writes); some that were not answered."""
    ranks = list(range(60))
    stream.shuffle(ranks)
    spans = sorted(sorted(ranks[2 * n : 2 * n + 2]) for n in range(stream.randint(1, 10)))
    operations = []
    for call, ret in spans:
        value = stream.randrange(VALUES)
        reads = value if stream.random() < 0.6 else None
        writes = stream.randrange(VALUES) if reads is None or stream.random() < 0.3 else None
        operations.append((call, ret, reads, writes))
    unanswered = sorted(
        (ranks[40 + n], stream.randrange(VALUES)) for n in range(stream.randint(0, 4))
    )
    return operations, unanswered


def future_reads(operations, unanswered):
    future = FutureReads(
        [call for call, _, _, _ in operations],
        [ret for _, ret, _, _ in operations],
        [call for call, _ in unanswered],
    )
    for n, (_, _, reads, writes) in enumerate(operations):
        future.add(n, None if reads is None else (reads,), None if writes is None else (writes,))
    for n, (_, writes) in enumerate(unanswered):
        future.add_open(n, None, (writes,))
    future.prepare()
    return future


@pytest.mark.long(1, core=True)
def test_reads_that_must_fail_agree_with_the_definition():
    stream = random.Random(6)
    answers = []
    for _ in range(4000):
        operations, unanswered = drawn(stream)
        future = future_reads(operations, unanswered)
        base = stream.randint(0, len(operations))
        mask = stream.getrandbits(5) if base < len(operations) else 0
        mask &= (1 << (len(operations) - base)) - 1
        crashed = stream.getrandbits(4)
        placed = set(range(base)) | {base + n for n in range(5) if mask >> n & 1}
        placed_unanswered = {n for n in range(4) if crashed >> n & 1}
        for value in range(VALUES):
            expected = naive(operations, unanswered, value, placed, placed_unanswered)
            assert future.fails_without((value,), base, mask, crashed) == expected
            answers.append(expected)
            idle = not any(
                reads == value and n not in placed for n, (_, _, reads, _) in enumerate(operations)
            )
            assert future.is_unread((value,), base, mask, crashed) == idle
    assert min(answers.count(True), answers.count(False)) > 1000


def test_a_value_that_an_open_operation_may_come_upon_is_not_idle():
    future = FutureReads([0], [5], [1])
    future.add(0, None, (1,))
    future.add_open(0, (1,), (2,))
    future.prepare()
    assert not future.is_unread((1,), 0, 0, 0)
    assert future.is_unread((1,), 0, 0, 1)
    assert future.is_unread((2,), 0, 0, 0)


@pytest.mark.parametrize("initial", range(VALUES))
def test_a_value_without_a_writer_is_impossible_unless_it_is_the_state(initial):
    stream = random.Random(initial)
    answers = []
    for _ in range(300):
        operations, unanswered = drawn(stream)
        expected = any(
            naive(operations, unanswered, value, set(), set()) for value in range(VALUES) if value != initial
        )  # fmt: skip
        assert future_reads(operations, unanswered).has_unwritable((initial,)) == expected
        answers.append(expected)
    assert set(answers) == {True, False}


def test_an_operation_without_an_answer_does_not_wait():
    future = FutureReads([0], [NEVER], [])
    future.add(0, None, (1,))
    future.prepare()
    assert not future.fails_without((1,), 0, 0, 0)
