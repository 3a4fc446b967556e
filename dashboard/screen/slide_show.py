"""Presenter mode: a lesson as captions below the live dashboard.

A thread plays the lesson and fills slides. It waits wherever a learner would press Enter. The screen's thread
moves through the slides. A cluster cannot go back, so an earlier slide shows the dashboard as it was then.
A slide keeps the statements of its text, and says so if the frame beside it contradicts one.
Each step is one numbered slide, which continues on further pages (3, 3b, 3c) as its results come.
"""

import contextlib
import shutil
import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from string import ascii_lowercase
from typing import Final, override

from cluster.common.closing import Closing
from cluster.emulator.status.frames import ClusterFrame
from dashboard.course.lab import Lab
from dashboard.course.lesson import Lesson, Step
from dashboard.course.player import Answer, Tone, play
from dashboard.course.statements import corrections, statements
from dashboard.course.terminal import choices, folded, paragraphs
from dashboard.presenter.view import SLIDE_LINES, Measured, Slide
from node.system import cluster_time

WIDTH_MAX: Final = 118
RESTORING: Final = "A new cluster is brought to where this slide begins."
OTHER_CLUSTER: Final = "This text is about an earlier cluster"
_STYLES: Final[dict[Tone, str]] = {
    "text": "text", "heading": "title", "question": "warn", "answer": "leader", "warning": "bad",
}  # fmt: skip


LAG_MS: Final = 1_500
"""The screen's frame may be this much older than the one in which a statement became true."""


class _JumpError(Exception):
    """The presenter wants another slide."""


@dataclass(slots=True)
class _Page:
    """One screenful of a slide's text."""

    number: int = 1
    """The slide to which it belongs."""
    stated_ms: int = 0
    lines: list[tuple[str, str]] = field(default_factory=list)
    stated: set[str] = field(default_factory=set)
    step: Step = field(default_factory=Step)
    """The step that says what the dashboard shows beside this page."""
    steps_begun: int = 0
    begun_ms: int = 0
    measured: tuple[Measured, ...] = ()
    """What its step had measured when its last line came."""
    has_question: bool = False
    left_ms: int | None = None
    """When the presenter first went on from this page."""
    supervisor_pid: int | None = None
    """Of the lesson's cluster at that time."""


