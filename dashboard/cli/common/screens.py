"""Opens the dashboard for a command. Textual is imported only when it runs."""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cluster.system.exits import CommandError, Exit
from dashboard.cli.common.encoding import needs_ascii
from dashboard.cli.common.output import note

if TYPE_CHECKING:
    from dashboard.screen.app import DeckApp, Look

TICKS_DEFAULT: Final = 10
TICKS_FAR: Final = 4
"""Over ssh: a slow line must not fall behind the picture."""


def data_dir_of(run_dir: Path) -> Path | None:
    """Return where a cluster's data is: its lock says so, even if its supervisor hangs."""
    from cluster.system.paths import FileLock

    holder = FileLock.read_holder(run_dir)
    return None if holder is None else Path(holder.data_dir)


def wall_clock_ms() -> int:
    """Return the wall clock, as frames have it."""
    return time.time_ns() // 1_000_000


def require_terminal(instead: str) -> None:
    """Refuse to draw where nobody sees it."""
    if (
        sys.stdin.isatty()
        and sys.stdout.isatty()
        and os.environ.get("TERM", "") not in ("", "dumb")
    ):
        return
    raise CommandError(Exit.USAGE, f"the dashboard needs a terminal; without one: {instead}")


def look_of(
    *, ascii_only: bool, light: bool, hz: int | None, data_dir: Path | None, shots: Path = Path()
) -> Look:
    """Return the look that options and environment ask for."""
    from dashboard.screen.app import Look

    # Textual takes an empty NO_COLOR for a wish, too; by its definition only a non-empty one is.
    if os.environ.get("NO_COLOR") == "":
        del os.environ["NO_COLOR"]
    theme = "mono" if os.environ.get("NO_COLOR") else ("light" if light else "dark")
    far = "SSH_TTY" in os.environ
    ascii_only = ascii_only or needs_ascii()
    ticks = hz or (TICKS_FAR if far else TICKS_DEFAULT)
    return Look(
        theme=theme, ascii_only=ascii_only, tick_s=1 / ticks, data_dir=data_dir, shots_dir=shots
    )


def run_app(controller: object, look: Look) -> int:
    """Run the application until it is left; return the exit code."""
    from dashboard.screen.app import DeckApp
    from dashboard.screen.controller import Controller

    assert isinstance(controller, Controller)
    app: DeckApp = DeckApp(controller, look)
    result = app.run()
    if app.terminal_lost:
        return 128 + signal.SIGHUP
    if app.return_code:
        raise CommandError(Exit.UNFIT, "the dashboard failed; the cluster goes on without it")
    if controller.picture.problem:
        note(controller.picture.problem)
    return result or 0
