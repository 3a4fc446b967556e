"""What the screen says, as plain text: every scene at three sizes with three cluster sizes.

`RAFTDECK_GOLDENS=write scripts/test tests/dashboard/presenter/test_goldens.py` writes them anew; read the
difference before it is committed.
"""

import os
from functools import cache
from pathlib import Path

import pytest

from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.text import width_of
from dashboard.presenter.view import Size
from tests.dashboard.scenes import SCENES, frames_of, picture_of, view_of

GOLDENS = Path(__file__).parent / "goldens"
SIZES = (Size(80, 24), Size(120, 36), Size(200, 50))
NODES = (3, 5, 11)


@cache
def last_picture(scene: str, nodes: int):
    return picture_of(frames_of(scene, nodes))


def screen_of(scene: str, nodes: int, size: Size, *, ascii_only: bool = False, page="main") -> str:
    view = view_of(scene, page=page)
    rows = compose(last_picture(scene, nodes), view, size, PageInputs())
    assert len(rows) == size.height
    assert {width_of(row) for row in rows} == {size.width}
    return screen_text(rows, ascii_only=ascii_only)


@pytest.mark.parametrize("scene", SCENES)
def test_a_scene_looks_as_it_did(scene):
    parts = [
        f"=== {scene}, {nodes} nodes, {size.width}x{size.height}\n{screen_of(scene, nodes, size)}"
        for size in SIZES
        for nodes in NODES
    ]
    parts.append(f"=== {scene}, overview\n{screen_of(scene, 5, SIZES[1], page='overview')}")
    text = "\n".join(parts)
    golden = GOLDENS / f"{scene}.txt"
    if os.environ.get("RAFTDECK_GOLDENS") == "write":
        golden.parent.mkdir(exist_ok=True)
        golden.write_text(text, encoding="utf-8")
    assert text == golden.read_text(encoding="utf-8")


@pytest.mark.parametrize("scene", SCENES)
@pytest.mark.long(1)
def test_ascii_is_really_ascii_and_loses_no_cell(scene):
    for size in SIZES:
        unicode = screen_of(scene, 5, size)
        text = screen_of(scene, 5, size, ascii_only=True)
        assert text.isascii()
        assert text.count("?") == unicode.count("?"), "a sign has no ASCII of its own"
        lengths = [len(line) for line in unicode.splitlines()]
        assert [len(line) for line in text.splitlines()] == lengths
