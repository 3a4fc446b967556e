"""Which frames the supervisor passes on to the ports."""

from dataclasses import replace

import pytest

from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children import gateways
from tests.support.frames import frame_of, node_frame


def follower_at(uptime_ms, leader, pid=102):
    part = node_frame(2, leader=leader)
    snapshot = replace(part.snapshot, uptime_ns=uptime_ms * 10**6, pid=pid)
    return frame_of(node_frame(1, role="leader"), replace(part, snapshot=snapshot))


@pytest.mark.parametrize(
    ("later", "leader"),
    [(follower_at(500, 0), 1), (follower_at(600, 0), 0), (follower_at(20, 0, pid=555), 0)],
    ids=["an earlier instant", "a later instant", "a new process"],
)
def test_a_port_never_goes_back_to_an_older_status(tmp_path, monkeypatch, later, leader):
    passed_on = []
    monkeypatch.setattr(
        gateways._ApiGateways, "step", lambda _, __, frame, ___: passed_on.append(frame)
    )
    all_ports = gateways.Gateways(
        ClusterSpec("deck", tmp_path, etcd=True), tmp_path, {}, None, None
    )
    for frame in (follower_at(560, 1), later):
        all_ports.see(frame)
        all_ports.step()
    assert [frame.node(2).group().leader for frame in passed_on] == [1, leader]
