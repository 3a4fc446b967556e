"""The regions of the ring: a ground for each, and the round trips between them.

A ground is the background colour behind a region's nodes.
"""

from itertools import product
from typing import Final

from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.hardware import distances
from dashboard.presenter.pages.ring.seats import Seats
from dashboard.presenter.pages.ring.sides import Side, backdrop
from dashboard.presenter.pages.ring.sketch import Backdrop, Sketch
from dashboard.presenter.parts.cells import short_region
from dashboard.presenter.text import Span
from dashboard.presenter.view import Size

_GROUNDS: Final = 4
LABELLED_MAX: Final = 4
"""With more regions, only the distances from the leader's are labelled."""


def grounds(frame: ClusterFrame, nodes: tuple[int, ...], size: Size) -> Backdrop | None:
    """Return a backdrop with each region's background colour and name, for `nodes` in their order around the ring.

    Return None if there are fewer than two regions, or if the nodes of a region are not next to each other.
    """
    hardware = frame.hardware
    regions = hardware.by_region(nodes)
    # Count the changes of region around the ring. If each region is in one piece, there is one for each.
    borders = sum(
        hardware.region(node) != hardware.region(nodes[index - 1])
        for index, node in enumerate(nodes)
    )
    if len(regions) < 2 or borders > len(regions):
        return None
    sides = (
        Side(members, f"region{index % _GROUNDS}", (name, short_region(name)))
        for index, (name, members) in enumerate(regions.items())
    )
    return backdrop(nodes, size, tuple(sides), None)  # None: gaps between regions, and no wall


def draw_distances(
    sketch: Sketch, seats: Seats, frame: ClusterFrame, leader: int | None
) -> dict[str, Span]:
    """Write the round-trip time between each two regions on the shortest link between them that has room.

    Return items for the legend: the times that found no room, and the nodes of each region.
    """
    regions = frame.hardware.by_region(node_frame.node for node_frame in frame.nodes)
    legend: dict[str, Span] = {"emulated round trip": ("ms", "mark")} if len(regions) > 1 else {}
    for (region, other_region), round_trip in distances(frame.hardware).items():
        links = list(product(regions.get(region, ()), regions.get(other_region, ())))
        if len(regions) > LABELLED_MAX and not any(leader in link for link in links):
            continue
        paths = sorted((seats.paths[link] for link in links), key=len)
        if not sketch.label((path[len(path) // 2] for path in paths), ((round_trip, "mark"),)):
            legend[f"{short_region(region)}:{short_region(other_region)}"] = round_trip, "mark"
    return legend | {
        frame.names.join(members, " "): (name, "strong") for name, members in regions.items()
    }
