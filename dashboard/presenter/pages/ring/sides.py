"""The sides of a divided cluster: which nodes are on each, and the wall between them.

A side covers its cards and the links between them. Every point of the picture belongs to the nearest side, and
the wall stands where two sides meet. So the nodes keep their seats, and no link within a side crosses the wall.
A point is half a cell, which is about square.

A card is the box that is drawn for a node. A side's ground is its background colour. A link is a pair
(source, target) of nodes, and `cut` has the links that pass no messages.
"""

import math
from collections.abc import Collection, Iterator, Sequence, Set
from functools import lru_cache
from statistics import fmean
from typing import Final, NamedTuple

from dashboard.presenter.pages.ring.seats import seats_for
from dashboard.presenter.pages.ring.sketch import Area, Backdrop, cell_of
from dashboard.presenter.text import Span
from dashboard.presenter.view import Size

WALL: Final[Span] = "█", "wall"
ONE_WAY_WALL: Final[Span] = "░", "wall"
"""Messages pass it in one direction."""
Cell = tuple[int, int]
Point = tuple[float, float]
Link = tuple[int, int]


class Side(NamedTuple):
    """Nodes that reach each other, the style of their ground, and their label, longest form first."""

    nodes: tuple[int, ...]
    ground: str
    labels: tuple[str, ...] = ()


def divided(nodes: Sequence[int], cut: Collection[Link]) -> list[tuple[int, ...]]:
    """Return the sides: groups of nodes that reach each other in both directions, directly or through others."""
    if not cut:
        return [tuple(nodes)]
    sides: list[set[int]] = []
    for member in nodes:
        # Take the member and its direct peers, and merge them with every side that they overlap.
        side = {peer for peer in nodes if (member, peer) not in cut and (peer, member) not in cut}
        side = side.union(*(other for other in sides if other & side))
        sides = [*(other for other in sides if not other & side), side]
    return [tuple(node for node in nodes if node in side) for side in sorted(sides, key=min)]


def seated(nodes: Sequence[int], sides: Sequence[tuple[int, ...]]) -> tuple[int, ...]:
    """Return an order around the ring in which each side sits together. Nodes move only if they must."""
    side_of = {node: side for side in sides for node in side}
    # Count the changes of side around the ring. If each side is in one piece, there is one for each.
    borders = sum(side_of[node] != side_of[nodes[seat - 1]] for seat, node in enumerate(nodes))
    return tuple(nodes if borders <= len(sides) else (node for side in sides for node in side))


@lru_cache(maxsize=8)
def backdrop(
    nodes: tuple[int, ...], size: Size, sides: tuple[Side, ...], one_way: frozenset[Link] | None
) -> Backdrop:
    """Draw the background of the ring: each side's colour and label, and the walls between the sides.

    `one_way` has the links that work in only one direction; a wall that one of them crosses is drawn lighter. If
    `one_way` is None, the sides are regions, and a blank gap replaces the wall.
    """
    seats = seats_for(nodes, size)
    assert seats is not None
    owners = _owners(
        size, [[seats.areas[node] for node in nodes if node in side.nodes] for side in sides]
    )
    side_of = {node: index for index, side in enumerate(sides) for node in side.nodes}
    passable = {frozenset((side_of[source], side_of[target])) for source, target in one_way or ()}
    # `owners` has two rows of points for each row of cells.
    cells = [[(" ", sides[index].ground) for index in row] for row in owners[::2]]
    wall = _wall(owners, sides, passable)
    for (x, y), span in wall.items():
        cells[y][x] = (" ", "text") if one_way is None else span
    wall_cells = frozenset(() if one_way is None else wall)
    taken = set(wall_cells)
    card_cells = {cell for area in seats.areas.values() for cell in _around(area)}
    for index, side in enumerate(sides):
        links = (path for link, path in seats.paths.items() if {*link} <= {*side.nodes})
        own_cells = {
            (x, y)
            for y, row in enumerate(owners[::2])
            for x, owner in enumerate(row)
            if owner == index
        }
        lines = {*wall, *(cell_of(dot) for path in links for dot in path)}
        side_cards = [seats.areas[node] for node in side.nodes]
        for (x, y), letter in _label(
            side.labels, own_cells - lines - card_cells, lines, side_cards
        ).items():
            cells[y][x] = letter, f"{side.ground} strong"
            taken.add((x, y))
    return Backdrop(cells, frozenset(taken), wall_cells)


