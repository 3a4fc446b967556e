"""The ring, after RaftScope: nodes with role, term and election timer, their links, a client, and messages.

Nodes and links come from one frame, and messages from their records (`flights`).

A card is the box that is drawn for a node, and a seat is its place on the ring. A path is the Braille dots of
a link. A `NodeContext` is one node at the shown moment, and its standing is its role, or a state such as KILLED.
A partition divides the nodes into sides, with a wall drawn between them. A node is `fresh` if it runs and has
answered lately. `View.hides` tells whether a lesson has yet to explain something.
"""

import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from itertools import combinations
from typing import Final

from cluster.emulator.status.columns import votes_note
from cluster.emulator.status.faults import HOLD
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from cluster.emulator.status.parts import is_plain
from cluster.emulator.status.symbols import RUNNING, Standing, has_roles
from dashboard.presenter.pages.messages import followed_write
from dashboard.presenter.pages.ring.flights import (
    DROPPED_AT,
    Flight,
    Flights,
    token,
)
from dashboard.presenter.pages.ring.regions import draw_distances, grounds
from dashboard.presenter.pages.ring.seats import CLIENT, Seats, seats_for
from dashboard.presenter.pages.ring.sides import ONE_WAY_WALL, WALL, Side, backdrop, divided, seated
from dashboard.presenter.pages.ring.sketch import Area, Dot, Sketch, cell_of
from dashboard.presenter.parts import cells
from dashboard.presenter.text import Row, Span, fit, scaled, spread, width_of
from dashboard.presenter.view import Size, View
from node.raft.quorum import quorum_size

MESH_MAX: Final = 5
"""With more nodes, all links would fill the ring. Only those of neighbours, leaders and faults are drawn."""
CROSSES_MAX: Final = 10
"""With more cut links, their crosses would hide the links that work."""
FLIGHTS_MAX: Final = 60
TAIL_DOTS: Final = 9
BESIDE_DOTS: Final = (0, -4, -8)
"""If a link is too short for a message's word, the word goes this far above it."""
_BORDER_FROM: Final = 3
"""The height from which a card has a border."""
_SIDE_NAMES_CELLS_MAX: Final = 50
_BADGES: Final = {"leader": "crown", "down": "alarm", "candidate": "held"}
"""For the style of a role that stands out, its inverse style."""
_LEVELS: Final = "▁▂▃▄▅▆▇█"
Legend = dict[str, Span]
"""The signs on the screen, by their meanings."""


def ring_rows(
    contexts: Mapping[int, cells.NodeContext], seats: Seats, size: Size, flights: Flights
) -> tuple[list[Row], Legend]:
    """Draw the ring in exactly `size`. Also return the legend for its walls, links, regions and client."""
    first = next(iter(contexts.values()))
    frame = first.frame
    view = first.view
    sketch, sides, legend = _divide(frame, view, seats, size)
    for node, context in contexts.items():
        area = seats.areas[node]
        for y, row in enumerate(_card(context, area), area.y):
            sketch.write(area.x, y, row)
    # Reserve the client's cells, so that no note or label takes them before `_draw_client` runs.
    sketch.write(*seats.areas[CLIENT][:2], ((" " * seats.areas[CLIENT].width, "text"),))
    for node, context in contexts.items():
        _draw_note(sketch, context, seats.areas[node], size)
    legend |= _draw_links(sketch, seats, frame, view, sides)
    replies = _draw_client(sketch, seats, frame)
    if frame.emulation is not None:
        legend |= draw_distances(sketch, seats, frame, frame.leader(view.group))
    _draw_flights(sketch, seats, frame, flights.shown[:FLIGHTS_MAX], is_sample=flights.is_sample)
    return sketch.rows(), legend | ({} if view.is_for_beginners else replies)


