"""Reads the five texts that describe hardware. Options, knobs, `CLUSTER.json` and frames all carry these texts.

    disk           10MB/s,500iops,2ms;n3=1MB/s;region:eu=none
    nic            2MB/s    100Mbit/s    out:1MB/s,in:10MB/s;n3=none
    regions        us:2,eu:2,asia:1;n6=eu    us,eu,asia
    round_trips    100ms,us:eu=80ms,us:us=1ms
    client_region  eu

Every number needs its unit. Every mistake is a ValueError that begins with the name of the setting.

Semicolons separate *clauses*. The *selector* before a clause's "=" names the node or the region to which it
applies; a clause without one applies to all nodes.
"""

import re
import reprlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from fractions import Fraction
from functools import lru_cache
from itertools import product
from typing import Any, Final

from node.hardware.machines import ALL, REGION, Hardware
from wal.common.devices import Card, Disk
from wal.common.quantities import MS, SECOND, read_quantity, read_whole, refuse_thousands

SETTINGS: Final = ("disk", "nic", "regions", "round_trips", "client_region")
NONE: Final = "none"
"""Not emulated. An empty text means the same."""
KNOWN_ROUND_TRIPS_MS: Final[Mapping[tuple[str, str], int]] = {
    ("us", "eu"): 86, ("us", "asia"): 162, ("eu", "asia"): 223,
    ("us-west", "us"): 67, ("us-west", "eu"): 126, ("us-west", "asia"): 98,
}  # fmt: skip
"""Pings between Google Cloud's us-east1, europe-west2, asia-northeast2 and us-west1, as the fantoch project published them."""
KNOWN_REGIONS: Final = frozenset(name for ends in KNOWN_ROUND_TRIPS_MS for name in ends)
RATE_MIN: Final = 10_000
"""Bytes per second. Below this, the heartbeats of a small cluster fill a NIC."""
RATE_MAX: Final = 10**12
IOPS_MAX: Final = 10**8
SYNC_NS_MAX: Final = SECOND
ROUND_TRIP_NS_MAX: Final = 2 * SECOND
REGIONS_MAX: Final = 25
TEXT_LENGTH_MAX: Final = 4096
NAME_LENGTH_MAX: Final = 32
"""Clouds have names such as northamerica-northeast1-a. A client's routing id, of at most 255 bytes, contains one."""

_NAME: Final = re.compile(rf"[a-z][a-z0-9_-]{{0,{NAME_LENGTH_MAX - 1}}}")
_NODE: Final = re.compile(r"n[1-9][0-9]{0,8}")
_RATE: Final = re.compile(
    r"([0-9][0-9_]*(?:\.[0-9]+)?)\s*([kKMGT]i?|[mgt](?=[bB]it)|)(B/s|B|[bB]its?/s|[bB]it|bps)"
)
_TIME: Final = re.compile(r"[0-9.]+\s*(?:[muµμ]?s)")


def texts_of(settings: object) -> dict[str, Any]:
    """Return the five texts of a spec, a node's configuration, or knobs."""
    return {name: getattr(settings, name) for name in SETTINGS}


@lru_cache(maxsize=64)
def read_hardware(
    disk: str = "", nic: str = "", regions: str = "", round_trips: str = "", client_region: str = ""
) -> Hardware:
    """Parse the five settings into `Hardware`. Raises a ValueError that names the wrong setting."""
    with _about("regions"):
        counts, placed = read_regions(regions)
    with _about("client_region"):
        first_region = next(iter(counts), "")
        client = read_name(client_region) if _is_given(client_region) else first_region
        if client and not counts:
            raise ValueError("it needs regions, as in --regions us,eu")
    client_only = "" if client in counts else client  # a region without nodes
    names = (*counts, client_only) if client_only else tuple(counts)
    with _about("round_trips"):
        trips = _all_round_trips(read_round_trips(round_trips), names, client_only)
    with _about("disk"):
        disks = _devices(disk, read_disk, names)
    with _about("nic"):
        nics = _devices(nic, read_nic, names)
    return Hardware(
        disks=disks,
        cards=nics,
        seats=seats_of(counts),
        placed=placed,
        regions=names,
        round_trips=trips,
        client_region=client,
    )


