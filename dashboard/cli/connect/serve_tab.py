"""The dashboard of one browser tab. It attaches to a cluster, and never starts one.

    python -P -m dashboard.cli.connect.serve_tab RUN_DIR SERVER_PID read-only|faults

This file alone decides what a visitor can do. The browser sends nothing but keys, clicks and its size.
"""

import sys
from dataclasses import replace
from pathlib import Path
from typing import Final

from dashboard.cli.common.screens import data_dir_of, live_controller, look_of
from dashboard.screen.app import DeckApp
from node.system.orphans import die_with_parent

ALWAYS_REFUSED: Final = {
    "sql": "no SQL in a browser: a query can read any file on the server",
    "export scenario": "no export from a browser: it would write a file on the server",
    "screenshot": "no screenshot from a browser: it would write a file on the server",
}
"""Commands of `dashboard.screen.keymap` that no tab runs, with the reason."""
READ_ONLY_REFUSED: Final = ALWAYS_REFUSED | {
    "wal": "read-only: the WAL microscope reads files on the server; it needs the first address of serve --allow-faults"
}


def show(run_dir: Path, mode: str) -> int:
    """Run the dashboard until the tab closes. Return the exit code.

    Unless `mode` is "faults", the tab is read-only: it cannot send commands to the supervisor, it gets no data
    directory from which to read the files of nodes, and it shows log entries without their keys and values.
    """
    readonly = mode != "faults"
    look = look_of(data_dir=None if readonly else data_dir_of(run_dir))
    with live_controller(run_dir, readonly=readonly) as controller:
        controller.refused = READ_ONLY_REFUSED if readonly else ALWAYS_REFUSED
        controller.view = replace(controller.view, hides_contents=readonly)
        app = DeckApp(controller, look)
        app.run()
        return app.return_code or 0


if __name__ == "__main__" and die_with_parent(int(sys.argv[2])):
    sys.exit(show(Path(sys.argv[1]), sys.argv[3]))