def _owners(size: Size, sides: Sequence[Sequence[Area]]) -> list[list[int]]:
    """Return the number of the nearest side for each point, by row and column."""
    # A side's outline is the closed chain of lines through the centres of its cards.
    outlines = []
    for cards in sides:
        centres = [_centre(card) for card in cards]
        outlines.append(list(zip(centres, [*centres[1:], centres[0]], strict=True)))

    def distance(point: Point, side: int) -> float:
        """Return the distance from a point to the nearest box or link of a side."""
        to_cards = (_to_card(point, card) for card in sides[side])
        return min(*to_cards, *(_to_line(point, *ends) for ends in outlines[side]))

    owners: list[list[int]] = []
    for y in range(2 * size.height):
        row: list[int] = []
        while len(row) < size.width:
            point = len(row) + 0.5, y + 0.5
            (nearest, side), (second_nearest, _), *_ = sorted(
                (distance(point, index), index) for index in range(len(sides))
            )
            # Skip ahead: one step to the right changes each distance by at most 1, so the nearest side stays the
            # nearest for half the difference.
            row += [side] * (1 + int((second_nearest - nearest) / 2))
        owners.append(row[: size.width])
    return owners


def _centre(area: Area) -> Point:
    """Return the middle of an area as a point. A row of cells is two points high."""
    return area.x + area.width / 2, 2 * area.y + area.height


def _to_card(point: Point, card: Area) -> float:
    """Return the distance from a point to a node's box; 0 inside it."""
    x, y = point
    across = max(card.x - x, 0, x - card.x - card.width)
    down = max(2 * card.y - y, 0, y - 2 * (card.y + card.height))
    return math.hypot(across, down)


def _to_line(point: Point, start: Point, end: Point) -> float:
    """Return the distance from a point to the line segment from `start` to `end`."""
    x = point[0] - start[0]
    y = point[1] - start[1]
    dx = end[0] - start[0]
    dy = end[1] - start[1]
    # Project the point onto the segment: 0 is `start` and 1 is `end`. "or 1" covers a segment of length 0.
    share = max(0, min(1, (x * dx + y * dy) / (dx * dx + dy * dy or 1)))
    return math.hypot(x - share * dx, y - share * dy)


def _wall(
    owners: Sequence[Sequence[int]], sides: Sequence[Side], passable: Collection[frozenset[int]]
) -> dict[Cell, Span]:
    """Return the character and style of each cell of the wall, which covers the points that border another side.

    `owners` has the side of each point, and `passable` the pairs of sides that a one-way link connects.
    """
    # For each point of the wall, the two sides that meet there.
    points: dict[tuple[int, int], frozenset[int]] = {}
    for y, (row, below) in enumerate(zip(owners, [*owners[1:], owners[-1]], strict=True)):
        for x, (owner, right, lower) in enumerate(
            zip(row, [*row[1:], row[-1]], below, strict=True)
        ):
            if owner != right:
                points[x, y] = points[x + 1, y] = frozenset((owner, right))
            if owner != lower:
                points[x, y] = points[x, y + 1] = frozenset((owner, lower))
    cells: dict[Cell, Span] = {}
    for (x, y), between in points.items():
        other_half_y = y ^ 1  # the other point of the same cell
        if between in passable:
            sign = ONE_WAY_WALL[0]
        elif (x, other_half_y) in points:
            sign = WALL[0]
        else:
            sign = "▄" if y % 2 else "▀"
        # If the wall fills only half of the cell, the other half shows its side's colour.
        cells[x, y // 2] = sign, f"{sides[owners[other_half_y][x]].ground} {WALL[1]}"
    return cells


def _around(area: Area) -> Iterator[Cell]:
    """Yield the cells of a card, and those to its left and right."""
    rows = range(area.y, area.y + area.height)
    return ((x, y) for y in rows for x in range(area.x - 1, area.x + area.width + 1))


def _label(
    forms: Sequence[str], free: Set[Cell], lines: Set[Cell], cards: Sequence[Area]
) -> dict[Cell, str]:
    """Place a side's label, and return its letters by cell; empty if no form fits.

    The first form that fits into the `free` cells is used. It keeps away from `lines`, and
    otherwise stays near the side's nodes.
    """
    middle = [fmean(along) for along in zip(*map(_centre, cards), strict=True)]
    near = {(x + dx, y + dy) for x, y in lines for dx in range(-2, 3) for dy in (-1, 0, 1)}
    # The rows above and below a card may be needed for the note on its role.
    near |= {(x, y + dy) for card in cards for x, y in _around(card) for dy in (-1, 1)}

    def cost(place: Area) -> tuple[int, float]:
        """Rank a position: by how close it is to lines, and then by its distance from the side's middle."""
        ends = place.x, place.x + place.width // 2, place.x + place.width - 1
        crowded = sum((x, place.y) in near for x in ends)
        return crowded, math.dist(_centre(place), middle)

    # For each free cell, the length of the run of free cells that starts there and goes right.
    room: dict[Cell, int] = {}
    for x, y in sorted(free, reverse=True):
        room[x, y] = 1 + room.get((x + 1, y), 0)
    for text in forms:
        places = [Area(x, y, len(text), 1) for (x, y), cells in room.items() if cells >= len(text)]
        if places:
            x, y, _, _ = min(places, key=cost)
            return {(x + offset, y): letter for offset, letter in enumerate(text)}
    return {}
