"""Decides the region of each member, also when nodes join and leave. Pure.

A node finds its region by its number (`Hardware.region`). But a user who writes "us:2,eu:1" means the present
members in their order, and numbers are never used again. So the stored text names every node for which either rule
would be wrong. Giving that text again then moves nobody. The counts leave permanent learners out, so these are always named.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import cycle

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED
from node.hardware.machines import ALL, Hardware
from node.hardware.notation import join_clauses, read_regions, seats_of, split_clauses


def size_of(regions: str) -> int:
    """Return the number of nodes that a text counts; 0 if its regions take turns."""
    return sum(count or 0 for count in read_regions(regions)[0].values())


def seated(regions: str, members: Sequence[int], learners: Mapping[int, str] | None = None) -> str:
    """Return the text to store for one that a user has given. `learners` keep their regions, if these remain."""
    counts, placed = read_regions(regions)
    in_order = zip(sorted(members), cycle(seats_of(counts)))
    places = {node: placed.get(node, seat) for node, seat in in_order}
    for node, region in (learners or {}).items():
        places[node] = placed.get(node, region if region in counts else next(iter(counts), ""))
    return pinned(regions, places, learners or ())


def pinned(regions: str, places: Mapping[int, str], learners: Collection[int] = ()) -> str:
    """Return the text to store for members that are in these regions."""
    if not (seats := seats_of(read_regions(regions)[0])):
        return ""
    voters = sorted(x for x in places.items() if x[0] not in learners)
    pins = {
        NUMBERED(node): region
        for position, (node, region) in enumerate(voters)
        if {seats[position % len(seats)], seats[(node - 1) % len(seats)]} != {region}
    }
    pins |= {NUMBERED(node): places[node] for node in learners}
    if not pins and size_of(regions) not in (0, len(places)):
        pins = {
            NUMBERED(max(places)): places[max(places)]
        }  # without a name, the counts must be exact
    return join_clauses({ALL: split_clauses(regions)[ALL], **pins})


def check_region(hardware: Hardware, region: str) -> None:
    """Raise `UsageError` unless a new node can be put in this region. An empty name leaves the choice open."""
    if region and region not in hardware.regions:
        known = f"choose from: {', '.join(hardware.regions)}; or " if hardware.regions else ""
        raise UsageError(
            f"the cluster has no region {region!r:.40}; {known}first add it without nodes to your regions, as with asia in:"
            " raftdeck tune --regions us:3,asia:0"
        )


def places_of_new(
    hardware: Hardware, new: Sequence[int], staying: Sequence[int], leaving: Sequence[int]
) -> dict[int, str]:
    """A new node takes the region of the one that it replaces, or else the one that is furthest below its share."""
    places = dict(zip(new, map(hardware.region, leaving), strict=False))
    shares = Counter(hardware.seats)
    for node in new[len(places) :]:
        sizes = Counter([*map(hardware.region, staying), *places.values()])
        fullness = {name: sizes[name] / share for name, share in shares.items()}
        places[node] = min(fullness, key=fullness.__getitem__, default="")
    return places


def crowding(hardware: Hardware, nodes: Sequence[int]) -> dict[int, float]:
    """Return for each node how full its region is with the nodes before it. The highest should leave first."""
    shares = Counter(hardware.seats)
    sizes = Counter[str]()
    found = {}
    for node in nodes:
        region = hardware.region(node)
        found[node] = sizes[region] / max(1, shares[region])
        sizes[region] += 1
    return found
