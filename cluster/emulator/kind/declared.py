"""The faults that a recipe declares, as a cluster's spec and its frames list them.

A *recipe* is the file that says how to run a real server. It may have several *parts*, each with its own nodes.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.common.text.suggestions import choices

DECLARED: Final = "fault"
"""The verb that runs such a fault: `node fault SELECTOR NAME`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeclaredFault:
    """A recipe's `[faults.NAME]`, without its commands. Several parts may declare the same name."""

    name: str
    help: str = ""
    has_end: bool = False
    """Whether the recipe has commands that end it."""
    nodes: tuple[int, ...] = ()
    """The nodes of the part that declares it; empty in a recipe without parts."""
    is_action: bool = False
    """An operator's action, such as a compaction. It needs no proof, and its failure casts no doubt on a verdict."""


def declared_named(declared: Sequence[DeclaredFault], name: str) -> list[DeclaredFault]:
    """Return the declared faults with this name, one for each part that has it. Raises `UsageError` if none does."""
    if not declared:
        raise UnsupportedFaultError(
            f"there is no fault {name!r}; a recipe declares one with [faults.{name}]"
            " (docs/reference/recipes.md)"
        )
    found = [fault for fault in declared if fault.name == name]
    if not found:
        valid = choices(name, dict.fromkeys(fault.name for fault in declared))
        raise UsageError(f"the recipe declares no fault {name!r}{valid}")
    return found


def is_declared_for(declared: Sequence[DeclaredFault], name: object, node: int) -> bool:
    """Tell whether a fault with this name is declared for a node. A fault without `nodes` is for all of them."""
    return any(
        fault.name == name and (not fault.nodes or node in fault.nodes) for fault in declared
    )
