"""The modal screens for the controller's dialogs: prompt, question, fault menu and command palette.

The app gives each key to `take`, and waits for it. Textual alone would pass text and bindings through
different queues, so that Backspace or Enter in a burst of keys would overtake or trail the letters around it.

`deck` is the controller: the state that all pages share.
"""

import asyncio
import contextlib
import re
from collections.abc import Callable
from functools import partial
from typing import Any, Final, override

from rich.text import Text
from textual import events
from textual.app import ComposeResult
from textual.command import Command, CommandList, CommandPalette, Hit, Hits, Provider, SearchIcon
from textual.containers import Horizontal, Vertical
from textual.content import Content
from textual.screen import ModalScreen, Screen
from textual.widgets import Button, Input, Label

from dashboard.presenter.chrome.fault_menu import MORE_KEY, key_at, menu_rows
from dashboard.presenter.text import Row
from dashboard.presenter.view import Size
from dashboard.screen import palette
from dashboard.screen.canvas import Canvas
from dashboard.screen.controller import Controller
from dashboard.screen.dialogs import Dialog, Menu, Palette, Prompt, Question
from dashboard.screen.themes import style_of

_CANCEL: Final = ("escape", "ctrl+c", "ctrl+q")
_LIST_KEYS: Final = {
    "up": CommandList.action_cursor_up,
    "down": CommandList.action_cursor_down,
    "pageup": CommandList.action_page_up,
    "pagedown": CommandList.action_page_down,
    "ctrl+home": CommandList.action_first,
    "ctrl+end": CommandList.action_last,
}
_NAME_CELLS: Final = 22
_WAIT_S: Final = 5
"""The longest time for which a key waits for the palette's search."""
CSS: Final = """
PromptScreen, QuestionScreen, MenuScreen, PaletteScreen { background: transparent; overflow: hidden; }
PromptScreen, MenuScreen, PaletteScreen { align: center bottom; }
QuestionScreen { align: center middle; }
.dialog, .dialog:focus {
    width: 100%; height: auto; background: $background; background-tint: transparent;
    border: round $primary; border-title-style: bold; border-subtitle-color: $dim;
}
PromptScreen .dialog { padding: 0 1; }
PromptScreen Input:nocolor > .input--selection { text-style: underline; }
MenuScreen .dialog { border: round $warning; }
QuestionScreen .dialog { border: round $warning; max-width: 70; padding: 0 2; }
QuestionScreen Label { width: 100%; }
QuestionScreen Horizontal { height: 1; margin-top: 1; }
QuestionScreen Button { margin-right: 2; min-width: 0; background: $block-cursor-background; }
PaletteScreen > Vertical.dialog { display: block; visibility: visible; margin: 0; height: 50%; min-height: 5; }
PaletteScreen .dialog > Horizontal, PaletteScreen CommandInput { border: none; height: 1; }
PaletteScreen .dialog > Vertical { overlay: none; height: 1fr; }
PaletteScreen SearchIcon { color: $primary; margin: 0 0 0 1; }
PaletteScreen LoadingIndicator { display: none; }
PaletteScreen CommandList {
    border: none; height: 100%; scrollbar-size: 0 1; text-wrap: nowrap; text-overflow: ellipsis;
}
PaletteScreen CommandList > .option-list--option { padding: 0 1; text-style: none; }
PaletteScreen CommandList:nocolor > .option-list--option-highlighted { text-style: bold underline; }
"""


async def _edit(screen: Screen[None], event: events.Key) -> None:
    """Apply a key to the screen's input field: insert its character, or run its binding, such as Backspace."""
    if event.is_printable:
        paste(screen, event.character or "")
    elif (active := screen.active_bindings.get(event.key)) is not None:
        await screen.app.run_action(active.binding.action, active.node)


def paste(screen: Screen[Any], text: str) -> None:
    """Insert text into the screen's input field, if it has one, in place of the selection.

    Control characters and line breaks become spaces, because Textual would keep only the first line.
    """
    text = re.sub(r"[\x00-\x1f\x7f-\x9f]+", " ", text.strip("\r\n"))
    for field in screen.query(Input):
        field.replace(text, *field.selection)


def clicked(screen: Screen[Any], then: Callable[[], object]) -> None:
    """Queue `then`, the effect of a click, in the app's own queue. Skip it if `screen` is no longer in front.

    A click passes the queues of several widgets, so later keys and clicks can overtake it and change the screen.
    """
    app = screen.app

    async def run() -> None:
        if screen.is_active:
            then()
            await app.run_action("follow")  # `DeckApp.action_follow` shows what has changed

    app.call_later(run)


