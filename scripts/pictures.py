"""Takes the manual's pictures from real runs: python -m scripts.pictures [NAME ...].

The pictures show speeds, so take them on a quiet machine. `etcd` needs etcd on PATH, and `report` Chromium or Chrome.
"""

import asyncio
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

from cluster.common.exits import Exit
from cluster.emulator.local import LocalCluster, find_run_dir
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.children.processes import NodeProgram
from dashboard.cli.common.screens import live_controller
from dashboard.course import reference_raft
from dashboard.screen import palette
from dashboard.screen.app import DeckApp, Look
from dashboard.screen.controller import Controller

PICTURES: Final = Path(__file__).resolve().parent.parent / "docs" / "pictures"
REPORT: Final = "report"
FAILOVER: Final = "failover"
FAILOVER_STEPS: Final = (
    (0, "node lead n1"),
    (
        1,
        "tune --load on --value-bytes 16KiB --rate 300 --arrivals poisson --sync-ms 10 --kept-bytes 16MiB",
    ),
    (58, "node kill n1"),
    (66, "net bandwidth n1 --rate 20000000 --for 60s"),
    (66, "node start n1"),
)
"""Commands, each with its second. n1 misses more than the kept log, and its narrow link makes the return easy to follow."""
REPORT_PIXELS: Final = "1260,1680"
BROWSERS: Final = ("chromium", "chromium-browser", "google-chrome")
BROWSER_FLAGS: Final = (
    "--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
    "--disable-component-update", "--disable-sync", "--hide-scrollbars", "--disable-lcd-text",
)  # fmt: skip
APPEND: Final = "        self.save_entry(self.last + 1, "
STALE_READ: Final = """\
        if request["type"] == "read":
            self.answer(client, request, self.execute(request))
            return
"""
"""The bug of docs/how-to/own-raft.md. It goes before `APPEND`."""


class Shot(NamedTuple):
    """The settings of a cluster, and commands of the palette, each with the seconds to wait after it."""

    settings: dict[str, Any]
    commands: tuple[tuple[str, float], ...]
    size: tuple[int, int] = (80, 24)
    until: str = ""
    """A pattern that the picture must match. It chooses a moment that no time can."""
    server: str = ""


SHOTS: Final = {
    "dashboard": Shot(
        {"nodes": 5},
        (("lead n1", 1), ("tune --load on", 25), ("node kill n1", 10), ("node start n1", 12)),
        size=(120, 36),
    ),
    "ring": Shot(
        {"nodes": 5, "slow": True},
        (("ring", 3), ("lead n1", 8), ("net partition n1,n2 --for 60s", 0)),
        until=r"(?s)(?=.*◐)(?=.*vote\?)",
        size=(100, 28),
    ),
    "laboratory": Shot(
        {"nodes": 3},
        (
            ("toggle load", 15),
            ("tune --sync-ms 4 --sync naive", 15),
            *[("next knob", 0)] * 5,
            ("turn up", 20),
        ),
    ),
    "sweep": Shot(
        {"nodes": 3},
        (("lab", 2), ("sweep nodes=3,5,7", 30)),
        until=r"(?s).*9(&#160;|\s)runs",
    ),
    "records": Shot(
        {"nodes": 5},
        (
            ("toggle load", 1),
            ("tune --load-type records --copysets record", 10),
            ("coordinator on", 10),
        ),
    ),
    "messages": Shot(
        {"nodes": 3, "slow": True, "pre_vote": False},
        (("messages", 3), ("lead n1", 8), ("node kill n1", 2)),
        until=r"(?s).*granted.*leads(&#160;|\s)term(&#160;|\s)[2-9].*AppendReply",
        size=(100, 24),
    ),
    "wal": Shot(
        {"nodes": 3},
        (("tune --load on --rate 200 --arrivals poisson --sync-ms 10", 5), ("wal", 2)),
        until=r"(?s)(.*?\d(&#160;|\s)committed){5}",
        size=(120, 32),
    ),
    "hardware": Shot(
        {"nodes": 5, "disk": "10MB/s,500iops,2ms", "nic": "2MB/s", "regions": "us:2,eu:2,asia:1"},
        (("tune --load on --value-bytes 16KiB", 50),),
        until=r"(?s).*is(&#160;|\s)saturated",
        size=(120, 28),
    ),
    "etcd": Shot(
        {"nodes": 3, "etcd_port": 0},
        (("tune --load on --rate 500", 25), ("node kill leader", 15)),
        size=(100, 28),
        server="etcd",
    ),
}


