"""Every command works from the palette on every page."""

from dataclasses import replace

import pytest

from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.kind.declared import DECLARED, DeclaredFault
from dashboard.cli.connect.serve_tab import READ_ONLY_REFUSED
from dashboard.screen import palette
from dashboard.screen.keymap import KEYS, PAGES


@pytest.mark.long(1, core=["main"])
@pytest.mark.parametrize("page", list(PAGES))
def test_every_command_and_verb_runs_from_a_page(rig, page):
    deck, ran = rig.controller, []
    deck.turn_to(page)
    start, run = deck.view, deck.run
    own = {key.command for key in deck.keys}

    def noted(key):
        ran.append((key.command, key in deck.keys or key in PAGES[deck.view.page].keys))
        run(key)

    deck.run = noted
    for command in dict.fromkeys(key.command for key in KEYS if key.when in ("", "act")):
        deck.travel.to_present()
        deck.view, ran[:] = start, []
        is_verb_too = command in {"deliver", "drop", "duplicate"} - own
        assert palette.enter(deck, command + " message" * is_verb_too) is None
        assert (command, True) in ran
    for action in (one for one in ACTIONS if one.name != DECLARED):  # it needs a recipe
        deck.view, deck.dialog, rig.runner.did[:] = start, None, []
        line = action.example.removeprefix("raftdeck ")
        rig.press(":", *line, "enter", *"y" * action.asks)
        assert rig.runner.did == [(action.name, line.split(maxsplit=2)[2])], line


def test_a_command_does_not_open_a_page_that_a_browser_refuses(rig):
    deck = rig.controller
    deck.refused = READ_ONLY_REFUSED
    for command, page in (("query", "sql"), ("next frame", "wal")):
        assert command not in [entry.name for entry in palette.entries_for(deck, "")]
        rig.press(":", *command, "enter")
        assert (deck.view.page, deck.dialog, deck.view.notice) == ("main", None, deck.refused[page])


def test_node_add_takes_a_count_and_refuses_other_words(rig):
    for typed in ("node add", "add 2", "node add 0", "node add n7"):
        rig.press(":", *typed, "enter")
    assert rig.runner.did == [("add", 1, False, ""), ("add", 2, False, "")]
    assert "'n7' is not a number of nodes" in rig.controller.view.notice


def test_the_palette_adds_a_learner_in_a_region_and_promotes_it(rig):
    rig.press(":", *"node add --learner --region asia", "enter")
    rig.press(":", *"promote n2", "enter", "y")
    assert rig.runner.did == [("add", 1, True, "asia"), ("promote", "n2")]


def test_the_faults_of_a_recipe_are_verbs_and_one_without_an_end_asks_first(rig):
    deck = rig.controller
    assert not [x for x in palette.entries_for(deck, "fault") if x.name.startswith("fault n")]
    declared = (
        DeclaredFault(name="future", help="A wrong clock.", has_end=True),
        DeclaredFault(name="upgrade"),
    )
    last = rig.frames[-1]
    later = replace(last, unix_ms=last.unix_ms + 100)
    rig.source.extend([replace(later, server="toy", declared=declared)])
    rig.run()
    deck.select(2)
    assert ("future n2", "A wrong clock.") in [x[:2] for x in palette.entries_for(deck, "fut")]
    rig.press(":", *"future --for 3s", "enter")
    rig.press(":", *"upgrade all", "enter")
    assert rig.runner.did == [("fault", "n2 future --for 3s")]
    rig.press("y", "u")
    assert rig.runner.did[1:] == [("fault", "all upgrade"), ("end", 1)]
