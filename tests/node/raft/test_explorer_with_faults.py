"""After each step of a membership change or a leadership transfer, with a few faults, every core serves.

Run the tests with `-s` to see the numbers of states, and the way to each planted bug.
"""

import pytest

from tests.node.raft.explorer import Broken
from tests.node.raft.fault_search import FaultSearch, Operation
from tests.node.raft.service import all_cores, minimal_cores
from tests.planted import election_bugs as bugs

OPERATIONS = {
    "1 to 2": Operation((1,), wish=(1, 2)),
    "1 to 3": Operation((1,), wish=(1, 2, 3)),
    "3 to 4": Operation((1, 2, 3), wish=(1, 2, 3, 4)),
    # A leader sends to its peers in the order of their numbers.
    "3 to 4, learner first": Operation((1, 3, 4), wish=(1, 2, 3, 4)),
    "2 to 1": Operation((1, 2), wish=(1,)),
    "3 to 1": Operation((1, 2, 3), wish=(1,)),
    "3 to 2": Operation((1, 2, 3), wish=(1, 2)),
    "4 to 3": Operation((1, 2, 3, 4), wish=(1, 2, 3)),
    "leader of 2 leaves": Operation((1, 2), wish=(2,)),
    "leader of 3 leaves": Operation((1, 2, 3), wish=(2, 3)),
    "leader of 4 leaves": Operation((1, 2, 3, 4), wish=(2, 3, 4)),
    "leader of 1 is replaced": Operation((1,), wish=(2,)),
    "leader of 2 is replaced": Operation((1, 2), wish=(2, 3)),
    "transfer among 2": Operation((1, 2), successor=2),
    "transfer among 3": Operation((1, 2, 3), successor=2),
}
FAULTS_BY_NODES = {2: 2, 3: 1, 4: 1}
"""Each further fault gives up to twenty times as many states."""

BUGS = {
    "removed node": (bugs.removed_node_never_campaigns, "leader of 2 leaves", "no leader"),
    "learner": (bugs.learner_never_campaigns, "3 to 4, learner first", "no leader"),
    "promotion": (bugs.dead_learner_is_promoted, "1 to 3", "a dead learner is promoted"),
    "joint step": (bugs.joint_step_needs_dead_nodes, "3 to 2", "quorum needs dead nodes"),
    "read": (bugs.read_is_forgotten, "2 to 1", "a read is never answered"),
    "install": (bugs.install_is_not_reported, "1 to 2", "change does not end"),
}
"""The bug, an operation in which it matters, and what the search says then."""


def search_with_faults(name: str) -> None:
    operation = OPERATIONS[name]
    nodes = len({*operation.voters, *operation.wish})
    search = FaultSearch(operation, all_cores if nodes < 4 else minimal_cores)
    states = search.explore(FAULTS_BY_NODES[nodes])
    print(f"{name}: {states:,} states, {search.service}")
    assert search.service.served > 10 * search.service.without_verdict


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", OPERATIONS)
def test_every_minimal_core_serves_after_each_message(name: str) -> None:
    search = FaultSearch(OPERATIONS[name])
    search.explore(0)
    assert search.service.served


@pytest.mark.long(10, core=["leader of 2 leaves"])
@pytest.mark.parametrize("name", OPERATIONS)
def test_every_core_serves_after_faults_at_any_step(name: str) -> None:
    search_with_faults(name)


@pytest.mark.long(10, core=["joint step", "install", "read"])
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_outage_is_found(name: str) -> None:
    planted, operation, finding = BUGS[name]
    with planted(), pytest.raises(Broken, match=finding) as broken:
        search_with_faults(operation)
    print(broken.value)
