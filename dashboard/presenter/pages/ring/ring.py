"""The ring, after RaftScope: nodes with role, term and election timer, their links, a client, and messages.

Nodes and links come from one frame, and messages from their records (`flights`).
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from itertools import combinations
from typing import Final

from cluster.view.faults import HOLD
from cluster.view.frames import ClusterFrame
from cluster.view.guests import listed
from cluster.view.signs import RUNNING, Standing
from dashboard.presenter.pages.messages import followed_write
from dashboard.presenter.pages.ring.flights import (
    DROPPED_AT,
    Flight,
    Flights,
    token,
)
from dashboard.presenter.pages.ring.seats import CLIENT, Seats, seats_for
from dashboard.presenter.pages.ring.sketch import Area, Dot, Sketch, cell_of
from dashboard.presenter.parts import cells
from dashboard.presenter.text import Row, Span, fit, scaled, spread, width_of
from dashboard.presenter.view import Size, View

MESH_MAX: Final = 5
"""With more nodes, all links would fill the ring. Only those of neighbours, leaders and faults are drawn."""
FLIGHTS_MAX: Final = 60
TAIL_DOTS: Final = 9
BESIDE_DOTS: Final = (0, -4, -8)
"""If a link is too short for a message's word, the word goes this far above it."""
_LEVELS: Final = "▁▂▃▄▅▆▇█"
Legend = dict[str, Span]
"""The signs on the screen, by their meanings."""


def ring_rows(
    seen: Mapping[int, cells.Seen], seats: Seats, size: Size, flights: Flights
) -> tuple[list[Row], Legend]:
    """Return the drawing in exactly `size`, and the signs of its links."""
    sketch, first = Sketch(size), next(iter(seen.values()))
    frame, view = first.frame, first.view
    for node, one in seen.items():
        area = seats.areas[node]
        for y, row in enumerate(_card(one, area), area.y):
            sketch.write(area.x, y, row)
    legend = _draw_links(sketch, seats, frame, view)
    replies = _draw_client(sketch, seats, frame)
    _draw_flights(sketch, seats, frame, flights.shown[:FLIGHTS_MAX], is_sample=flights.is_sample)
    return sketch.rows(), legend | ({} if view.is_for_beginners else replies)


def seats_of(frame: ClusterFrame, room: Size) -> Seats | None:
    """Seat the nodes by name. If faults leave only a cycle of links, seat them along it."""
    linked = _linked(frame)
    cycle = list(linked)[:1]
    if all(len(peers) == 2 for peers in linked.values()):
        while later := [peer for peer in linked[cycle[-1]] if peer not in cycle]:
            cycle.append(later[0])
    return seats_for(tuple(cycle if len(cycle) == len(linked) else linked), room)


def _linked(frame: ClusterFrame) -> dict[int, list[int]]:
    """Return the peers with which each node has a link in at least one direction."""
    nodes, cut = [part.node for part in listed(frame)], _cut_links(frame)
    return {a: [b for b in nodes if b != a and not {(a, b), (b, a)} <= cut] for a in nodes}


def _cut_words(frame: ClusterFrame) -> str:
    """Name the parts of a divided cluster: "cut: n1 n2 │ n3 n4 n5"."""
    parts: list[set[int]] = []
    for node, peers in _linked(frame).items():
        part = {node, *peers}
        part = part.union(*(other for other in parts if other & part))
        parts = [*(other for other in parts if not other & part), part]
    words = " │ ".join(frame.names.join(sorted(part), " ") for part in sorted(parts, key=min))
    return f"cut: {words}" if len(parts) > 1 and len(words) < 50 else "cut"


# ---- nodes -------------------------------------------------------------------------------------


def standing_of(seen: cells.Seen) -> Standing:
    """Return a node's state. Until a lesson has shown the roles, a node just runs."""
    return RUNNING if seen.part.fresh and seen.view.hides("leader") else seen.standing


