"""A node's catch-up with the cluster, and the words for it in events, `status`, reports and on the screen."""

from dataclasses import asdict, dataclass
from typing import Any, Final

from cluster.common.text.plurals import counted
from node.status.catch_up import FETCHING_ENTRIES, FETCHING_SNAPSHOT, PHASES, ReturnPhase

CAUGHT_UP: Final = "caught up"
"""The kind of the event that ends a catch-up."""


@dataclass(frozen=True, slots=True)
class CatchUp:
    """A node's catch-up after a start, a freeze or a cut link, until it has applied what its leaders have committed."""

    node: int
    began_unix_ms: int
    phases: tuple[ReturnPhase, ...]
    phase: str = ""
    """The name of the present phase; empty once the node has caught up."""
    share: float | None = None
    """How much of that phase is done, from 0 to 1; None if unknown."""
    snapshots: int = 0
    """How many it has fetched: at most one for each group, unless the leader's log has moved on meanwhile."""

    @property
    def is_over(self) -> bool:
        """Whether the node has caught up."""
        return not self.phase

    @property
    def seconds(self) -> float:
        """The duration of the catch-up so far: the sum of its phases."""
        return sum(phase.ns for phase in self.phases) / 1e9

    @property
    def snapshot_bytes(self) -> int:
        """The size of the snapshots that it has fetched."""
        return self.spent(FETCHING_SNAPSHOT).bytes

    @property
    def entries(self) -> int:
        """The entries that it has fetched and applied."""
        return self.spent(FETCHING_ENTRIES).entries

    def document(self) -> dict[str, Any]:
        """Return its fields and its totals, for JSON."""
        totals = {"snapshot_bytes": self.snapshot_bytes, "entries": self.entries}
        return asdict(self) | totals | {"seconds": round(self.seconds, 3)}

    def spent(self, name: str) -> ReturnPhase:
        """Return a phase by its name; an empty one if the node has not been in it."""
        return next((phase for phase in self.phases if phase.name == name), ReturnPhase(name))


def progress_text(catch_up: CatchUp, room: int = 80) -> str:
    """Describe the present phase, as in "fetching snapshot 45% 12 MB/s".

    If that exceeds `room` characters, drop the rate, and then shorten the phase to one word.
    """
    percent = "" if catch_up.share is None else f" {int(catch_up.share * 100)}%"
    rate = _rate(catch_up.spent(catch_up.phase))
    for text in (
        f"{catch_up.phase}{percent} {rate}".rstrip(),
        f"{catch_up.phase}{percent}".rstrip(),
    ):
        if len(text) <= room:
            return text
    verb, _, noun = catch_up.phase.partition(" ")
    if catch_up.phase not in PHASES:
        # A text from `figures.with_awaited`, which one word cannot replace.
        short_name = catch_up.phase
    elif percent and catch_up.phase in (FETCHING_SNAPSHOT, FETCHING_ENTRIES):
        short_name = noun  # "snapshot 45%" says more than "fetching 45%"
    else:
        short_name = verb
    return f"{short_name}{percent}"


def time_text(catch_up: CatchUp) -> str:
    """Say "caught up in 1.4 s"."""
    return f"{CAUGHT_UP} in {_time(catch_up.seconds)}"


def fetched_text(catch_up: CatchUp) -> str:
    """Say what the node has fetched to catch up, as in "a snapshot of 12 MB and 3,100 entries"."""
    parts = []
    if catch_up.snapshots:
        which = "a snapshot" if catch_up.snapshots == 1 else f"{catch_up.snapshots:,} snapshots"
        parts.append(f"{which} of {size_text(catch_up.snapshot_bytes)}")
    if catch_up.entries:
        parts.append(counted(catch_up.entries, "entry", "entries"))
    return " and ".join(parts) or "it had missed nothing"


def outcome_text(catch_up: CatchUp) -> str:
    """Say how a catch-up has ended, as its event does, or how far it has come."""
    if catch_up.is_over:
        return f"{time_text(catch_up)}: {fetched_text(catch_up)}"
    return f"has been catching up for {_time(catch_up.seconds)}: {progress_text(catch_up)}"


def phase_text(phase: ReturnPhase) -> str:
    """Say "250 ms at 48 MB/s"."""
    return " at ".join(filter(None, (_time(phase.ns / 1e9), _rate(phase))))


def phases_text(catch_up: CatchUp) -> str:
    """List the time and rate of each phase, as in "it spent 250 ms fetching entries at 48 MB/s, …"."""
    texts = []
    for phase in catch_up.phases:
        text = f"{_time(phase.ns / 1e9)} {phase.name}"
        if rate := _rate(phase):
            text += f" at {rate}"
        texts.append(text)
    return "it spent " + ", ".join(texts)


def _time(seconds: float) -> str:
    """Format a duration: "<1 ms", "250 ms" or "1.4 s"."""
    if seconds < 0.001:
        return "<1 ms"
    # From 0.9995 s on, rounding would give "1000 ms".
    return f"{seconds * 1000:.0f} ms" if seconds < 0.9995 else f"{seconds:.1f} s"


def size_text(size: float) -> str:
    """Format a number of bytes: "812 bytes" below 0.1 MB, "1.2 MB" below 10 MB, and then "12 MB"."""
    if size < 100_000:
        return counted(round(size), "byte")
    return f"{size / 1e6:.1f} MB" if size < 9.95e6 else f"{size / 1e6:,.0f} MB"


def _rate(phase: ReturnPhase) -> str:
    """Format the bytes per second of a phase; empty if it has no rate."""
    if (rate := phase.bytes_per_s) is None:
        return ""
    if rate < 100_000:
        return "<1 kB/s" if rate < 1000 else f"{rate / 1000:.0f} kB/s"
    return f"{size_text(rate)}/s"
