"""The rules of a fault, and the frames that pass them."""

from cluster.emulator.faults.fault import ActiveFault, nodes_in
from node.faults.rules import FaultRules, Rule
from node.raft.types import GroupId, NodeId, Term
from node.transport.faulty import FaultyLinks
from node.wire.messages import NodeBeat
from tests.support.steps import fault_parts
from wal.common.quantities import MS

FIVE = (1, 2, 3, 4, 5)


def rules_of(line: str, members=FIVE, number: int = 1) -> list[Rule]:
    verb, selector, options = fault_parts(line)
    nodes = members if selector == "all" else nodes_in(selector)
    return ActiveFault(number, verb, nodes, options, 7, 0, 0).rules(members)


class Wire:
    """n1 sends one frame per ms to n2."""

    def __init__(self, *lines: str) -> None:
        self.ms = 0
        self.left: list[tuple[int, int]] = []
        """When, and which frame."""
        self.rules = FaultRules(1, lambda: self.ms * MS)
        self.links = FaultyLinks(
            self.rules, lambda _, parts: self.left.append((self.ms, int.from_bytes(parts[0])))
        )
        self.links.replace([r for n, line in enumerate(lines, 1) for r in rules_of(line, number=n)])

    def send(self, count: int, until_ms: int = 3_000, body: bytes = b"") -> list[int]:
        beat = NodeBeat(GroupId(0), NodeId(1), NodeId(2), Term(0), False)
        for ms in range(until_ms):
            self.ms = ms
            if ms < count:
                self.links.take(beat, [ms.to_bytes(4), body])
            self.links.release()
        return [frame for _, frame in self.left]

    def reads(self, *times: int) -> list[int]:
        found = []
        for ms in times:
            self.ms = ms
            found.append(self.rules.now_ns() // MS)
        return found