def _card(seen: cells.Seen, area: Area) -> list[Row]:
    """Draw a node. A leader has a double border, and a node that does not answer a dashed one."""
    standing, is_selected = standing_of(seen), seen.part.node == seen.view.selected
    name, term = cells.name(seen)[0], scaled(seen.figure("term"), 4) if seen.state else ""
    term = "" if seen.view.hides("term") else term
    badge = {"leader": "crown", "down": "alarm", "candidate": "held"}.get(standing.style)
    cursor = "▸" if is_selected else " "
    if area.height < 3:
        style, text = badge or f"{standing.style} selected", f"{cursor}{name}"
        text += standing.sign if area.height == 1 else ""
        text += f" t{term}" if term and len(text + term) + 3 <= area.width else ""
        first = spread([(text, style)], [(timer_level(seen), "bar selected")], area.width, style)
        return [first, fit([(str(standing), style)], area.width, style)][: area.height]
    leads = seen.state is not None and seen.state.role == "leader" and not seen.view.hides("leader")
    signs = "╭╮╰╯╌╎" if not seen.part.fresh else "╔╗╚╝═║" if leads else "╭╮╰╯─│"
    edge, inner = "dim" if standing.style == "follower" else standing.style, area.width - 2
    *corners, flat, side = ((sign, edge) for sign in signs)
    title: Row = (cursor, "cursor"), (f"{name} ", "strong")
    right = f" term {term} " if len(name + term) + 9 <= inner else f" t{term} "
    title += (flat,) * (inner - width_of(title) - len(right) * bool(term))
    title += ((right * bool(term), cells.term(seen)[1]),)
    body = [(str(standing), badge or standing.style)]
    has_commit = seen.state is not None and not seen.view.is_for_beginners
    body.append((f"commit {scaled(seen.figure('commit'), 7)}" if has_commit else "", "dim"))
    return [
        (corners[0], *fit(title, inner), corners[1]),
        *((side, *fit([(t.center(inner), s)], inner), side) for t, s in body[: area.height - 2]),
        (corners[2], *_timer(seen, inner, flat), corners[3]),
    ]


def timer_level(seen: cells.Seen) -> str:
    """Return what is left of a node's election timer, in one cell; empty if it does not run."""
    share = _timer_share(seen)
    return "" if share is None else _LEVELS[round(share * (len(_LEVELS) - 1))]


def _timer_share(seen: cells.Seen) -> float | None:
    return None if seen.view.hides("timer") else seen.part.timer_share(seen.view.group)


def _timer(seen: cells.Seen, width: int, flat: Span) -> Row:
    """Draw the lower border: the time that is left, and its seconds or a candidate's votes."""
    share, (votes, style) = _timer_share(seen), cells.vote(seen)
    if cells.timer(seen)[0] == "quiet" and not seen.view.hides("timer"):
        return (flat,) * (width - 7) + ((" quiet ", "dim"),)
    if share is None or seen.state is None:
        return (flat,) * width
    seconds, is_slow = seen.state.timer_ns / 1e9, cells.is_slow(seen.frame)
    note = f" {seconds:.1f}s" * is_slow, "dim"
    if style == "candidate":
        note = f" ✓{votes}", style
    room = width - len(note[0])
    filled = math.ceil(share * room)
    bar = "━" * filled, "warn" if is_slow and seconds < 1 else "bar"
    return bar, ("─" * (room - filled), "frame"), note


def _draw_client(sketch: Sketch, seats: Seats, frame: ClusterFrame) -> Legend:
    """Join the client with the nodes that answer it."""
    rates = {p.node: p.rates.acks_per_s for p in frame.nodes if p.fresh and p.rates}
    area, total = seats.areas[CLIENT], sum(rates.values())
    sketch.write(area.x, area.y, ((" clients ", "replay" if total else "dim selected"),))
    for node, rate in rates.items():
        if rate:
            sketch.dots(seats.paths[CLIENT, node], "term5")
    return {"replies/s": (scaled(math.ceil(total), 5), "term5")} if total else {}


# ---- links and messages ------------------------------------------------------------------------