def seats_of(counts: Mapping[str, int | None]) -> tuple[str, ...]:
    """Expand the node count of each region into the regions of n1, n2 and so on (`Hardware.seats`).

    For example, {"us": 2, "eu": 1} gives ("us", "us", "eu"). A region whose count is None appears once.
    """
    seats: list[str] = []
    for region, count in counts.items():
        seats += [region] * (1 if count is None else count)
    return tuple(seats)


def split_clauses(text: str) -> dict[str, str]:
    """Split a setting into its values by selector: "A;n3=B" gives {"all": "A", "n3": "B"}.

    Raises ValueError if a clause is incomplete or a selector appears twice.
    """
    clauses: dict[str, str] = {}
    for clause in filter(str.strip, _bounded(text).split(";")):
        selector, sign, value = (part.strip() for part in clause.rpartition("="))
        if sign and not (selector and value):
            raise ValueError(f"{reprlib.repr(clause)} is incomplete; write NODE=VALUE")
        selector = selector.lower() or ALL
        if selector in clauses:
            raise ValueError(f"there are two values for {selector}")
        clauses[selector] = value
    return clauses


def join_clauses(clauses: Mapping[str, str]) -> str:
    """Join values by selector into a setting: {"all": "A", "n3": "B"} gives "A;n3=B".

    The value for all nodes comes first, and defaults to "none": {"n3": "B"} gives "none;n3=B". A lone "none" gives "".
    """
    general = clauses[ALL] if _is_given(clauses.get(ALL, "")) else ""
    others = [f"{selector}={value}" for selector, value in clauses.items() if selector != ALL]
    return ";".join([general or NONE, *others]) if others else general


def with_rate_units(text: str) -> str:
    """Add "/s" to each rate in a valid disk or NIC setting that looks like a size: "20GB" becomes "20GB/s"."""
    return re.sub(r"B(?=\s*(?:[,;]|$))", "B/s", text)


def region_hint(name: str, regions: Iterable[str]) -> str:
    """Return a hint such as " (did you mean 'asia'?)" if `name` looks like a misspelt region; otherwise "".

    The name is compared with `regions` and the built-in regions. A built-in name is never taken for a typo.
    """
    import difflib

    near = difflib.get_close_matches(name, sorted({*regions, *KNOWN_REGIONS} - {name}), 1)
    return f" (did you mean {near[0]!r}?)" if near and name not in KNOWN_REGIONS else ""


def read_disk(text: str) -> Disk:
    """Parse a disk such as "10MB/s,500iops,2ms": its throughput, operations per second and sync time.

    Each part is optional, and its unit tells which one it is. Raises ValueError.
    """
    found: dict[str, int] = {}
    for word in _words(text):
        if word.lower().endswith("iops"):
            refuse_thousands(word)
            name = "iops"
            value = read_whole(word[: -len("iops")], "count")
            if not 1 <= value <= IOPS_MAX:
                raise ValueError(f"{word!r} is not from 1iops to {IOPS_MAX // 10**6}Miops")
        elif _TIME.fullmatch(word):
            name = "sync_ns"
            value = _read_time(word, SYNC_NS_MAX)
        else:
            name = "bytes_per_s"
            value = _read_rate(word, "10MB/s,500iops,2ms")
        if name in found:
            raise ValueError(f"{reprlib.repr(text)} has two values of the same kind")
        found[name] = value
    return Disk(**found)


