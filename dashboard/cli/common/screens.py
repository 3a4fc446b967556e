"""Opens the dashboard for a command. Textual is imported only when it runs."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.output import is_unicode, note
from node.system import cluster_time

if TYPE_CHECKING:
    from dashboard.screen.app import Look
    from dashboard.screen.controller import Controller

TICKS_DEFAULT: Final = 10
TICKS_OVER_SSH: Final = 4
"""Fewer updates per second, so that a slow connection keeps up."""


def data_dir_of(run_dir: Path) -> Path | None:
    """Return a running cluster's data directory. It comes from the lock file, so a hung supervisor is harmless."""
    from cluster.common.files.paths import FileLock

    holder = FileLock.read_holder(run_dir)
    return None if holder is None else Path(holder.data_dir)


def wall_clock_ms() -> int:
    """Return the current Unix time in ms, on the clock of the cluster's status frames."""
    return cluster_time.unix_ms()


def has_terminal() -> bool:
    """Tell whether stdin and stdout are a terminal that can show the dashboard."""
    can_draw = os.environ.get("TERM", "") not in ("", "dumb")
    return sys.stdin.isatty() and sys.stdout.isatty() and can_draw


def require_terminal(instead: str) -> None:
    """Raise `CommandError` if the dashboard cannot be shown. The error advises the command `instead`."""
    if not has_terminal():
        raise CommandError(Exit.USAGE, f"the dashboard needs a terminal; without one: {instead}")


def look_of(
    *,
    ascii_only: bool = False,
    light: bool = False,
    hz: int | None = None,
    data_dir: Path | None = None,
    shots: Path = Path(),
) -> Look:
    """Return the dashboard's display settings, from the options and the environment.

    `hz` is the number of updates per second, and `shots` the directory for screenshots.
    """
    from dashboard.screen.app import Look

    # An empty NO_COLOR must have no effect (no-color.org), but Textual would turn colours off.
    if os.environ.get("NO_COLOR") == "":
        del os.environ["NO_COLOR"]
    theme = "light" if light else "dark"
    if os.environ.get("NO_COLOR"):
        theme = "mono"
    is_over_ssh = "SSH_TTY" in os.environ
    ascii_only = ascii_only or not is_unicode(sys.__stdout__)
    ticks = hz or (TICKS_OVER_SSH if is_over_ssh else TICKS_DEFAULT)
    return Look(
        theme=theme, ascii_only=ascii_only, tick_s=1 / ticks, data_dir=data_dir, shots_dir=shots
    )


@contextmanager
def live_controller(run_dir: Path, *, readonly: bool = False, **extra: Any) -> Iterator[Controller]:
    """Yield the dashboard's controller for a running cluster. `extra` goes to `Controller`.

    A read-only controller gets no runner, which is the part that sends commands to the supervisor.
    """
    from dashboard.screen.controller import Controller
    from dashboard.screen.runner import LiveRunner
    from dashboard.sources.live import LiveSource

    # A slide show must know when the user changes the cluster, so that its next slide restores it.
    slides = extra.get("slides")
    on_change = slides.take_over if slides else lambda: None
    with (
        closing(LiveSource(run_dir)) as source,
        nullcontext() if readonly else closing(LiveRunner(run_dir, on_change)) as runner,
    ):
        yield Controller(source, wall_clock_ms, runner=runner, **extra)


def run_app(controller: Controller, look: Look) -> int:
    """Run the dashboard until the user leaves it, and return the exit code."""
    from dashboard.screen.app import DeckApp

    app = DeckApp(controller, look)
    result = app.run()
    if app.terminal_lost:
        return 128 + signal.SIGHUP  # the code that a shell gives for a hangup
    if app.return_code:
        raise CommandError(Exit.UNFIT, "the dashboard failed; the cluster keeps running without it")
    if controller.picture.problem:
        note(controller.picture.problem)
    return result or 0


def show_recording(run: str, look: Look, *, large: bool = False) -> int:
    """Open a recording on the dashboard; return the exit code."""
    from dashboard.cli.common.recorded import open_recording
    from dashboard.screen.controller import Controller
    from dashboard.sources.replay import ReplaySource

    recording = open_recording(run)
    with closing(ReplaySource(recording)) as source:
        controller = Controller(source, wall_clock_ms, large=large)
        if recording.damage:
            controller.say(f"a part of the recording cannot be read: {recording.damage[0]}")
        return run_app(controller, look)