class PromptScreen(ModalScreen[None], inherit_bindings=False):
    """Asks for a line of text."""

    def __init__(self, deck: Controller, prompt: Prompt) -> None:
        super().__init__()
        self._deck = deck
        self._input = Input(prompt.text, prompt.example, select_on_focus=False, classes="dialog")
        self._input.border_title = prompt.title
        self._input.border_subtitle = "enter accepts · esc cancels"

    @override
    def compose(self) -> ComposeResult:
        """Make the input."""
        yield self._input

    def on_mount(self) -> None:
        """Focus the input at once, for keys that are already queued. Select its text, so that typing replaces it."""
        self.set_focus(self._input)
        self._input.select_all()

    def on_screen_resume(self) -> None:
        """Scroll to the cursor as soon as the input has a width."""
        self.call_after_refresh(
            self._input.scroll_to, self._input.content_width, animate=False, force=True
        )

    def on_click(self, event: events.Click) -> None:
        """Cancel after a single click outside the prompt. A double click may be the one that has opened it."""
        if event.widget is self and event.chain == 1:
            clicked(self, self._cancel)

    def _cancel(self) -> None:
        """Close the prompt without an answer."""
        self._deck.dialog = None

    async def take(self, event: events.Key) -> None:
        """Handle a key: cancel, accept the text, or edit it."""
        if event.key in _CANCEL:
            self._cancel()
        elif event.key == "enter":
            self._deck.answer(self._input.value)
        else:
            await _edit(self, event)


class Answer(Button):
    """A button that ignores the rest of a double click, whose first half may have opened the question."""

    def on_click(self, event: events.Click) -> None:
        """Let only a first click press it."""
        event.prevent_default(event.chain > 1)


class QuestionScreen(ModalScreen[None], inherit_bindings=False):
    """Asks for `y`. Every other key cancels."""

    def __init__(self, deck: Controller, question: Question) -> None:
        super().__init__()
        self._deck = deck
        self._question = question

    @override
    def compose(self) -> ComposeResult:
        """Make the text and the buttons."""
        with Vertical(classes="dialog") as frame:
            frame.border_title = "Are you sure?"
            yield Label(Content.styled(self._question.text, "bold"))
            yield Label(Content(self._question.detail))
            with Horizontal():
                yield Answer("y: yes", id="y", compact=True)
                yield Answer("any other key: cancel", id="escape", compact=True)

    def on_button_pressed(self, event: Button.Pressed) -> None:
        """Press the key that the button stands for."""
        clicked(self, partial(self._deck.answer, event.button.id or "escape"))

    async def take(self, event: events.Key) -> None:
        """Answer the question with a key."""
        self._deck.answer(event.key)


