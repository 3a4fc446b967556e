"""Finds out from the requests of a run how many nodes serve side by side when no fault stands. Pure.

In some right designs only the leader serves, or only it takes writes, and the lead may have moved by the end. So a
recovery owes the number of serving nodes, and not their names.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from cluster.external.maelstrom.services import ErrorCode
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.workloads.messages import error_name

ANSWERS_MIN: Final = 8
"""Fewer say nothing about a design. The faults of a server begin after ten writes."""
ERROR_SHARE_MAX: Final = 0.1
"""A node with more errors may serve only the shards that it leads, and may lead none after a fault."""
SETTLED_S: Final = 2.0
"""For this long after a fault, a deposed leader may still serve beside its successor."""
_OF_THE_DATA: Final = tuple(
    error_name(code)
    for code in (
        ErrorCode.KEY_DOES_NOT_EXIST,
        ErrorCode.KEY_ALREADY_EXISTS,
        ErrorCode.PRECONDITION_FAILED,
        ErrorCode.TXN_CONFLICT,
    )
)


def is_served(attempt: Attempt) -> bool:
    """Tell whether a node has done its work. A compare-and-set that finds another value is served too."""
    return attempt.is_ok or attempt.refusal.startswith(_OF_THE_DATA)


def usual_servers(attempts: Sequence[Attempt], faults: Sequence[tuple[float, float]]) -> set[str]:
    """Return the largest set of nodes that have served side by side. `faults` has the beginning and end of each.

    After a fault, only the set of all nodes counts, because the fault may have left two leaders.
    """
    everyone, widest = {one.node for one in attempts}, set[str]()
    for begin_s, end_s in _calm_times(faults):
        nodes = _side_by_side([x for x in attempts if begin_s <= x.began_s and x.ended_s < end_s])
        if nodes == everyone:
            return nodes
        widest = widest if begin_s else nodes
    return widest


def _calm_times(faults: Sequence[tuple[float, float]]) -> Iterator[tuple[float, float]]:
    calm_s = 0.0
    for begin_s, end_s in sorted(faults):
        if calm_s < begin_s:
            yield calm_s, begin_s
        calm_s = max(calm_s, end_s + SETTLED_S)


def _side_by_side(attempts: Sequence[Attempt]) -> set[str]:
    """Only the second half of the answers counts, because the first may include an election."""
    answers = sorted(filter(is_served, attempts), key=lambda one: one.ended_s)
    if len(answers) < ANSWERS_MIN:
        return set()
    answers = answers[-max(2 * ANSWERS_MIN, len(answers) // 2) :]
    served = Counter(one.node for one in answers)
    late = (one for one in attempts if one.began_s >= answers[0].ended_s)
    errors = Counter(one.node for one in late if not is_served(one))
    steady = {node for node in served if errors[node] <= ERROR_SHARE_MAX * served[node]}
    order = [one.node for one in answers if one.node in steady]
    turns = sum(first != second for first, second in pairwise(order))
    return steady if turns > len(steady) else set()  # with fewer, the lead may just have moved
