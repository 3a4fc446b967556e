"""The screen below all dialogs: header, tabs, page, caption, timeline and footer, with keys and mouse.

`deck` is the controller: the state that all pages share. A `Key` is a command with its keyboard keys, and its "word"
is its label in the footer. A shortcut is a footer item for two keys in a row: `x` for the fault menu, and then the key
that kills or restarts the selected node.
"""

import re
from dataclasses import replace
from typing import Any, ClassVar, Final, Literal, override

from textual import events
from textual.app import ComposeResult
from textual.binding import ActiveBinding, Binding, BindingType
from textual.content import Content
from textual.screen import Screen
from textual.widgets import Footer, Tab, Tabs

from dashboard.presenter.chrome.footer import caption_rows, moment_at, timeline_row
from dashboard.presenter.chrome.header import header_row
from dashboard.presenter.screen import Layout, layout, page_rows
from dashboard.presenter.text import Row, plain
from dashboard.presenter.view import Page, Scrolled, Size
from dashboard.screen.canvas import Canvas
from dashboard.screen.controller import Controller
from dashboard.screen.faults import Faults
from dashboard.screen.keymap import KEYS, PAGES
from dashboard.screen.keys import Key

TAB_GAPS_FROM: Final = 2
"""With this many spare cells for each tab, two cells separate the tabs, and otherwise one."""
TAB_KEYS_FROM: Final = 4
"""With this many, each tab also names its key."""
_ALWAYS: Final = ("help", "leave")
"""The commands at the end of even the narrowest footer."""
SHORTCUTS_FROM: Final = 100
"""A narrower footer offers only to kill a running node, and to restart a dead one."""
_MENU: Final = "fault menu"
_KEY_SPACING_CELLS: Final = 3
"""The spaces before, within and after an item of the footer."""
CSS: Final = """
DeckScreen { overflow: hidden; }
#header, #tabs, #timeline { height: 1; }
#tabs Underline { display: none; }
#tabs Tab { color: $dim; }
#tabs Tab:hover { color: $foreground; }
#tabs Tab.-active {
    color: $block-cursor-foreground; background: $block-cursor-background;
    text-style: $block-cursor-text-style;
}
#footer FooterKey { margin: 0; padding: 0 1; }
"""


class PageTabs(Tabs, can_focus=False):
    """Tabs that leave the arrow keys to the page."""


class KeyFooter(Footer):
    """A footer that rebuilds its widgets only if the keys change, because a click during a rebuild is lost."""

    _shown: object = None

    @override
    async def recompose(self) -> None:
        """Rebuild the footer if its keys have changed."""
        if (keys := [*self.screen.active_bindings.items()]) == self._shown:
            return
        self._shown = keys
        await super().recompose()
        # Each key watches `compact`, and Textual forgets removed watchers only when that changes.
        self.mutate_reactive(Footer.compact)