def seats_of(frame: ClusterFrame, room: Size) -> Seats | None:
    """Place the nodes around the ring; None if they do not fit.

    They are ordered by region and name, but each side of a partition stays together. If the uncut
    links form a single cycle, the nodes follow that cycle.
    """
    nodes = [node_frame.node for node_frame in listed(frame)]
    cut = frame.cut_links()
    if frame.emulation and (regions := frame.hardware.by_region(nodes)):
        nodes = [node for members in regions.values() for node in members]
    sides = divided(nodes, cut)
    if len(sides) > 1:
        return seats_for(seated(nodes, sides), room)
    return seats_for(tuple(_cycle(nodes, cut) or nodes), room)


def _cycle(nodes: Sequence[int], cut: Set[tuple[int, int]]) -> list[int]:
    """Return the nodes along the cycle that the uncut links form; empty if they form no single cycle."""
    linked = {
        node: [peer for peer in nodes if peer != node and not {(node, peer), (peer, node)} <= cut]
        for node in nodes
    }
    if not nodes or any(len(peers) != 2 for peers in linked.values()):
        return []
    cycle = [nodes[0]]
    while unvisited := [peer for peer in linked[cycle[-1]] if peer not in cycle]:
        cycle.append(unvisited[0])
    return cycle if len(cycle) == len(nodes) else []


# ---- sides -------------------------------------------------------------------------------------


def _divide(
    frame: ClusterFrame, view: View, seats: Seats, size: Size
) -> tuple[Sketch, list[tuple[int, ...]], Legend]:
    """Start a sketch whose background shows the sides of a partition, or else the emulated regions.

    Also return the nodes of each side, and the legend for the wall.
    """
    nodes = tuple(node for node in seats.areas if node != CLIENT)
    cut = frame.cut_links()
    groups = divided(nodes, cut)
    if len(groups) == 1:
        regions = grounds(frame, nodes, size) if frame.emulation else None
        return Sketch(size, regions), groups, {}
    sides = tuple(_side(frame, view, group, index) for index, group in enumerate(groups))
    # The directions that still work on links that are cut in only one direction.
    one_way = frozenset(
        (target, source)
        for source, target in cut
        if (target, source) not in cut and {source, target} <= {*nodes}
    )
    side_names = " │ ".join(frame.names.join(sorted(group), " ") for group in groups)
    crosses_wall = any(
        (source in group) != (target in group) for source, target in one_way for group in groups
    )
    meaning = f"cut: {side_names}" if len(side_names) < _SIDE_NAMES_CELLS_MAX else "cut"
    legend = {meaning: ONE_WAY_WALL if crosses_wall else WALL}
    return Sketch(size, backdrop(nodes, size, sides, one_way)), groups, legend


def _side(frame: ClusterFrame, view: View, nodes: tuple[int, ...], number: int) -> Side:
    """Return a partition's side, with a colour and labels that say whether its running voters are a majority.

    `number` is the side's position among all sides.
    """
    if (
        not has_roles(frame)
        or not is_plain(frame)
        or not all(system_part.needs_majority for system_part in frame.parts)
    ):
        # No single majority decides in this system, so the side has no label and the two colours only alternate.
        return Side(nodes, "minority" if number % 2 else "majority")
    running = {node for node in nodes if frame.node(node).fresh}
    voters = frame.deciding(view.group, running)
    running_voters = len(running.intersection(voters))
    count = f"{running_voters} of {len(voters)}"
    is_majority = running_voters >= quorum_size(len(voters))
    word, ground = ("MAJORITY", "majority") if is_majority else ("NO MAJORITY", "minority")
    return Side(nodes, ground, (f"{word}: {count}", word, count))


# ---- nodes -------------------------------------------------------------------------------------


def standing_of(context: cells.NodeContext) -> Standing:
    """Return a node's role or state as the ring shows it: just "running" while a lesson hides the roles."""
    return (
        RUNNING if context.node_frame.fresh and context.view.hides("leader") else context.standing
    )


def _term_text(context: cells.NodeContext) -> str:
    """Return a node's term for its card; empty if it is unknown or a lesson hides it."""
    if context.state is None or context.view.hides("term"):
        return ""
    return scaled(context.figure("term"), width=4)


