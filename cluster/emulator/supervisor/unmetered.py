"""Names the work that an emulated disk cannot see (docs/reference/hardware.md)."""

import sys

from cluster.emulator.spec import ClusterSpec
from node.config import DISK_ENGINES


def unmetered(spec: ClusterSpec, first: ClusterSpec) -> str:
    """Return a warning about disk I/O that the emulated disk does not slow down; "" if there is none.

    `spec` has the current settings, and `first` those with which the cluster started.
    """
    what = _unseen(spec, first) if spec.hardware.has_disks else ""
    return what and f"the emulated disk does not slow down {what}"


def _unseen(spec: ClusterSpec, first: ClusterSpec) -> str:
    """Name the I/O that bypasses the emulated disk; "" if none does."""
    if not spec.kind.has_own_files:  # only the storage engine bypasses it
        if spec.engine in ("lmdb", "badger") and sys.platform != "linux":
            return f"the engine {spec.engine}, whose writes this system does not count"
        return f"the reads of the engine {spec.engine}" if spec.engine in DISK_ENGINES else ""
    # The files of another program reach the emulated disk only through the tracer, which must start with the program.
    from cluster.external.tracer.support import refusal

    if reason := refusal():
        return f"the program's own files, which cannot be watched: {reason}"
    if not (spec.power_loss or first.hardware.has_disks):
        return "the own files of a program that has started without it; restart the nodes"
    return "the program's reads, its stores into mapped files, or files outside its directory"