class DeckScreen(Screen[None], inherit_bindings=False):
    """Shows a controller. Widgets other than canvases change only if the page, the mode or the size does."""

    # With priority, a key's command runs before the next key is routed, which may be for its dialog.
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding(name, f"app.press({name!r})", priority=True)
        for name in dict.fromkeys(name for key in KEYS for name in key.names)
    ]

    def __init__(self, deck: Controller) -> None:
        super().__init__()
        self._deck = deck
        self._pressed_row: int | None = None
        """The row of the page on which the mouse button went down."""
        self.page = Canvas(self._page_rows, "page")
        self._header = Canvas(
            lambda size: (header_row(deck.picture, deck.view, size.width),), "header"
        )
        self._caption = Canvas(lambda size: caption_rows(deck.view, size.width), "caption")
        self._timeline = Canvas(
            lambda size: (timeline_row(deck.picture, deck.view, size.width),), "timeline"
        )
        tabs = (Tab(page.title, id=page.name) for page in PAGES.values())
        self._tabs = PageTabs(*tabs, active=deck.view.page, id="tabs")
        self._heights: Layout | None = None
        self._bars_for: object = None
        """The state for which the tabs and the footer were last built."""
        self._shortcuts: tuple[tuple[str, str], ...] = ()
        """For each shortcut, its key in the fault menu and its label."""

    def _page_rows(self, size: Size) -> tuple[Row, ...]:
        """Draw the open page at the height that the layout has planned.

        The widget gets that height a moment later, so drawing for its present size would make the
        picture twitch.
        """
        deck = self._deck
        height = self._heights.page if self._heights else 0
        return page_rows(
            deck.picture, deck.view, Size(size.width, height or size.height), deck.page_inputs
        )

    @override
    def compose(self) -> ComposeResult:
        """Make the parts, which have the names of `Layout` as their ids."""
        yield from (self._header, self._tabs, self.page, self._caption, self._timeline)
        yield KeyFooter(id="footer", compact=True)

    def on_mount(self) -> None:
        """Watch the scroll bar and the active tab for changes by the user, and lay out the widgets."""
        self.watch(self.page, "scroll_y", self._scrolled, init=False)
        self.watch(self._tabs, "active", self._tab_chosen, init=False)
        self._arrange()

    def on_resize(self) -> None:
        """Lay out the widgets for the new size."""
        self._arrange()

    def paint(self) -> None:
        """Repaint what has changed, and move the scroll bar to the position that the controller has."""
        if not self.is_mounted:  # on a busy machine, the first tick comes before the widgets
            return
        deck = self._deck
        page = self.page
        self._arrange()
        for canvas in (self._header, page, self._caption, self._timeline):
            canvas.paint()
        if isinstance(page.rows, Scrolled):
            # The scroll keys do not know how long the page is, so limit the position here.
            deck.view = replace(deck.view, scroll=min(deck.view.scroll, page.rows.hidden))
            if deck.view.scroll != round(page.scroll_y):
                page.scroll_to(y=deck.view.scroll, animate=False, immediate=True, force=True)

    def _arrange(self) -> None:
        """Give each widget its height, and update the tabs and the footer if what they show has changed."""
        deck = self._deck
        view = self._deck.view
        size = Size(*self.app.size)
        deck.size = size
        if (heights := layout(view, size)) != self._heights:
            self._heights = heights
            for name, height in heights._asdict().items():
                widget = self.get_child_by_id(name)
                widget.display = height > 0
                widget.styles.height = height
        # The footer's words depend on these; see `_word`.
        playback = view.mode, not view.speed, deck.tour and deck.tour.is_over
        old_shortcuts = self._shortcuts
        self._shortcuts = (
            deck.part(Faults).shortcuts if view.page == "main" and not view.slide else ()
        )
        bars_state = view.page, deck.tabs, playback, deck.features, deck.kind, size.width
        if bars_state != self._bars_for:
            self._bars_for = bars_state
            self._show_tabs(size.width)
            self.refresh_bindings()
        elif self._shortcuts != old_shortcuts:
            self._reword_footer()

    def _reword_footer(self) -> None:
        """Update the footer's labels in place, or rebuild the footer if its keys have changed.

        The shortcuts name the selected node. Rebuilding the widgets would delay each move of the selection.
        """
        words = {
            active.binding.key_display: active.binding.description
            for active in self.active_bindings.values()
        }
        shown: list[Any] = list(self.get_child_by_id("footer").children)
        if [getattr(key, "key_display", None) for key in shown] != list(words):
            self.refresh_bindings()
            return
        for key, word in zip(shown, words.values(), strict=True):
            if key.description != word:
                key.refresh(layout=len(word) != len(key.description))
                key.description = word

    def _show_tabs(self, width: int) -> None:
        """Show the tabs of the available pages, with wider gaps and their keys if there is room."""
        shown = self._deck.tabs
        # The cells that are left for each tab after the titles.
        spare = (width - sum(len(PAGES[name].title) for name in shown)) // max(1, len(shown))
        for tab, page in zip(self._tabs.query(Tab), PAGES.values(), strict=True):
            tab.display = page.name in shown
            has_wide_gaps = spare >= TAB_GAPS_FROM
            tab.styles.padding = (0, 1) if has_wide_gaps else (0, 0)
            tab.styles.margin = (0, 0, 0, 0) if has_wide_gaps else (0, 0, 0, 1)
            hint = f"{page.opener.labels[0]} " if spare >= TAB_KEYS_FROM else ""
            if tab.label_text != hint + page.title:
                tab.label = Content.assemble((hint, "bold $primary"), page.title)
        self._tabs.active = self._deck.view.page if self._deck.view.page in shown else ""

    @property
    @override
    def active_bindings(self) -> dict[str, ActiveBinding]:
        """The bindings that Textual's footer shows: as many of the page's commands as fit."""
        bound = super().active_bindings
        shown = self._fitting(self._footer_keys())
        found = {}
        # "back" comes first, and help and quit come last.
        for key in sorted(shown, key=lambda key: (key.command in _ALWAYS, key.command != "back")):
            # A shortcut's first name, such as "xk", has no binding, so it borrows that of the menu's key.
            active = bound.get(key.names[0]) or bound[key.names[1]]
            binding = replace(
                active.binding,
                description=self._word(key),
                key_display=key.labels[0],
                show=True,
                # The footer shows only one binding of each action, so each item gets its own.
                action=f"app.press({key.names[0]!r})",
            )
            found[key.names[0]] = active._replace(binding=binding)
        return found

    def _footer_keys(self) -> list[Key]:
        """Return the commands with a word for the footer. The fault menu is followed by its shortcuts."""
        is_narrow = self.app.size.width < SHORTCUTS_FROM
        shortcuts = self._shortcuts[:1] if is_narrow else self._shortcuts
        keys: list[Key] = []
        for key in self._deck.offered(self._deck.keys):
            if not (key.keys and self._word(key)):
                continue
            keys.append(key)
            if key.command == _MENU:
                menu_key = key.names[0]
                for verb_key, words in shortcuts:
                    # The first name is the label, such as "xk". The second is the key that has a binding.
                    keys.append(replace(key, keys=f"{menu_key}{verb_key} {menu_key}", footer=words))
        return keys

    def _fitting(self, keys: list[Key]) -> list[Key]:
        """Return the commands that fit into the footer. Help and quit get their room first."""
        free_cells = self.app.size.width
        # Optional commands get their room last: those that open a page which has a tab, and, in a narrow footer
        # with a shortcut, Enter.
        optional = {PAGES[name].opener.command for name in self._deck.tabs}
        if self._shortcuts and free_cells < SHORTCUTS_FROM:
            optional |= {key.command for key in keys if key.names[0] == "enter"}
        by_priority = sorted(
            keys, key=lambda key: (key.command not in _ALWAYS, key.command in optional)
        )
        shown = []
        for key in by_priority:
            cells = len(key.labels[0] + self._word(key)) + _KEY_SPACING_CELLS
            if cells <= free_cells:
                free_cells -= cells
                shown.append(key)
        return shown

    def _word(self, key: Key) -> str:
        """Return a command's word in the footer for the present mode; empty if the footer leaves it out."""
        view = self._deck.view
        tour = self._deck.tour
        if key.when == "demo" and tour and tour.is_over:
            return ""
        if key.command == "live":  # it jumps to the present, or to the end of a recording
            return {"live": "", "held": key.footer, "replay": "end"}[view.mode]
        if key.command == "pause display" and view.mode != "live" and not view.speed:
            return "play"  # the display is paused already
        return key.footer

    # ---- the mouse -------------------------------------------------------------------------

    def _tab_chosen(self, name: Page | Literal[""]) -> None:
        """Open the page of a clicked tab."""
        if name and name != self._deck.view.page:
            self._deck.run(PAGES[name].opener)
            self.paint()

    def _scrolled(self, y: float) -> None:
        """Follow the scroll bar: draw the page from the row to which the user has moved it."""
        deck = self._deck
        if isinstance(self.page.rows, Scrolled) and deck.view.scroll != round(y):
            deck.view = replace(deck.view, scroll=round(y))
            self.page.paint()

    def take_button(self, event: events.MouseDown | events.MouseUp) -> None:
        """Handle a mouse button: a press and a release on one row of the page are a click for its `click` handler.

        The app calls this directly, so that later keys cannot overtake the click.
        """
        deck = self._deck
        area = self.page.region
        row = event.screen_y - area.y if area.contains_point(event.screen_offset) else None
        pressed_row = self._pressed_row
        self._pressed_row = None
        if isinstance(event, events.MouseDown):
            self._pressed_row = row
        elif row is not None and row == pressed_row and (click := PAGES[deck.view.page].click):
            click(deck, event.screen_x, row, Size(*self.page.size))

    def on_click(self, event: events.Click) -> None:
        """Go to a moment of the timeline, or select the node whose name begins the clicked row.

        A double click on the first screen opens that node.
        """
        deck = self._deck
        y = event.screen_y - self.page.region.y
        if event.widget is self._timeline:
            deck.travel.pause_at(
                moment_at(deck.picture, deck.view, self.size.width, event.screen_x)
            )
        elif PAGES[deck.view.page].click and deck.view.page != "node":
            return  # `take_button` has handled it; on a node's page, a click also selects nodes
        elif event.widget is self.page and deck.frame and 0 <= y < len(self.page.rows):
            first_word = re.findall(r"\w+", plain(self.page.rows[y]))[:1]
            for node_frame in deck.frame.nodes:
                if first_word == [deck.names(node_frame.node)]:
                    deck.select(node_frame.node)
                    if event.chain == 2 and deck.view.page == "main":
                        deck.turn_to("node")
        self.paint()

    def on_mouse_scroll_down(self) -> None:
        """Select the next row, on a page without a scroll bar."""
        self._wheel(1)

    def on_mouse_scroll_up(self) -> None:
        """Select the previous row, on a page without a scroll bar."""
        self._wheel(-1)

    def _wheel(self, step: int) -> None:
        """Let the open page move its selection by a step of the mouse wheel."""
        if (move := PAGES[self._deck.view.page].wheel) is not None:
            move(self._deck, step)
            self.paint()
