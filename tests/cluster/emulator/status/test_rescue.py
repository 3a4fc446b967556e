"""The advice for a lost quorum names nodes that can bring it back."""

from dataclasses import replace

import pytest

from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.tables import lost_quorum
from node.exits import NodeExit
from tests.support.frames import frame_of, node_frame


def absent(node, state):
    if state != "refused":
        return node_frame(node, state)
    part = node_frame(node, "crashed")
    return replace(part, process=replace(part.process, exit_code=NodeExit.CORRUPT_LOG))


@pytest.mark.parametrize(
    ("states", "fault_of_n1", "end"),
    [
        ("refused killed killed", "", "next: raftdeck node start n2,n3"),
        ("crashed killed stopped", "", "next: raftdeck node start n2,n3"),
        ("killed killed killed", "file-wipe", "next: raftdeck node start n2,n3"),
        ("killed killed killed", "net-isolate", "next: raftdeck node start n2,n3"),
        ("refused refused killed", "file-wipe", "node start n3 && raftdeck node heal n1"),
        ("refused refused killed", "", "logs n1; if the files are lost: raftdeck recover --help"),
    ],
)
def test_the_advice_prefers_nodes_that_were_only_killed(states, fault_of_n1, end):
    frame = frame_of(*(absent(node, state) for node, state in enumerate(states.split(), 1)))
    faults = (FaultTruth(1, fault_of_n1, (1,), "", 0, None, None, 1, ""),) if fault_of_n1 else ()
    assert lost_quorum(replace(frame, faults=faults)).endswith(end)