def read_nic(text: str) -> Card:
    """Read one rate for both directions, or "out:RATE,in:RATE"."""
    found: dict[str, int] = {}
    for word in _words(text):
        prefix, _, given = word.rpartition(":")
        rate = _read_rate(given.strip(), "2MB/s or 100Mbit/s")
        directions = [prefix.strip()] if prefix else ["out", "in"]
        for direction in directions:
            if direction in found or direction not in ("out", "in"):
                raise ValueError(f"{reprlib.repr(text)} is not RATE or out:RATE,in:RATE")
            found[direction] = rate
    return Card(found.get("out", 0), found.get("in", 0))


def read_regions(text: str) -> tuple[dict[str, int | None], dict[int, str]]:
    """Parse a setting such as "us:2,eu:1;n6=eu".

    Return the number of nodes in each region, and the region of each node that is placed by name.
    Without numbers, each count is None, and the nodes are dealt to the regions in turn.
    """
    clauses = split_clauses(text)
    counts: dict[str, int | None] = {}
    for word in _words(clauses.pop(ALL, "")):
        given, colon, count = word.partition(":")
        name = read_name(given)
        if name in counts:
            raise ValueError(f"{name} is named twice")
        if colon and not re.fullmatch("[0-9]{1,2}", count.strip()):
            raise ValueError(f"{reprlib.repr(word)} has no valid number of nodes; write {name}:2")
        counts[name] = int(count) if colon else None
    numbered = sum(count is not None for count in counts.values())
    if 0 < numbered < len(counts):
        raise ValueError("give the number of nodes for every region, or for none")
    if len(counts) > REGIONS_MAX:
        raise ValueError(f"there can be at most {REGIONS_MAX}")
    # Refuse a setting whose counts are all 0, or that places single nodes without listing any region.
    if (counts or clauses) and all(count == 0 for count in counts.values()):
        raise ValueError("name the regions of all nodes first, as in us:2,eu:1")
    for selector in clauses:
        if not _NODE.fullmatch(selector):
            raise ValueError(f"{reprlib.repr(selector)} is not a node; write us:2,eu:1 or n3=eu")
    placed = {int(selector[1:]): read_name(name) for selector, name in clauses.items()}
    for name in placed.values():
        _check_region(name, tuple(counts))
    return counts, placed


def read_round_trips(text: str) -> dict[frozenset[str], int]:
    """Parse a setting such as "100ms,us:eu=80ms" into ns by pair of regions. The empty set stands for all other pairs."""
    found: dict[frozenset[str], int] = {}
    for word in _words(text.replace(";", ",")):
        pair, sign, time = word.rpartition("=")
        if sign and pair.count(":") != 1:
            raise ValueError(f"{reprlib.repr(word)} is not valid; write it as us:eu=80ms")
        ends = frozenset(map(read_name, pair.split(":")) if sign else ())
        if ends in found:
            raise ValueError(f"there are two times for {pair or 'all pairs'}")
        found[ends] = _read_time(time.strip(), ROUND_TRIP_NS_MAX)
    return found


def read_name(text: str) -> str:
    """Read the name of a region."""
    name = text.strip().lower()
    if not _NAME.fullmatch(name) or name == NONE:
        raise ValueError(
            f"{reprlib.repr(text)} is not the name of a region; begin with a letter, and use at most {NAME_LENGTH_MAX} of a-z, 0-9, '-' and '_'"
        )
    return name


def _all_round_trips(
    given: Mapping[frozenset[str], int], names: tuple[str, ...], client_only: str
) -> dict[tuple[str, str], int]:
    """Return the round trip of every ordered pair of regions. Raises ValueError if one is unknown.

    A time for the pair itself comes first, then the time for all pairs, then KNOWN_ROUND_TRIPS_MS.
    Within a region, the default is 0. `client_only` is the region without nodes, whose name may be a typo.
    """
    if given and not names:
        raise ValueError("they need regions, as in --regions us,eu")
    for name in sorted({name for ends in given for name in ends}):
        _check_region(name, names)
    known = {frozenset(ends): ms * MS for ends, ms in KNOWN_ROUND_TRIPS_MS.items()}
    trips = {}
    for one, other in product(names, repeat=2):
        ends = frozenset((one, other))
        # In `given`, the empty set is the key of the time for all pairs.
        usual = 0 if one == other else given.get(frozenset(), known.get(ends))
        trip = given.get(ends, usual)
        if trip is None:
            hint = region_hint(other, names) if other == client_only else ""
            raise ValueError(
                f"the distance between {one} and {other} is not known{hint}; add --round-trips {one}:{other}=80ms,"
                " or one time for all pairs, or use the regions us, us-west, eu and asia"
            )
        trips[one, other] = trip
    return trips


