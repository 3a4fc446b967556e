"""Runs the demo in a thread beside the dashboard, and lets a person decide when each step begins.

The person can go to the next step (`n`), pause (`p`), or inject faults by hand, which also pauses the tour.
Waves of load run beside the tour and after it. Everything else is the headless demo (`cluster.testing.kinds.built_in.demo`).

The tour is the demo's script of faults. Meanwhile the writer puts keys, which are read back at the end for the verdict.
The waves are an extra load that rises and falls, so that the charts move.
"""

import contextlib
import math
import threading
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cluster.common.exits import CommandError
from cluster.testing.load.demo import DemoPlan, DemoWriter
from dashboard.presenter.view import TourStatus

if TYPE_CHECKING:
    from cluster.testing.kinds.built_in.demo.conduct import Demo
    from cluster.testing.kinds.built_in.demo.summary import DemoSummary
    from cluster.testing.kinds.built_in.demo.waves import Waves

JOIN_TIMEOUT_S: Final = 60.0
"""As long as the last answers of a demo may take (`cluster.testing.kinds.built_in.demo.conduct`)."""
POLL_S: Final = 0.05
SHOWN_S: Final = 2.5
"""How long the result of a step is shown before the next one is announced."""
STRETCH: Final = 3
"""The writer can continue at its rate for this many times the tour, so that a pause does not stop the
writes."""


