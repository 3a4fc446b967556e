"""The first entry of a new leader renews all leases, as a new leader of etcd does."""

import pytest

from node.kv import commands
from node.kv.model import Grant, Put
from node.kv.state import EXPIRED_MAX
from tests.support.replicas import Replicas


def with_old_lease() -> Replicas:
    replicas = Replicas()
    replicas.do(Grant(6, 1))
    replicas.do(Put(b"held", b"", 1))
    replicas.wait(4_000)
    return replicas


@pytest.mark.parametrize("settings", [(), (1 << 24, 1)])
def test_a_new_leader_gives_a_lease_its_whole_time_again(settings):
    replicas = with_old_lease()
    replicas.apply(commands.as_first_of_term(commands.encode_noop(*settings)))
    assert replicas.machines[0].state.history.bytes_max == 1 << 24
    replicas.wait(5_999)
    assert replicas.keys() == [b"held"]
    replicas.wait(1)
    assert replicas.keys() == []


def test_the_first_entry_of_a_released_version_renews_nothing():
    replicas = with_old_lease()
    replicas.apply(bytes.fromhex("0001 0000 00000001") + bytes(24))
    replicas.wait(2_000)
    assert replicas.keys() == []


def test_a_lease_whose_time_is_over_does_not_come_back():
    replicas = Replicas()
    for lease in range(1, EXPIRED_MAX + 2):
        replicas.do(Grant(2, lease))
    replicas.time_ms += 2_000
    replicas.apply(commands.as_first_of_term(commands.encode_noop()))
    assert len(replicas.machines[0].state.leases) == 1
    replicas.wait(0)
    assert not replicas.machines[0].state.leases