def _devices[Device: (Disk, Card)](
    text: str, read: Callable[[str], Device], regions: tuple[str, ...]
) -> dict[str, Device]:
    """Parse a disk or NIC setting into a device for each selector. `read` parses one device."""
    clauses = split_clauses(text)
    for selector in clauses:
        if selector.startswith(REGION):
            _check_region(selector.removeprefix(REGION), regions)
        elif selector != ALL and not _NODE.fullmatch(selector):
            raise ValueError(
                f"{reprlib.repr(selector)} is not a node or a region; write '2MB/s;n3=1MB/s;region:eu=none'"
            )
    return {selector: read(value) for selector, value in clauses.items()}


def _check_region(name: str, regions: tuple[str, ...]) -> None:
    """Raise ValueError unless `name` is one of `regions`."""
    if name not in regions:
        advice = f"choose from: {', '.join(regions)}" if regions else "add --regions"
        raise ValueError(f"there is no region {reprlib.repr(name)}; {advice}")


def _read_rate(word: str, example: str) -> int:
    """Parse a rate such as "2MB/s" or "100Mbit/s" into bytes per second.

    Raises ValueError if the rate is out of range or its unit is unclear; that message shows `example`. "Mb" and
    "mb" are unclear, because they mean bits to some people and bytes to others.
    """
    if len(word) > 32 or not (found := _RATE.fullmatch(word)):
        raise ValueError(
            f"{reprlib.repr(word)} has no clear unit; write it as {example}. MB/s counts bytes, and Mbit/s bits"
        )
    refuse_thousands(word)
    number, prefix, unit = found.groups()
    # Read the number as if it counted bytes, and divide by 8 if its unit is bits.
    units_per_byte = 1 if unit in ("B", "B/s") else 8
    rate = read_quantity(f"{number}{prefix}B", "bytes") / Fraction(units_per_byte)
    if not RATE_MIN <= rate <= RATE_MAX:
        raise ValueError(f"{word!r} is not from 10kB/s to 1TB/s; for no limit, write {NONE}")
    return round(rate)


def _read_time(word: str, limit_ns: int) -> int:
    """Parse a time such as "80ms" into ns. Raises ValueError above `limit_ns`."""
    if not _TIME.fullmatch(word):
        raise ValueError(f"{reprlib.repr(word)} is not a time with its unit, such as 80ms")
    refuse_thousands(word)
    ns = round(read_quantity(word, "us") * 1000)
    if ns > limit_ns:
        raise ValueError(f"{word!r} is longer than the limit of {limit_ns // SECOND}s")
    return ns


def _words(text: str) -> list[str]:
    """Split a text at its commas. An empty text or "none" has no words."""
    return [word.strip() for word in _bounded(text).split(",")] if _is_given(text) else []


def _is_given(text: str) -> bool:
    return text.strip().lower() not in ("", NONE)


def _bounded(text: str) -> str:
    """Return the text, or raise ValueError if it is too long to parse."""
    if len(text) > TEXT_LENGTH_MAX:
        raise ValueError(f"the text has more than {TEXT_LENGTH_MAX} characters")
    return text


@contextmanager
def _about(setting: str) -> Iterator[None]:
    """Put the name of a setting before the message of any ValueError in the block."""
    try:
        yield
    except ValueError as error:
        raise ValueError(f"{setting}: {error}") from None