async def _picture(controller: Controller, shot: Shot, data_dir: Path) -> str:
    app = DeckApp(controller, Look(data_dir=data_dir))
    async with app.run_test(size=shot.size):
        while controller.leader is None:
            await asyncio.sleep(0.1)
        for command, seconds in shot.commands:
            palette.enter(controller, command)
            await asyncio.sleep(seconds)
        async with asyncio.timeout(300):
            while not re.match(shot.until, svg := app.picture()):
                await asyncio.sleep(0.05)
        return svg


def _take_dashboard(shot: Shot, scratch: Path, path: Path) -> None:
    spec = ClusterSpec(shot.server or "my-cluster", scratch, **shot.settings)
    program = NodeProgram.of_server(shot.server) if shot.server else None
    with (
        LocalCluster.launch(spec, program) as cluster,
        live_controller(cluster.run_dir) as controller,
    ):
        svg = asyncio.run(_picture(controller, shot, scratch))
    path.write_text("".join(line.rstrip() + "\n" for line in svg.splitlines()), "utf-8")


def _take_failover(scratch: Path, path: Path) -> None:
    """Record a cluster under load whose leader dies and returns, and export the recording as an animation."""

    def raftdeck(words: str) -> None:
        subprocess.run([sys.executable, "-m", "raftdeck", *words.split()], cwd=scratch, check=True)

    raftdeck("up -n 5 --name my-cluster --data ./data --detach")
    began = time.monotonic()
    try:
        # Without a subscriber, the recording would have only one frame a second.
        with (
            LocalCluster(find_run_dir(str(scratch / "data"))) as cluster,
            closing(cluster.stream()),
        ):
            for second, words in FAILOVER_STEPS:
                time.sleep(max(0, began + second - time.monotonic()))
                raftdeck(f"{words} --cluster ./data")
            while not ((way := cluster.frame().node(1).way_back) and way.is_over):
                if time.monotonic() > began + 120:
                    sys.exit("n1 has not caught up; take this picture on a quiet machine")
                time.sleep(0.2)
            time.sleep(4)
            end_s = int(time.monotonic() - began)
    finally:
        raftdeck("down --cluster ./data")
    raftdeck(f"export ./data --svg film.svg --size 110x28 --at 56s --until {end_s}s --hz 2")
    shutil.copyfile(scratch / "film.svg", path)


def _failed_report(scratch: Path) -> Path:
    """Test a Raft whose leader answers reads alone, and return the report."""
    program = scratch / "stale_raft.py"
    source = Path(reference_raft.__file__).read_text("utf-8")
    program.write_text(source.replace(APPEND, STALE_READ + APPEND), "utf-8")
    program.chmod(0o755)
    command = [sys.executable, "-m", "raftdeck", "test", "raft-partitions", "--seed", "1"]
    ended = subprocess.run([*command, "--bin", f"./{program.name}"], cwd=scratch, check=False)
    if ended.returncode != Exit.FAILED:
        sys.exit(f"the test for the report must fail, but its exit code is {ended.returncode}")
    return next(scratch.rglob("report.html"))


def _take_report(scratch: Path, path: Path) -> None:
    browser = next(filter(None, map(shutil.which, BROWSERS)), None)
    if browser is None:
        sys.exit(f"the picture of the report needs one of these on PATH: {', '.join(BROWSERS)}")
    flags = [*BROWSER_FLAGS, f"--user-data-dir={scratch / 'browser'}"]
    flags += [f"--window-size={REPORT_PIXELS}", f"--screenshot={path}", "--log-level=3"]
    if os.geteuid() == 0:  # Chromium does not start its sandbox as root
        flags.append("--no-sandbox")
    subprocess.run([browser, *flags, _failed_report(scratch).as_uri()], check=True, timeout=120)


def main(names: list[str]) -> None:
    """Write the picture of each name, or all, into docs/pictures/."""
    known = [*SHOTS, FAILOVER, REPORT]
    if unknown := sorted({*names} - {*known}):
        sys.exit(f"no picture {unknown[0]!r}; choose from: {', '.join(known)}")
    for name in names or known:
        path = PICTURES / f"{name}.{'png' if name == REPORT else 'svg'}"
        with tempfile.TemporaryDirectory() as scratch:
            if name == REPORT:
                _take_report(Path(scratch), path)
            elif name == FAILOVER:
                _take_failover(Path(scratch), path)
            else:
                _take_dashboard(SHOTS[name], Path(scratch), path)
        print(path)


if __name__ == "__main__":
    main(sys.argv[1:])