def _small_card(context: cells.NodeContext, area: Area) -> list[Row]:
    """Draw a node without a border, in one or two rows: its name, term and timer, and then its role."""
    standing = standing_of(context)
    style = _BADGES.get(standing.style) or f"{standing.style} selected"
    cursor = "▸" if context.node == context.view.selected else " "
    text = f"{cursor}{context.name}"
    if area.height == 1:
        text += standing.sign
    term = _term_text(context)
    if term and len(f"{text} t{term}") < area.width:
        text += f" t{term}"
    top_row = spread([(text, style)], [(timer_level(context), "bar selected")], area.width, style)
    # If the timer would crowd the name, leave the timer out.
    if context.frame.emulation and len(text) + 2 > area.width:
        top_row = fit([(text, style)], area.width, style)
    return [top_row, fit([(standing.title, style)], area.width, style)][: area.height]


def _card(context: cells.NodeContext, area: Area) -> list[Row]:
    """Draw a node's card: name and term in the top edge, role and note or commit index inside, timer at the bottom.

    A leader has a double border, and a node that does not answer a dashed one.
    """
    if area.height < _BORDER_FROM:
        return _small_card(context, area)
    standing = standing_of(context)
    name = context.name
    term = _term_text(context)
    cursor = "▸" if context.node == context.view.selected else " "
    leads = (
        context.state is not None
        and context.state.role == "leader"
        and not context.view.hides("leader")
    )
    border = "╔╗╚╝═║" if leads else "╭╮╰╯─│"
    if not context.node_frame.fresh:
        border = "╭╮╰╯╌╎"
    edge_style = "dim" if standing.style == "follower" else standing.style
    inner = area.width - 2
    *corners, flat, side = ((sign, edge_style) for sign in border)
    title: Row = (cursor, "cursor"), (f"{name} ", "strong")
    term_label = ""
    if term:
        # 9 cells go to the cursor, the word "term" and the spaces.
        term_label = f" term {term} " if len(name + term) + 9 <= inner else f" t{term} "
    title += (flat,) * (inner - width_of(title) - len(term_label))
    title += ((term_label, cells.term(context)[1]),)  # [1] is the style
    body = [(standing.title, _BADGES.get(standing.style, standing.style))]
    commit = ""
    if context.state is not None and not context.view.is_for_beginners:
        # Use the same state as the log pane. It can be newer than a leader's own status.
        index = context.state.commit if context.node_frame.knows("commit") else None
        commit = f"commit {scaled(index, width=7)}"
    body.append((f"({standing.note})", "warn") if standing.note else (commit, "dim"))
    return [
        (corners[0], *fit(title, inner), corners[1]),
        *(
            (side, *fit([(text.center(inner), style)], inner), side)
            for text, style in body[: area.height - 2]
        ),
        (corners[2], *_timer(context, inner, flat), corners[3]),
    ]


def _draw_note(sketch: Sketch, context: cells.NodeContext, area: Area, size: Size) -> None:
    """Write a role's note, such as "cut off", below or above a node's box if the box has no row for it."""
    # A card of four rows shows the note inside, and a card of one row gets no note.
    if (note := standing_of(context).note) and 1 < area.height < 4:
        for corner, y in (("╰", area.y + area.height), ("╭", area.y - 1)):
            place = Area(area.x, y, area.width, 1).centre
            if y < size.height and sketch.label([place], ((f"{corner} {note}", "warn"),)):
                return


def timer_level(context: cells.NodeContext) -> str:
    """Return the time left on a node's election timer as one bar character; empty if it is stopped or hidden."""
    share = _timer_share(context)
    return "" if share is None else _LEVELS[round(share * (len(_LEVELS) - 1))]


def _timer_share(context: cells.NodeContext) -> float | None:
    """Return the remaining fraction of a node's election timer; None if it does not run or a lesson hides it."""
    return (
        None if context.view.hides("timer") else context.node_frame.timer_share(context.view.group)
    )


