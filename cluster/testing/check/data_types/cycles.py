"""Dependencies between transactions, and the cycles among them that a consistency level forbids.

The nodes of the graph are transactions. Real time would need an edge for each pair of transactions
that do not overlap. Instead there is a chain of extra nodes, called *moments*: a transaction points
to the moment at which it ended, and each moment points to the next one and to the transactions that
begin after it. So O(n) edges are enough. Moments are removed from a cycle before it is reported.

A cycle has the name of the weakest consistency level that forbids it (Adya, "Weak consistency",
1999): G0 (write cycles), G1c (circular information flow), G-single (one anti-dependency), G2
(several). The suffix `-realtime` means that the cycle needs real time.

Snapshot isolation allows a cycle only if two anti-dependencies follow each other in it: write skew (Fekete et
al. 2005; Cerone and Gotsman 2016). Any other cycle with several of them is G-nonadjacent.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, IntFlag
from itertools import pairwise
from typing import Final


class Kind(IntFlag):
    """How one transaction depends on another (Adya 1999)."""

    WW = 1
    """It overwrote a value of the other."""
    WR = 2
    """It read a value of the other."""
    RW = 4
    """It overwrote a value that the other read (an anti-dependency)."""
    TIME = 8
    """It began after the other ended."""


WORDS: Final = {Kind.WW: "ww", Kind.WR: "wr", Kind.RW: "rw", Kind.TIME: "real time"}


@dataclass(frozen=True, slots=True)
class Edge:
    """`to` comes after `from_`, because of this kind of dependency."""

    from_: int
    to: int
    kind: Kind


class Graph:
    """Edges of each kind between nodes 0 … `nodes` - 1. The moments have higher numbers."""

    def __init__(self, nodes: int) -> None:
        self.nodes = nodes
        self._size = nodes
        self._next: dict[Kind, dict[int, list[int]]] = {kind: {} for kind in Kind}
        """Per kind, the successors of a node. Most nodes have one, and a set takes three times as much
        memory.
        """

    def add(self, from_: int, to: int, kind: Kind) -> None:
        """Add a dependency. An edge from a node to itself is ignored."""
        if from_ != to:
            self._next[kind].setdefault(from_, []).append(to)

    def add_time(self, spans: Sequence[tuple[int, int | None]]) -> None:
        """Add real time: for each node, when it began and when it ended (None: never)."""
        began = [(call, 1, node) for node, (call, _) in enumerate(spans)]
        ended = [(ret, 0, node) for node, (_, ret) in enumerate(spans) if ret is not None]
        moment: int | None = None
        fresh = False
        for _, begins, node in sorted(began + ended):
            if not begins:
                if not fresh:
                    moment, fresh = self._add_moment(moment), True
                assert moment is not None
                self.add(node, moment, Kind.TIME)
            elif moment is not None:
                self.add(moment, node, Kind.TIME)
                fresh = False

    def _add_moment(self, before: int | None) -> int:
        moment = self._size
        self._size += 1
        if before is not None:
            self.add(before, moment, Kind.TIME)
        return moment

    def following(self, node: int, kinds: Kind) -> Iterator[int]:
        """Yield the successors of a node by the given kinds."""
        for kind, following in self._next.items():
            if kind & kinds:
                yield from following.get(node, ())

    def edges(self, kind: Kind, within: Iterable[int]) -> Iterator[Edge]:
        """Yield the edges of one kind between some nodes, in order."""
        inside = set(within)
        for node in sorted(inside):
            for to in sorted(inside.intersection(self._next[kind].get(node, ()))):
                yield Edge(node, to, kind)

    def path(self, from_: int, to: int, kinds: Kind, within: set[int]) -> list[Edge] | None:
        """Return a shortest path without its moments; None if there is no path."""
        came: dict[int, int] = {from_: from_}
        queue = deque([from_])
        tables = [table for kind, table in self._next.items() if kind & kinds]
        while queue and to not in came:
            node = queue.popleft()
            for following in sorted([x for table in tables for x in table.get(node, ())]):
                if following in within and following not in came:
                    came[following] = node
                    queue.append(following)
        if to not in came:
            return None
        nodes = [to]
        while nodes[-1] != from_:
            nodes.append(came[nodes[-1]])
        nodes = [node for node in reversed(nodes) if node < self.nodes]
        return [self._edge(a, b, kinds) for a, b in pairwise(nodes)]

    def _edge(self, from_: int, to: int, kinds: Kind) -> Edge:
        """Return the strongest direct dependency. Without one, only time passed between the two."""
        for kind in (Kind.WW, Kind.WR, Kind.RW):
            if kind & kinds and to in self._next[kind].get(from_, ()):
                return Edge(from_, to, kind)
        return Edge(from_, to, Kind.TIME)

    def components(self, kinds: Kind) -> list[list[int]]:
        """Return the strongly connected components with more than one node."""
        return components(self._size, lambda node: self.following(node, kinds))


_UNSEEN: Final = -1


def components(size: int, following: Callable[[int], Iterator[int]]) -> list[list[int]]:
    """Return the strongly connected components with more than one node (Tarjan 1972, without recursion)."""
    order = [_UNSEEN] * size
    lowest = [0] * size
    on_stack = [False] * size
    stack: list[int] = []
    found: list[list[int]] = []
    count = 0
    for root in range(size):
        if order[root] != _UNSEEN:
            continue
        work: list[tuple[int, Iterator[int]]] = [(root, following(root))]
        order[root] = lowest[root] = count
        count += 1
        stack.append(root)
        on_stack[root] = True
        while work:
            node, rest = work[-1]
            for to in rest:
                if order[to] == _UNSEEN:
                    order[to] = lowest[to] = count
                    count += 1
                    stack.append(to)
                    on_stack[to] = True
                    work.append((to, following(to)))
                    break
                if on_stack[to]:
                    lowest[node] = min(lowest[node], order[to])
            else:
                work.pop()
                if work:
                    lowest[work[-1][0]] = min(lowest[work[-1][0]], lowest[node])
                if lowest[node] == order[node]:
                    part = _pop(stack, node)
                    for member in part:
                        on_stack[member] = False
                    if len(part) > 1:
                        found.append(sorted(part))
    return found


def _pop(stack: list[int], node: int) -> list[int]:
    """Remove everything from a stack down to a node, and return it."""
    part = []
    while True:
        part.append(stack.pop())
        if part[-1] == node:
            return part


_CYCLES_MAX: Final = 3
"""Cycles reported per kind; one is enough to fail."""
_EDGES_TRIED_MAX: Final = 1_000
"""Edges of one component from which a path back is searched. Each search takes linear time."""


class Consistency(Enum):
    """The consistency level that a history must satisfy, from the weakest to the strongest."""

    READ_UNCOMMITTED = "read-uncommitted"
    READ_COMMITTED = "read-committed"
    SNAPSHOT = "snapshot-isolation"
    SERIALIZABLE = "serializable"
    STRICT = "strict-serializable"


@dataclass(frozen=True, slots=True)
class CycleClass:
    """A class of cycles: one edge of kind `edge`, and a path back of the kinds in `back`."""

    name: str
    edge: Kind
    back: Kind


@dataclass(frozen=True, slots=True)
class Cycle:
    """A cycle. Each edge ends where the next one begins, and the last edge ends where the first begins."""

    name: str
    edges: tuple[Edge, ...]


_COMMITTED: Final = (
    CycleClass("G0", Kind.WW, Kind.WW),
    CycleClass("G1c", Kind.WR, Kind.WW | Kind.WR),
)
_SERIAL: Final = (
    *_COMMITTED,
    CycleClass("G-single", Kind.RW, Kind.WW | Kind.WR),
    CycleClass("G2", Kind.RW, Kind.WW | Kind.WR | Kind.RW),
)
_TIMED: Final = tuple(
    CycleClass(f"{known.name}-realtime", known.edge, known.back | Kind.TIME) for known in _SERIAL
)
FORBIDDEN: Final[Mapping[Consistency, tuple[CycleClass, ...]]] = {
    Consistency.READ_UNCOMMITTED: _COMMITTED[:1],
    Consistency.READ_COMMITTED: _COMMITTED,
    Consistency.SNAPSHOT: (*_SERIAL[:-1], replace(_SERIAL[-1], name="G-nonadjacent")),
    Consistency.SERIALIZABLE: _SERIAL,
    Consistency.STRICT: _SERIAL + _TIMED,
}
"""The cycles that each consistency level forbids, the worst first."""


def forbidden_cycles(graph: Graph, consistency: Consistency) -> list[Cycle]:
    """Return some of the cycles that a consistency level forbids."""
    if consistency is not Consistency.SNAPSHOT:
        return find_cycles(graph, FORBIDDEN[consistency])
    # Each node gets a twin. Anti-dependencies lead to a twin, and none leaves it.
    size = graph.nodes
    doubled = Graph(2 * size)
    for node in range(size):
        for to in graph.following(node, Kind.RW):
            doubled.add(node, size + to, Kind.RW)
        for kind in (Kind.WW, Kind.WR):
            for to in graph.following(node, kind):
                doubled.add(node, to, kind)
                doubled.add(size + node, to, kind)
    return [
        Cycle(x.name, tuple(Edge(e.from_ % size, e.to % size, e.kind) for e in x.edges))
        for x in find_cycles(doubled, FORBIDDEN[consistency])
    ]


def find_cycles(graph: Graph, forbidden: Sequence[CycleClass]) -> list[Cycle]:
    """Return short cycles of the forbidden classes: the worst class of each connected component.

    Returns none only if there are none. That takes O(nodes + edges).
    """
    kinds = Kind(0)
    for known in forbidden:
        kinds |= known.edge | known.back
    found: list[Cycle] = []
    for part in graph.components(kinds):
        found += _classify(graph, part, forbidden)
        if len(found) >= _CYCLES_MAX * len(forbidden):
            break
    return found


def _classify(graph: Graph, part: list[int], forbidden: Sequence[CycleClass]) -> list[Cycle]:
    """Find the worst class of cycles in one component."""
    within = set(part)
    for known in forbidden:
        cycles, around = [], _smaller_components(graph, part, known.edge | known.back)
        for edge in _some(graph.edges(known.edge, within)):
            back = graph.path(edge.to, edge.from_, known.back, around.get(edge.from_, set()))
            if back is not None:
                cycles.append(Cycle(known.name, (edge, *back)))
        if cycles:
            return _distinct(cycles)
    edges = [edge for kind in Kind for edge in graph.edges(kind, within)]
    return [Cycle("cycle", tuple(edges[:_CYCLES_MAX]))]


def _smaller_components(graph: Graph, part: list[int], kinds: Kind) -> dict[int, set[int]]:
    """Return each node's component by fewer kinds. No cycle of these kinds leaves it, so a search can stay inside."""
    places = {node: place for place, node in enumerate(part)}

    def following(place: int) -> Iterator[int]:
        return (places[to] for to in graph.following(part[place], kinds) if to in places)

    found = ({part[place] for place in one} for one in components(len(part), following))
    return {node: nodes for nodes in found for node in nodes}


def _some(edges: Iterator[Edge]) -> Iterator[Edge]:
    return (edge for _, edge in zip(range(_EDGES_TRIED_MAX), edges, strict=False))


def _distinct(cycles: list[Cycle]) -> list[Cycle]:
    """Return the shortest cycles, only one for each set of transactions."""
    found: dict[frozenset[int], Cycle] = {}
    for cycle in sorted(cycles, key=lambda cycle: len(cycle.edges)):
        found.setdefault(frozenset(edge.from_ for edge in cycle.edges), cycle)
    return list(found.values())[:_CYCLES_MAX]
