"""All states that three nodes can reach within some bounds keep Raft's promises (Raft figure 3).

    scripts/test --long all --full -k explorer      more than a million states from each start

The planted bugs show that the search can fail. Run their tests with `-s` to see the way to each one.
"""

from dataclasses import replace

import pytest

from node.raft.types import HardState, Membership, NodeId, Term
from tests.node.raft.explored_node import CAMPAIGN, Bounds
from tests.node.raft.explorer import Broken, Explorer
from tests.planted import election_bugs
from tests.planted import raft_bugs as bugs
from tests.support.suites import sized

STATES = 10_000
SAMPLES = 100
STATES_OF_A_BUG = 150_000
STATES_LONG = sized(120_000, 1_200_000)


def votes(*promises: tuple[int, int]) -> tuple[HardState, ...]:
    return tuple(HardState(Term(term), NodeId(vote)) for term, vote in promises)


def ids(*numbers: int) -> tuple[NodeId, ...]:
    return tuple(NodeId(number) for number in numbers)


ONE_TERM = Bounds(term_max=1, last_max=1, crashes_max=1)
"""Small enough to visit every state."""
NEW = Bounds(term_max=2, last_max=2, crashes_max=1)
"""Nothing has happened yet."""
APART = Bounds(
    term_max=4,
    last_max=3,
    beats=True,
    logs=((1, 2), (1,), (1, 3)),
    votes=votes((3, 0), (3, 3), (3, 3)),
)
"""Two leaders have left one entry each that nobody else has (Raft figure 8 b, with three nodes)."""
BEHIND = Bounds(
    term_max=3,
    last_max=3,
    crashes_max=1,
    logs=((1, 2), (1, 2), (1, 1, 1)),
    votes=votes((2, 1), (2, 1), (1, 3)),
    committed=2,
)
"""Node 3 led term 1. Its log is the longest, but it lacks a committed entry."""
AWAY = Bounds(
    term_max=4,
    last_max=4,
    crashes_max=1,
    beats=True,
    logs=((1, 3, 3), (1, 3, 3), (1, 2, 2, 2)),
    votes=votes((3, 1), (3, 1), (2, 3)),
    committed=3,
    snapshots=(3, 3, 0),
)
"""Nodes 1 and 2 have a snapshot instead of their logs. Node 3 needs it: it was away, and led term 2."""
SHRINKING = Bounds(
    term_max=2,
    last_max=0,
    beats=True,
    logs=((1, 1), (1,), (1,)),
    votes=votes((1, 1), (1, 1), (1, 1)),
    committed=1,
    change=ids(1),
)
"""A leader may change from three voters to one. Nodes 2 and 3 are a majority of the old voters."""
REPLACING = Bounds(
    term_max=3,
    last_max=0,
    crashes_max=1,
    beats=True,
    logs=((1, 1, 1, 1), (1, 1, 1), (1, 1, 1)),
    votes=votes((1, 1), (1, 1), (1, 0)),
    committed=3,
    voters=ids(1, 2),
    memberships=(
        (2, Membership(ids(1, 2), incoming=ids(2, 3))),
        (3, Membership(ids(2, 3), outgoing=ids(1, 2))),
        (4, Membership(ids(2, 3))),
    ),
)
"""Node 3 replaces node 1, which was the leader. Only node 1 has stored the last step."""
LATE_ONE_TERM = replace(ONE_TERM, crashes_max=0, late_votes=True)
LATE = replace(BEHIND, term_max=4, late_votes=True)
"""Candidates time out while their votes are under way."""
LEAVING = replace(REPLACING, snapshots=(3, 0, 0), late_votes=True)
"""Node 1 has a snapshot instead of the joint entry, so its log says only that it is removed."""
JOINING = Bounds(
    term_max=3,
    last_max=0,
    crashes_max=1,
    beats=True,
    logs=((1, 1, 1), (1, 1), (1, 1, 1)),
    votes=votes((1, 1), (1, 1), (1, 0)),
    committed=2,
    snapshots=(2, 0, 0),
    voters=ids(1, 2),
    memberships=((2, Membership(ids(1, 2), incoming=ids(1, 2, 3))),),
    late_votes=True,
)
"""Node 3 is a learner, and its log is newer than that of a voter."""
STARTS = {
    "new": NEW,
    "apart": APART,
    "behind": BEHIND,
    "away": AWAY,
    "shrinking": SHRINKING,
    "replacing": REPLACING,
    "late": LATE,
    "leaving": LEAVING,
    "joining": JOINING,
    "any policy": replace(NEW, verbs_max=2, prologue=(CAMPAIGN,)),
}