class MenuScreen(ModalScreen[None], inherit_bindings=False):
    """The fault menu. It leaves the upper half of the screen to the cluster."""

    def __init__(self, deck: Controller) -> None:
        super().__init__()
        self._deck = deck
        self.canvas = Canvas(self._rows, "menu")
        self._frame = Vertical(self.canvas, classes="dialog")
        self._frame.border_subtitle = "↑↓ other node · esc cancels"
        self._target = ""

    @override
    def compose(self) -> ComposeResult:
        """Make the frame."""
        # Called only to set the title and the height before the first layout. The border takes two columns.
        self._rows(Size(self.app.size.width - 2, 0))
        yield self._frame

    def _rows(self, size: Size) -> tuple[Row, ...]:
        """Return the menu's rows, and set the frame's title and height to match."""
        if (menu := self._deck.faults.menu) is None:
            return ()
        if menu.target != self._target:
            self._target = menu.target
            self._frame.border_title = Content(f"Fault on {menu.target}")
        # The menu gets half of the screen, less the two rows of its border, but at least four rows.
        rows = menu_rows(menu, Size(size.width, max(4, self.app.size.height // 2 - 2)))
        self.canvas.styles.height = len(rows)
        return rows

    def on_click(self, event: events.Click) -> None:
        """Run the clicked verb, or cancel after a click beside the menu."""
        rows = self.canvas.rows
        (x, y) = event.screen_offset - self.canvas.region.offset
        if event.widget is self:
            clicked(self, partial(self._deck.faults.choose, "escape"))
            return
        key = key_at(rows[y], x) if 0 <= y < len(rows) else ""
        # Only a single click runs a verb, because the first half of a double click may have opened the menu.
        # Turning to the next page of verbs is harmless.
        if key == MORE_KEY or (key and event.chain == 1):
            clicked(self, partial(self._deck.faults.choose, key))

    async def take(self, event: events.Key) -> None:
        """Pass a key to the fault menu: its character, or else its name."""
        self._deck.faults.choose((event.is_printable and event.character) or event.key)


class Commands(Provider):
    """The rows of the palette. It is the only provider: Textual's own could write files from a browser."""

    @override
    def discover(self) -> Hits:
        """Yield every command."""
        return self.search("")

    @override
    async def search(self, query: str) -> Hits:
        """Yield the palette's rows for a query. All have the score 1, so that they keep our order."""
        if isinstance(screen := self.app.screen, PaletteScreen):
            dim = style_of(self.app.theme, "dim").color
            for entry in palette.entries_for(screen.deck, query):
                row = Text.assemble(
                    (f"{entry.name:<{_NAME_CELLS}} ", "bold"), (entry.help, dim.name if dim else "")
                )
                yield Hit(1, row, partial(palette.choose, screen.deck, entry), entry.name)


class PaletteScreen(CommandPalette):
    """The command palette. Its list lags behind the typing, so Enter runs the typed text unless a row was chosen."""

    def __init__(self, deck: Controller) -> None:
        super().__init__([Commands], placeholder="a command, such as: seek 1:30")
        self.deck = deck
        self._chosen: tuple[str, str] = ("", "")
        """The typed text when the user last moved in the list, and the name of the row that was then highlighted."""

    def on_mount(self) -> None:
        """Label the palette, and focus its input at once, for keys that are already queued. Insert any initial text."""
        self.query_one(SearchIcon).icon = ":"
        frame = self.get_child_by_type(Vertical).add_class("dialog")
        frame.border_title = "Commands"
        frame.border_subtitle = "enter completes or runs · esc cancels"
        self.set_focus(self.query_one(Input))
        if isinstance(self.deck.dialog, Palette) and self.deck.dialog.text:
            paste(self, self.deck.dialog.text)

    def on_click(self, event: events.Click) -> None:
        """Cancel after a click beside the palette. Textual would close one screen for each click."""
        event.prevent_default()
        if event.widget is self:
            clicked(self, self._cancel)

    def on_option_list_option_selected(self, event: CommandList.OptionSelected) -> None:
        """Run a clicked row. Skip Textual's handler, which would close the palette: only the app closes dialogs."""
        event.prevent_default()
        if isinstance(event.option, Command):
            clicked(self, event.option.hit.command)

    def _cancel(self) -> None:
        """Close the palette."""
        self.deck.dialog = None

    async def take(self, event: events.Key) -> None:
        """Handle a key: cancel, run or complete the command, move in the list, or edit the text."""
        field = self.query_one(Input)
        if event.key in _CANCEL:
            self._cancel()
        elif event.key == "enter":
            text_when_chosen, chosen_row = self._chosen
            # `enter` returns a text if it has only completed the command, and not run it.
            if completed := palette.enter(
                self.deck, chosen_row if text_when_chosen == field.value else field.value
            ):
                field.value = completed
                field.action_end()
        elif event.key in _LIST_KEYS:
            await self.searched()
            rows = self.query_one(CommandList)
            _LIST_KEYS[event.key](rows)
            if isinstance(option := rows.highlighted_option, Command):
                self._chosen = field.value, option.hit.text or ""
        else:
            await _edit(self, event)
            if field.value != self._chosen[0]:  # the text has changed since a row was chosen
                self._chosen = "", ""

    async def searched(self) -> None:
        """Wait until the list shows the search results for the text that was typed last, for at most `_WAIT_S`."""
        with contextlib.suppress(TimeoutError):  # a widget that closes drops its callbacks
            async with asyncio.timeout(_WAIT_S):
                # The change of the text bubbles up from the input, so drain each widget's queue in turn. Skip the last
                # ancestor, the app, which is waiting for this call.
                for node in self.query_one(Input).ancestors_with_self[:-1]:
                    handled = asyncio.Event()
                    if node.call_later(handled.set):
                        await handled.wait()
                # Poll, because `Worker.wait` raises for a search that has not started yet.
                while any(worker.node is self for worker in self.workers):
                    await asyncio.sleep(0.005)


Modal = PromptScreen | QuestionScreen | MenuScreen | PaletteScreen


def modal_for(deck: Controller, dialog: Dialog) -> Modal:
    """Make the screen of a dialog."""
    if isinstance(dialog, Prompt):
        return PromptScreen(deck, dialog)
    if isinstance(dialog, Question):
        return QuestionScreen(deck, dialog)
    return MenuScreen(deck) if isinstance(dialog, Menu) else PaletteScreen(deck)
