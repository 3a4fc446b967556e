"""The ring page, after RaftScope: the ring (`ring`) and the logs (`log_pane`) side by side.

Below them are the meanings of the signs and words on the screen, and the `news`. The large view is the ring page
for a projector: it gives the picture the room of the panes. A lesson for beginners hides what it has not
explained yet (`View.hides`).

A card is the box that the ring draws for a node. A `NodeContext` is one node at the shown moment.
The picture is the ring with the logs. A notice is a caption below the page, and a slide is a lesson's caption.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from cluster.emulator.status.columns import votes_note
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.symbols import MEANINGS
from dashboard.presenter.chrome.footer import caption_rows
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.pages.ring import flights as flying
from dashboard.presenter.pages.ring.log_pane import WIDE_FROM, has_logs, log_rows, places
from dashboard.presenter.pages.ring.news import PANE_ROWS, news_rows
from dashboard.presenter.pages.ring.ring import Legend, ring_rows, seats_of, standing_of
from dashboard.presenter.pages.ring.seats import CLIENT, Seats
from dashboard.presenter.parts import cells
from dashboard.presenter.parts.bars import side_by_side
from dashboard.presenter.parts.nodes import brief_rows
from dashboard.presenter.text import Row, fit, spread, width_of
from dashboard.presenter.view import Picture, Size, View

BOTH_FROM: Final = 64
"""A narrower page has only the ring, and a narrower large view only the logs."""
RING_WIDTH_MAX: Final = 76
PANES_FROM: Final = Size(100, 28)
LEGEND_ROWS: Final = 2
_LEGEND_FROM: Final = 8
_NEWS_FROM: Final = 14
"""The heights of the page from which it has a legend, and news."""
WORDS_ROWS: Final = 4
"""Without panes, the legend, the news and a notice share this many rows, so a notice does not move the picture."""
_FOR_BEGINNERS: Final = {
    "reply": ("heartbeat", "reply"), "heartbeat": ("heartbeat", "heartbeat"),
    "append": ("entry", "entry"), "stored": ("entry", "stored"),
}  # fmt: skip
"""By the meaning of a message's sign: the term that it needs, and the words for it."""


class _Plan(NamedTuple):
    """The page's layout: the ring's size and node positions on the left, and the width of the logs on the right.

    Without a ring, `seats` is None. Without logs, `logs_width` is 0.
    """

    ring: Size
    seats: Seats | None
    logs_width: int


def ring_page(picture: Picture, view: View, size: Size, traffic: Traffic) -> tuple[Row, ...]:
    """Return the page in exactly `size`: the ring beside the logs, and below them the legend and the news.

    If neither the ring nor the logs fit, the page only lists the nodes.
    """
    frame = picture.frame
    plan = None if frame is None else _plan(frame, view, size)
    if frame is None or plan is None:
        return brief_rows(picture, view, size)
    contexts = cells.node_contexts(picture, frame, view)
    height = plan.ring.height
    flights = _flights(frame, traffic, traffic.until_ms or picture.now_ms)
    panes: list[list[Row]] = []
    link_signs: Legend = {}
    if plan.seats is not None:
        drawing, link_signs = ring_rows(contexts, plan.seats, plan.ring, flights)
        panes.append(drawing)
    legend_items = [
        *_votes(contexts.values()),
        *_spelled(link_signs),
        *_role_meanings(contexts.values()),
    ]
    if plan.logs_width:
        nodes, rows_per_node = places(frame, view, height)
        shown = [contexts[node_frame.node] for node_frame in nodes]
        # The labels of the logs show what the ring does not: a card of one row has no role.
        logs = log_rows(
            shown,
            rows_per_node,
            plan.logs_width,
            has_roles=_card_rows(plan, frame) < 2,
            has_timers=plan.seats is None and cells.is_slow(frame),
        )
        panes.append([*logs, *[fit((), plan.logs_width)] * height][:height])
        legend_items += _log_meanings(
            shown, has_short_votes=rows_per_node <= 2 and plan.logs_width < WIDE_FROM
        )
    legend_items += _spelled(_ring_signs(frame, view, plan, traffic))
    below = size.height - height
    pace = _pace(frame, view, flights, traffic)
    rows = [
        *side_by_side(*panes),
        *_flowed(legend_items, pace, size.width)[: _legend_rows(view, below)],
    ]
    if not view.is_for_beginners:
        rows += news_rows(picture, view, Size(size.width, size.height - len(rows)), traffic)
    return tuple(fit(row, size.width) for row in [*rows, *[()] * below][: size.height])


