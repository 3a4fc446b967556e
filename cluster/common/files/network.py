"""`RUN_DIR/hardware.json`: the hardware in force, for clients, listeners and the switch. Without any, it is absent."""

import json
import os
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cluster.common.exits import UsageError

if TYPE_CHECKING:
    from node.hardware.machines import Hardware
    from node.raft.types import NodeId

REGION_VARIABLE: Final = "RAFTDECK_REGION"
_FILE: Final = "hardware.json"


def write_network(run_dir: Path, texts: Mapping[str, str] | None) -> None:
    """Publish the texts of the hardware; None if there is none. Raises OSError."""
    if texts is None:
        (run_dir / _FILE).unlink(missing_ok=True)
        return
    temporary = run_dir / f"{_FILE}.new"
    temporary.write_text(json.dumps(texts), encoding="ascii")
    temporary.replace(run_dir / _FILE)


def read_network(run_dir: Path) -> Hardware | None:
    """Return the hardware of a running cluster; None if it has no NIC and no region."""
    hardware = read_machines(run_dir)
    return hardware if hardware and hardware.has_network else None


def read_machines(run_dir: Path) -> Hardware | None:
    """Return the hardware of a running cluster, even if that is only a disk."""
    try:
        with open(f"{run_dir}{os.sep}{_FILE}", "rb") as file:
            texts = json.load(file)
    except OSError:
        return None
    from node.hardware.notation import read_hardware  # most clients never need it

    return read_hardware(**texts)


def read_allowance(run_dir: Path, nodes: int) -> Callable[[int], int] | None:
    """Return `hardware_allowance_ns` of a running cluster, as a function of the size; None without hardware."""
    if not (hardware := read_machines(run_dir)):
        return None
    from node.hardware.machines import hardware_allowance_ns  # most clients never need it

    return partial(hardware_allowance_ns, hardware, nodes)


def read_round_trips(run_dir: Path, nodes: Iterable[NodeId], region: str) -> dict[NodeId, int]:
    """Return the round trip in ns from a client in `region` to each node; nothing without regions."""
    if not (hardware := read_machines(run_dir)) or not hardware.regions:
        return {}
    return {node: 2 * hardware.client_one_way_ns(node, region) for node in nodes}


def region_of_client(run_dir: Path, given: str) -> str:
    """Return the given region, or that of the variable, which a cluster without regions ignores.

    An unknown one raises ValueError, or UsageError if it comes from the variable.
    """
    if not (region := given or os.environ.get(REGION_VARIABLE, "")):
        return ""
    hardware = read_network(run_dir)
    if region in (known := hardware.regions if hardware else ()):
        return region
    if not (given or known):
        return ""
    advice = f"choose from: {', '.join(known)}" if known else "start it with --regions"
    text = f"the cluster has no region {region!r:.40}; {advice}"
    raise ValueError(text) if given else UsageError(f"{REGION_VARIABLE}: {text}")