def _timer(context: cells.NodeContext, width: int, flat: Span) -> Row:
    """Draw a card's bottom edge: a bar for the time left on the election timer, then its seconds or the votes.

    `flat` is one cell of the plain border, which is drawn if there is no timer to show.
    """
    share = _timer_share(context)
    if cells.timer(context)[0] == "quiet" and not context.view.hides("timer"):
        return (flat,) * (width - 7) + ((" quiet ", "dim"),)  # the group is quiescent
    if share is None or context.state is None:
        return (flat,) * width
    seconds = context.state.timer_ns / 1e9
    is_slow = cells.is_slow(context.frame)
    note = (f" {seconds:.1f}s" if is_slow else ""), "dim"
    if votes := votes_note(context.reading, 0):  # a room of 0 selects the shortest form
        note = f" {votes}", "candidate"
    room = width - len(note[0])
    filled = math.ceil(share * room)
    bar = "━" * filled, "warn" if is_slow and seconds < 1 else "bar"
    return bar, ("─" * (room - filled), "frame"), note


def _draw_client(sketch: Sketch, seats: Seats, frame: ClusterFrame) -> Legend:
    """Draw the client, and a line to each node that replies to it. Return the total reply rate for the legend."""
    rates = {
        node_frame.node: node_frame.rates.acks_per_s
        for node_frame in frame.nodes
        if node_frame.fresh and node_frame.rates
    }
    area = seats.areas[CLIENT]
    total = sum(rates.values())
    sketch.write(area.x, area.y, ((" clients ", "replay" if total else "dim selected"),))
    if frame.emulation and (region := cells.short_region(frame.hardware.client_region)):
        below = area._replace(y=area.y + 1).centre
        sketch.label([below], ((f"in {region}".center(area.width), "dim selected"),))
    for node, rate in rates.items():
        if rate:
            sketch.dots(seats.paths[CLIENT, node], "term5")
    return {"replies/s": (scaled(math.ceil(total), width=5), "term5")} if total else {}


# ---- links and messages ------------------------------------------------------------------------


def _draw_links(
    sketch: Sketch, seats: Seats, frame: ClusterFrame, view: View, sides: Sequence[Collection[int]]
) -> Legend:
    """Draw the links between live nodes, with marks for their faults, and return the legend for the marks.

    A link that is cut both ways gets a cross within a side. Between sides it is left out, because the wall shows the
    cut. A link that works only one way gets arrows.
    """
    fault_signs = {
        link: fault.sign for fault in frame.faults if fault.action != HOLD for link in fault.links
    }
    cut = frame.cut_links()
    leader = frame.leader(view.group)
    alive = [node_frame.node for node_frame in listed(frame) if node_frame.process.state.alive]
    if frame.emulation is not None:  # regions change who is a neighbour
        alive = [node for node in seats.areas if node in alive]
    # Dim links, highlighted links and one-way links, in the order of drawing.
    dots_by_style: dict[str, list[Dot]] = {"frame": [], "spark": [], "event": []}
    client_link = seats.paths[CLIENT, leader] if leader else ()
    dots_by_style["frame"] += client_link
    legend: Legend = {}
    broken: list[Sequence[Dot]] = []
    for (first_seat, node), (second_seat, peer) in combinations(enumerate(alive), 2):
        path = seats.paths[node, peer]
        open_directions = [link for link in ((node, peer), (peer, node)) if link not in cut]
        fault_sign = fault_signs.get((node, peer)) or fault_signs.get((peer, node))
        is_adjacent = second_seat - first_seat in (1, len(alive) - 1)
        # Highlight the leader's links, and while any link is cut, all that still work.
        is_notable = cut or leader in (node, peer)
        if not open_directions:
            if any(node in side and peer in side for side in sides):
                broken.append(path)
        elif len(open_directions) == 1:
            legend["one way only"] = ("►", "alarm")
            path = seats.paths[open_directions[0]]
            dots_by_style["event"] += path
            # A long link gets an arrow near each end, and a short link gets one.
            for share in (0.2, 0.8) if len(path) > 30 else (0.6,):
                sketch.label(_near(path, share), ((_arrow(path, "►▼◄▲"), "alarm"),))
        elif is_notable or fault_sign or is_adjacent or len(alive) <= MESH_MAX:
            dots_by_style["spark" if is_notable else "frame"] += path
            if fault_sign:
                sketch.label(_near(path, 0.5), ((fault_sign, "event"),))
    if len(broken) > CROSSES_MAX:
        legend["cut links are not drawn"] = (str(len(broken)), "cut")
        broken = []
    for path in broken:
        legend["cut link"] = "╳", "alarm"
        sketch.label(_beside(_near(path, 0.5), client_link), (legend["cut link"],))
        dots_by_style["frame"] += path
    for style, dots in dots_by_style.items():
        sketch.dots(dots, style)
    return legend


