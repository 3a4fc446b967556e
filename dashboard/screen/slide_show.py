"""Presenter mode: a lesson as captions below the live dashboard.

A thread plays the lesson and fills slides. It waits wherever a learner would press Enter. The screen's thread
moves through the slides. A cluster cannot go back, so an earlier slide shows the dashboard as it was then.
A statement is a checkable claim about the cluster in a slide's text. If the shown frame (the cluster's status)
contradicts one, the slide says so. The lab is the lesson's cluster and the means to run commands on it.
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
    """When its last statement was added, in Unix ms."""
    lines: list[tuple[str, str]] = field(default_factory=list)
    """The text and style of each line."""
    stated: set[str] = field(default_factory=set)
    """The statements in its text."""
    step: Step = field(default_factory=Step)
    """The step that says what the dashboard shows beside this page."""
    steps_begun: int = 0
    """How many steps of the lesson have begun. This decides which terms count as explained."""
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
        """Start the thread that plays the lesson from slide `start`. From now on, only that thread may use `lab`.

        `way_on` is the hint on the last slide if the presenter can go on from there, as in a track of lessons.
        Without it, that slide stays until the presenter quits. `reached` gets the number of each slide that begins.
        """
        self.is_finished = False
        self._next_lesson_hint = way_on
        self.answers: list[Answer] = []
        self.error: Exception | None = None
        self._lesson = lesson
        self._lab = lab
        self._width = max(40, min(WIDTH_MAX, shutil.get_terminal_size().columns - 2))
        self._changed = threading.Condition()
        self._pages = [_Page(start, steps_begun=start - 1)]
        self._goal: int | None = start
        """The target of a pending jump: the slide at which the thread must begin again."""
        self._reached = reached
        self._at = 0
        """The cursor: the index of the shown page."""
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
        """Return the slide at the cursor: its text, and what the dashboard must show beside it.

        If `frame` is from another cluster or contradicts a statement, the text is dimmed and the title says why.
        """
        with self._changed:
            is_last = self._at == len(self._pages) - 1
            hint = self._last_page_hint() if is_last else "n: next"
            page = self._pages[self._at]
            pages_before = sum(other.number == page.number for other in self._pages[: self._at])
            letter = (
                ascii_lowercase[min(pages_before, len(ascii_lowercase) - 1)] if pages_before else ""
            )
            title = f"{self._lesson.title} · {page.number}{letter}"
            lines = tuple(page.lines)
            # Keep the question on the screen until its answer begins.
            if not lines and (previous := self._pages[self._at - 1]).has_question:
                lines = tuple((text, "dim") for text, _ in previous.lines)
            # A frame from just before the statement may not show its effect yet, so it is no contradiction.
            frame_lags = frame is not None and 0 < page.stated_ms - frame.unix_ms < LAG_MS
            total = self._lesson.slides  # 0 below, where the title has no slide number
            is_restoring = is_last and self._lab.is_restoring
            if is_restoring:
                lines = ((RESTORING, "dim"),)
            elif frame and page.supervisor_pid not in (None, frame.supervisor_pid):
                title = OTHER_CLUSTER
                total = 0
                lines = tuple((text, "dim") for text, _ in lines)
            elif frame and not frame_lags and (facts := corrections(sorted(page.stated), frame)):
                title = f"Now {', '.join(facts)}; this text is from before"
                total = 0
                lines = tuple((text, "dim") for text, _ in lines)
            step = page.step
            default_page = self._lesson.page
            if step.messages and default_page == "main":
                default_page = "messages"
            dashboard_page = step.page or ("ring" if step.logs else default_page)
            unexplained_terms = self._lesson.unknown_after(page.steps_begun)
            is_large = step.logs or unexplained_terms is not None
            return Slide(
                title=title,
                hint=hint,
                lines=lines,
                large=is_large,
                page=dashboard_page,
                only=step.messages,
                unknown=unexplained_terms,
                measured=page.measured,
                since_ms=page.begun_ms,
                total=total,
                is_restoring=is_restoring,
            )

    def _last_page_hint(self) -> str:
        """Say what the lesson is doing, or what the next key does, on the last page so far."""
        if self._state == "working":
            return self._progress or "working …"
        if self._state == "waiting":
            return "n: restore, go on" if self._lab.is_disturbed else "n: next"
        return self._next_lesson_hint or "the end"  # the lesson is over

    def turn(self, step: int) -> int | None:
        """Move the cursor one page forward (1), back (-1) or not at all (0). After the newest page, the lesson goes on.

        Return the time to show beside the page, in Unix ms: when the presenter first left it. None means the present.
        """
        with self._changed:
            if step == 0 and self._goal is not None:  # a pending jump replaces these pages
                return None
            # The show began or jumped here, so the previous slide has no pages and must be played.
            if step < 0 and self._at == 0 and self._pages[0].number > 1:
                self.go_to(self._pages[0].number - 1)
                return None
            leaves_last = step > 0 and self._at == len(self._pages) - 1
            if leaves_last and self._state == "over" and self._next_lesson_hint:
                self.is_finished = True
            if leaves_last and self._state == "waiting":
                self._add_page()
                self._state = "working"
                self._progress = ""
                self._changed.notify_all()
            page = self._pages[self._at]
            # Remember the moment, so that a return to this page shows the cluster as it was.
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
        """Add text to the slide. A paragraph that does not fit begins a new page, and so does every heading."""
        if tone == "heading":
            self._measured_before = len(self._lab.measured)
        for lines in paragraphs(text, self._width):
            is_prose = not lines[0].startswith("  ")
            # A trailing space marks a line that continues, so that a narrower window can wrap it again.
            flowed = [*(f"{line} " for line in lines[:-1]), lines[-1]] if is_prose else lines
            room = SLIDE_LINES if tone == "heading" else len(lines)
            self._add(flowed, _STYLES[tone], room, statements(text))

    def show(self, line: str) -> None:
        """Add a line of a command's output. The command itself begins with "$ ", and is emphasized."""
        self._add(folded(line, self._width), "strong" if line.startswith("$ ") else "dim")

    def show_drawn(self, line: str) -> None:
        """Do nothing, because the dashboard above the slide draws the same."""

    def draw(self, frame: ClusterFrame, unknown: frozenset[str]) -> None:
        """Do nothing, because the dashboard above the slide already shows the cluster."""

    def begin(self, step: Step) -> None:
        """Record on the newest page that this step begins. The step decides what the dashboard shows beside it."""
        with self._changed:
            self._measured_before = len(self._lab.measured)
            self._pages[-1].step = step
            self._pages[-1].steps_begun = self._pages[-1].number
            self._pages[-1].begun_ms = cluster_time.unix_ms()

    def progress(self, line: str) -> None:
        """Show a line in the title."""
        self._progress = line

    def predict(self, step: Step) -> None:
        """Show the step's question, with its choices unless it asks for a number, and wait for the presenter."""
        self.say(step.ask + ("" if step.number else f"\n\n  {choices(step)}"), "question")
        self._pages[-1].has_question = True
        self.pause()

    def pause(self) -> None:
        """Block the lesson's thread until the presenter goes on from the newest page.

        Raises KeyboardInterrupt if the show closes, and `_JumpError` if the presenter jumps to another slide.
        """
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
            if self._goal is not None:  # a pending jump replaces these pages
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
        """Give the newest page the number of the slide that the lesson has reached, and report it to `reached`."""
        with self._changed:
            self._pages[-1].number = number
            # The closing slides come after all steps.
            if number > len(self._lesson.step):
                self._pages[-1].steps_begun = number
        self._reached(number)

    def _work(self) -> None:
        """Play the lesson in this thread, and again from each slide to which the presenter jumps."""
        while (start := self._next_start()) is not None:
            try:
                with contextlib.suppress(KeyboardInterrupt, _JumpError):  # closed, or a jump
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
            # The closing slides have no step of their own, and use the last one.
            step = self._lesson.step[min(start, len(self._lesson.step)) - 1]
            self._pages = [_Page(start, step=step, steps_begun=start - 1)]
            self._at = 0
            self.error = None
            return start
