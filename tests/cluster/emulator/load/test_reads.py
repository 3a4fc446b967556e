"""Which reads count, and which answers are stale."""

import pytest

from cluster.client.types import DefiniteError, GetResult
from cluster.emulator.load.audit import AuditedKeys, key_of
from cluster.emulator.load.reads import CheckedReads
from node.kv.commands import OutcomeCode
from node.kv.model import ReadPage, ReadSummary, pack
from node.kv.outcomes import Outcome
from node.runtime.read_meter import is_of_user

KEY = key_of(0)


@pytest.fixture
def reads():
    keys = AuditedKeys()
    keys.compare([KEY], [None])
    return CheckedReads(keys)


def test_an_answer_is_stale_only_without_a_put_that_was_acknowledged_before_the_read(reads):
    put, concurrent = reads.submitted(KEY, b"new"), reads.submitted(KEY, None)
    reads.answered(put, Outcome(OutcomeCode.OK, 7))
    reads.answered(concurrent, GetResult(6, None))
    reads.answered(reads.submitted(KEY, None), GetResult(8, None))  # somebody has deleted it
    assert reads.take().stale == 0
    reads.answered(reads.submitted(KEY, None), GetResult(6, None))
    assert reads.take().stale == 1


def test_a_failed_read_ends_a_load_that_only_reads(reads):
    reads.answered(reads.submitted(KEY, None), DefiniteError("no leader"))
    with pytest.raises(DefiniteError):
        reads.submitted(KEY, None)


def test_a_node_counts_the_gets_and_ranges_of_users_only():
    assert all(
        map(is_of_user, ([1, b"/a"], [2, b"", b"", 0], [3, pack(ReadPage(b"a", b"", 0, 1))]))
    )
    assert not any(map(is_of_user, ([1, KEY], [1, b"/dlog/catalog"], [3, pack(ReadSummary())])))
