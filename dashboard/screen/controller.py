"""The controller: the state that all pages share, without a terminal.

It gets keys (`press`) and time (`collect`). `picture`, `view`, `page_inputs` and `dialog` are what to show;
`dashboard.screen.app` shows them. The caller gives the clock, the frames, and the runner of verbs.

A frame is the cluster's status at one moment, and the cursor is the moment that is shown. The mode is "live" (the
cursor follows the newest frame), "held" (the display is paused) or "replay" (a recording). A run is one start of the
cluster, identified by its supervisor's pid. A verb is an action on the cluster, such as kill. A `Key` is a command
with its keyboard keys. A notice is a line of text that is shown for some seconds.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.faults.table import ACTIONS, Action
from cluster.emulator.kind.names import DEFAULT_KIND
from cluster.emulator.kind.protocol import NodeKind
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.node_list import listed
from dashboard.presenter.chrome.keys import ELSEWHERE, ON_SCREEN, Help, searched
from dashboard.presenter.chrome.terms import all_terms, terms_on
from dashboard.presenter.pages.cluster.page import redraw_key
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.screen import PageInputs, compose, layout, screen_text
from dashboard.presenter.view import SOMEBODY, MessageView, Page, Picture, Size, View
from dashboard.screen.deck import Request
from dashboard.screen.dialogs import Dialog, Prompt, Question
from dashboard.screen.event_list import EventList
from dashboard.screen.fault_menu import choices_for
from dashboard.screen.faults import Faults
from dashboard.screen.guests import key_refusal, with_adjusted_help
from dashboard.screen.hints import layout_hint
from dashboard.screen.keymap import PAGES, sections_on
from dashboard.screen.keys import SELECTING, Key, Reader
from dashboard.screen.pages.messages import Messages
from dashboard.screen.time_travel import TimeTravel
from dashboard.screen.tour import Slides, Tour
from dashboard.screen.tuning import Tuning
from dashboard.screen.undo import Runner
from dashboard.sources.source import FrameSource
from dashboard.sources.timeline import Timeline

NOTICE_MS: Final = 6_000
NOTICE_CHARACTERS_MAX: Final = 1_000
"""A notice may quote a long paste, and is wrapped at each painting."""
FILES_GONE: Final = "this cluster has ended, so its files and keys cannot be read"


def _last_down(frame: ClusterFrame) -> int | None:
    """Return the dead node whose process ended last, which the user probably wants to restart; None if all live."""
    down = (node_frame for node_frame in listed(frame) if not node_frame.process.state.alive)
    last = max(down, key=lambda node_frame: node_frame.process.since_unix_ms, default=None)
    return last.node if last else None


class Controller:
    """The dashboard's state, and the commands that change it. Everything runs on the screen's thread."""

    def __init__(
        self,
        source: FrameSource,
        clock_ms: Callable[[], int],
        *,
        runner: Runner | None = None,
        tour: Tour | None = None,
        slides: Slides | None = None,
        actions: Sequence[Action] = ACTIONS,
        leave_question: str = "",
        large: bool = False,
    ) -> None:
        """Show the frames of `source`. A recording starts to play from its beginning.

        Without a `runner`, the dashboard is read-only. `tour` is given for the demo, and `slides` for a lesson.
        `leave_question` is the detail of a question before quitting; if it is empty, none is asked. `large` opens the
        view for a projector.
        """
        self.view = View(
            mode="replay" if source.kind == "replay" else "live", demo=tour is not None
        )
        self.view = replace(self.view, readonly=runner is None, large=large)
        self.view = replace(self.view, page="ring") if large else self.view
        self._before_large: Page | None = None
        """The page to which the large view returns."""
        self.requests: list[Request] = []
        """What the app must do next, such as taking a screenshot."""
        self.refused: Mapping[str, str] = {}
        """Commands that this dashboard refuses, with the reason."""
        self.dialog: Dialog | None = None
        self.size = Size(80, 24)
        """The size of the screen that shows this controller."""
        self.source = source
        self.clock_ms = clock_ms
        self.tour: Tour | None = tour
        self.slides = slides
        self.time: Timeline = Timeline(source)
        self.events = EventList(self.time)
        self.travel: TimeTravel = TimeTravel(self)
        self.faults: Faults = Faults(self, runner, actions)
        self.messages: Messages = Messages(self, runner)
        self.tuning: Tuning = Tuning(self, runner)
        self._leave_question = leave_question
        self._notice_until_ms = 0
        self._first_seen = False
        """Whether the initial node has been selected."""
        self._redraw_key: object = None
        """What was urgent in the previous frame; see `_can_skip_frame`."""
        self._home: Page = "main"
        """The page to which `go_back` returns."""
        self._with_content: set[Page] = set()
        """The pages that have had content, and so keep their tab."""
        self._readers: dict[Page, Reader] = {}
        self._read: dict[Page, PageInputs] = {}
        """The last result of each page's reader."""
        self._present_run: int | None = None
        """The newest run, as of the last `_follow_run`."""
        self._shown_run: int | None = None
        """The run of the frame that was shown then."""
        self.collect()
        if source.kind == "replay":
            span = source.span()
            self.travel.pause_at(span[0] if span else 0)
            self.view = replace(self.view, speed=1.0)

    def part[Part](self, kind: type[Part]) -> Part:
        """Return the component of this class: `TimeTravel`, `Faults`, `Tuning` or `Messages`."""
        components = self.travel, self.faults, self.tuning, self.messages
        return next(component for component in components if isinstance(component, kind))

    # ---- what is to be seen ----------------------------------------------------------------

    @property
    def features(self) -> frozenset[str]:
        """The conditions that hold now, out of those that a key can require with `Key.when`."""
        slide = self.view.slide
        found = {
            # The user may change the cluster.
            "act": self.faults.undo_list is not None and self.view.mode != "replay",
            "demo": self.tour is not None,
            "lesson": self.slides is not None,
            # The arrow keys turn slides, unless the user has opened another page or the list of events.
            "slide": slide is not None
            and (self.view.page == "main" or self.view.shows(slide.page) or self.view.is_large)
            and not self.view.listing,
            "replay": self.view.mode == "replay",
        }
        return frozenset(name for name, holds in found.items() if holds)

    @property
    def picture(self) -> Picture:
        """Everything that the pages draw, as of the cursor's time."""
        source = self.source
        time = self.time
        oldest_ms, newest_ms = source.span() or (0, 0)
        if time.cursor_ms is not None:  # a slide's saved frame can predate the source's frames
            oldest_ms = min(oldest_ms, time.cursor_ms)
        events, later_events = time.events_around
        epoch_ms = min(oldest_ms, events[0].unix_ms) if events else oldest_ms
        # The ring page runs slightly behind. Then show its frame, and only the events up to that frame.
        if (delayed_frame := self.messages.ring_frame) is not None:
            count = bisect_right(events, delayed_frame.unix_ms, key=lambda event: event.unix_ms)
            events = events[:count]
        return Picture(
            delayed_frame or time.frame,
            time.history,
            events,
            later=later_events,
            actor=SOMEBODY if self.view.readonly else "you",
            now_ms=time.now_ms,
            newest_ms=newest_ms,
            oldest_ms=oldest_ms,
            epoch_ms=epoch_ms,
            clock_ms=self.clock_ms() if self.view.mode == "live" else time.now_ms,
            steps=self.faults.undo_list.all if self.faults.undo_list else (),
            verdict=self.tour.verdict if self.tour and self.view.mode == "live" else None,
            problem=source.problem if self.view.mode == "live" else None,
        )

    @property
    def frame(self) -> ClusterFrame | None:
        """The frame at the cursor."""
        return self.time.frame

    @property
    def leader(self) -> int | None:
        """The leader of the shown group at the cursor."""
        return None if self.frame is None else self.frame.leader(self.view.group)

    @property
    def kind(self) -> NodeKind:
        """What the nodes can do."""
        return self.frame.kind if self.frame else DEFAULT_KIND

    @property
    def names(self) -> NodeNames:
        """The names of the nodes, also before the first frame."""
        return self.frame.names if self.frame else NUMBERED

    @property
    def traffic(self) -> Traffic:
        """The messages, if the page shows any."""
        return self.messages.traffic

    @property
    def page_inputs(self) -> PageInputs:
        """What the page shows in addition to the frames."""
        if self.view.page == "help":
            return PageInputs(help=self._help())
        return self._read.get(self.view.page, PageInputs())._replace(traffic=self.traffic)

    @property
    def tabs(self) -> tuple[Page, ...]:
        """The pages that have had content, and can be opened here. They are remembered, so that no fault moves the tabs."""
        for name, page in PAGES.items():
            if name not in self._with_content and page.has_tab(self):
                self._with_content.add(name)
        return tuple(
            name
            for name, page in PAGES.items()
            if name in self._with_content and not self.refusal(page.opener)
        )

    def explain(self) -> tuple[tuple[str, str], ...]:
        """Return the terms, symbols and tabs on the screen, each with its meaning, for the help. Skips the caption."""
        heights = layout(self.view, self.size)
        rows = compose(
            self.picture, self.view, self.size, self.page_inputs, heights._replace(caption=0)
        )
        is_watched = self.frame is not None and self.frame.has_watched_disks
        terms = terms_on(self.view.page, screen_text(rows), has_watched_disks=is_watched)
        tabs = (PAGES[name] for name in self.tabs if heights.tabs and name != self.view.page)
        return (
            *((term.label, term.meaning) for term in terms),
            *((f"{page.title} (tab)", page.opener.help) for page in tabs),
        )

    def _help(self) -> Help:
        """Return the sections of the help: terms on the screen, keys, and faults. A search also covers other pages."""
        key_sections = [
            (title, [(" ".join(key.labels), key.help) for key in self.offered(keys) if key.keys])
            for title, keys in sections_on(self.view.helped, self.features).items()
        ]
        fault_lines = [
            (f"x {verb.key}", f"{verb.name} {verb.lasts}".strip() + f": {verb.effect}")
            for verb in choices_for(self.faults.keyed, frame=self.frame)
        ]
        view = self.view
        sections = [
            (ON_SCREEN, list(view.explained)),
            *key_sections,
            ("Faults of the selected node", fault_lines),
        ]
        if not view.search:
            return sections
        other_terms = [
            (term.label, term.meaning)
            for term in all_terms()
            if (term.label, term.meaning) not in view.explained
        ]
        sections.append((ELSEWHERE, other_terms))
        for page in PAGES.values():
            if page.name != view.helped and not self.refusal(page.opener):
                keys = [
                    (" ".join(key.labels), key.help) for key in self.offered(page.keys) if key.keys
                ]
                sections.append((f"On the page {page.title}", keys))
        return searched(sections, view.search)

    # ---- time passes -----------------------------------------------------------------------

    def collect(self) -> bool:
        """Take in new frames, results of verbs and captions, and advance a replay. Tell whether to repaint."""
        changed = self.faults.collect()
        changed = self.tuning.collect() or changed
        changed = self._expire_notice() or changed
        if self.tour is not None and self.tour.caption != self.view.caption:
            self.view = replace(self.view, caption=self.tour.caption)
            changed = True
        if self.view.mode == "replay":
            return self.travel.play() or changed
        changed = (self.time.collect() and not self._can_skip_frame()) or changed
        self.keep_selection()
        return self._show_slide() or changed

    def _can_skip_frame(self) -> bool:
        """Tell whether the new frame needs no repaint, because nothing urgent has changed since the last call.

        This saves CPU on the live main page only. `redraw_key` sums up what is urgent there, such as roles and faults.
        """
        previous_key = self._redraw_key
        self._redraw_key = None
        is_live_main_page = (
            self.view.page == "main" and self.view.mode == "live" and not self.view.large
        )
        if self.frame and is_live_main_page and not self.source.problem and self.dialog is None:
            self._redraw_key = redraw_key(self.frame, self.view.group)
        return previous_key is not None and previous_key == self._redraw_key

    def read(self, data_dir: Path) -> bool:
        """Let the open page read the cluster's files. Tell whether there is something new."""
        page = self.view.page
        if (make_reader := PAGES[page].reader) is None:
            return False
        if self.time.is_of_earlier_run:
            is_new_notice = self.view.notice != FILES_GONE
            self.say(FILES_GONE)
            return is_new_notice
        if page not in self._readers:
            self._readers[page] = make_reader(data_dir)
        inputs = self._readers[page].poll(self)
        if inputs is None or inputs == self._read.get(page):
            return False
        self._read[page] = inputs
        return True

    def stop_reading(self) -> None:
        """End the threads of `read`."""
        while self._readers:
            self._readers.popitem()[1].close()

    def _show_slide(self) -> bool:
        """In a lesson, put the current slide into the view. Tell whether the slide has changed."""
        if self.slides is None or (slide := self.slides.slide_for(self.frame)) == self.view.slide:
            return False
        self.view = self.view.with_slide(slide)
        return True

    def _follow_run(self, shown: ClusterFrame) -> None:
        """After a restart of the cluster, drop the state that belongs to the earlier run.

        The newest run and the `shown` run can change at different times, because the cursor may be in the past.
        """
        if self._present_run not in (None, self.time.run):
            self.messages.forget_run()
        if self._shown_run not in (None, shown.supervisor_pid):
            self.stop_reading()
            self._read.clear()
            view = self.events.left(self.view)  # closes the list of events
            group = view.group if view.group < shown.groups else 0
            self.view = replace(view, group=group, messages=MessageView(only=view.messages.only))
        self._present_run = self.time.run
        self._shown_run = shown.supervisor_pid

    def keep_selection(self) -> None:
        """Keep the selected node, and its peer on the links pane, among the nodes of the shown frame.

        The initial selection is the node that went down last, or else the leader.
        """
        if (frame := self.frame) is None:
            return
        self._follow_run(frame)
        nodes = [node_frame.node for node_frame in listed(frame)]
        if not self._first_seen and (initial := _last_down(frame) or frame.leader()):
            self._first_seen = True
            if self.dialog is None:  # an open menu keeps its target
                self.view = replace(self.view, selected=initial)
        if self.view.selected not in nodes:
            self.view = replace(self.view, selected=nodes[0])
        if self.view.peer not in nodes:
            self.view = replace(self.view, peer=nodes[-1])

    def _expire_notice(self) -> bool:
        """Remove the notice once its time is over. Tell whether it was removed."""
        if self.view.notice and self.clock_ms() > self._notice_until_ms:
            self.view = replace(self.view, notice="")
            return True
        return False

    def say(self, text: str) -> None:
        """Show a line for some seconds."""
        notice = text if len(text) <= NOTICE_CHARACTERS_MAX else f"{text[:NOTICE_CHARACTERS_MAX]}…"
        self.view = replace(self.view, notice=notice)
        self._notice_until_ms = self.clock_ms() + NOTICE_MS

    # ---- keys ------------------------------------------------------------------------------

    @property
    def keys(self) -> list[Key]:
        """The commands of the open page, also those that are refused."""
        return [key for keys in sections_on(self.view.page, self.features).values() for key in keys]

    def offered(self, keys: Iterable[Key]) -> tuple[Key, ...]:
        """Return the commands among `keys` that are not refused, with help texts for this kind of node."""
        usable = tuple(key for key in keys if not self.refusal(key))
        return with_adjusted_help(self.kind, usable)

    def refusal(self, key: Key) -> str:
        """Say why a command cannot work here; empty if it can."""
        if key.when == "act" and "act" not in self.features:
            name = key.labels[0] if key.labels else key.command
            # x opens the fault menu, and u undoes a fault.
            what = "faults are disabled" if key.keys in ("x", "u") else name
            if self.view.mode == "replay":
                return f"{what}: in a recording nothing can be changed"
            return f"{what}: this dashboard is read-only"
        return self.refused.get(key.command) or key_refusal(self.kind, key.command)

    def press(self, name: str) -> None:
        """Run the command of a key. If it has none on the open page, show a hint: a wrong layout, or another page."""
        key = next((key for key in self.keys if name in key.names), None)
        if key is not None:
            self.run(key)
        elif hint := layout_hint(name) or self._page_hint(name):
            self.say(hint)

    def _page_hint(self, name: str) -> str:
        """Say on which page a key works; empty if it works on none."""
        if name in SELECTING:  # arrows, Enter and the like mean something else on each page
            return ""
        for page in PAGES.values():
            for key in self.offered(page.keys):
                if name in key.names and not self.refusal(page.opener):
                    label = key.labels[key.names.index(name)]
                    return f"{label} ({key.command}) works on the page {page.title}, which {page.opener.labels[0]} opens"
        return ""

    def run(self, key: Key) -> None:
        """Run a command, unless it is refused. Keys, tabs, the footer and the palette all come here."""
        if why := self.refusal(key):
            self.say(why)
            return
        # While a power cut is being prepared, these two commands only cancel it.
        if key.command in ("undo", "back") and self.tuning.cancel():
            return
        key.run(self)
        self.keep_selection()  # the command may have moved to a time with other members
        self._show_slide()

    def answer(self, text: str) -> None:
        """Close the dialog with the user's answer: the text of a prompt, or the key for a question ("y" confirms)."""
        dialog = self.dialog
        self.dialog = None
        if isinstance(dialog, Prompt):
            dialog.then(text.strip())
        elif isinstance(dialog, Question) and text == "y":
            dialog.then()
        else:
            self.say(f"cancelled. {hint}" if (hint := layout_hint(text)) else "cancelled")

    def leave(self) -> None:
        """End the dashboard, after a question if its cluster would end too."""
        leave = partial(self.requests.append, "leave")
        if self._leave_question:
            what = "lesson" if self.slides else "demo"
            self.dialog = Question(f"end the {what} and its cluster?", self._leave_question, leave)
        else:
            leave()

    # ---- pages and nodes -------------------------------------------------------------------

    def turn_to(self, page: Page) -> None:
        """Open a page. The main page and a node's page also become the target of `go_back`."""
        zoomed = self.view.zoomed and page != "main"
        self.view = replace(self.view.turned_to(page), zoomed=zoomed)
        self._before_large = None
        if self.view.page in ("main", "node"):
            self._home = self.view.page

    def go_back(self) -> None:
        """Return to the first screen, or to a node's page if the user came from there."""
        page: Page = "main" if self.view.page == self._home else self._home
        pane = self.view.tab
        self.turn_to(page)
        self.view = replace(self.view, tab=pane)  # `turn_to` resets the pane of a node's page

    def toggle(self, page: Page) -> None:
        """Open a page, or leave it if it is open."""
        if self.view.shows(page):
            self.go_back()
        else:
            self.turn_to(page)

    def toggle_large(self) -> None:
        """Open the large view (the ring page for a projector), or return to the page before it."""
        view = self.events.left(self.view)  # closes the list of events
        if view.is_large:
            self.view = replace(view, page=self._before_large or "main", large=False)
        else:
            self._before_large = None if view.page == "help" else view.page
            self.view = replace(view, page="ring", large=True, zoomed=False)

    def neighbour(self, node: int, step: int) -> int:
        """Return the node `step` places after `node` in the list, wrapping around at its ends."""
        known = [node_frame.node for node_frame in listed(self.frame)] if self.frame else [node]
        index = known.index(node) if node in known else 0
        return known[(index + step) % len(known)]

    def select(self, node: int) -> None:
        """Select a node, as a click does."""
        if self.frame is not None and node in [node_frame.node for node_frame in self.frame.nodes]:
            self.view = replace(self.view, selected=node)
