"""Which verbs, commands, groups and times match the text in the command palette, and what Enter does.

A verb is an `Action` of the fault table, such as kill or net-isolate. A knob is a setting of the running
cluster. `deck` is the controller: the state that all pages share.
"""

import re
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple, get_args

from cluster.emulator.faults.guests import effect_of
from cluster.emulator.faults.table import Action, Group
from cluster.emulator.kind.declared import DECLARED, is_declared_for
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.narrator import clock_ms
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Palette
from dashboard.screen.faults import ADD
from dashboard.screen.hints import layout_hint
from dashboard.screen.keymap import COMMON, PAGES, go_to_slide
from dashboard.screen.keys import Key, PageSpec
from dashboard.screen.pace import FASTER, SLOWER
from dashboard.screen.pages import groups, lab
from dashboard.screen.tuning import spellings, typed_changes
from node.hardware.machines import REGION

if TYPE_CHECKING:
    from dashboard.screen.controller import Controller

_ALSO_VERBS: Final = ("deliver", "drop", "duplicate")
"""Outside the page of messages, these words alone mean the verbs of `net`."""


class Entry(NamedTuple):
    """A row of the palette."""

    name: str
    help: str
    run: Callable[[], None]
    is_typed: bool = True
    """Whether the text names it in full."""
    acts: bool = False
    """Whether it changes the cluster."""


def entries_for(deck: Controller, typed: str) -> list[Entry]:
    """Return the palette's rows for the typed text, best first, without the commands that would be refused.

    Without a text, the commands that open pages come first.
    """
    if slides := _slides(deck, typed):
        return slides
    keys = deck.offered([*deck.keys, *_of_other_pages(deck, deck.offered)])
    if not typed.strip():
        openers = {key.command for key in COMMON["Pages"]}
        keys = tuple(sorted(keys, key=lambda key: key.command not in openers))
    return _matches(deck, typed, deck.faults.usable, keys)


def enter(deck: Controller, typed: str) -> str | None:
    """Handle the Enter key: close the palette, and run the best match.

    A command that changes the cluster runs only if it was typed in full. Otherwise the palette stays open, and the
    completed text is returned for its input field.
    """
    # Also match the commands that the palette hides (`tuple` filters nothing). Running one shows why it is refused.
    keys = [*deck.keys, *_of_other_pages(deck, tuple)]
    unfiltered = _matches(deck, typed, deck.faults.actions if deck.faults.usable else (), keys)
    offered = entries_for(deck, typed)
    found = [entry for entry in (*offered, *unfiltered) if entry.is_typed] or offered or unfiltered
    if not typed.strip():
        deck.dialog = None
    elif not found:
        deck.dialog = None
        deck.say(layout_hint(typed.strip()) or f"no command {typed!r}")
    elif found[0].acts and not found[0].is_typed:
        return found[0].name
    else:
        choose(deck, found[0])
    return None


def choose(deck: Controller, entry: Entry) -> None:
    """Close the palette, and run one of its rows."""
    deck.dialog = None
    entry.run()


def _slides(deck: Controller, typed: str) -> list[Entry]:
    """Return rows that jump to a lesson's slides, for "slide" (all), "slide 7", or "slide" and some first words."""
    first, *words = typed.lower().split() or [""]
    # "slide next" and "slide back" are ordinary commands.
    if deck.slides is None or first != "slide" or words in (["next"], ["back"]):
        return []
    entries = []
    for number, text in enumerate(deck.slides.outline, 1):
        if all(word == str(number) if word.isdecimal() else word in text.lower() for word in words):
            go_there = partial(go_to_slide, deck, number)
            is_typed = words == [str(number)]
            entries.append(Entry(f"slide {number}", text, go_there, is_typed, acts=True))
    return entries


