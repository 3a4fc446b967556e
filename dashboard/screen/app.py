"""The terminal application: ticks, signals, and the screens that show a controller."""

import asyncio
import gc
import os
import signal
import termios
import time
from typing import Final, override

from textual import events
from textual.app import SuspendNotSupported

from cluster.common.exits import CommandError
from cluster.common.files.output_files import write_output
from cluster.common.files.output_kinds import EXPORT
from dashboard.screen import deck_screen, modals
from dashboard.screen.controller import Controller
from dashboard.screen.deck_screen import DeckScreen
from dashboard.screen.dialogs import Dialog
from dashboard.screen.hints import layout_hint
from dashboard.screen.look import Look, StyledApp
from dashboard.screen.svg import self_contained
from dashboard.screen.themes import THEMES
from node.system.waiting import writable

__all__ = ["DeckApp", "Look"]

INTERRUPTED: Final = 130
STDIN: Final = 0
STDOUT: Final = 1
STDERR: Final = 2
_TICKS_PER_PAINT_MAX: Final = 10
"""Clocks and charts move even if nothing else changes."""
_PAINT_AGAIN_S: Final = 0.02
"""A full terminal is asked again after this time."""


class DeckApp(StyledApp[int]):
    """The dashboard. Its result is the exit code."""

    TITLE = "raftdeck"
    CSS = deck_screen.CSS + modals.CSS
    AUTO_FOCUS = None

    def __init__(self, controller: Controller, look: Look) -> None:
        super().__init__(look)
        self.controller = controller
        self._ticks = 0
        self._is_paint_due = False
        self._dialog: Dialog | None = None
        """The dialog that is on the screen."""

    # ---- start and end ---------------------------------------------------------------------

    @override
    def get_default_screen(self) -> DeckScreen:
        """Make the screen below all dialogs."""
        return DeckScreen(self.controller)

    @override
    def on_mount(self) -> None:
        """Begin to tick, and let signals end the dashboard."""
        self.app_resume_signal.subscribe(self, lambda _: self.refresh(layout=True))
        if not self.look.ticking:
            return
        gc.freeze()  # modules stay in memory, and checking them again and again costs 50 ms each time
        self.set_interval(self.look.tick_s, self.tick)
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
            loop.add_signal_handler(number, self._leave_on, number)
        loop.add_signal_handler(signal.SIGCONT, self._continue)
        # Textual's handler writes to the terminal through a queue. If the signal interrupts a write that
        # holds the lock of that queue, it waits for ever. So the event loop calls the handler.
        if callable(stop := signal.getsignal(signal.SIGTSTP)):
            loop.add_signal_handler(signal.SIGTSTP, stop, signal.SIGTSTP, None)

    def _continue(self) -> None:
        """Prepare the terminal again after a stop.

        Textual's own handler works only if Textual prepared the stop, and SIGSTOP gives no time for
        that. A closed window sends SIGCONT too, and has no terminal any more.
        """
        if os.isatty(STDIN):
            with self.suspend():
                pass

    def _leave_on(self, number: signal.Signals) -> None:
        """End with the exit code that shells use for a signal."""
        self.exit(INTERRUPTED if number == signal.SIGINT else 128 + number)

    def on_unmount(self) -> None:
        """Stop reading."""
        self.controller.stop_reading()

    # ---- time and keys ---------------------------------------------------------------------

    def tick(self) -> None:
        """Read what is new and paint what is due."""
        self._ticks += 1
        changed = self.controller.collect()
        if self.look.data_dir is not None:
            changed |= self.controller.read(self.look.data_dir)
        if changed or self._ticks % _TICKS_PER_PAINT_MAX == 0:
            self.paint()

    def paint(self) -> None:
        """Paint what changed, as soon as the terminal has room for it.

        Textual queues 30 writes. Then it blocks the event loop, and no signal could end the dashboard.
        """
        if writable([STDOUT], 0):
            if self.is_running:
                for screen in self.screen_stack:
                    if isinstance(screen, DeckScreen):
                        screen.paint()
                    elif isinstance(screen, modals.MenuScreen):
                        screen.canvas.paint()
        elif not self._is_paint_due:
            # Not `add_writer`: on macOS the loop uses kqueue, which does not support every terminal.
            self._is_paint_due = True
            asyncio.get_running_loop().call_later(_PAINT_AGAIN_S, self._paint_late)

    def _paint_late(self) -> None:
        """Try again to paint, after the terminal was full."""
        self._is_paint_due = False
        if self.is_running:
            self.paint()

    @override
    async def on_event(self, event: events.Event) -> None:
        """Give keys and pasted text to an open dialog, and clicks to a page, strictly in their order."""
        if isinstance(event, events.AppBlur):
            return  # Textual draws no footer without the focus, and a browser tab begins without it
        if self.return_code is not None and isinstance(event, events.InputEvent):
            return  # what is typed after `q` is meant for the shell
        is_new_key = isinstance(event, events.Key) and not event.is_forwarded
        if isinstance(event, events.Paste):
            modals.paste(self.screen, event.text)
        elif isinstance(event, events.MouseDown | events.MouseUp) and not event.is_forwarded:
            await super().on_event(event)
            if isinstance(self.screen, DeckScreen):
                self.screen.take_button(event)
                await self.action_follow()
        elif isinstance(event, events.Key) and self._is_of_other_layout(event):
            await self.action_press(event.character or "")
        elif not (is_new_key and isinstance(self.screen, modals.Modal)):
            await super().on_event(event)
        elif isinstance(event, events.Key):
            if event.key in ("ctrl+z", "ctrl+l"):
                self.controller.press(event.key)
            else:
                await self.screen.take(event)
            await self.action_follow()

    def _is_of_other_layout(self, event: events.Key) -> bool:
        """Tell whether a page gets a letter that is not Latin. No binding would take it."""
        return isinstance(self.screen, DeckScreen) and bool(layout_hint(event.character or ""))

    async def action_press(self, name: str) -> None:
        """Run the command of a key."""
        self.controller.press(name)
        await self.action_follow()

    async def action_follow(self) -> None:
        """Show what a command has changed. When this returns, a new dialog is ready for keys."""
        if self.return_code is not None or not self.is_running:
            return  # an app that ends mounts no widgets
        if (dialog := self.controller.dialog) is not self._dialog:
            self._dialog = dialog
            if isinstance(self.screen, modals.PaletteScreen):
                await self.screen.searched()  # a search would fail on the removed list
            if isinstance(self.screen, modals.Modal):
                await self.pop_screen()
            if dialog is not None:
                await self.push_screen(modals.modal_for(self.controller, dialog))
        self._serve_requests()
        if self.look.data_dir is not None:
            self.controller.read(self.look.data_dir)
        self.paint()

    @override
    def simulate_key(self, key: str) -> None:
        """Run the command of a clicked footer key.

        Textual would post it as a key press. If a menu opened meanwhile, "u" (undo) would inject a
        fault there.
        """
        modals.clicked(self.screen_stack[0], lambda: self.controller.press(key))

    def _serve_requests(self) -> None:
        """Carry out the controller's requests that need the terminal or the app, such as a screenshot."""
        while self.controller.requests:
            request = self.controller.requests.pop(0)
            if request == "leave":
                self.exit(0)
            elif request == "theme":
                self._next_theme()
            elif request == "redraw":
                self.refresh(layout=True)
            elif request == "screenshot":
                self._save_screenshot()
            elif request == "scenario":
                from dashboard.screen.scenario_file import write_scenario

                self.controller.say(write_scenario(self.controller.source, self.look))
            elif request == "suspend":
                self._stop_job()

    def _stop_job(self) -> None:
        """Do what Ctrl-Z does in a terminal that is not raw: stop the whole foreground job.

        A script that started the dashboard must stop too, or the shell would not take over. Textual's
        own way ends in SIGSTOP, which hangs a terminal without a shell. There, the kernel ignores SIGTSTP.
        """
        # Without SIGCONT's handler, which would prepare the terminal again and discard the first keys.
        numbers = (signal.SIGTSTP, signal.SIGCONT)
        handlers = {number: signal.signal(number, signal.SIG_DFL) for number in numbers}
        try:
            with self.suspend():
                os.killpg(os.getpgrp(), signal.SIGTSTP)
                self._await_terminal()
        except SuspendNotSupported:
            self.controller.say("only a dashboard in a terminal can be suspended")
        finally:
            for number, handler in handlers.items():
                signal.signal(number, handler)

    def _await_terminal(self) -> None:
        """After `bg`, stop again until `fg`. Leave if the window or the shell has gone meanwhile."""
        try:
            termios.tcdrain(STDOUT)
        except termios.error:
            # Textual would wait for ever to write its last sequences to a terminal that is gone.
            with open(os.devnull, "r+b") as nothing:
                for descriptor in (STDIN, STDOUT, STDERR):
                    os.dup2(nothing.fileno(), descriptor)
            self._leave_on(signal.SIGHUP)

    def _next_theme(self) -> None:
        """Switch to the next theme, unless colours are off."""
        if self.theme == "mono":
            self.controller.say("colours are turned off (NO_COLOR)")
        else:
            self.theme = THEMES[(THEMES.index(self.theme) + 1) % len(THEMES)]

    def _save_screenshot(self) -> None:
        """Write the screen to an SVG file, and say where it is."""
        frame = self.controller.frame
        stamp = time.strftime("%H%M%S")
        name = f"raftdeck-{frame.name if frame else 'empty'}-{stamp}.svg"
        path = self.look.shots_dir / name
        try:
            write_output(path, EXPORT, self.picture())
        except CommandError as error:
            self.controller.say(f"no screenshot: {error}")
        else:
            self.controller.say(f"screenshot: {os.path.abspath(path)}")

    def picture(self) -> str:
        """Return the screen as SVG."""
        return self_contained(self.export_screenshot(simplify=True))