def _draw_links(sketch: Sketch, seats: Seats, frame: ClusterFrame, view: View) -> Legend:
    """Draw the links between the processes that exist. A cut link is faint, so the rest shows the shape."""
    signs = {link: f.sign for f in frame.faults if f.action != HOLD for link in f.links}
    cut, leader = _cut_links(frame), frame.leader(view.group)
    alive = [part.node for part in listed(frame) if part.process.state.alive]
    lines: dict[str, list[Dot]] = {"frame": [], "spark": [], "event": []}
    spoke = seats.paths[CLIENT, leader] if leader else ()
    cut_words = _cut_words(frame) if cut else ""
    lines["frame"] += spoke
    legend: Legend = {}
    sketch.write(*seats.areas[CLIENT][:2], ((" " * seats.areas[CLIENT].width, "text"),))
    for (at, a), (to, b) in combinations(enumerate(alive), 2):
        path, ways = seats.paths[a, b], [link for link in ((a, b), (b, a)) if link not in cut]
        sign = signs.get((a, b)) or signs.get((b, a))
        if not ways:
            legend[cut_words] = "╳", "cut"
            sketch.label(_beside(_near(path, 0.5), spoke), (legend[cut_words],))
            lines["frame"] += path[2::5] if len(cut) <= 4 * MESH_MAX else ()
        elif len(ways) == 1:
            legend["one way only"], path = ("►", "warn"), seats.paths[ways[0]]
            lines["event"] += path
            for share in (0.2, 0.8) if len(path) > 30 else (0.6,):
                sketch.label(_near(path, share), ((_arrow(path, "►▼◄▲"), "warn"),))
        elif (
            len(alive) <= MESH_MAX
            or cut
            or sign
            or leader in (a, b)
            or to - at in (1, len(alive) - 1)
        ):
            lines["spark" if cut or leader in (a, b) else "frame"] += path
            if sign:
                sketch.label(_near(path, 0.5), ((sign, "event"),))
    for style, dots in lines.items():
        sketch.dots(dots, style)
    return legend


def _cut_links(frame: ClusterFrame) -> set[tuple[int, int]]:
    return {link for fault in frame.faults if fault.sign == "CUT" for link in fault.links}


def _draw_flights(
    sketch: Sketch, seats: Seats, frame: ClusterFrame, flights: Iterable[Flight], *, is_sample: bool
) -> None:
    numbers = {frame.names(part.node): part.node for part in frame.nodes}
    # A sample can be older than a fault, and must not seem to pass it. Retries would hide its shape.
    dead = {part.node for part in frame.nodes if not part.fresh}
    closed = _cut_links(frame) | {link for link in seats.paths if dead.intersection(link)}

    def seat(name: str) -> int:
        is_client = name == followed_write.CLIENT or re.fullmatch(r"c\d+", name)
        return CLIENT if is_client else numbers.get(name, -1)

    for record, share in flights:
        link = seat(record.sender), seat(record.receiver)
        if link not in seats.paths or (is_sample and link in closed):
            continue
        if link[0] in dead and record.fate == "under way":  # it waits within its frozen sender
            continue
        path, ((text, style), meaning) = seats.paths[link], token(record)
        if record.failed and share >= DROPPED_AT:
            text, style = "×", "cut"
        elif not meaning:
            arrow = _arrow(path)
            text = arrow + text if arrow in "↙←↖" else text + arrow
        if record.fate == "held":
            text = f"‖{text}"
        beside = ((x, y + dy) for dy in BESIDE_DOTS for x, y in _near(path, share))
        if not sketch.label(beside, ((text, style),)):
            sketch.label(_near(path, share), ((token(record)[0][0][:1], style),))
        if record.fate != "held" and not record.failed:
            at = round(share * len(path))
            sketch.dots(path[max(0, at - TAIL_DOTS) : at], "strong")


def _near(path: Sequence[Dot], share: float) -> list[Dot]:
    """Return the dots around a point of a path, the nearest first."""
    at = round(share * (len(path) - 1))
    places = (at + side * step for step in range(16) for side in (-1, 1))
    return [path[place] for place in places if 0 <= place < len(path)]


def _beside(places: Sequence[Dot], other: Sequence[Dot]) -> list[Dot]:
    """Put the places on another line last, because a cross there would seem to cut that line."""
    taken = {(x + dx, y) for x, y in map(cell_of, other[::2]) for dx in range(-2, 3)}
    return sorted(places, key=lambda dot: cell_of(dot) in taken)


def _arrow(path: Sequence[Dot], arrows: str = "→↘↓↙←↖↑↗") -> str:
    angle = math.atan2(path[-1][1] - path[0][1], path[-1][0] - path[0][0])
    return arrows[round(angle / math.tau * len(arrows)) % len(arrows)]
