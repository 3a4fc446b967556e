"""Chooses the nodes that store a batch, and computes how likely a failure loses data.

partition   one copyset for a whole epoch, as in Kafka
record      any N nodes of the node set, anew for each batch (the DLog document, §5.4)
sticky      the same, but anew for each block of offsets, as in LogDevice
cidon       one of a few copysets that all partitions share (Cidon et al., USENIX ATC 2013)

With regions, every rule chooses only among the copysets that are spread over them most evenly.

A *copyset* is the N nodes that store one batch. It is chosen from the *node set*, the nodes of the current epoch.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import combinations
from math import ceil, comb
from types import MappingProxyType
from typing import Final, Literal, get_args

from node.dlog.records import Nodes

Rule = Literal["partition", "record", "sticky", "cidon"]
RULES: Final[tuple[Rule, ...]] = get_args(Rule)
Regions = Mapping[int, str]
"""The region of each member. It is empty in a cluster without regions."""
NO_REGIONS: Final[Regions] = MappingProxyType({})


def stable_hash(*parts: object) -> int:
    """Return 64 bits that depend only on the `repr` of the parts."""
    from hashlib import blake2b  # it loads OpenSSL, which `raftdeck status` does not need

    return int.from_bytes(blake2b(repr(parts).encode(), digest_size=8).digest())


def rendezvous(key: object, candidates: Iterable[int]) -> list[int]:
    """Order candidates for a key. If one leaves, the others keep their order (Thaler, Ravishankar 1998)."""
    return sorted(candidates, key=lambda candidate: stable_hash(key, candidate))


@lru_cache(256)
def possible(rule: Rule, nodes: Nodes, copies: int, scatter: int) -> tuple[Nodes, ...]:
    """Return every set of `copies` nodes that a rule may choose for a batch.

    Most rules allow any combination. "cidon" shuffles the nodes a few times and cuts each order into groups, so
    that a node shares data with about `scatter` others.

    Never change this algorithm: recovery recomputes the copysets of stored epochs to decide which nodes must
    answer.
    """
    if rule != "cidon":
        return tuple(combinations(nodes, copies))
    found = set()
    # Each round gives a node `copies - 1` partners, so this many rounds give it about `scatter` partners.
    for permutation in range(ceil(scatter / max(1, copies - 1))):
        ring = 2 * rendezvous(permutation, nodes)  # doubled, so that the last copyset wraps around
        found |= {
            tuple(sorted(ring[start : start + copies])) for start in range(0, len(nodes), copies)
        }
    return tuple(sorted(found))


def region_counts(nodes: Iterable[int], regions: Regions) -> list[int]:
    """Count the nodes in each region, the fullest first. The smaller of two such lists is spread better."""
    return sorted(Counter(map(regions.get, nodes)).values(), reverse=True)


def alternating(order: Sequence[int], regions: Regions) -> list[int]:
    """Reorder nodes: first one of each region, then a second of each, and so on. Without regions, the order stays."""
    names = [regions.get(node) for node in order]
    rank_in_region = {node: names[:index].count(names[index]) for index, node in enumerate(order)}
    return sorted(order, key=rank_in_region.__getitem__)


@lru_cache(256)
def possible_across(
    rule: Rule, nodes: Nodes, copies: int, scatter: int, regions: tuple[str, ...]
) -> tuple[Nodes, ...]:
    """Return every copyset that a rule may choose, among those that are spread most evenly over the regions.

    `regions` has the region of each of the `nodes`. Most rules allow every such combination. "cidon" builds only a
    few, in enough rounds that a node shares data with about `scatter` others.

    Never change this algorithm: recovery recomputes the copysets of stored epochs to decide which nodes must
    answer.
    """
    region_of = dict(zip(nodes, regions, strict=True))
    # Taking nodes from the regions in turn gives the most even spread that a copyset can have.
    best = region_counts(alternating(nodes, region_of)[:copies], region_of)
    if rule != "cidon":
        return tuple(
            copyset
            for copyset in combinations(nodes, copies)
            if region_counts(copyset, region_of) == best
        )
    found = set()
    # Each round gives a node `copies - 1` partners, so this many rounds give it about `scatter` partners.
    for permutation in range(ceil(scatter / max(1, copies - 1))):
        # Form copysets from the least used nodes, until every node is in one.
        uses = dict.fromkeys(rendezvous(permutation, nodes), 0)
        while not all(uses.values()):
            copyset = alternating(sorted(uses, key=uses.__getitem__), region_of)[:copies]
            found.add(tuple(sorted(copyset)))
            uses |= {node: uses[node] + 1 for node in copyset}
    return tuple(sorted(found))


def in_further_regions(holders: Nodes, candidates: Nodes, regions: Regions) -> Nodes:
    """Choose nodes for additional copies, so that a batch is in as many regions as it has `holders`.

    The holders keep their copies. So nodes that disagree about the regions can only make too many copies.
    """
    covered = set(map(regions.get, holders))
    # Pick one candidate in each region. The order is a hash, so every node makes the same choice.
    others = {regions.get(node): node for node in rendezvous(holders, candidates)}
    further = tuple(node for region, node in others.items() if region not in covered)
    # For example, three holders in two regions need one further region.
    return further[: len(holders) - len(covered)]


@lru_cache(4096)
def with_substitutes(nodes: Nodes, members: Nodes, copies: int = 0) -> Nodes:
    """Return `nodes`, with each node that has left the cluster replaced by another member if one is available.

    If `nodes` has fewer than `copies` nodes because the cluster was too small, add members up to that number. The
    substitutes are chosen by a hash, so every node chooses the same ones.
    """
    # The nodes that are still members come first, and then the possible substitutes.
    order = sorted(rendezvous(nodes, members), key=lambda member: member not in nodes)
    return tuple(sorted(order[: max(copies, len(nodes))]))


def p_loss(nodes: int, copies: int, copysets: int, failed: int) -> float:
    """Return the probability that `failed` random nodes include a whole copyset, which loses data.

    The cluster has `nodes` nodes, and uses `copysets` distinct copysets of `copies` nodes each. This is Cidon's
    formula, but it draws copysets without replacement, because a small cluster may use most of the possible ones.
    """
    total = comb(nodes, copies)
    # No data is lost if all copysets in use are among those that keep at least one live node.
    return 1 - comb(total - comb(failed, copies), copysets) / comb(total, copysets)


def p_loss_exact(nodes: Sequence[int], copysets: Collection[Nodes], failed: int) -> float:
    """Return the chance that `failed` random nodes include one of the copysets, by trying every choice."""
    choices = list(map(set, combinations(nodes, failed)))
    return sum(any(map(dead.issuperset, copysets)) for dead in choices) / len(choices)
