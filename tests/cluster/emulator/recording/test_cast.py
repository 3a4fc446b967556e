"""A recording as a film for a terminal (`cluster.emulator.recording.cast`)."""

import json
import re
import xml.etree.ElementTree as ET
from dataclasses import replace

import pytest

from cluster.emulator.recording.cast import Film, cast, plain_picture
from cluster.emulator.status.events import Event
from cluster.emulator.status.narrator import marks
from dashboard.presenter.view import Size
from dashboard.screen.film import Film as Screen
from dashboard.screen.svg import animation_of
from tests.cluster.emulator.recording.failover import BEGIN, failover

SMALL = Film(60, 9)


@pytest.fixture
def story():
    return failover(with_candidate=False)


def film(story, made=SMALL, **options):
    return [json.loads(line) for line in cast(story[0], story[1], made, **options)]


def test_a_film_has_a_head_pictures_and_a_marker_per_event(story):
    head, *rest = film(story, Film(60, 9, "deck", idle_s=2.0))
    assert (head["version"], head["width"], head["height"], head["title"]) == (2, 60, 9, "deck")
    assert (head["timestamp"], head["idle_time_limit"]) == (BEGIN // 1000, 2.0)
    times = [moment for moment, _, _ in rest]
    assert times == sorted(times)
    markers = [(moment, text) for moment, kind, text in rest if kind == "m"]
    assert markers == [(0.25, "n1 killed (signal SIGKILL)"), (0.39, "n2 elected leader")]
    assert rest[-1][0] == 0.6, "it lasts as long as the recording"
    assert "idle_time_limit" not in film(story)[0]


def test_a_picture_is_painted_whole_once_and_then_where_it_changed(story):
    drawn = film(
        story,
        draw=lambda frame: f"always\n\x1b[1m{marks(frame)}\x1b[0m, and 20 cells {frame.leader()}",
    )
    pictures = [text for _, kind, text in drawn[1:] if kind == "o"]
    first = "\x1b[2;1H\x1b[1m^ o o\x1b[0m, and 20 cells 1\x1b[0m"
    assert pictures == [
        "\x1b[?25l\x1b[0m\x1b[2J\x1b[1;1Halways\x1b[0m" + first,
        "\x1b[2;1H\x1b[1mx\x1b[0m\x1b[2;21HNone\x1b[0m",
        "\x1b[2;3H\x1b[1m^\x1b[0m\x1b[2;21H2   \x1b[0m",
        "\x1b[9;1H\x1b[0m\x1b[?25h",
    ]


def test_tables_are_drawn_unless_told_otherwise(story):
    frames, _ = story
    assert plain_picture(frames[-1]).splitlines()[-2:] == [
        "11:06:40.250  n1 killed (signal SIGKILL) · by you → exit -9",
        "11:06:40.390  n2 elected leader → 121 ms leaderless",
    ]


def test_a_film_ends_at_its_bound_and_says_so(story):
    whole = list(cast(story[0], story[1], SMALL))
    size = sum(len(line.encode()) + 1 for line in whole[:3])
    short = list(cast(story[0], story[1], SMALL._replace(bytes_max=size)))
    assert short[:2] == whole[:2]
    marker, end = [json.loads(line) for line in short[2:]]
    assert marker[1:] == ["m", "truncated: the animation has reached 0 MiB"]
    assert end[2].endswith("\x1b[?25h")
    assert list(cast([], [], SMALL)) == []


HOSTILE = "\x1b]0;title\x07\x1b[2J\x9b31m\x00 <b>&"


@pytest.fixture
def marked(story):
    """The same story, with control characters in a mark."""
    mark = Event(1, BEGIN, "user", "mark", 0, HOSTILE, HOSTILE)
    return [replace(frame, events=(mark,)) for frame in story[0]], (mark,)


@pytest.mark.parametrize("theme", [None, "", "dark"])
def test_a_film_shows_control_characters_and_does_not_send_them(marked, theme):
    draw = plain_picture if theme is None else Screen(Size(120, 36), theme=theme)
    head, *lines = film(marked, Film(120, 36, HOSTILE), draw=draw)
    shown = re.sub(r"\x1b\[(?:[\d;]*[mH]|\?25[lh])", "", "".join(text for _, _, text in lines))
    assert shown.count("]0;title") >= 2, "in the chapter and in the picture"
    assert (head["title"] + shown.replace("\x1b[2J", "", 1)).isprintable()


def test_a_picture_with_control_characters_is_well_formed_xml():
    picture = ET.fromstring(animation_of([[((HOSTILE, "text"),)]], "dark", HOSTILE, hz=1))
    assert "".join(picture.itertext()).count("?]0;title??[2J?31m?") == 2