def node_at(frame: ClusterFrame, view: View, size: Size, x: int, y: int) -> int | None:
    """Return the node whose card or log is at a cell of the page."""
    if (plan := _plan(frame, view, size)) is None:
        return None
    if x >= plan.ring.width:
        nodes, rows_per_node = places(frame, view, plan.ring.height)
        # Row 0 has the indexes, and the logs follow.
        return nodes[(y - 1) // rows_per_node].node if 0 < y <= rows_per_node * len(nodes) else None
    areas = plan.seats.areas.items() if plan.seats else ()
    return next((node for node, area in areas if node != CLIENT and area.has(x, y)), None)


def _plan(frame: ClusterFrame, view: View, size: Size) -> _Plan | None:
    """Divide the page between the ring, the logs and the rows of text below them; None if ring and logs do not fit."""
    caption_height = 0 if view.slide else len(caption_rows(view, size.width))
    full_height = size.height + caption_height  # a notice must not change the layout
    has_panes = size.width >= PANES_FROM.width and full_height >= PANES_FROM.height
    text_rows = LEGEND_ROWS + PANE_ROWS if has_panes and not view.large else WORDS_ROWS
    if view.is_for_beginners or full_height < _NEWS_FROM:
        text_rows = LEGEND_ROWS if full_height >= _LEGEND_FROM else 0
    text_rows = max(0, text_rows - caption_height)
    if view.large:  # give up text rows, except one, until the indexes and every log have a row
        text_rows = max(min(text_rows, 1), min(text_rows, size.height - 1 - len(frame.nodes)))
    height = size.height - text_rows
    with_logs = has_logs(frame, view) and size.height > 2
    if not with_logs or (size.width < BOTH_FROM and not view.large):
        ring = Size(size.width, height)
    elif size.width < BOTH_FROM:
        ring = Size(0, height)
    else:
        ring = Size(min(RING_WIDTH_MAX, size.width * 19 // 40), height)  # just under half
    plan = _Plan(ring, seats_of(frame, ring), size.width - ring.width)
    # With cards of one row, the labels of the logs must show the roles. In a narrow large view, that would leave
    # no room for entries, so the ring is dropped instead.
    card_rows_min = 2 if view.large and with_logs and size.width < PANES_FROM.width else 1
    if _card_rows(plan, frame) >= card_rows_min:
        return plan
    return _Plan(Size(0, height), None, size.width) if with_logs else None


def _card_rows(plan: _Plan, frame: ClusterFrame) -> int:
    """Return the height of the box that the ring draws for each node; 0 without a ring."""
    return plan.seats.areas[frame.nodes[0].node].height if plan.seats else 0


def _flights(frame: ClusterFrame, traffic: Traffic, now_ms: int) -> flying.Flights:
    """Place the messages on the ring: by their real times in a slow cluster, and else as a sample."""
    records = traffic.records
    is_slowed = bool(frame.held()) or bool(frame.knobs and frame.knobs.slow)
    # Long election timeouts count only if the messages are slow too.
    is_slow = is_slowed or (cells.is_slow(frame) and not flying.are_fast(records))
    place = flying.in_real_time if is_slow else flying.sampled
    found = place(records, now_ms * 1_000)
    return flying.Flights(flying.thinned(found), is_sample=not is_slow)


# ---- the legend --------------------------------------------------------------------------------


def _legend_rows(view: View, below: int) -> int:
    """Return how many of the rows `below` the picture the legend gets.

    The legend gives one row to the news if a notice has taken some of their shared rows, or if a slide filters the
    messages. A lesson for beginners has no news.
    """
    needs_room = below < WORDS_ROWS if view.slide is None else bool(view.messages.only)
    if needs_room and not view.is_for_beginners:
        return min(below, LEGEND_ROWS - 1)
    return min(below, LEGEND_ROWS)


def _pace(frame: ClusterFrame, view: View, flights: flying.Flights, traffic: Traffic) -> str:
    """Say at which speed messages are shown, such as "slow motion"."""
    if frame.kind.lacks("messages"):
        return f"{frame.kind.words.nodes}'s messages are not shown"
    if frame.held():
        return "‖ held"
    if not flights.is_sample:
        return "slow motion"
    if view.is_for_beginners:
        return ""
    return "full speed, sampled" if traffic.records else "full speed, no messages recorded"


def _votes(contexts: Iterable[cells.NodeContext]) -> list[Row]:
    """Return a legend item about the candidate with the most votes; empty without a candidate."""
    candidates = [
        node for node in contexts if votes_note(node.reading) and not node.view.hides("vote")
    ]
    if not candidates:
        return []
    best = max(candidates, key=lambda node: len(node.state.votes) if node.state else 0)
    return [((f"{best.name}: {votes_note(best.reading)}", "candidate"),)]


def _role_meanings(contexts: Iterable[cells.NodeContext]) -> list[Row]:
    """Return a legend item for each unusual state that some node is in, such as "FROZEN"."""
    standings = [standing_of(node) for node in contexts]
    found: list[Row] = []
    for word, meaning in MEANINGS.items():
        matching = (standing for standing in standings if standing.word.startswith(word))
        if (standing := next(matching, None)) is not None:
            found.append(((standing.note or word, standing.style), (f": {meaning}", "dim")))
    return found


def _log_meanings(shown: list[cells.NodeContext], *, has_short_votes: bool) -> list[Row]:
    """Return the legend items that explain the drawn logs."""
    frame = shown[0].frame
    view = shown[0].view
    found: list[Row] = []
    if len(shown) < len(frame.nodes):
        found.append(((f"{len(shown)} of {len(frame.nodes)} logs shown: j k", "dim"),))
    if not view.hides("commit"):
        found.append((("┃", "commit"), (" committed up to here", "dim")))
    if old := [node.name for node in shown if node.state and not node.node_frame.fresh]:
        found.append(((f"{','.join(old)}: last known log", "dim"),))
    if has_short_votes and not view.hides("vote"):
        found.append((("✓n1", "text"), (" its vote", "dim")))
    entry = (
        "box: entry with its term" if frame.kind.reports_log else "box: entry, term not reported"
    )
    return [*found, (("box: entry" if view.hides("term") else entry, "dim"),)]


def _ring_signs(frame: ClusterFrame, view: View, plan: _Plan, traffic: Traffic) -> Legend:
    """Return the signs of the election timer and of the recent messages, by their meanings."""
    signs: Legend = {}
    if plan.seats is None:
        return signs
    if frame.kind.exposes_timers and not view.hides("timer"):
        words = "timer" if view.hides("election") else "election timer"
        signs[words] = "▅" if _card_rows(plan, frame) < 3 else "━━", "bar"
    recent = traffic.records[-flying.LAST_KEPT :]
    # One example of each kind of message. A message that is drawn as a word has no meaning to explain.
    kinds = {(record.kind, record.family): record for record in recent if record.receiver}
    for span, meaning in (flying.token(kinds[kind]) for kind in sorted(kinds)):
        term, words = _FOR_BEGINNERS.get(meaning, ("", ""))
        if meaning and not view.hides(term):
            signs[words if view.is_for_beginners else meaning] = span
    return signs


def _spelled(signs: Mapping[str, tuple[str, str]]) -> list[Row]:
    """Turn signs and their meanings into legend items."""
    return [(sign, (f" {meaning}", "dim")) for meaning, sign in signs.items()]


def _flowed(items: Iterable[Row], note: str, width: int) -> list[Row]:
    """Pack legend items into `LEGEND_ROWS` rows, with `note` at the right end of the first.

    Each item goes into the first row that has room. An item that fits nowhere is left out.
    """
    rooms = [width - len(note) - 3, *[width] * (LEGEND_ROWS - 1)]
    rows: list[Row] = [()] * LEGEND_ROWS
    for item in items:
        longer = [(*row, ("  " if row else " ", "dim"), *item) for row in rows]
        place = next((y for y, row in enumerate(longer) if width_of(row) <= rooms[y]), None)
        if place is not None:
            rows[place] = longer[place]
    return [spread(rows[0], [(f"{note} ", "stale")], width), *rows[1:]]
