"""The line that names the limit of emulated hardware, and the bar of a device."""

from typing import Final

from cluster.emulator.status.device_watch import FULL
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.hardware import HOSTS_FIGURES, limit_phrases
from cluster.emulator.status.symbols import UNKNOWN
from dashboard.presenter.parts.bars import meter
from dashboard.presenter.text import Row, Span, fit, width_of

BAR_FROM: Final = 10


def limit_rows(frame: ClusterFrame, width: int) -> tuple[Row, ...]:
    """Return the row that says what limits the emulated hardware; no row without emulation."""
    if frame.emulation is None:
        return ()
    cause, *others = limit_phrases(frame)
    spans: list[Span] = [(f"  {cause}", "strong" if frame.emulation.full else "text")]
    if frame.emulation.host_problem:
        # The real computer is the limit. Warn of that, in a fixed short form if the cause does not fit.
        spans = [(f"  {cause if len(cause) + 2 <= width else HOSTS_FIGURES}", "warn")]
    for phrase in others:
        if width_of(spans) + len(phrase) + 3 <= width:
            spans.append((f" · {phrase}", "dim"))
    return (fit(spans, width),)


def device_spans(percent: float | None, width: int) -> list[Span]:
    """Return a device's utilization as a bar and a percentage, in exactly `width`. A narrow column has no bar."""
    if percent is None:
        return [(UNKNOWN.rjust(width), "dim")]
    is_saturated = percent >= 100 * FULL
    if width < BAR_FROM:
        return [(f"{percent:{width}.0f}", "warn" if is_saturated else "text")]
    # The margin takes 2 cells, and the number 4.
    bar = meter(percent / 100, width - 6, "warn" if is_saturated else "bar")
    return [("  ", "text"), *bar, (f"{percent:4.0f}", "warn" if is_saturated else "text")]
