"""What declared faults have changed about the way nodes run, stored as `changes.json` in the cluster's directory.

    [{"node": 2, "fault": "upgrade", "step": "begin 1", "stands": false}]

The file only names steps of the recipe, because a data directory must not choose code. It is outside the node's
directory, so that a node keeps its program when it loses its files. The supervisor writes it, and a host reads it
at its start.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.kinds.server.fault_format import STARTING, FaultStep
from cluster.kinds.server.placeholders import Server
from node.identity import write_atomically

CHANGES_FILE: Final = "changes.json"


class Change(msgspec.Struct, frozen=True):
    """One fault on one node."""

    node: int
    fault: str
    step: str = ""
    """The place of the step whose `program`, `args` and `env` the node runs with; empty if there is none."""
    stands: bool = False
    """Whether the fault's `end` is still to come."""


def read_changes(data_dir: Path) -> list[Change]:
    """Return the changes, the oldest first. Raises `CommandError`."""
    path = data_dir / CHANGES_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=list[Change])
    except FileNotFoundError:
        return []
    except (OSError, msgspec.DecodeError) as error:
        advice = "remove it to start all nodes as the recipe's [[run]] says"
        raise UnfitEnvironmentError(f"{path}: {error}; {advice}") from None


def write_changes(data_dir: Path, changes: Sequence[Change]) -> None:
    """Replace the file. Raises OSError."""
    write_atomically(data_dir / CHANGES_FILE, msgspec.json.encode(changes).decode() + "\n")


def steps_in_force(server: Server, data_dir: Path, node: int) -> list[FaultStep]:
    """Return the steps that decide how a node runs; a later one overrides an earlier one. Raises `CommandError`."""
    found = []
    for change in read_changes(data_dir):
        if change.node == node and change.step:
            fault = server.recipe.faults.get(change.fault)
            step = fault.calls().get(change.step) if fault else None
            if not (isinstance(step, FaultStep) and step.node in STARTING):
                raise UsageError(
                    f"this node runs as faults.{change.fault}.{change.step} has left it, but the"
                    f" recipe no longer starts a node there; remove {data_dir / CHANGES_FILE} to"
                    " start all nodes as [[run]] says"
                )
            found.append(step)
    return found


def with_program(server: Server, steps: Sequence[FaultStep]) -> Server:
    """Return the server with the `{program}` of the last step that names one."""
    if not (programs := [server.programs[step.program] for step in steps if step.program]):
        return server
    return msgspec.structs.replace(
        server,
        values=server.values | {"program": programs[-1]},
        programs=server.programs | {"{program}": programs[-1]},
    )
