"""The dashboard of one browser tab. It attaches to a cluster, and never starts one.

    python -P -m dashboard.cli.connect.serve_tab RUN_DIR SERVER_PID read-only|faults

This file alone decides what a visitor can do. The browser sends nothing but keys, clicks and its size.
"""

from __future__ import annotations

import contextlib
import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

from dashboard.cli.common.screens import data_dir_of, look_of, wall_clock_ms
from dashboard.screen.app import DeckApp
from dashboard.screen.controller import Controller
from dashboard.screen.runner import LiveRunner
from dashboard.sources.live import LiveSource
from node.lifeline import die_with_parent

ALWAYS_REFUSED: Final = {
    "sql": "no SQL in a browser: a query can read any file of the host",
    "screenshot": "no screenshot from a browser: it would write a file on the host",
}
"""Commands of `dashboard.screen.keymap` that no tab runs, with the reason."""
READ_ONLY_REFUSED: Final = ALWAYS_REFUSED | {
    "wal": "read-only: the WAL microscope reads files of the host; it needs serve --allow-faults"
}


def show(run_dir: Path, mode: str) -> int:
    """Run the dashboard until the tab closes. Return the exit code.

    A read-only tab gets no runner, so it cannot send the supervisor a fault or a mark. It also gets no data
    directory, so its pages cannot read the files of nodes, and it draws entries without keys and values.
    """
    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(LiveSource(run_dir)))
        look = look_of(ascii_only=False, light=False, hz=None, data_dir=None)
        runner, refused = None, READ_ONLY_REFUSED
        if mode == "faults":
            runner = stack.enter_context(contextlib.closing(LiveRunner(run_dir)))
            look, refused = replace(look, data_dir=data_dir_of(run_dir)), ALWAYS_REFUSED
        controller = Controller(source, wall_clock_ms, runner=runner)
        controller.refused = refused
        controller.view = replace(controller.view, hides_contents=runner is None)
        app = DeckApp(controller, look)
        app.run()
        return app.return_code or 0


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    sys.exit(show(Path(sys.argv[1]), sys.argv[3]))
