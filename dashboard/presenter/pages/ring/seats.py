"""Where the ring has its nodes, its client and its links. That depends only on their number and the size.

A card is the box that is drawn for a node, and a seat is its place on the ring. Links are drawn with
Braille dots (`sketch`).
"""

import math
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import combinations
from typing import Final, NamedTuple

from dashboard.presenter.pages.ring.sketch import Area, Dot, cell_of, line
from dashboard.presenter.view import Size

CLIENT: Final = 0
"""Stands for all clients among the numbers of the nodes."""
CARDS: Final = (Size(17, 4), Size(15, 3), Size(11, 2), Size(9, 1), Size(5, 1))
"""The sizes of a node. The ring takes the first that leaves room for the links."""
TALL_FROM: Final = 24
ASPECT: Final = 3
"""Columns per row. A low ring is flatter: it takes `SEAT_COLUMNS` for each seat."""
SEAT_COLUMNS: Final = 11


class Seats(NamedTuple):
    """The area of each node and of the client, and for each pair (from, to) the visible dots of their link."""

    areas: Mapping[int, Area]
    paths: Mapping[tuple[int, int], Sequence[Dot]]


@lru_cache(maxsize=8)
def seats_for(nodes: tuple[int, ...], size: Size) -> Seats | None:
    """Place the nodes clockwise from the top, with the largest cards that stay apart; None if no card fits."""
    for card in CARDS if size.height >= TALL_FROM else CARDS[1:]:
        # A ring needs room for at least two cards across and three down.
        if size.width < 2 * card.width + 4 or size.height < 3 * card.height:
            continue
        areas = _areas(nodes, size, card)
        gap = Size(3, 1) if card.height > 1 else Size(1, 0)
        if all(_are_apart(area, other, gap) for area, other in combinations(areas.values(), 2)):
            return Seats(areas, _paths(areas))
    return None


def _areas(nodes: tuple[int, ...], size: Size, card: Size) -> dict[int, Area]:
    """Place boxes of the size `card` on an ellipse, and return each node's area and the client's.

    The client is in the middle. With an even number of nodes, links cross there, so it takes the
    top seat.
    """
    seated = nodes if len(nodes) % 2 and len(nodes) > 1 else (CLIENT, *nodes)
    angles = [math.tau * seat / len(seated) for seat in range(len(seated))]
    # How far the seats reach to the right and down on the unit circle. Dividing by these makes the seats fill the
    # ellipse. The minimum avoids a division by about 0 with two seats.
    widest = max(0.5, *map(math.sin, angles))
    lowest = max(0.5, *(-math.cos(angle) for angle in angles))
    width = min(size.width - 2 - card.width, max(ASPECT * size.height, SEAT_COLUMNS * len(seated)))
    height = min(size.height - card.height, width // 2)
    top = (size.height - card.height - height) // 2

    def area(right: float, down: float) -> Area:
        """Return the area of a card at a point of the unit circle, scaled to the ellipse."""
        x = (size.width - card.width) // 2 + round(right / widest * width / 2)
        return Area(x, top + round((down + 1) / (lowest + 1) * height), *card)

    areas = {
        node: area(math.sin(angle), -math.cos(angle))
        for node, angle in zip(seated, angles, strict=True)
    }
    # The client needs no card, only one row for the 9 characters of " clients ".
    x, y = cell_of(areas.get(CLIENT, area(0, 0)).centre)
    return areas | {CLIENT: Area(x - 4, y, 9, 1)}


def _are_apart(first: Area, second: Area, gap: Size) -> bool:
    """Tell whether two areas have at least `gap` between them, across or down."""
    columns = max(first.x - second.x - second.width, second.x - first.x - first.width)
    rows = max(first.y - second.y - second.height, second.y - first.y - first.height)
    return columns >= gap.width or rows >= gap.height


def _paths(areas: Mapping[int, Area]) -> dict[tuple[int, int], Sequence[Dot]]:
    """Return the dots of the line between each two areas, in both directions.

    Dots inside the two areas are left out, unless no dot would remain.
    """
    paths: dict[tuple[int, int], Sequence[Dot]] = {}
    for (node, area), (peer, peer_area) in combinations(areas.items(), 2):
        whole = line(area.centre, peer_area.centre)
        dots = [
            dot for dot in whole if not (area.has(*cell_of(dot)) or peer_area.has(*cell_of(dot)))
        ] or whole
        paths[node, peer] = dots
        paths[peer, node] = dots[::-1]
    return paths
