"""The sessions of Kafka's brokers, and the roles that follow from them."""

from dataclasses import replace

import pytest

from cluster.emulator.status.brokers import coordinator
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.observe.controller import Controller
from node.dlog.status import DlogSnapshot
from tests.support.frames import frame_of, node_frame


def frame_at(controller, now, n2="running", n3="running", partitions=(7,)):
    first = node_frame(1, role="leader")
    logs = DlogSnapshot(checked=tuple((x, 0) for x in partitions))
    first = replace(first, snapshot=replace(first.snapshot, dlog=logs))
    return controller.marked(frame_of(first, node_frame(2, n2), node_frame(3, n3)), now)


def roles_at(controller, now, **states):
    roles = frame_at(controller, now, **states).brokers.roles(7, (2, 3))
    return roles.leader, roles.in_sync


@pytest.fixture
def controller():
    controller = Controller(9_000)
    frame_at(controller, 0)
    return controller


@pytest.mark.parametrize("state", ["killed", "frozen"])
def test_a_silent_broker_leads_until_its_session_ends_and_again_after_a_rebalance(
    controller, state
):
    assert roles_at(controller, 1, n2=state) == roles_at(controller, 8.9, n2=state) == (2, (2, 3))
    assert roles_at(controller, 9, n2=state) == (3, (3,))
    assert roles_at(controller, 11) == roles_at(controller, 310) == (3, (2, 3))
    assert roles_at(controller, 311) == (2, (2, 3))


@pytest.mark.parametrize(("failed_at", "fenced_at"), [(2, 11), (3.9, 11), (4.1, 13)])
@pytest.mark.parametrize("state", ["killed", "frozen"])
@pytest.mark.parametrize("scale", [1, 1 / 8])
def test_a_session_counts_from_the_last_heartbeat(state, failed_at, fenced_at, scale):
    controller = Controller(round(9_000 * scale))
    frame_at(controller, 0)
    if state == "killed":
        controller.ended(2, ProcessState.KILLED, failed_at * scale)
    times = (x * scale for x in (failed_at, fenced_at - 0.1, fenced_at))
    assert [roles_at(controller, now, n2=state)[0] for now in times] == [2, 2, 3]


def test_a_restarted_broker_leads_only_the_partitions_that_were_created_since(controller):
    """Kafka 4.3.2 does the same. The port that creates a topic answers before a frame has it."""

    def leaders(now, **known):
        sessions = frame_at(controller, now, **known).brokers
        return [sessions.roles(partition, (2, 3)).leader for partition in (7, 5)]

    controller.ended(2, ProcessState.STOPPED, 1)
    assert leaders(1, n2="stopped") == [3, 3]
    assert leaders(2) == leaders(3, partitions=(7, 5)) == leaders(4, partitions=()) == [3, 2]
    controller.ended(2, ProcessState.STOPPED, 5)
    assert leaders(6) == [3, 3]


def test_a_short_freeze_changes_nothing(controller):
    before = frame_at(controller, 1).brokers
    assert frame_at(controller, 2, n2="frozen").brokers.silent == (2,)
    assert frame_at(controller, 10).brokers == frame_at(controller, 20).brokers == before


def test_a_restarted_broker_waits_for_its_old_session_and_then_has_no_roles(controller):
    controller.ended(2, ProcessState.KILLED, 1)
    for now, late, coordinators in ((8, (2,), {1, 2, 3}), (9, (), {1, 3})):
        frame = ClusterFrame.decode(frame_at(controller, now).encode())
        assert frame.late_brokers() == frame.brokers.dead == late
        found = {coordinator(f"g{n}", frame.able_brokers(), frame.brokers) for n in range(30)}
        assert found == coordinators


def test_a_clean_stop_hands_over_at_once_and_only_the_last_replica_can_lead_again(controller):
    controller.ended(2, ProcessState.STOPPED, 1)
    assert roles_at(controller, 1, n2="stopped") == (3, (3,))
    controller.ended(3, ProcessState.STOPPED, 2)
    assert roles_at(controller, 2, n2="stopped", n3="stopped") == (-1, (3,))
    assert roles_at(controller, 3, n3="stopped") == (-1, (3,))
    assert roles_at(controller, 4)[1] == (2, 3)


def test_other_clusters_have_no_sessions():
    frame = frame_at(Controller(0), 0, n2="killed")
    assert (frame.brokers, frame.able_brokers()) == (None, ())


@pytest.mark.parametrize(("still_down", "leader"), [("n2", 3), ("n3", -1)])
def test_a_stale_replica_does_not_become_the_last_one_in_sync_by_restarting(still_down, leader):
    controller, both = Controller(9_000), {"n2": "stopped", "n3": "stopped"}
    frame_at(controller, 0)
    for node in (2, 3):
        controller.ended(node, ProcessState.STOPPED, 1)
    frame_at(controller, 2, **both)
    for _ in range(20):
        frame_at(controller, 4, n3="stopped")
        controller.ended(2, ProcessState.STOPPED, 4)
        frame_at(controller, 4, **both)
    assert roles_at(controller, 5, **{still_down: "stopped"}) == (leader, (3,))
