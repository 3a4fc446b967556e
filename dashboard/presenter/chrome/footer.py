"""The lines at the bottom: the caption of a tour, and the timeline."""

from collections.abc import Sequence

from cluster.emulator.status.narrator import clock_text
from cluster.emulator.status.symbols import FAULTS, event_sign
from dashboard.presenter.chrome.header import mode_span
from dashboard.presenter.text import Row, Span, clip, fit, spread, width_of, wrapped
from dashboard.presenter.view import SLIDE_LINES, Picture, View


def caption_rows(view: View, width: int) -> tuple[Row, ...]:
    """Return the words that explain what happens, or the slide of a lesson.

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
    is_below = bool(slide and view.notice) and len(body) < SLIDE_LINES
    words = [(f" {title if is_below else view.notice or title}", "caption")]
    hint = [(f" {clip(slide.hint, width // 3)} ", "caption")] if slide else []
    first, *others = wrapped(words, width - width_of(hint), 1)
    rows = [spread(first, hint, width, "caption"), *_filled(others, width)]
    if slide is None:
        return tuple(rows)
    below = _filled(wrapped([(f" {view.notice}", "caption")], width, 1), width) if is_below else []
    return (*rows, *body, *[fit([], width)] * (SLIDE_LINES - len(body) - len(below)), *below)


def _filled(rows: Sequence[Row], width: int) -> list[Row]:
    return [fit([(text, "caption") for text, _ in row], width, "caption") for row in rows]


def _slide_rows(lines: Sequence[tuple[str, str]], width: int) -> list[Row]:
    """Join the lines that continue (see `Slide`), and wrap them for this width if one is too long."""
    if all(width_of([(text.rstrip(), style)]) < width for text, style in lines):
        return [((f" {text.rstrip()}", style),) for text, style in lines]
    joined: list[Span] = []
    for text, style in lines:
        continues = bool(joined) and joined[-1][0].endswith(" ") and joined[-1][1] == style
        joined.append((joined.pop()[0] + text if continues else text, style))
    return [row for text, style in joined for row in wrapped([(f" {text}", style)], width, 1)]


def timeline_row(picture: Picture, view: View, width: int) -> Row:
    """Return the time line: the kept time, its events, and the cursor."""
    right = _clock(picture, view, width)
    cells = _line_cells(right, width)
    start, end = picture.oldest_ms, picture.newest_ms
    if cells < 8 or end <= start:
        return spread([(" ", "text")], right, width)
    signs: list[Span] = [("─", "dim")] * cells

    def place(moment: int) -> int:
        return min(cells - 1, (moment - start) * cells // (end - start + 1))

    events = sorted((*picture.events, *picture.later), key=lambda event: event.kind in FAULTS)
    for event in events:  # if several share a cell, a fault is shown
        if start <= event.unix_ms <= end:
            signs[place(event.unix_ms)] = event_sign(event.kind)
    signs[place(max(start, picture.now_ms))] = ("●", "cursor")
    left: list[Span] = [(" ├", "dim"), *signs, ("┤", "dim")]
    return spread(left, right, width)


def moment_at(picture: Picture, view: View, width: int, x: int) -> int | None:
    """Return the last moment of the time line's cell in column `x`; None beside the line."""
    cells = _line_cells(_clock(picture, view, width), width)
    start, end = picture.oldest_ms, picture.newest_ms
    if cells < 8 or end <= start or not 2 <= x < cells + 2:
        return None
    return start + ((x - 1) * (end - start + 1) - 1) // cells


def _line_cells(clock: Sequence[Span], width: int) -> int:
    return width - 4 - width_of(clock)


def _clock(picture: Picture, view: View, width: int) -> list[Span]:
    clock = clock_text(picture.now_ms, picture.epoch_ms)
    mode, style = mode_span(picture, view)
    word = mode.split()[0]
    right: list[Span] = [(f" {clock} ", "text"), (word, style), (" " * (7 - len(word)), "text")]
    if view.readonly and view.mode != "replay":
        right.append((" read-only: no faults ", "readonly"))
    elif width >= 76:
        words = "  e election  f fault " if width >= 100 else " "
        right.append((f"[ ] by event  {{ }} by 10 s{words}", "dim"))
    return right