class SlideShow(Closing):
    """A `dashboard.screen.tour.Slides` for the screen, and an `Audience` for the lesson."""

    def __init__(
        self,
        lesson: Lesson,
        lab: Lab,
        *,
        way_on: str = "",
        start: int = 1,
        reached: Callable[[int], object] = lambda _: None,
    ) -> None:
        """Begin to play at slide `start`; see `play`. From now on, only the thread of the show uses `lab`.

        `way_on` is the hint of the last slide in a track. Without it, that slide stays until the presenter quits.
        """
        self.is_finished = False
        self._way_on = way_on
        self.answers: list[Answer] = []
        self.error: Exception | None = None
        self._lesson = lesson
        self._lab = lab
        self._width = max(40, min(WIDTH_MAX, shutil.get_terminal_size().columns - 2))
        self._changed = threading.Condition()
        self._pages = [_Page(start, steps_begun=start - 1)]
        self._goal: int | None = start
        """The slide at which the thread shall begin again."""
        self._reached = reached
        self._at = 0
        self._state = "working"
        """working, waiting (for the presenter), over, or closing."""
        self._progress = ""
        self._measured_before = 0
        """How many of the lab's measurements belong to earlier steps."""
        self._thread = threading.Thread(target=self._work, name="lesson", daemon=True)
        self._thread.start()

    @override
    def close(self) -> None:
        """End the lesson now."""
        with self._changed:
            self._state = "closing"
            self._changed.notify_all()
        self._lab.interrupt()
        self._thread.join()

    # ---- the screen's side -----------------------------------------------------------------

    @property
    def slide(self) -> Slide:
        """The slide at the cursor, as the lesson wrote it."""
        return self.slide_for(None)

    def slide_for(self, frame: ClusterFrame | None) -> Slide:
        """Return the slide at the cursor. Its text is dimmed if `frame` no longer fits what it says."""
        with self._changed:
            is_last = self._at == len(self._pages) - 1
            hint = self._last_page_hint() if is_last else "n: next"
            page = self._pages[self._at]
            earlier = sum(other.number == page.number for other in self._pages[: self._at])
            letter = ascii_lowercase[min(earlier, len(ascii_lowercase) - 1)] if earlier else ""
            title = f"{self._lesson.title} · {page.number}{letter}"
            lines = tuple(page.lines)
            if not lines and (previous := self._pages[self._at - 1]).has_question:
                lines = tuple((text, "dim") for text, _ in previous.lines)
            is_late = frame is not None and 0 < page.stated_ms - frame.unix_ms < LAG_MS
            total = self._lesson.slides
            is_restoring = is_last and self._lab.is_restoring
            if is_restoring:
                lines = ((RESTORING, "dim"),)
            elif frame and page.supervisor_pid not in (None, frame.supervisor_pid):
                title = OTHER_CLUSTER
                total = 0
                lines = tuple((text, "dim") for text, _ in lines)
            elif frame and not is_late and (facts := corrections(sorted(page.stated), frame)):
                title = f"Now {', '.join(facts)}; this text is from before"
                total = 0
                lines = tuple((text, "dim") for text, _ in lines)
            step = page.step
            usual = self._lesson.page
            if step.messages and usual == "main":
                usual = "messages"
            shown = step.page or ("ring" if step.logs else usual)
            unknown = self._lesson.unknown_after(page.steps_begun)
            is_large = step.logs or unknown is not None
            return Slide(
                title=title,
                hint=hint,
                lines=lines,
                large=is_large,
                page=shown,
                only=step.messages,
                unknown=unknown,
                measured=page.measured,
                since_ms=page.begun_ms,
                total=total,
                is_restoring=is_restoring,
            )

    def _last_page_hint(self) -> str:
        """Say what the lesson is doing, or what the next key does, on the newest page."""
        if self._state == "working":
            return self._progress or "working …"
        if self._state == "waiting":
            return "n: restore, go on" if self._lab.is_disturbed else "n: next"
        return self._way_on or "the end"

    def turn(self, step: int) -> int | None:
        """Go one page forward (1) or back (-1). Return the time to show beside it in Unix ms; None for the present."""
        with self._changed:
            if step == 0 and self._goal is not None:  # these pages are about to go
                return None
            if step < 0 and self._at == 0 and self._pages[0].number > 1:
                self.go_to(self._pages[0].number - 1)
                return None
            leaves_last = step > 0 and self._at == len(self._pages) - 1
            if leaves_last and self._state == "over" and self._way_on:
                self.is_finished = True
            if leaves_last and self._state == "waiting":
                self._add_page()
                self._state = "working"
                self._progress = ""
                self._changed.notify_all()
            page = self._pages[self._at]
            if step > 0 and self._at < len(self._pages) - 1 and page.left_ms is None:
                page.left_ms = cluster_time.unix_ms()
                page.supervisor_pid = self._lab.cluster.supervisor_pid if self._lab.shape else None
            self._at = max(0, min(self._at + step, len(self._pages) - 1))
            return self._pages[self._at].left_ms

    @property
    def outline(self) -> list[str]:
        """The first words of each slide."""
        return self._lesson.outline()

    def go_to(self, number: int) -> None:
        """Make the lesson's thread begin again at this slide, on a restored cluster."""
        with self._changed:
            self._goal = number
            self._state = "working"
            self._progress = ""
            self._lab.disturb()
            self._changed.notify_all()

    def take_over(self) -> None:
        """Note that the user changes the cluster, so that the next slide restores it."""
        self._lab.disturb()

    # ---- the lesson's side -----------------------------------------------------------------

    is_attended = True

    def say(self, text: str, tone: Tone = "text") -> None:
        """Add paragraphs. Each begins a new slide if it does not fit."""
        if tone == "heading":
            self._measured_before = len(self._lab.measured)
        for lines in paragraphs(text, self._width):
            is_prose = not lines[0].startswith("  ")
            flowed = [*(f"{line} " for line in lines[:-1]), lines[-1]] if is_prose else lines
            room = SLIDE_LINES if tone == "heading" else len(lines)
            self._add(flowed, _STYLES[tone], room, statements(text))

    def show(self, line: str) -> None:
        """Add a line of output."""
        self._add(folded(line, self._width), "strong" if line.startswith("$ ") else "dim")

    def show_drawn(self, line: str) -> None:
        """Do nothing, because the dashboard above the slide draws the same."""

    def draw(self, frame: ClusterFrame, unknown: frozenset[str]) -> None:
        """Do nothing, because the dashboard above the slide already shows the cluster."""

    def begin(self, step: Step) -> None:
        """Turn the dashboard to what the step is about."""
        with self._changed:
            self._measured_before = len(self._lab.measured)
            self._pages[-1].step = step
            self._pages[-1].steps_begun = self._pages[-1].number
            self._pages[-1].begun_ms = cluster_time.unix_ms()

    def progress(self, line: str) -> None:
        """Show a line in the title."""
        self._progress = line

    def predict(self, step: Step) -> None:
        """Show the question, and let the room discuss it."""
        self.say(step.ask + ("" if step.number else f"\n\n  {choices(step)}"), "question")
        self._pages[-1].has_question = True
        self.pause()

    def pause(self) -> None:
        """Wait until the presenter goes on from the last slide."""
        with self._changed:
            if self._state == "working" and self._goal is None:
                self._state = "waiting"
            self._changed.wait_for(lambda: self._state != "waiting")
            if self._state == "closing":
                raise KeyboardInterrupt
            if self._goal is not None:
                raise _JumpError

    def _add_page(self) -> None:
        """Begin an empty page that continues the last page's slide."""
        last = self._pages[-1]
        self._pages.append(
            _Page(last.number, step=last.step, steps_begun=last.steps_begun, begun_ms=last.begun_ms)
        )

    def _add(self, lines: list[str], style: str, room: int = 1, stated: Iterable[str] = ()) -> None:
        """Append lines to the last page, and continue on a new page when it is full.

        The first line needs `room` free lines. `stated` are the text's claims about the cluster.
        """
        with self._changed:
            if self._goal is not None:
                return
            for number, line in enumerate(lines):
                used = len(self._pages[-1].lines)
                if used and used + (1 if number else room) > SLIDE_LINES:
                    self._add_page()
                self._pages[-1].lines.append((line, style))
                self._pages[-1].stated.update(stated)
                if stated:
                    self._pages[-1].stated_ms = cluster_time.unix_ms()
                self._pages[-1].measured = tuple(self._lab.measured[self._measured_before :])

    def _number(self, number: int) -> None:
        """Note that the lesson has reached the slide with this number."""
        with self._changed:
            self._pages[-1].number = number
            if number > len(self._lesson.step):
                self._pages[-1].steps_begun = number
        self._reached(number)

    def _work(self) -> None:
        """Play the lesson in this thread, and again from each slide to which the presenter jumps."""
        while (start := self._next_start()) is not None:
            try:
                with contextlib.suppress(KeyboardInterrupt, _JumpError):  # the presenter has left
                    for answer in play(self._lesson, self._lab, self, start, self._number):
                        self.answers.append(answer)
            except Exception as error:  # the screen's thread raises it again
                if self._state != "closing" and self._goal is None:
                    self.error = error
                    self.say(f"The lesson ends here: {error}", "warning")
                    self.say("J lists the slides, and goes on with any of them.")

    def _next_start(self) -> int | None:
        """Wait until the presenter chooses a slide, and clear the pages for it. None: the show closes."""
        with self._changed:
            if self._goal is None and self._state != "closing":
                self._state = "over"
            self._changed.wait_for(lambda: self._state != "over")
            start = self._goal
            self._goal = None
            if start is None or self._state == "closing":
                return None
            step = self._lesson.step[min(start, len(self._lesson.step)) - 1]
            self._pages = [_Page(start, step=step, steps_begun=start - 1)]
            self._at = 0
            self.error = None
            return start
