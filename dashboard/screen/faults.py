"""Runs the verbs of the fault menu and the palette, and undoes them.

A verb is an `Action` of the fault table, such as kill or net-isolate. A selector names the nodes that it acts
on. `deck` is the controller: the state that all pages share. A frame is the cluster's status at one moment. A
declared fault is one that a user's recipe defines. The tour is the scripted demo; `take_over` pauses it when the user
changes the cluster.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from cluster.common.exits import UsageError
from cluster.common.text.command_line import split_command
from cluster.emulator.faults.guests import effect_of
from cluster.emulator.faults.table import Action
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.knobs.joining import Joining
from dashboard.presenter.chrome.fault_menu import MORE_KEY, FaultMenu
from dashboard.presenter.view import UndoStep
from dashboard.screen.deck import Deck
from dashboard.screen.dialogs import Menu, Question
from dashboard.screen.fault_menu import (
    REGION_KEY,
    absence,
    action_for,
    for_regions,
    node_menu,
    options_for,
    region_menu,
    selector_for,
)
from dashboard.screen.guests import verb_refusal, verbs_for
from dashboard.screen.hints import layout_hint
from dashboard.screen.keys import Key, move_node
from dashboard.screen.undo import Runner, UndoList
from node.hardware.machines import REGION

_IN_FOOTER: Final = {"kill": "kill", "start": "restart", "restart": "restart"}
"""The verbs that have a shortcut in the footer, with their labels."""


class Faults:
    """Runs and undoes verbs for one controller. Without a runner, the dashboard is read-only and offers none."""

    def __init__(self, deck: Deck, runner: Runner | None, actions: Sequence[Action]) -> None:
        self.actions = tuple(actions)
        self.undo_list = None if runner is None else UndoList(runner)
        self._deck = deck
        self._undos = 0
        """Pending presses of `u`. They wait until the verb that injects the last fault has returned."""

    @property
    def usable(self) -> Sequence[Action]:
        """The verbs that work on this kind of node. The verb for declared faults needs a cluster that has some."""
        if "act" not in self._deck.features:
            return ()
        verbs = verbs_for(self._deck.kind, self.actions)
        frame = self._deck.frame
        return [verb for verb in verbs if verb.name != DECLARED or (frame and frame.declared)]

    @property
    def keyed(self) -> Sequence[Action]:
        """The usable verbs that have a key in the fault menu."""
        return [action for action in self.usable if action.key]

    @property
    def menu(self) -> FaultMenu | None:
        """The content of the fault menu, while it is open."""
        deck = self._deck
        if deck.frame is None or not isinstance(deck.dialog, Menu):
            return None
        build_menu = region_menu if deck.dialog.has_region else node_menu
        menu = build_menu(deck.frame, deck.dialog.node, deck.view.group, self.keyed)
        return replace(menu, page=deck.dialog.page)

    @property
    def shortcuts(self) -> tuple[tuple[str, str], ...]:
        """For the footer: the menu keys that kill or restart the selected node now, as pairs of key and label."""
        deck = self._deck
        frame = self._deck.frame
        node = self._deck.view.selected
        if frame is None or deck.view.mode != "live" or deck.source.problem or absence(frame, node):
            return ()
        verbs = [verb for verb in self.keyed if verb.name in _IN_FOOTER]
        # Verbs may share a key, so take for each key the verb that applies to the node now.
        keys = dict.fromkeys(verb.key for verb in verbs)
        found = filter(None, (action_for(verbs, key, frame.node(node), frame) for key in keys))
        return tuple((verb.key, f"{_IN_FOOTER[verb.name]} {deck.names(node)}") for verb in found)

    def open_menu(self) -> None:
        """Open the fault menu."""
        deck = self._deck
        if deck.frame is None:
            deck.say("there is no frame yet")
            return
        deck.dialog = Menu(deck.view.selected)
        if deck.view.mode == "held":
            deck.press("G")  # the display is paused; G shows the present, which a fault affects

    def choose(self, key: str) -> None:
        """Handle a key in the fault menu: change its target or its page, close it, or inject the key's fault."""
        deck = self._deck
        menu = self._deck.dialog
        assert isinstance(menu, Menu)
        if key in ("down", "up", "tab"):
            move_node(deck, -1 if key == "up" else 1)
            menu.node = deck.view.selected
            return
        if key in (MORE_KEY, " "):
            menu.page += 1
            return
        region = deck.frame.hardware.region(menu.node) if deck.frame else ""
        if key == REGION_KEY and region:
            menu.has_region = not menu.has_region
            menu.page = 0
            return
        deck.dialog = None
        node = menu.node
        if key in ("escape", "x", "ctrl+c", "ctrl+q", "q"):
            return
        frame = deck.source.latest()
        if frame is None:
            return
        if why := absence(frame, node):  # the node was removed while the menu was open
            deck.say(why)
            return
        offered = for_regions(self.actions) if menu.has_region else self.actions
        action = action_for(offered, key, frame.node(node), frame)
        if action is None:
            deck.say(layout_hint(key) or f"{key}: this key does nothing for {deck.names(node)} now")
            return
        arguments = REGION + region if menu.has_region else selector_for(action, frame, node)
        arguments += options_for(action, frame)
        if action.name == "disk-full":  # otherwise the log would first fill its prepared segments
            arguments += " --writes all"
        self.ask_or_act(action, arguments, f"you (x {key})")

    def ask_or_act(self, action: Action, selector: str, cause: str) -> None:
        """Run a verb, unless these nodes do not support it. If it cannot be undone, ask for confirmation first.

        `selector` may be followed by options. The list of events shows `cause`, such as "you (x k)".
        """
        if why := verb_refusal(action, self._deck.kind):
            self._deck.say(f"{action.name}: {why}")
        elif action.name == DECLARED and self._is_endless(selector):
            action = replace(action, undone_by=None)
            text = "The recipe gives this fault no end, so it cannot be undone."
            run = partial(self.act, action, selector, cause)
            self._deck.dialog = Question(f"{action.name} {selector}?", text, run)
        elif action.asks:
            words = (effect_of(action, self._deck.kind) or action.help).removesuffix(".")
            self._deck.dialog = Question(
                f"{action.name} {selector}?",
                f"{words[:1].upper()}{words[1:]}. It cannot be undone.",
                partial(self.act, action, selector, cause),
            )
        else:
            self.act(action, selector, cause)

    def _is_endless(self, words: str) -> bool:
        """Tell whether `words` ("SELECTOR NAME …") name a declared fault that has no end."""
        declared = self._deck.frame.declared if self._deck.frame else ()
        name = words.split()[1:2]
        return any(fault.name in name and not fault.has_end for fault in declared)

    def act(self, action: Action, selector: str, cause: str, *, undoing: bool = False) -> None:
        """Start a verb without asking, and record it for undo. `selector` may be followed by options.

        The list of events shows `cause` beside what the verb does. With `undoing`, the verb is itself an undo, and
        cannot be undone.
        """
        if self.undo_list is None:
            self._deck.say("faults are disabled: this dashboard is read-only")
            return
        if self._deck.tour is not None:
            self._deck.tour.take_over()
        now_ms = self._deck.clock_ms()
        all_nodes = (
            [node_frame.node for node_frame in self._deck.frame.nodes] if self._deck.frame else []
        )
        # Find the nodes that the selector names, directly or by region, so that their events get the cause. For any
        # other selector, such as "leader", assume all nodes until the verb's result names them.
        selector_names = set(map(self._deck.names.renamed, selector.partition(" ")[0].split(",")))
        regions = self._deck.frame.hardware.regions_of(all_nodes) if self._deck.frame else {}
        named_nodes = [
            node
            for node in all_nodes
            if selector_names & {self._deck.names(node), REGION + regions.get(node, "")}
        ]
        step = UndoStep(now_ms, now_ms, tuple(named_nodes or all_nodes), cause)
        self.undo_list.begin(action, selector, step, undoing=undoing)
        self._deck.say(f"{action.name} {selector} …")
        self.collect()

    def collect(self) -> bool:
        """Show the results of the verbs that have ended, and run pending undos. Tell whether any verb has ended."""
        if self.undo_list is None:
            return False
        deck = self._deck
        latest = self._deck.source.latest()
        pid = latest.supervisor_pid if latest else 0
        notices = self.undo_list.finish(deck.clock_ms(), deck.names, supervisor_pid=pid)
        for words in notices:
            self._deck.say(words)
        while self._undos and not self.undo_list.awaits_fault:
            self._undos -= 1
            self._undo_last(self.undo_list)
        return bool(notices)

    def undo(self) -> None:
        """Undo the cluster's newest active fault. If a fault is still being injected, `collect` waits for it first."""
        self._undos += 1
        self.collect()

    def _undo_last(self, undo_list: UndoList) -> None:
        """Undo the newest fault that is still active: end it, or run its opposite verb."""
        last = undo_list.take_newest_fault(self._deck.source.latest())
        if last is None:
            self._deck.say("there is nothing to undo")
        elif last.opposite.ends_faults:  # a verb such as heal would end other faults too
            if self._deck.tour is not None:
                self._deck.tour.take_over()
            undo_list.end_fault(last.fault)
        else:
            self.act(last.opposite, self._deck.names.join(last.nodes), "you (u)", undoing=True)

    def add_nodes(self, count: str = "1") -> None:
        """Add nodes to the cluster. `count` is the typed arguments, such as "2" or "--learner --region asia"."""
        deck = self._deck
        try:
            joining = Joining.read(split_command(count))
        except UsageError as error:
            deck.say(str(error))
            return
        if self.undo_list is not None:
            if deck.tour is not None:
                deck.tour.take_over()
            self.undo_list.add_nodes(joining.nodes, learner=joining.learner, region=joining.region)
            job = "serves reads" if joining.learner else "votes"
            deck.say(f"node add: a new node gets the data first, and then {job} …")


ADD: Final = Key(
    "",
    "node add",
    "add a node (:node add 2, :node add --learner)",
    lambda deck: deck.part(Faults).add_nodes(),
    when="act",
)
KEYS: Final = (
    Key("x", "fault menu", "cause a fault: x, then a verb", lambda deck: deck.part(Faults).open_menu(), "fault", "act"),
    Key("u", "undo", "undo the newest active fault", lambda deck: deck.part(Faults).undo(), "undo fault", "act"),
    ADD,
)  # fmt: skip
