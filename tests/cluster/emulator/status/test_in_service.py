"""A late status is no failure. A dead process, a cut link and a long silence are."""

from dataclasses import replace

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import LOST_MS
from cluster.emulator.status.selectors import select
from cluster.emulator.supervisor.observe.controller import Controller
from cluster.services.etcd.peers import Peers
from node.status.metrics import LinkSnapshot
from tests.support.frames import frame_of, node_frame

ALL, LATE_MS = (1, 2, 3), 60_000


def cluster(late=(), silence_ms=10, faults=(), **third):
    """n1 leads, and has not heard n3 for `silence_ms`."""
    ages = {node: LATE_MS if node in late else 5 for node in ALL}
    lead = node_frame(1, role="leader", age_ms=ages[1])
    links = LinkSnapshot(2, 10**7), LinkSnapshot(3, silence_ms * 10**6)
    lead = replace(lead, snapshot=replace(lead.snapshot, links=links))
    others = node_frame(2, age_ms=ages[2]), node_frame(3, age_ms=ages[3], **third)
    return replace(frame_of(lead, *others), faults=faults)


def fault(node, sign):
    links = tuple(x for other in ALL if other != node for x in ((node, other), (other, node)))
    return FaultTruth(1, "net", (node,), "", 0, None, None, 1, "", links=links, sign=sign)


@pytest.mark.parametrize("late", [(3,), (1,), (1, 2), ALL])
def test_a_late_status_moves_no_role(late):
    frame = cluster(late, silence_ms=3_000)
    assert frame.in_service() == ALL
    assert select("leader", frame).nodes == (1,)
    controller, peers = Controller(3_000), Peers(1)
    for now, each in enumerate((cluster(), *10 * [frame])):
        sessions = controller.marked(each, now).brokers
        peers.see(each, now)
        assert (sessions.registered, sessions.silent) == (ALL, ())
    assert peers.allows_adding(now)


@pytest.mark.parametrize("late", [(), (1,), (3,), ALL])
@pytest.mark.parametrize(
    "failure",
    [
        {"state": "killed"},
        {"state": "frozen"},
        {"faults": (fault(3, "CUT"),)},
        {"faults": (fault(3, "90%"),), "silence_ms": 1_100, "leader": 0},
        {"silence_ms": LOST_MS + 1, "leader": 0},
    ],
)
def test_a_failed_broker_loses_its_roles_however_old_the_statuses_are(late, failure):
    assert cluster(late, **failure).in_service() == (1, 2)


def test_a_leader_that_is_cut_off_loses_its_roles_before_the_election():
    assert cluster((2,), faults=(fault(1, "CUT"),)).in_service() == (2, 3)


def test_a_node_that_hangs_fails_although_its_last_status_follows_the_leader():
    assert cluster((3,), LOST_MS).in_service() == ALL
    assert cluster((3,), LOST_MS + 1).in_service() == (1, 2)


def test_a_fault_of_one_node_does_not_explain_the_silence_of_another():
    assert cluster((3,), 3_000, (fault(2, "50ms"),)).in_service() == ALL
