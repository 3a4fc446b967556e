"""The parts of a system of real servers, as a cluster's spec and its frames describe them.

A *recipe* is the file that says how to run the system. Each of its tables `[parts.NAME]` is one part, such as etcd or
an application on top of it.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """The nodes of a system that run the same commands.

    A recipe without `[parts.NAME]` has one unnamed part if it says more about its leaders, and otherwise none.
    """

    name: str
    """Empty if the recipe has no parts."""
    nodes: tuple[int, ...]
    """Their numbers in the cluster."""
    serves_clients: bool = True
    """True for exactly one part. `leader` and the endpoints mean this part unless they name another."""
    has_roles: bool = False
    """Whether its recipe can tell a leader."""
    leaders: int | None = 1
    """How many nodes lead at once when all is well; None: any number from one."""
    overlap_s: float | None = None
    """For how long more nodes than that may claim to lead; None: the recipe does not say."""
    api: str = ""
    """The API that its recipe names: "etcd", "kafka", or empty."""

    @property
    def needs_majority(self) -> bool:
        """Whether the part counts as unavailable while it has no majority."""
        if self.api:  # it is etcd or Kafka
            return True
        # A named part may be an application whose leader another part elects, and shards have no common majority.
        return not self.name and not self.is_sharded

    @property
    def is_sharded(self) -> bool:
        """Whether several of its nodes may lead at once."""
        return self.leaders != 1


def part_named(parts: Sequence[Part], name: str) -> Part:
    """Return the part with this name. Raises `UsageError`."""
    named = {part.name: part for part in parts if part.name}
    if name not in named:
        advice = choices(name, named) if named else "; only a recipe with [parts.NAME] has parts"
        raise UsageError(f"there is no part {name!r}{advice}")
    return named[name]


def describe_sizes(parts: Sequence[Part]) -> str:
    """Return a text such as "3 of etcd, 2 of app"; empty without named parts."""
    return ", ".join(f"{len(part.nodes)} of {part.name}" for part in parts if part.name)
