"""The lines at the bottom: the caption of a tour, and the timeline.

A `Picture` is the cluster at the shown moment, and a `View` is what the user has selected. A `Span` is a text with the
name of its style, and a `Row` is a line of spans. A *notice* is a short message of the dashboard to the user.
"""

from collections.abc import Sequence

from cluster.emulator.status.narrator import clock_text
from cluster.emulator.status.symbols import FAULTS, event_sign
from dashboard.presenter.chrome.header import mode_span
from dashboard.presenter.text import Row, Span, clip, fit, spread, width_of, wrapped
from dashboard.presenter.view import SLIDE_LINES, Picture, View

_LINE_CELLS_MIN = 8
"""A shorter timeline is not drawn."""
_LINE_START_X = len(" ├")


def caption_rows(view: View, width: int) -> tuple[Row, ...]:
    """Return the rows of a tour's caption, or of a lesson's slide: a title and `SLIDE_LINES` rows of text.

    A notice takes the free rows of a slide. If there are none, it takes the place of the title.
    A narrow window gets more rows, and loses no word.
    """
    slide = view.slide
    if slide is None and not (view.caption or view.notice or view.demo):
        return ()
    title = slide.title if slide else view.caption
    if slide and slide.total:
        title += f" of {slide.total}"
    body = [fit(row, width) for row in _slide_rows(slide.lines, width)] if slide else []
    notice_is_below = bool(slide and view.notice) and len(body) < SLIDE_LINES
    headline = view.notice if view.notice and not notice_is_below else title
    hint = [(f" {clip(slide.hint, width // 3)} ", "caption")] if slide else []
    first, *others = wrapped([(f" {headline}", "caption")], width - width_of(hint), indent=1)
    rows = [spread(first, hint, width, "caption"), *_caption_styled(others, width)]
    if slide is None:
        return tuple(rows)
    notice_rows: list[Row] = []
    if notice_is_below:
        notice_rows = _caption_styled(
            wrapped([(f" {view.notice}", "caption")], width, indent=1), width
        )
    blank_rows = [fit([], width)] * (SLIDE_LINES - len(body) - len(notice_rows))
    return (*rows, *body, *blank_rows, *notice_rows)


def _caption_styled(rows: Sequence[Row], width: int) -> list[Row]:
    """Give rows the caption's colours across the whole width."""
    return [fit([(text, "caption") for text, _ in row], width, "caption") for row in rows]


def _slide_rows(lines: Sequence[tuple[str, str]], width: int) -> list[Row]:
    """Return the rows for a slide's lines, each a (text, style). If one is too long for `width`, wrap all anew.

    A line that ends with a space continues in the next one, so those two are joined before wrapping.
    """
    if all(width_of([(text.rstrip(), style)]) < width for text, style in lines):
        return [((f" {text.rstrip()}", style),) for text, style in lines]
    joined: list[Span] = []
    for text, style in lines:
        continues = bool(joined) and joined[-1][0].endswith(" ") and joined[-1][1] == style
        joined.append((joined.pop()[0] + text if continues else text, style))
    return [
        row for text, style in joined for row in wrapped([(f" {text}", style)], width, indent=1)
    ]


def timeline_row(picture: Picture, view: View, width: int) -> Row:
    """Return the timeline from the oldest to the newest moment, with a sign for each event and the cursor."""
    right = _clock_spans(picture, view, width)
    cells = _line_cells(right, width)
    start, end = picture.oldest_ms, picture.newest_ms
    if cells < _LINE_CELLS_MIN or end <= start:
        return spread([(" ", "text")], right, width)
    signs: list[Span] = [("─", "dim")] * cells

    def place(moment: int) -> int:
        """Return the timeline's cell for a time."""
        return min(cells - 1, (moment - start) * cells // (end - start + 1))

    events = sorted((*picture.events, *picture.later), key=lambda event: event.kind in FAULTS)
    for event in events:  # if several share a cell, a fault is shown
        if start <= event.unix_ms <= end:
            signs[place(event.unix_ms)] = event_sign(event.kind)
    signs[place(max(start, picture.now_ms))] = ("●", "cursor")
    left: list[Span] = [(" ├", "dim"), *signs, ("┤", "dim")]
    return spread(left, right, width)


def moment_at(picture: Picture, view: View, width: int, x: int) -> int | None:
    """Return the time that a click in column `x` selects: the end of that timeline cell. None outside the timeline."""
    cells = _line_cells(_clock_spans(picture, view, width), width)
    start, end = picture.oldest_ms, picture.newest_ms
    cell = x - _LINE_START_X
    if cells < _LINE_CELLS_MIN or end <= start or not 0 <= cell < cells:
        return None
    duration_ms = end - start + 1
    return start + ((cell + 1) * duration_ms - 1) // cells


def _line_cells(clock: Sequence[Span], width: int) -> int:
    """Return the timeline's length: the width without the clock, the two ends and their margins."""
    return width - 4 - width_of(clock)


def _clock_spans(picture: Picture, view: View, width: int) -> list[Span]:
    """Return the text to the right of the timeline: the time, the mode, and the keys that fit."""
    clock = clock_text(picture.now_ms, picture.epoch_ms)
    mode, style = mode_span(picture, view)
    word = mode.split()[0]
    # The mode is padded to a fixed width, so that the timeline keeps its length when the mode changes.
    right: list[Span] = [(f" {clock} ", "text"), (word, style), (" " * (7 - len(word)), "text")]
    if view.readonly and view.mode != "replay":
        right.append((" read-only: no faults ", "readonly"))
    elif width >= 76:
        words = "  e election  f fault " if width >= 100 else " "
        right.append((f"[ ] by event  {{ }} by 10 s{words}", "dim"))
    return right
