"""Decides the region of each member, also when nodes join and leave. Pure.

A text such as "us:2,eu:1" has *seats*: us, us, eu, which repeat for further nodes. A *pin* such as "n4=eu" overrides a seat.

A node takes a seat by its number (`Hardware.region`): n3 takes the third. But a user who writes "us:2,eu:1" means the
present members in their order, and after nodes have left, the third member may be n5. So the stored text pins every node
that either rule would put in the wrong region. Giving that text again then moves nobody. Permanent learners have no
seat, so they are always pinned. A region's *share* is its number of seats.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from itertools import cycle

from cluster.common.exits import UsageError
from cluster.common.names import NUMBERED
from node.hardware.machines import ALL, Hardware
from node.hardware.notation import join_clauses, read_regions, seats_of, split_clauses


def size_of(regions: str) -> int:
    """Return the number of nodes that a text such as "us:2,eu:1" counts; 0 if it has no counts."""
    counts, _ = read_regions(regions)
    return sum(count or 0 for count in counts.values())


def seated(regions: str, members: Sequence[int], learners: Mapping[int, str] | None = None) -> str:
    """Return the text to store for the `regions` that a user has given, with the pins that it needs.

    The members take the seats in the order of their numbers, unless the user has pinned them. `learners` maps the
    permanent learners to their regions. A learner whose region is gone moves to the first one.
    """
    counts, user_pins = read_regions(regions)
    in_order = zip(sorted(members), cycle(seats_of(counts)))
    places = {node: user_pins.get(node, seat) for node, seat in in_order}
    for node, region in (learners or {}).items():
        places[node] = user_pins.get(node, region if region in counts else next(iter(counts), ""))
    return pinned(regions, places, learners or ())


def pinned(regions: str, places: Mapping[int, str], learners: Collection[int] = ()) -> str:
    """Return `regions` with new pins, so that the text puts each node in the region that `places` gives for it."""
    counts, _ = read_regions(regions)
    seats = seats_of(counts)
    if not seats:
        return ""
    pins = {}
    voters = sorted(node for node in places if node not in learners)
    for position, node in enumerate(voters):
        by_position = seats[position % len(seats)]
        by_number = seats[(node - 1) % len(seats)]
        if places[node] != by_position or places[node] != by_number:
            pins[NUMBERED(node)] = places[node]
    pins |= {NUMBERED(node): places[node] for node in learners}
    if not pins and size_of(regions) not in (0, len(places)):
        # Without any pin, the counts must add up to the number of nodes. They do not, so add a redundant pin.
        newest = max(places)
        pins = {NUMBERED(newest): places[newest]}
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
    """Choose the region of each new node.

    New nodes first take over the regions of the `leaving` ones. Each further node goes to the region that has the
    fewest nodes for its share.
    """
    places = dict(zip(new, map(hardware.region, leaving), strict=False))
    shares = Counter(hardware.seats)
    for node in new[len(places) :]:
        sizes = Counter([*map(hardware.region, staying), *places.values()])
        fullness = {name: sizes[name] / share for name, share in shares.items()}
        places[node] = min(fullness, key=fullness.__getitem__, default="")
    return places


def crowding(hardware: Hardware, nodes: Sequence[int]) -> dict[int, float]:
    """Rate how crowded each node's region is, to choose who leaves: the node with the highest number goes first.

    The number is the count of earlier `nodes` in the same region, divided by that region's share.
    """
    shares = Counter(hardware.seats)
    sizes = Counter[str]()
    fullness = {}
    for node in nodes:
        region = hardware.region(node)
        fullness[node] = sizes[region] / max(1, shares[region])
        sizes[region] += 1
    return fullness
