"""Ranks the nodes as leaders of one group of partitions, by what their probes have reached. Pure."""

from collections.abc import Iterator, Mapping
from itertools import permutations
from typing import NamedTuple

from node.dlog.messages import Reach
from node.raft.quorum import is_quorum
from node.raft.types import Membership, NodeId


class Fitness(NamedTuple):
    """Greater is better, and an earlier field outweighs all later ones."""

    has_disk: bool
    promised: int
    """The partitions that it could serve with a connected majority alone. Others must not take the group from them."""
    served: int
    """Those that it could serve with all nodes that it reaches."""
    has_catalog: bool
    hears_parents: bool


def cores_of(node: int, reaches: Mapping[int, Reach], membership: Membership) -> Iterator[set[int]]:
    """Yield the largest majorities that include `node`, and in which all nodes reach each other.

    `reaches[n].storing` lists the nodes that answered a probe from node n. A link that nobody has probed counts as
    working. The search begins with all nodes that `node` reaches. Whenever a set contains a broken link, it tries
    the set without one end of the link, and without the other. For 15 nodes, that takes at most 2^9 steps.
    """
    candidates = [set(reaches[node].storing)]
    while candidates:
        nodes = candidates.pop()
        if node not in nodes or not is_quorum(membership, [*map(NodeId, nodes)]):
            continue
        links = permutations(sorted(nodes), 2)
        broken = next(
            (
                (sender, receiver)
                for sender, receiver in links
                if sender in reaches and receiver not in reaches[sender].storing
            ),
            (),
        )
        candidates += [nodes - {end} for end in broken]
        if not broken:
            yield nodes