def _of_other_pages(deck: Controller, keep: Callable[[Sequence[Key]], Sequence[Key]]) -> list[Key]:
    """Return the commands of the other pages, changed so that each opens its page first.

    `keep` filters a list of commands. A page is left out if `keep` drops the command that opens it.
    """
    on_this_page = {key.command for key in deck.keys}
    return [
        replace(
            key,
            keys="",
            command=f"{key.command} message" if key.command in _ALSO_VERBS else key.command,
            help=f"{page.title}: {key.help}",
            run=partial(_run_on, deck, page, key),
        )
        for page in PAGES.values()
        if keep([page.opener])
        for key in keep(page.keys)
        if key.command not in on_this_page and key.when in {"", "act", *deck.features}
    ]


def _run_on(deck: Controller, page: PageSpec, key: Key, _: Deck) -> None:
    """Open a page, and run one of its commands."""
    deck.run(page.opener)
    if deck.view.page == page.name:  # a browser tab may refuse the page
        deck.run(key)


def _matches(
    deck: Controller, typed: str, actions: Sequence[Action], keys: Sequence[Key]
) -> list[Entry]:
    """Return a row for every command, verb and knob that matches the text.

    Exact matches come first, then the rows whose name begins with the text.
    """
    words = typed.lower().split()
    text = " ".join(words)
    commands: dict[str, Entry] = {}
    for key in keys:
        # Each typed word must begin a word of the name or the help.
        if all(f" {word}" in f" {key.command} {key.help}".lower() for word in words):
            help = f"{key.help} ({key.labels[0]})" if key.keys else key.help
            # The speed keys change a live cluster, but in a recording they only change the playback.
            acts = key.when == "act" or (key in (SLOWER, FASTER) and "act" in deck.features)
            entry = Entry(key.command, help, partial(deck.run, key), key.command == text, acts)
            commands.setdefault(key.command, entry)
    found = [*commands.values(), *_with_value(deck, typed), *_verbs(deck, typed, actions)]
    found += [*_declared(deck, typed, actions), *_knobs(deck, typed)]
    return sorted(found, key=lambda entry: (not entry.is_typed, not entry.name.startswith(text)))


def _with_value(deck: Controller, typed: str) -> list[Entry]:
    """Match a command that takes a value, such as "node add 2", "group 3", "seek 1:30" or "mark here"."""
    first, _, rest = typed.strip().partition(" ")
    first = first.lower()
    rest = rest.strip()
    if found := re.fullmatch(r"(?:node +)?add +(.+)", typed.strip().lower()):
        add = replace(ADD, run=lambda _: deck.faults.add_nodes(found[1]))
        return [Entry(f"node add {found[1]}", "add these nodes", partial(deck.run, add))]
    if key := lab.typed_key(typed):
        return [Entry(typed.strip(), key.help, partial(deck.run, key), acts=True)]
    if first == "group" and rest.isdecimal() and len(rest) < 10:
        return [Entry(f"group {rest}", "show this group", partial(groups.select, deck, int(rest)))]
    if first == "seek" and (moment := clock_ms(rest)) is not None:
        seek = partial(deck.travel.pause_at, deck.picture.epoch_ms + moment)
        return [Entry(f"seek {rest}", "to this time of the event list's clock", seek)]
    if first == "mark" and rest:
        return [Entry(f"mark {rest}", "put this mark here", partial(deck.travel.mark, rest))]
    return []


def _knobs(deck: Controller, typed: str) -> list[Entry]:
    """Return the rows for knobs.

    A text with values ("sync naive", "tune --writers 1 --wait-ms 10") gives one row that sets them. Any other text
    gives a row that edits the knob, for each knob with a word in its name that begins with the text.
    """
    text = " ".join(typed.split())
    rest = re.sub(r"^tune\b ?", "", text, flags=re.IGNORECASE)
    first, second, *_ = *text.lower().split(), "", ""
    if first == "disk" and second.isalpha() and second != "none":
        # "disk slow n1" is a fault, and not a value of the knob.
        return []
    if changes := typed_changes(rest):
        help = " ".join(KNOBS[name].help for name in changes)
        return [Entry(text, help, partial(deck.tuning.change, changes), acts=True)]
    rest = rest.lower().removeprefix("--")
    return [
        Entry(
            f"tune {knob.label}",
            knob.help,
            partial(deck.tuning.edit, knob),
            rest in spellings(knob),
            acts=True,
        )
        for knob in KNOBS.values()
        if "act" in deck.features
        and not knob.refusal(deck.kind)
        and any(f" {rest}" in f" {words}" for words in spellings(knob))
    ]


