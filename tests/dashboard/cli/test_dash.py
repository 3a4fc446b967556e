"""The verbs that draw, and that the others never pay for Textual."""

import subprocess
import sys

import pytest

from dashboard.presenter.view import Size
from dashboard.screen.film import Film
from tests.dashboard.scenes import frames_of
from tests.support.commands import call_raftdeck

PROBE = """
import sys
from dashboard.cli.main import main
for line in sys.argv[1:]:
    main(line.split())
    assert "textual" not in sys.modules, line
import textual
assert "textual" in sys.modules
"""


@pytest.mark.long(3, core=True)
def test_a_verb_that_draws_nothing_never_loads_textual(home):
    lines = ["ls", "status", "status --watch", "demo --input absent", "node kill n1", "dash --help"]
    subprocess.run([sys.executable, "-P", "-c", PROBE, *lines], check=True)


def test_dash_without_a_terminal_says_what_to_use_instead(home):
    assert "needs a terminal; without one: raftdeck status" in call_raftdeck("dash").stderr


def test_help_names_the_verbs_that_draw_beside_the_others(home):
    assert {"dash", "bench"} <= set(call_raftdeck("--help").stdout.split())
    assert {"--headless", "--ascii"} <= set(call_raftdeck("demo", "--help").stdout.split())


def test_a_film_shows_each_frame_as_the_screen_would():
    frames = frames_of("frozen", 3)
    bare, coloured = Film(Size(80, 24)), Film(Size(80, 24), theme="dark", ascii_only=True)
    pictures = [(bare(frame), coloured(frame)) for frame in frames[::10]]
    picture, painted = pictures[-1]
    assert "FROZEN" in picture
    assert "\x1b" not in picture
    assert len(picture.splitlines()) == len(painted.splitlines()) == 24
    assert "\x1b[" in painted
    assert painted.isascii()
