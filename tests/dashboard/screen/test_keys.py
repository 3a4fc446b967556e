"""One key has one meaning, and a key that does not do what the user expects says why."""

from collections import defaultdict

import pytest

from dashboard.screen.hints import layout_hint
from dashboard.screen.keymap import COMMON, KEYS, PAGES
from dashboard.screen.keys import SELECTING
from tests.dashboard.pilot import run, until


def test_a_key_has_one_command_in_the_whole_table():
    commands = defaultdict(set)
    for key in KEYS:
        for name in set(key.names) - SELECTING:
            commands[name].add(key.command)
    # The demo and a lesson never run together, and both go on with `n`.
    assert {x: found for x, found in commands.items() if len(found) > 1} == {
        "n": {"tour next", "slide next"}
    }
    assert {name for name in SELECTING if len(name) == 1} == {"j", "k"}


def test_a_command_has_the_same_keys_on_every_page():
    keys = defaultdict(set)
    for key in KEYS:
        if names := frozenset(key.names) - SELECTING:
            keys[key.command].add(names)
    assert [command for command, found in keys.items() if len(found) > 1] == []


@pytest.mark.long(1, core=True)
def test_the_key_of_every_page_opens_it_from_every_other(rig):
    deck = rig.controller
    for key in COMMON["Pages"]:
        reached = set()
        for start in PAGES:
            deck.turn_to(start)
            if key.command != PAGES[start].opener.command:
                deck.press(key.names[0])
                reached.add(deck.view.page)
        assert len(reached) == 1, key.command


def test_a_key_of_another_page_names_that_page(rig):
    rig.press("c")
    assert rig.controller.view.notice == "c (cut power) works on the page Laboratory, which K opens"
    assert rig.controller.dialog is None


@pytest.mark.parametrize(
    ("typed", "ending"),
    [("ч", "it is x"), ("Л", "it is K"), ("лшдд", "it is kill"), ("λ", "layout"), ("ש", "layout")],
)
def test_a_letter_of_another_script_gets_a_hint(typed, ending):
    assert layout_hint(typed).startswith(f"{typed}: switch the keyboard")
    assert layout_hint(typed).endswith(ending)


@pytest.mark.parametrize("typed", ["x", "é", "²", "escape", ""])
def test_a_latin_key_gets_no_hint_about_the_layout(typed):
    assert layout_hint(typed) == ""


@pytest.mark.parametrize(
    "keys", [["л"], ["x", "л"], [":", *"лшдд", "enter"], ["x", "m", "н"]], ids="".join
)
def test_pages_the_menu_the_palette_and_questions_give_the_hint(rig, keys):
    rig.press(*keys)
    assert "switch the keyboard to a Latin layout" in rig.controller.view.notice
    assert rig.runner.did == []


@pytest.mark.long(1)
def test_the_app_gives_the_hint_on_a_page_and_takes_the_letter_in_a_prompt(rig):
    async def story(app, pilot):
        await pilot.press("й")
        await until(app, "where it is q")
        await pilot.press("slash", "й", "enter")
        await until(app, lambda: rig.controller.view.filter == "й")

    run(story, rig)