BUGS = {
    "vote not persisted": (bugs.vote_not_persisted, APART, "not durable: VoteReply"),
    "ack before fsync": (bugs.ack_before_fsync, NEW, "not durable: Vote"),
    "ack overtakes its fsync": (bugs.ack_overtakes_its_fsync, NEW, "an ack before the fsync"),
    "leader counts its last index": (bugs.leader_counts_its_last_index, NEW, "could be elected"),
    "half is a majority": (bugs.half_is_a_majority, NEW, "could be elected"),
    "commit of an older term": (bugs.commit_of_an_older_term, APART, "could be elected"),
    "commit beyond the verified prefix": (
        bugs.commit_beyond_the_verified_prefix,
        APART,
        "committed something else",
    ),
    "unconditional truncation": (bugs.unconditional_truncation, BEHIND, "could be elected"),
    "snapshot keeps what contradicts it": (
        bugs.snapshot_keeps_what_contradicts_it,
        AWAY,
        "terms never fall",
    ),
    "voters change in one step": (bugs.voters_change_in_one_step, SHRINKING, "could be elected"),
    "late completion accepted": (bugs.late_completion_accepted, BEHIND, "the stored entry is ours"),
    "vote for an older log": (bugs.vote_for_an_older_log, BEHIND, "leads without a committed"),
    "votes compared by index": (bugs.votes_compared_by_index, BEHIND, "leads without a committed"),
    "late refusal counts": (election_bugs.late_refusal_counts, LATE, "could be elected"),
}
"""The bug, a start from which it is near, and what the search says then."""


def check_service(explorer: Explorer, samples: int = SAMPLES) -> None:
    """Every core must serve from any state; this looks at some of them."""
    for state in list(explorer.seen)[:: len(explorer.seen) // samples]:
        explorer.check_service(state)


@pytest.mark.long(3)
@pytest.mark.parametrize("bounds", [ONE_TERM, LATE_ONE_TERM], ids=["a crash", "late votes"])
def test_one_term_is_explored_completely(bounds: Bounds) -> None:
    explorer = Explorer(bounds)
    assert explorer.explore(20 * STATES) > STATES
    assert explorer.complete
    print(f"{len(explorer.seen):,} states")


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.long(3, core=["away", "leaving"])
def test_no_state_near_a_start_breaks_a_promise_and_every_core_serves(start: str) -> None:
    explorer = Explorer(STARTS[start])
    assert explorer.explore(STATES) >= STATES
    check_service(explorer)


@pytest.mark.long(3)
@pytest.mark.parametrize(("start", "number"), [("leaving", 1), ("joining", 3)])
def test_the_search_elects_a_removed_node_and_a_learner(start: str, number: int) -> None:
    explorer = Explorer(STARTS[start])
    explorer.explore(5 * STATES)
    reached = (explorer.locals[state[number - 1]] for state in explorer.seen)
    assert any(node.leads and not node.membership.may_vote(NodeId(number)) for node in reached)


@pytest.mark.long(30)
@pytest.mark.parametrize("start", STARTS)
def test_no_state_of_a_deep_search_breaks_a_promise(start: str) -> None:
    explorer = Explorer(STARTS[start])
    assert explorer.explore(STATES_LONG) >= STATES_LONG
    check_service(explorer, STATES_LONG // 200)
    print(f"{start}: {len(explorer.seen):,} states, all that are {explorer.depth - 1} events away")
    print(explorer.service)


@pytest.mark.parametrize("name", BUGS)
@pytest.mark.long(10)
def test_a_planted_bug_is_found_and_its_way_told(name: str) -> None:
    planted, start, finding = BUGS[name]
    with planted(), pytest.raises(Broken, match=finding) as broken:
        Explorer(start).explore(STATES_OF_A_BUG)
    print(broken.value)
    assert "campaigns" in str(broken.value)


@pytest.mark.long(1, core=True)
def test_a_state_without_a_way_to_a_leader_is_found() -> None:
    with bugs.removed_leader_gives_up(), election_bugs.removed_node_never_campaigns():
        explorer = Explorer(REPLACING)
        explorer.explore(1000)
        with pytest.raises(AssertionError, match="no leader"):
            check_service(explorer)
