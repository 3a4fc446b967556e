"""Waits for a slide of a lesson."""

import threading

from dashboard.screen.slide_show import SlideShow


def await_hint(show: SlideShow, hint: str) -> None:
    for _ in range(6_000):
        if show.slide.hint == hint:
            return
        threading.Event().wait(0.01)
    raise AssertionError(show.slide)
