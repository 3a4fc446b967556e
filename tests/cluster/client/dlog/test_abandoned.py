"""The supervisor ends transactions that no consumer meets."""

import pytest
from raftdeck import TransactionalProducer

from cluster.client.dlog.errors import AbortedError
from tests.support.dlog import WAIT_S, launched, read
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(3)]


def test_an_expired_transaction_ends_without_a_consumer_and_a_slow_one_commits(home):
    with (
        launched(home, 1) as (_, admin),
        TransactionalProducer(admin.endpoints, "dead", expire_s=1, timeout=WAIT_S) as dead,
        TransactionalProducer(admin.endpoints, "slow", expire_s=600, timeout=WAIT_S) as slow,
    ):
        admin.create("log", 2)
        aborted = pytest.raises(AbortedError)
        with slow.transaction():
            slow.send("log", b"1", partition=0).result()
            with aborted, dead.transaction():
                dead.send("log", b"2", partition=1).result()
                until(lambda: not admin.describe("log")[1].now.unstable)
        assert read(admin) == [1]
