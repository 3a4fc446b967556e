"""How a story writes times, counts and names."""

from collections.abc import Iterable

from wal.common.quantities import MS


def clock(at_ns: int) -> str:
    """Return seconds, rounded down as in the program's `now` and on the dashboard."""
    return f"{at_ns // MS / 1000:.3f}"


def times(count: int) -> str:
    """Return "once", or "1,200 times"."""
    return "once" if count == 1 else f"{count:,} times"


def listed(names: Iterable[str]) -> str:
    """Return "n1, n2 and n10"."""
    *first, last = sorted(names, key=lambda name: (len(name), name)) or [""]
    return f"{', '.join(first)} and {last}" if first else last
