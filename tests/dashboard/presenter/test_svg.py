"""SVG snapshots, pinned to the locked Textual: colours and weights, which text goldens do not see.

After a change that is meant, look at the report that pytest names, then run
`scripts/test tests/dashboard/presenter/test_svg.py --snapshot-update`.
"""

import pytest
from textual.widgets import Input

from dashboard.screen.app import DeckApp, Look
from tests.dashboard.pilot import send, until
from tests.dashboard.rig import Rig

SMALL, MIDDLE = (80, 24), (120, 36)
MAIN = [
    ("frozen", 5, MIDDLE, "dark"),
    ("healthy", 11, SMALL, "dark"),
    ("minority", 5, SMALL, "light"),
    ("noquorum", 3, SMALL, "mono"),
]
KEYS = [
    ("menu", "x", "dark"),
    ("question", "xm", "light"),
    ("help", "?", "dark"),
    ("palette", ":res\x1b[B", "dark"),
    ("prompt", "/n2", "light"),
]
READY = {
    "menu": "SIGKILL",
    "question": "y: yes",
    "help": "esc back",
    "palette": "resume n2",
    "prompt": "accepts",
}


async def has_footer(pilot):
    await until(pilot.app, "q quit")


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch):
    monkeypatch.setenv("TEXTUAL_ANIMATIONS", "none")
    for name in ("NO_COLOR", "FORCE_COLOR", "COLORTERM"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.parametrize(
    ("scene", "nodes", "size", "theme"), MAIN, ids=lambda value: str(value).replace(", ", "x")
)
@pytest.mark.long(1)
def test_a_scene(snap_compare, monkeypatch, scene, nodes, *, size, theme):
    if theme == "mono":
        monkeypatch.setenv("NO_COLOR", "1")
    app = DeckApp(Rig(scene, nodes).controller, Look(theme=theme, ticking=False))
    assert snap_compare(app, run_before=has_footer, terminal_size=size)


@pytest.mark.parametrize(("name", "keys", "theme"), KEYS, ids=[name for name, *_ in KEYS])
@pytest.mark.long(1)
def test_a_page_or_overlay(snap_compare, name, keys, theme):
    rig = Rig("frozen", 5)
    app = DeckApp(rig.controller, Look(theme=theme, ticking=False))

    async def typed(pilot):  # Pilot's own `press` can wait in vain for a widget that is removed
        await has_footer(pilot)
        await send(app, keys)
        await until(app, READY[name])
        for line in app.screen.query(Input):
            line.cursor_blink = False

    assert snap_compare(app, run_before=typed, terminal_size=SMALL)


@pytest.mark.long(1)
def test_a_replay_without_hands(snap_compare):
    rig = Rig("partition", 3, kind="replay", runner=False)
    rig.press("end", "F")
    assert snap_compare(
        DeckApp(rig.controller, Look(ticking=False)), run_before=has_footer, terminal_size=SMALL
    )
