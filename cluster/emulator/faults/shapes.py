"""The shapes of network faults: which directed links each one cuts. Pure.

Real clusters and both simulators use these functions. The shapes are those of Jepsen's nemesis.
"""

from collections.abc import Sequence
from itertools import permutations, product

Links = tuple[tuple[int, int], ...]
"""Each is a sender and a receiver."""


def one_way(senders: Sequence[int], receivers: Sequence[int]) -> Links:
    """Return the links from some nodes to others."""
    return tuple(
        (sender, receiver) for sender, receiver in product(senders, receivers) if sender != receiver
    )


def between(some: Sequence[int], others: Sequence[int]) -> Links:
    """Return the links between some nodes and others, in both directions."""
    return tuple(sorted({*one_way(some, others), *one_way(others, some)}))


def halves(order: Sequence[int]) -> Links:
    """Return the links to cut between the first half of `order` and the second. Other nodes still reach both."""
    middle = (len(order) + 1) // 2
    return between(order[:middle], order[middle:])


def ring(order: Sequence[int], reach: int | None = None) -> Links:
    """Return the links to cut, so that the nodes form a ring in which each reaches `reach` neighbours on each side.

    The default is the smallest reach with which a node and its neighbours are a majority.
    """
    size = len(order)
    if reach is None:
        # Each side has half of the `size // 2` other nodes of a majority, rounded up.
        reach = (size // 2 + 1) // 2
    return tuple(
        (order[sender], order[receiver])
        for sender, receiver in permutations(range(size), 2)
        # The two are more than `reach` apart in both directions around the ring.
        if reach < (sender - receiver) % size < size - reach
    )
