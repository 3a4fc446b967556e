"""Checks in a simulated world that a storage node keeps a seal which it has confirmed."""

from collections import Counter
from collections.abc import Iterator

from cluster.testing.sim.world.node import SimNode
from cluster.testing.sim.world.plan import Plan
from node.dlog.messages import Done, Heads, Reply, Request, Seal, Store, decode
from node.wire.messages import Parcel


class SealError(AssertionError):
    """A node has forgotten or ignored a seal."""


class SealWatch:
    """Reads the messages between the nodes."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._confirmed: Counter[tuple[int, int]] = Counter()
        """The highest term, by node and group."""
        self._asked: dict[tuple[int, int], Seal | Store] = {}
        """Seals, and stores that come too late, by sender and number."""

    def sending(self, parcel: Parcel) -> None:
        """Look at what a node sends. Raises `SealError`."""
        for number, message in _opened(parcel):
            if isinstance(message, Seal) or (
                isinstance(message, Store)
                and message.term < self._confirmed[self._place(parcel.to, message)]
            ):
                self._asked[parcel.sender, number] = message
            elif isinstance(message, Done | Heads) and (parcel.to, number) in self._asked:
                request = self._asked[parcel.to, number]
                if isinstance(request, Store):
                    raise SealError(f"node {parcel.sender} stores {request.head} after its seal")
                place = self._place(parcel.sender, request)
                self._confirmed[place] = max(self._confirmed[place], request.term)

    def started(self, node: SimNode) -> None:
        """Look at the seals of a node after its start. Raises `SealError`."""
        assert node.records is not None
        for (number, group), term in self._confirmed.items():
            if number == node.node and node.records.seals.get(group, 0) < term:
                raise SealError(f"node {number} has forgotten the seal of term {term}")

    def _place(self, node: int, request: Request) -> tuple[int, int]:
        return node, self._plan.groups + request.partition % self._plan.dlog_groups


def _opened(parcel: Parcel) -> Iterator[tuple[int, Request | Reply]]:
    return map(decode, parcel.parts[::2], parcel.parts[1::2], strict=False)