class LiveTour:
    """Runs one tour.

    Its thread works; the screen's thread reads and controls it. See `dashboard.screen.tour.Tour`.
    """

    def __init__(self, run_dir: Path, plan: DemoPlan, seconds: float) -> None:
        """Prepare a tour of `seconds` on the cluster in `run_dir`. `plan` says how much the writer writes."""
        self.report: DemoSummary | None = None
        self.error: CommandError | None = None
        self._run_dir = run_dir
        self._plan = replace(plan, rounds=plan.rounds * STRETCH, seconds=plan.seconds * STRETCH)
        self._seconds = seconds
        self._changed = threading.Condition()
        """Guards the state that both threads use, and wakes the tour when the user acts."""
        self._stopping = False
        self._skips_wait = False
        """Whether the user has asked for the next step now."""
        self._paused = False
        self._waiting_s: float | None = None
        """The seconds until the next step; None outside a countdown."""
        self._announcement = "the cluster is being written to"
        self._verdict: TourStatus | None = None
        self._writer: DemoWriter | None = None
        self._waves: Waves | None = None
        self._result_s = 0.0
        """How long the previous step's result stays in the caption; 0 before the first step."""
        self._thread = threading.Thread(target=self._work, name="tour", daemon=True)

    def start(self) -> None:
        """Begin."""
        self._thread.start()

    # ---- the screen's side -----------------------------------------------------------------

    @property
    def caption(self) -> str:
        """The line that the dashboard shows: the tour's latest message, after a countdown or a note of the pause."""
        with self._changed:
            if self._paused and self._verdict is None:
                return f"TOUR PAUSED, p resumes the tour  next: {self._announcement}"
            if self._waiting_s is None:
                return self._announcement
            return f"in {math.ceil(self._waiting_s)} s: {self._announcement}"

    @property
    def verdict(self) -> TourStatus | None:
        """The tour's status: how many puts were acked, refused or unknown so far, and at the end the verdict."""
        if self._verdict is not None or self._writer is None:
            return self._verdict
        answers = self._writer.acknowledged
        refused = f" {len(answers.refused)} refused" if answers.refused else ""
        unknown = f" {len(answers.unknown)} unknown" if answers.unknown else ""
        return TourStatus(f"{len(answers.digests):,} puts acked{refused}{unknown}", "head")

    @property
    def acked(self) -> int:
        """Puts acknowledged so far."""
        return self._writer.acked if self._writer is not None else 0

    @property
    def is_over(self) -> bool:
        """Whether no step is left."""
        return self._verdict is not None

    def go_on(self) -> None:
        """Do the next step now."""
        self._revive_waves()
        with self._changed:
            self._skips_wait = True
            self._paused = False
            self._changed.notify_all()

    def pause(self) -> None:
        """Pause, or continue."""
        self._revive_waves()
        with self._changed:
            self._paused = not self._paused
            self._changed.notify_all()

    def take_over(self) -> None:
        """Pause, because the user causes a fault."""
        self._revive_waves()
        with self._changed:
            self._paused = True

    def _revive_waves(self) -> None:
        """Tell the waves of load that the user is active, so that they go on."""
        if self._waves is not None:
            self._waves.revive()

    def stop(self) -> None:
        """End the tour now, and wait for its thread if that was started."""
        with self._changed:
            self._stopping = True
            self._changed.notify_all()
        if self._thread.ident is not None:
            self._thread.join(JOIN_TIMEOUT_S)

    # ---- the thread ------------------------------------------------------------------------

    def _work(self) -> None:
        """Run the tour in this thread. An error ends it, and is shown unless the user has stopped the tour."""
        from cluster.emulator.local import LocalCluster
        from cluster.testing.kinds.built_in.demo.conduct import Demo

        cluster = LocalCluster(self._run_dir)
        run = Demo(cluster, self._plan, self._say)
        try:
            self._conduct(run)
        except CommandError as error:
            if not self._stopping:
                self.error = error
                self._say(f"the tour ended: {error}")
                self._verdict = TourStatus("TOUR FAILED", "bad")
        finally:
            run.close()
            cluster.close()

    def _conduct(self, run: Demo) -> None:
        """Play the tour's steps and check the result. After a pass, keep the load running until the user leaves."""
        self._writer = run.writer
        self._waves = run.waves
        has_waves = not run.cluster.spec.slow
        if has_waves:
            run.waves.start()
        for _ in run.play(self._seconds, self._count_down):
            if self._stopping:
                run.writer.finish(0)  # without waiting for its last answers
                return
            time.sleep(POLL_S)
        self._finish(run)
        if has_waves and self.report is not None and self.report.verdict == "pass":
            # Only after a pass: otherwise the logs are evidence, and must stay as they are.
            run.waves.start()
            while not self._stopping:
                # The waves pause while the cluster's own load runs, so show them each new status.
                with contextlib.suppress(CommandError):  # the screen reports a cluster that is gone
                    run.waves.see(run.cluster.last_frame())
                with self._changed:
                    self._changed.wait_for(lambda: self._stopping, 0.5)

    def _count_down(self, words: str, seconds: float) -> None:
        """Leave the previous step's result on the screen for a moment, then announce `words` and wait for `seconds`.

        A pause stops the countdown. The key `n` ends either wait early.
        """
        with self._changed:
            self._skips_wait = False
            self._changed.wait_for(lambda: self._stopping or self._skips_wait, self._result_s)
            self._announcement = words
            self._skips_wait = False
            self._result_s = SHOWN_S
            while not self._stopping and not self._skips_wait and (seconds > 0 or self._paused):
                self._waiting_s = seconds
                before = time.monotonic()
                self._changed.wait(POLL_S)
                if not self._paused:
                    seconds -= time.monotonic() - before
            self._waiting_s = None

    def _say(self, words: str) -> None:
        """Set the caption."""
        with self._changed:
            self._announcement = words.strip()

    def _finish(self, run: Demo) -> None:
        """Stop writing, end all faults, read everything back, and show the verdict."""
        self.report = report = run.finish()
        acked = len(report.acknowledged.digests)
        lost = len(report.findings.lost)
        words = f"{report.verdict.upper()} {acked:,} acked, {lost} lost"
        self._verdict = TourStatus(words, "headstrong" if report.verdict == "pass" else "bad")
        self._say(f"the tour is over: {words}. The cluster is yours until q")
