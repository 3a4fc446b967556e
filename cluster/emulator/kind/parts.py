"""The parts of a system of real servers, as a cluster's spec and its frames describe them."""

from collections.abc import Sequence
from dataclasses import dataclass

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices


@dataclass(frozen=True, slots=True, kw_only=True)
class Part:
    """Nodes that run the same commands. A recipe without parts has one only if it describes its leaders further."""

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
    """That of its recipe: "etcd" or "kafka"."""

    @property
    def needs_majority(self) -> bool:
        """Whether it counts as stopped without a majority. An application's leader may be elected elsewhere."""
        return bool(self.api) or not (self.name or self.is_sharded)

    @property
    def is_sharded(self) -> bool:
        """Whether several of its nodes may lead at once."""
        return self.leaders != 1


def part_named(parts: Sequence[Part], name: str) -> Part:
    """Return a part. Raises `UsageError`."""
    named = {part.name: part for part in parts if part.name}
    if name not in named:
        advice = choices(name, named) if named else "; only a recipe with [parts.NAME] has parts"
        raise UsageError(f"there is no part {name!r}{advice}")
    return named[name]


def describe_sizes(parts: Sequence[Part]) -> str:
    """Return a text such as "3 of etcd, 2 of app"; empty without named parts."""
    return ", ".join(f"{len(part.nodes)} of {part.name}" for part in parts if part.name)
