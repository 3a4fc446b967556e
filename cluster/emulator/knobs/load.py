"""The knob `load_regions`: the regions from which the cluster's own load sends its requests."""

from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.knobs.hardware import hardware_of
from cluster.emulator.status.knobs import Knobs
from node.hardware.notation import NONE, read_name

_ALL = "all"


def read_load_regions(given: object) -> str:
    """Validate a list such as "us,eu", as far as that needs no cluster, and return it normalised.

    The result is "" for "none". Raises `UsageError`.
    """
    if not isinstance(given, str):
        raise UsageError(f"load regions: expected a str such as 'us,eu', got {given!r:.40}")
    if given.strip().lower() in ("", NONE):
        return ""
    try:
        names = [*map(read_name, given.split(","))]
    except ValueError as error:
        raise UsageError(f"load regions: {error}") from None
    if len(set(names)) < len(names) or (_ALL in names and len(names) > 1):
        raise UsageError("load regions: name each region once, as in us,eu, or write all")
    return ",".join(names)


def load_regions(knobs: Knobs) -> tuple[str, ...]:
    """Return the regions that the knob names and the cluster still has.

    Empty means that the load runs in the client region. A load of records, as opposed to keys, always does.
    """
    if not knobs.load_regions or knobs.writes_records:
        return ()
    named = knobs.load_regions.split(",")
    return tuple(
        region for region in hardware_of(knobs).regions if region in named or _ALL in named
    )


def check_load_regions(knobs: Knobs) -> None:
    """Raise `UsageError` if the knob names a region that the cluster does not have."""
    known = [*hardware_of(knobs).regions, _ALL]
    for name in filter(None, knobs.load_regions.split(",")):
        if name not in known:
            advice = choices(name, [*known, NONE]) if knobs.regions else "; add --regions"
            raise UsageError(f"load regions: the cluster has no region {name!r}{advice}")
