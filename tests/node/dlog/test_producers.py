"""What a partition knows about its producers."""

from __future__ import annotations

import pytest

from node.dlog.producers import PRODUCERS_MAX, Producers
from node.dlog.records import Head, Origin, Totals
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
