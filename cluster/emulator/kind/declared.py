"""The faults that a recipe declares, as a cluster's spec and its frames list them."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.common.text.suggestions import choices

DECLARED: Final = "fault"
"""The verb that runs such a fault: `node fault SELECTOR NAME`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredFault:
    """A `[faults.NAME]`, without its commands. Parts may use the same name."""

    name: str
    help: str = ""
    has_end: bool = False
    nodes: tuple[int, ...] = ()
    """Those of its part; empty in a recipe without parts."""
    is_action: bool = False
    """An operator's action, such as a compaction. It needs no proof, and its failure casts no doubt on a verdict."""


def declared_named(declared: Sequence[DeclaredFault], name: str) -> list[DeclaredFault]:
    """Return the faults of one name, at least one. Raises `UsageError`."""
    if not declared:
        raise UnsupportedFaultError(
            f"there is no fault {name!r}; a recipe declares one with [faults.{name}]"
            " (docs/reference/recipes.md)"
        )
    if not (found := [one for one in declared if one.name == name]):
        valid = choices(name, dict.fromkeys(one.name for one in declared))
        raise UsageError(f"the recipe declares no fault {name!r}{valid}")
    return found


def is_declared_for(declared: Sequence[DeclaredFault], name: object, node: int) -> bool:
    """Tell whether the recipe of a node has a fault."""
    return any(one.name == name and node in (one.nodes or (node,)) for one in declared)
