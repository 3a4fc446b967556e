"""What a partition knows about its producers."""

import msgspec
import pytest

from node.dlog.epochs import PartitionState
from node.dlog.producers import PRODUCERS_MAX, Open, Producers
from node.dlog.records import SEQUENCES, Head, Origin, Totals
from node.dlog.refusals import RefusalError


def head(offset, origin):
    return Head(0, 1, offset, 1, (1,), offset, Totals(), origin, 0, 0)


def test_a_retry_is_refused_if_the_first_try_may_have_been_forgotten():
    table = Producers()
    for offset in range(PRODUCERS_MAX + 1):
        table.add(head(offset, Origin(offset + 1)))
    assert (table.duplicate(Origin(1), 1), table.duplicate(Origin(2), 1)) == (None, 1)
    with pytest.raises(RefusalError, match="does not know the producer"):
        table.check(Origin(1), tried_from=0)
    table.check(Origin(9_999))
    table.check(Origin(9_999), tried_from=1_000)


def test_a_sequence_begins_again_at_zero():
    table = Producers()
    table.add(head(0, Origin(1, 0, SEQUENCES - 1)))
    table.check(Origin(1, 0, 0))


@pytest.mark.parametrize(
    ("late", "words"),
    [
        (Origin(1, 5, 1, transaction=2), "its transaction has ended"),
        (Origin(1, 5, 1, transaction=1), "fenced"),
        (Origin(1, 4, 0, transaction=3), "fenced"),
        (Origin(1, 5, 2, transaction=3), "an earlier batch"),
    ],
)
def test_after_a_marker_only_the_next_transaction_may_write(late, words):
    table = Producers()
    table.add(head(0, Origin(1, 5, 0, transaction=2)))
    assert [*table.open.values()] == [Open(1, 2, 0)]
    table.add(head(1, Origin(1, transaction=2, marker="abort")))
    assert not table.open
    with pytest.raises(RefusalError, match=words):
        table.check(late)
    table.check(Origin(1, 5, 1, transaction=3))


def test_a_producer_with_an_open_transaction_is_never_forgotten():
    table = Producers()
    for offset in range(PRODUCERS_MAX + 1):
        table.add(head(offset, Origin(offset + 1, transaction=int(offset == 0))))
    assert table.duplicate(Origin(1, transaction=1), 1) == 0
    assert table.duplicate(Origin(2), 1) is None


def test_a_batch_of_another_transaction_is_no_duplicate_although_the_epoch_is_the_same():
    table = Producers()
    table.add(head(0, Origin(1, 5, 0, transaction=7)))
    for other in (Origin(1, 5, 0, transaction=6), Origin(1, 5, 0, transaction=8)):
        assert table.duplicate(other, 1) is None
        with pytest.raises(RefusalError):
            table.check(other)


def test_a_partition_state_without_opening_times_can_be_read():
    how = {"n": 1, "w": 1, "r": 1, "copysets": "partition", "block": 8, "scatter": 2}
    stored = [
        3,
        [[2, 1, {"replication": how, "nodes": [1]}, 0, None]],
        0,
        [9, [0, 0, 0], [], []],
        False,
    ]
    state = msgspec.msgpack.decode(msgspec.msgpack.encode(stored), type=PartitionState)
    assert (state.open_epoch.identity, state.checkpoint.offset) == ((2, 0), 9)


def test_a_transaction_has_one_marker_also_without_records():
    table = Producers()
    table.add(head(0, Origin(1, 5, 0, transaction=2)))
    for offset, number in ((1, 2), (2, 3)):
        marker = Origin(1, transaction=number, marker="commit")
        assert table.duplicate(marker, 1) is None
        table.add(head(offset, marker))
        assert table.duplicate(marker, 1) == offset
        assert Producers(table.states(), table.open.values()).duplicate(marker, 1) == offset
