"""What a host adds to a node's status while it watches the files of a real server or of a user's program."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSnapshot:
    """All files of a watched node: totals since its start, and the latencies of the last two seconds in ns."""

    fsyncs: int = 0
    """Syncs of files and of directories."""
    bytes_written: int = 0
    fsync_p50_ns: int = 0
    fsync_p99_ns: int = 0
    sync_latency_us: tuple[int, ...] = ()
    """The histogram of all syncs, as in `WalSnapshot`."""
    unsynced_bytes: int = 0
    """What a power cut would lose now."""
    unsynced_names: int = 0
    """Creations, renames and removals that it would undo."""
    doubt: str = ""
    """Why a power cut could not be trusted; empty if it can."""
    outside: str = ""
    """A file with data outside the node's directory, which no power cut reaches; empty if none is known."""
