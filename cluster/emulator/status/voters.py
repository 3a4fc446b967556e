"""Tells when a change of the voters is complete, so that the nodes that leave may stop.

If the last step is not committed yet, a new leader may still need a majority of the old voters. And a leader that
was frozen or cut off does not know what changed since. So a leader's word counts only if its membership is settled
(`Core.is_settled`), and if a majority of the wanted voters is in its term. It must be one of them: a leader that
leaves first hands over, and tells its clients to whom.

The supervisor and the simulator's operator both use this rule.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from node.status.metrics import GroupSnapshot


def groups_with(
    voters: tuple[int, ...],
    rows: Mapping[int, Sequence[GroupSnapshot]],
    learners: tuple[int, ...] = (),
) -> set[int]:
    """Return the groups whose membership change to exactly these voters and permanent learners is complete.

    One of the voters must lead and report this membership as committed (`settled`). A majority of the voters must be
    in its term, which rules out a deposed leader. `rows` has each node's group states.
    """
    voters_in_term = Counter((row.group, row.term) for node in voters for row in rows.get(node, ()))
    return {
        row.group
        for node in voters
        for row in rows.get(node, ())
        if row.settled
        and (row.voters, row.outgoing, row.incoming, row.learners) == (voters, (), (), learners)
        and 2 * voters_in_term[row.group, row.term] > len(voters)
    }
