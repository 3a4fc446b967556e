"""The help explains each word and sign of the screen from which it was opened, and `/` searches it."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.columns import BEHIND
from cluster.emulator.status.knobs import TUNED
from dashboard.presenter.chrome.terms import all_terms, terms_on
from dashboard.presenter.screen import compose, screen_text
from dashboard.presenter.view import Size
from dashboard.screen.keymap import PAGES
from node.dlog.status import DlogSnapshot, PartitionSnapshot
from tests.dashboard.log_scenes import election, scene
from tests.dashboard.presenter.page_data import BESIDE, TIME
from tests.dashboard.rig import Rig
from tests.dashboard.screen.lab_frames import go_on, screen

SMALL, MIDDLE = Size(80, 24), Size(120, 36)
FRAMES = set("─│╭╮╰╯├┤┬┴═║╔╗╚╝┐└┘╎·…↑↓←→≤")
"""Borders, separators, the arrow keys, and mathematics."""
_EVERYDAY = """
active after ago all and answer answered are arrived as asks at base batch begins behind being body but by byte
bytes calls can cell changed changes client cluster column command copied copies copy core could count cpu cut dash
data demo detach details disk distributed does down dropped each end ends event events exit expected fault files
filling fixed flags for force from frozen full get granted has header healthy heard hears here histogram how
idle in includes is it iterations its kb kept keys kib killed kind known last leads left length life link links longest loss
lost machine may mb measured measuring memory messages microscope mine more ms need needed needs net network never next no
nobody node nodes none not now of off ok on one only or others out overview overwrites own partition paused peer per
possible prepared present process queue raftdeck rare read readers received refused replies report reported reports
requests reserved restart returns role row running runs second see select sent set setting several shows side silent
since size slow socket spare speed start started starting starts state still stored terminal that the them this
threads time times to together total under unlimited up use values version view waiting was way whether which
while win with write writes written wrote yet you your zeros
"""
EVERYDAY = frozenset(_EVERYDAY.split())
"""Words that need no explanation. A new word on a screen belongs here, or into `chrome/terms.py`."""


def busy(name):
    """A cluster with a load, a change of knobs, a distributed log, a partition, and recorded messages."""
    rig = Rig(name, 5, groups=1)
    go_on(rig, 4, event=(TUNED, "load: off → on"), load=True)
    last, row = (
        rig.source.latest(),
        PartitionSnapshot(1, "a", 0, "active", 1, sequencer=1, nodes=(1,)),
    )
    log = DlogSnapshot(partitions=(row,), total=1)
    nodes = [replace(x, snapshot=x.snapshot and replace(x.snapshot, dlog=log)) for x in last.nodes]
    faults = scene(5, "net partition n4,n5").frame.faults * (name == "partition")
    rig.source.extend(
        [
            replace(
                last, unix_ms=last.unix_ms + 100, nodes=tuple(nodes), faults=faults, write_time=TIME
            )
        ]
    )
    rig.run()
    election(rig)
    return rig


def unexplained(page, text):
    covered = set()
    for term in terms_on(page, text):
        covered.update(at for found in term.finder().finditer(text) for at in range(*found.span()))
    rest = "".join(" " if at in covered else sign for at, sign in enumerate(text))
    # Cut words, and the letters of a hex dump.
    rest = re.sub(r"\w+…|(?i:\w*(abcdefg|hijk|pqrs)\w*)", "", rest)
    words = re.findall(r"(?<![\w.])(?![0-9a-f]{2}\b)[a-z]{2,}|\bp\d\d\b|[^\x00-\x7f]", rest.lower())
    return set(words) - EVERYDAY - FRAMES


@pytest.mark.long(1)
@pytest.mark.parametrize("name", ["partition", "frozen", "minority", "election"])
def test_each_word_and_sign_of_each_screen_is_in_its_help_or_is_everyday_english(name):
    deck, missing = busy(name).controller, {}
    for page in sorted({*PAGES, "link", "overview"} - {"help", "sql"}):
        deck.turn_to(page)
        beside = BESIDE._replace(traffic=deck.traffic)
        for size, mode in ((SMALL, "live"), (MIDDLE, "held")):
            text = screen_text(compose(deck.picture, replace(deck.view, mode=mode), size, beside))
            if words := unexplained(deck.view.page, text):
                missing[page] = missing.get(page, set()) | words
    assert missing == {}


def lines_of(rig, size=SMALL):
    return [line.strip("│ ") for line in screen(rig, size).splitlines()[3:-2]]


def test_the_help_begins_with_what_was_on_the_screen_in_the_order_of_reading(make_rig):
    for name, has_dead in (("healthy", False), ("minority", True)):
        rig = make_rig(name, 3)
        rig.source.extend([replace(rig.source.latest(), unix_ms=rig.now_ms + 100, events=())])
        rig.run()
        rig.press("?")
        assert lines_of(rig)[0] == "On this screen"
        meanings = dict(rig.controller.view.explained)
        health = ["QUORUM AT RISK", "quorum"] if has_dead else ["may fail", "▲ leader"]
        assert list(meanings)[:3] == ["LIVE", *health]
        assert meanings[BEHIND.title] == BEHIND.definition
        assert ("╌" in meanings) == has_dead
        assert not {"epoch", "PAUSED", "last", "⠤⠤"} & {*meanings}


def test_a_sign_has_the_meaning_of_its_page():
    meanings = [terms_on(page, "█ cut")[0].meaning for page in ("main", "ring")]
    assert ["wall" in meaning for meaning in meanings] == [False, True]


def test_the_sign_of_a_held_message_is_not_explained_as_a_frozen_process_alone():
    meanings = {term.label: term.meaning for term in terms_on("ring", "‖vote?↘")}
    assert "held" in meanings["‖"]


def test_each_meaning_fits_one_line_of_a_small_screen():
    long = [x.label for x in all_terms() if max(15, len(x.label) + 1) + len(x.meaning) > 75]
    assert {*long} <= {knob.label for knob in KNOBS.values()}, (
        "a knob has its text of `tune --help`"
    )


def test_a_wide_screen_has_the_keys_beside_the_words(rig):
    rig.press("?")
    assert re.fullmatch("On this screen +Cluster", lines_of(rig, MIDDLE)[0])


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("words", "found"),
    [
        ("FSYNC share", ["On this screen", "per fsync      fsync batching"]),
        ("epoch", ["On other screens", "epoch          rises"]),
        ("^", ["▲ leader"]),
        ("duplicate", ["On the page Messages", "Y         duplicate"]),
        ("xyzzy", ["Nothing is found"]),
    ],
)
def test_a_search_finds_words_signs_and_keys_of_all_pages_until_escape(rig, words, found):
    rig.press("?", "/", *words, "enter")
    text = screen(rig)
    assert [line for line in found if line not in text] == []
    assert "the screen shows the present" not in text
    rig.press("escape")
    assert "the screen shows the present" in screen(rig)
    rig.press("escape")
    assert rig.controller.view.page == "main"