def _verbs(deck: Controller, typed: str, actions: Sequence[Action]) -> list[Entry]:
    """Return a row for each matching verb and target, such as "kill n2" or "kill region:asia".

    The target is the typed selector, or else the selected node. Regions that match are further targets.
    """
    first, *rest = typed.split() or [""]
    first = first.lower()
    if rest and first in get_args(Group):  # as on the command line: net delay n2 --by 80ms
        first = f"{first}-{rest.pop(0).lower()}".removeprefix("node-")
    node = deck.dialog.node if isinstance(deck.dialog, Palette) else deck.view.selected
    selector = " ".join(rest) or deck.names(node)
    regions: Collection[str] = ()
    if deck.frame and first:
        regions = deck.frame.hardware.by_region(node_frame.node for node_frame in deck.frame.nodes)
    if regions and not rest and first.partition(":")[0] == REGION[:-1]:
        # The word "region" or "region:NAME" without a verb offers these verbs for the regions.
        verbs = "kill", "start", "partition"
        offered = (entry for verb in verbs for entry in _verbs(deck, f"{verb} {REGION}", actions))
        return [entry for entry in offered if first in entry.name]
    region_selectors = [
        REGION + region for region in regions if f"{REGION}{region}".startswith(" ".join(rest))
    ]
    # If the typed selector is the beginning of a region, offer only its completions.
    selectors = region_selectors
    if not (rest and region_selectors):
        selectors = list(dict.fromkeys([selector, *region_selectors]))
    same_word = [action.name for action in actions if action.word == first]
    # A verb counts as typed in full without its group ("loss" for net-loss), if only one group has that verb.
    full_name = same_word[0] if len(same_word) == 1 else first
    return [
        Entry(
            f"{action.name} {target}",
            effect_of(action, deck.kind) or action.help,
            partial(_act, deck, action, target),
            action.name == full_name and target == selector,
            acts=True,
        )
        for action in actions
        # The typed word must begin a part of the hyphenated name.
        if f"-{first}" in f"-{action.name}"
        for target in selectors
    ]


def _declared(deck: Controller, typed: str, actions: Sequence[Action]) -> list[Entry]:
    """Return rows for the custom faults that a server's recipe declares, typed like verbs: "upgrade all".

    The word "fault" alone lists them. Without a selector, only the faults declared for the selected node match.
    """
    action = next((action for action in actions if action.name == DECLARED), None)
    if action is None or deck.frame is None:
        return []
    first, *rest = typed.split() or [""]
    node = deck.dialog.node if isinstance(deck.dialog, Palette) else deck.view.selected
    has_selector = bool(rest) and not rest[0].startswith("-")
    selector, options = (rest[0], rest[1:]) if has_selector else (deck.names(node), rest)
    faults = {
        fault.name: fault
        for fault in deck.frame.declared
        if (fault.name.startswith(first.lower()) or (first.lower() == DECLARED and not rest))
        and (has_selector or is_declared_for([fault], fault.name, node))
    }
    return [
        Entry(
            " ".join([name, selector, *options]),
            fault.help or "a fault that the recipe declares",
            partial(_act, deck, action, " ".join([selector, name, *options])),
            name == first.lower(),
            acts=True,
        )
        for name, fault in faults.items()
    ]


def _act(deck: Controller, action: Action, words: str) -> None:
    """Run a typed verb, or show an example if arguments are missing. `words` is a selector, then the arguments."""
    if len(words.split()) > len(action.arguments):
        deck.faults.ask_or_act(action, words, f"you (:{action.name} {words})")
    else:
        deck.say(f"it needs arguments, as in: {action.example.removeprefix('raftdeck ')}")