def _draw_flights(
    sketch: Sketch, seats: Seats, frame: ClusterFrame, flights: Iterable[Flight], *, is_sample: bool
) -> None:
    """Draw each message at its place on its link, with a short trail of dots behind it."""
    numbers = {frame.names(node_frame.node): node_frame.node for node_frame in frame.nodes}
    # A sampled message may be older than a fault, and must not seem to cross a closed link.
    dead = {node_frame.node for node_frame in frame.nodes if not node_frame.fresh}
    cut = frame.cut_links()
    closed = cut | {link for link in seats.paths if dead.intersection(link)}

    def seat(name: str) -> int:
        """Return the seat of a sender or receiver; -1 if the ring has none for it."""
        is_client = name == followed_write.CLIENT or re.fullmatch(r"c\d+", name)
        return CLIENT if is_client else numbers.get(name, -1)

    for record, progress in flights:
        link = seat(record.sender), seat(record.receiver)
        if link not in seats.paths or (is_sample and link in closed):
            continue
        if link[0] in dead and record.fate == "under way":  # it waits within its frozen sender
            continue
        path = seats.paths[link]
        (sign, style), meaning = token(record)
        text = sign
        if record.failed and progress >= DROPPED_AT:
            text = "×"
            style = "cut"
        elif not meaning:  # a word, and not a sign: add an arrow at its front
            arrow = _arrow(path)
            text = arrow + text if arrow in "↙←↖" else text + arrow
        if record.fate == "held":
            text = f"‖{text}"
        offsets: Sequence[int] = BESIDE_DOTS
        share = progress
        # On a cut link, the message flies only to the wall, and reaches it when it is shown as dropped.
        if link in cut and record.fate != "delivered" and (before_wall := sketch.before_wall(path)):
            path = before_wall
            share = min(1, progress / DROPPED_AT)
            offsets = (0,)
        beside = ((x, y + dy) for dy in offsets for x, y in _near(path, share))
        # If the whole text finds no room, draw only its first character.
        if not sketch.label(beside, ((text, style),)):
            sketch.label(_near(path, share), ((sign[:1], style),))
        if record.fate != "held" and not record.failed:
            head = round(share * len(path))
            sketch.dots(path[max(0, head - TAIL_DOTS) : head], "strong")


def _near(path: Sequence[Dot], share: float) -> list[Dot]:
    """Return places for a label: the dots around the fraction `share` of a path, nearest first."""
    middle = round(share * (len(path) - 1))
    places = (middle + side * step for step in range(16) for side in (-1, 1))
    return [path[place] for place in places if 0 <= place < len(path)]


def _beside(places: Sequence[Dot], other: Sequence[Dot]) -> list[Dot]:
    """Sort the `places` for a cross so that those near the path `other` come last.

    A cross there would seem to cut that other link.
    """
    taken = {(x + dx, y) for x, y in map(cell_of, other[::2]) for dx in range(-2, 3)}
    return sorted(places, key=lambda dot: cell_of(dot) in taken)


def _arrow(path: Sequence[Dot], arrows: str = "→↘↓↙←↖↑↗") -> str:
    """Return the arrow that points along a path. `arrows` go clockwise from the right."""
    (start_x, start_y), (end_x, end_y) = path[0], path[-1]
    angle = math.atan2(end_y - start_y, end_x - start_x)
    return arrows[round(angle / math.tau * len(arrows)) % len(arrows)]
