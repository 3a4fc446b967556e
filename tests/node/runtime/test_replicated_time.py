"""Leases under a new leader that has a backlog to apply."""

from unittest.mock import patch

from node.kv import commands
from node.kv.model import Grant
from node.runtime.applier import Applier
from tests.node.rig import MS, SESSION, Cluster, write_of


def test_no_lease_runs_out_while_a_new_leader_cannot_answer_renewals():
    cluster = Cluster(3)

    def write(node, entry, after_ms=0):
        for _ in range(after_ms // 20):
            for each in cluster.nodes.values():
                each.clock.now += 20 * MS
            cluster.settle()
        cluster[node].runtime.write([write_of(entry)])
        cluster.settle()

    cluster.elect(1)
    write(1, SESSION)
    session = int.from_bytes(cluster[1].replies.take()[0][1].outcomes[0].detail, "little")
    write(1, commands.encode(commands.request(Grant(2)), session, 1, 1))
    with patch.object(Applier, "may_apply", False):
        state = cluster.elect(2).runtime.machine.state
        write(2, SESSION)
        write(2, SESSION, after_ms=3_000)
    write(2, SESSION, after_ms=1_000)
    assert state.leases
    write(2, SESSION, after_ms=1_500)
    assert not state.leases
