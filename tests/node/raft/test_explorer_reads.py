"""No read returns a state older than a write that was acknowledged before it began, whatever a policy does.

Run the tests with `-s` to see the numbers of states, and the way to each planted mistake.
"""

from dataclasses import replace

import pytest

from tests.node.raft.explored_node import CAMPAIGN, LEASE_READ, READ, Bounds
from tests.node.raft.explorer import Broken, Explorer
from tests.planted import lease_bugs
from tests.support.suites import sized

LEASES = Bounds(term_max=2, last_max=0, reads=(LEASE_READ,), reads_max=1, prologue=(CAMPAIGN,))
LEASED = replace(LEASES, reads_max=2, prologue=(CAMPAIGN, LEASE_READ))
STARTS = {
    "time": replace(LEASES, waits_max=2, crashes_max=1),
    "rounds": replace(LEASES, last_max=2, reads=(READ, LEASE_READ), reads_max=3, crashes_max=1),
    "campaigns": replace(LEASES, prologue=(), late_votes=True),
    "verbs": replace(LEASED, verbs_max=2),
    "shrinking": replace(LEASES, beats=True, change=(3,)),
    "growing": replace(LEASES, beats=True, voters=(1,), change=(1, 2, 3)),
    "quiescence": replace(LEASED, beats=True, quiescence=True, waits_max=2),
    "everything": Bounds(
        term_max=3, last_max=3, crashes_max=2, beats=True, change=(2, 3), late_votes=True,
        reads=(READ, LEASE_READ), reads_max=4, waits_max=4, verbs_max=4, quiescence=True,
    ),
}  # fmt: skip
NEAR = {
    "the leader's pre-vote ends a promise": "campaigns",
    "a lease survives an offer of the leadership": "verbs",
    "a broken connection ends the promise": "verbs",
    "a restart forgets its promise": "time",
    "a lease counts from the reply": "time",
    "a lease allows for no drift": "time",
    "a lease survives a membership change": "shrinking",
    "the old membership confirms a round": "growing",
    "a quiescent leader keeps its lease": "quiescence",
}
"""The start from which a mistake is found soonest. For the others, it is "rounds"."""


@pytest.mark.long(10, core=["everything"])
@pytest.mark.parametrize("start", STARTS)
def test_no_read_is_stale(start):
    near, far = Explorer(STARTS[start]), Explorer(STARTS[start])
    near.explore(sized(10_000, 200_000))
    far.wander(sized(500, 10_000))
    assert any(node.has_lease for node in far.locals)
    print(
        f"{start}: {len(near.seen):,} states by breadth, to depth {near.depth - 1}; {len(far.seen):,} on paths"
    )


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("bug", lease_bugs.BUGS)
def test_a_mistake_in_the_rules_of_reads_gives_a_stale_read(bug):
    with lease_bugs.planted(bug), pytest.raises(Broken, match="a stale read") as broken:
        Explorer(STARTS[NEAR.get(bug, "rounds")]).wander(5_000)
    print(broken.value)
