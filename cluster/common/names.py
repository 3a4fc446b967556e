"""The names by which people know the nodes of one cluster.

raftdeck numbers its nodes from 1, and a user's program from 0: the last node is the program's n0
(`cluster.external.maelstrom.wire`). Texts take a name from the `names` of a spec, a frame or a run's evidence. Files, sockets
and JSON keys use `NUMBERED` in every cluster. `tests/repo/test_node_names.py` finds a name that is built otherwise.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class NodeNames:
    """Call it with a node's number to get its name. Every name is also a selector of that node."""

    zero: int = 0
    """The number of the node that is called n0; 0 if there is none."""

    def __call__(self, node: int) -> str:
        """Return the name of a node."""
        return f"n{self.digit(node)}"

    def digit(self, node: int) -> int:
        """Return the number in a node's name. Lists for people are sorted by it."""
        return 0 if node == self.zero else node

    def number(self, name: str) -> int:
        """Return the node that "n2" or "2" stands for. It need not exist."""
        return int(name.removeprefix("n")) or self.zero

    def join(self, nodes: Iterable[int], separator: str = ",") -> str:
        """Return the names of several nodes in ascending order: "n0,n2"."""
        return separator.join(map(self, sorted(nodes, key=self.digit)))

    def renamed(self, word: str) -> str:
        """Return the name for one of `NUMBERED`, and any other word as it is."""
        return self(self.zero) if word == NUMBERED(self.zero) else word


NUMBERED: Final = NodeNames()
"""n1 to nN: the names of raftdeck's own nodes, and those in the files and JSON keys of every cluster."""
