"""Shows `bench smr-vs-wal` while it runs on another thread."""

import asyncio
import signal
from concurrent.futures import Future, ThreadPoolExecutor
from typing import override

from textual import events
from textual.app import ComposeResult

from cluster.bench.harness import Say
from cluster.bench.paper.run import CASES, PaperBench, Point, smr_vs_wal
from cluster.bench.report import BenchReport
from cluster.common.exits import CommandError, Exit
from cluster.common.text.plurals import counted
from dashboard.presenter.pages.paper import paper_rows
from dashboard.presenter.text import Row
from dashboard.presenter.view import Size
from dashboard.screen.canvas import Canvas
from dashboard.screen.look import Look, StyledApp

TICK_S = 0.5
"""The screen takes processor time from the bench, so it is drawn rarely."""


class PaperApp(StyledApp[None]):
    """The screen. The bench's thread calls `say` and `add`."""

    CSS = "Screen { overflow: hidden; }"

    def __init__(self, look: Look) -> None:
        super().__init__(look)
        self.canvas = Canvas(self._rows, "canvas")
        self._points: list[Point] = []
        self._status = "starting the logs"
        self._chosen = 0
        """The shown entry size, as a position in `CASES` from 1. 0 shows the size that is being measured."""
        self._left = False
        """Whether the screen has closed."""

    def show(self, settings: PaperBench, note: Say) -> BenchReport:
        """Run the benchmark in a thread, show its progress until the user quits, and return its report.

        Raises the benchmark's errors, and KeyboardInterrupt if the user quits early. `note` prints a line after the
        screen has closed.
        """
        with ThreadPoolExecutor(1) as thread:
            report = thread.submit(smr_vs_wal, settings, self.say, self.add)
            report.add_done_callback(self._ended)
            try:
                self.run()
            finally:
                self._left = True
            if self.return_code and not self.terminal_lost:
                raise CommandError(Exit.UNFIT, "the screen failed")
            if not report.done():
                note("stopping after the current step; that can take some seconds")
            return report.result()

    def say(self, text: str) -> None:
        """Set the status line. If the user has quit, raise KeyboardInterrupt to stop the benchmark's thread."""
        if self._left:
            raise KeyboardInterrupt
        self._status = text

    def add(self, point: Point) -> None:
        """Add one measurement to the charts."""
        self._points.append(point)
        self.say(f"measuring {counted(point.nodes, 'node')}")

    def _ended(self, report: Future[BenchReport]) -> None:
        """Show that the bench has ended."""
        self._status = (
            "failed: q prints why" if report.exception() else "done: q prints the verdicts"
        )

    @override
    def compose(self) -> ComposeResult:
        """Make the canvas."""
        yield self.canvas

    @override
    def on_mount(self) -> None:
        """Begin to draw, and let signals end the screen."""
        self.set_interval(TICK_S, self.canvas.paint)
        if not self.is_headless:
            for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
                asyncio.get_running_loop().add_signal_handler(number, self.exit)

    def on_key(self, event: events.Key) -> None:
        """Handle a key: a digit chooses the entry size to show (0: the one being measured), and q quits."""
        if event.key in ("q", "ctrl+c", "ctrl+q"):
            self.exit()
        elif event.key in map(str, range(len(CASES) + 1)):
            self._chosen = int(event.key)
            self.canvas.paint()

    def _rows(self, size: Size) -> tuple[Row, ...]:
        """Draw the results so far, for the chosen entry size or else the one being measured."""
        # A copy, because the benchmark's thread appends to the list.
        points = self._points[:]
        sizes = [case.value_bytes for case in CASES]
        latest = sizes.index(points[-1].value_bytes) if points else 0
        return paper_rows(points, self._chosen - 1 if self._chosen else latest, self._status, size)
