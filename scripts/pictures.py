"""Takes the manual's pictures of the dashboard from real clusters: python -m scripts.pictures [NAME ...]."""

from __future__ import annotations

import asyncio
import re
import sys
import tempfile
from pathlib import Path
from typing import Any, Final, NamedTuple

from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from dashboard.cli.common.screens import live_controller
from dashboard.screen import palette
from dashboard.screen.app import DeckApp, Look
from dashboard.screen.controller import Controller

DOCS: Final = Path(__file__).resolve().parent.parent / "docs"


class Shot(NamedTuple):
    """The settings of a cluster, and commands of the palette, each with the seconds to wait after it."""

    settings: dict[str, Any]
    commands: tuple[tuple[str, float], ...]
    size: tuple[int, int] = (80, 24)
    until: str = ""
    """A pattern that the picture must match. It chooses a moment that no time can."""


SHOTS: Final = {
    "dashboard": Shot(
        {"nodes": 5},
        (("lead n1", 1), ("tune --load on", 25), ("node kill n1", 10), ("node start n1", 12)),
        size=(120, 36),
    ),
    "ring": Shot(
        {"nodes": 5, "slow": True},
        (("ring", 3), ("lead n1", 8), ("net partition n1,n2 --for 60s", 0)),
        until=r"(?s)(?=.*CANDIDATE)(?=.*vote\?)",
    ),
    "laboratory": Shot(
        {"nodes": 3},
        (
            ("toggle load", 15),
            ("tune --sync-ms 4 --sync naive", 15),
            *[("next knob", 0)] * 4,
            ("turn up", 20),
        ),
    ),
}


async def _picture(controller: Controller, shot: Shot) -> str:
    app = DeckApp(controller, Look())
    async with app.run_test(size=shot.size):
        while controller.leader is None:
            await asyncio.sleep(0.1)
        for command, seconds in shot.commands:
            palette.enter(controller, command)
            await asyncio.sleep(seconds)
        async with asyncio.timeout(60):
            while not re.match(shot.until, svg := app.picture()):
                await asyncio.sleep(0.05)
        return svg


def main(names: list[str]) -> None:
    """Write docs/NAME.svg for each name, or for all."""
    if unknown := sorted({*names} - {*SHOTS}):
        sys.exit(f"no picture {unknown[0]!r}; choose from: {', '.join(SHOTS)}")
    for name in names or SHOTS:
        shot, path = SHOTS[name], DOCS / f"{name}.svg"
        with (
            tempfile.TemporaryDirectory() as data,
            LocalCluster.launch(ClusterSpec("class", Path(data), **shot.settings)) as cluster,
            live_controller(cluster.run_dir) as controller,
        ):
            svg = asyncio.run(_picture(controller, shot))
        path.write_text("".join(line.rstrip() + "\n" for line in svg.splitlines()), "utf-8")
        print(path)


if __name__ == "__main__":
    main(sys.argv[1:])
