"""The laboratory in a real terminal: from an idle cluster to lost writes, without leaving the dashboard."""

import re
from contextlib import closing

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import Size
from dashboard.screen.controller import Controller
from dashboard.sources.replay import ReplaySource
from tests.support.commands import RAFTDECK
from tests.support.terminal import Terminal

pytestmark = pytest.mark.process

UP, DOWN, RIGHT, LEFT = (f"\x1b[{letter}" for letter in "ABCD")


def figures(text):
    """Return before and now by label, once the figures have settled."""
    rows = re.findall(r"││ ([a-z][^│\n]+?) +([\d.,]+|–) → +([\d.,]+)", text)
    return {
        label: [float(x.replace(",", "").replace("–", "0")) for x in pair]
        for label, *pair in rows
        if "measuring" not in text
    }


def effect(terminal, change, label, holds):
    def is_shown():
        text = terminal.text
        pair = figures(text).get(label)
        return re.search(rf"─ ◆\d+ (?:.*[;,] )?{change}", text) and pair and holds(*pair)

    terminal.await_that(is_shown, f"the effect of {change} on {label}")


def click(terminal, label, sign):
    terminal.await_text(rf"│[ ▸]{label} .*{sign}")
    lines = enumerate(terminal.text.splitlines(), 1)
    y, line = next((y, line) for y, line in lines if line[2:].startswith(label))
    x = line.index(sign) + 1
    terminal.press(f"\x1b[<0;{x};{y}M\x1b[<0;{x};{y}m")


def five_minutes(terminal):
    """Yield after each step. The bounds follow from the knobs, so they hold on a machine of any speed."""
    terminal.await_text("W starts a load")
    terminal.press("W")
    terminal.await_text(r"load: off → on.*\n(?!.*measuring)[\s\S]*writes per second .*→ +[1-9]")
    yield "load"
    terminal.press(DOWN * 8 + RIGHT * 3 + UP * 3 + LEFT)
    terminal.await_text(r"sync time +← +4 ms[\s\S]*in force: naive, one fsync per write")
    effect(terminal, "sync", "entries per fsync", lambda _, now: now == 1)
    effect(terminal, "sync", "writes per second", lambda _, now: now <= 250)
    yield "naive"
    click(terminal, "sync policy", "→")
    effect(terminal, "sync policy: naive → group", "entries per fsync", lambda _, now: now > 4)
    yield "group"
    terminal.press(UP * 3 + "\r1\r")
    effect(terminal, "writers: 64 → 1", "entries per fsync", lambda _, now: now == 1)
    terminal.press(":batch wait 10ms\r")
    effect(terminal, "batch wait: 0 ms → 10 ms", "latency, median", lambda _, now: now >= 14)
    yield "wait"
    terminal.press(DOWN + "\r1 MiB\r")
    effect(terminal, "value size: 1 KiB → 1 MiB", "payload MB/s", lambda old, now: now > old)
    yield "large"
    terminal.press(DOWN * 7 + RIGHT * 2)
    terminal.await_text("7 up  3 may fail")
    effect(terminal, "nodes: . → 7", "write amplification", lambda _, now: now > 6.5)
    yield "seven"
    terminal.press(":value size 1KiB\r" + UP * 5 + RIGHT)
    terminal.await_text("a power cut loses acknowledged writes")
    terminal.press("y")
    terminal.await_text("NOT DURABLE")
    effect(terminal, "sync policy.* off", "writes per second", lambda _, now: now > 0)
    terminal.press("c")
    terminal.await_text("cut the power of all nodes\\?")
    terminal.press("y")
    terminal.await_text(r"\d acknowledged writes? LOST", 240)
    yield "lost"


@pytest.mark.long(100)
@pytest.mark.timeout(600)
def test_the_five_minutes_play_in_a_terminal_and_in_its_replay(home):
    spec = ClusterSpec("lab", home / "data", nodes=3)
    with (
        LocalCluster.launch(spec) as cluster,
        closing(Terminal([*RAFTDECK, "dash", "lab"], size=(80, 24))) as terminal,
    ):
        moments = {step: cluster.frame().unix_ms for step in five_minutes(terminal)}
        terminal.await_text(f" {cluster.frame().load.lost:,} acknowledged")
        terminal.press("q")
        assert terminal.ends() == 0
        assert cluster.tune().load, "the load belongs to the cluster"
    with closing(ReplaySource(Recording.open(spec.data_dir))) as source:
        deck = Controller(source, lambda: 0)
        deck.press("K")
        deck.travel.pause_at(moments["wait"])
        text = screen_text(compose(deck.picture, deck.view, Size(120, 36), deck.page_inputs))
        assert re.search(
            r"naive → group.*\n.*writes/s [\d.]+ → [\d,]+.*per fsync [\d.]+ → \d", text
        )
