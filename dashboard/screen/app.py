"""The terminal application: ticks, signals, and the screens that show a controller.

The controller holds the dashboard's state, and runs its commands. After each command, the app "follows" it: the app
opens or closes dialogs, serves the controller's requests, and paints. A tick is the periodic check for news.
"""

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
"""Paint after this many ticks even if nothing has changed, so that clocks and charts move."""
_PAINT_AGAIN_S: Final = 0.02
"""If the terminal's output buffer is full, painting is tried again after this time."""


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
        """Whether `_paint_late` is scheduled."""
        self._dialog: Dialog | None = None
        """The dialog that is on the screen."""

    # ---- start and end ---------------------------------------------------------------------

    @override
    def get_default_screen(self) -> DeckScreen:
        """Make the screen below all dialogs."""
        return DeckScreen(self.controller)

    @override
    def on_mount(self) -> None:
        """Start the periodic tick, and install the handlers of the signals that end, stop and continue the process."""
        self.app_resume_signal.subscribe(self, lambda _: self.refresh(layout=True))
        if not self.look.ticking:
            return
        gc.freeze()  # the imported modules stay in memory; scanning them costs each collection 50 ms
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
            with self.suspend():  # leaving this block sets the terminal up again
                pass

    def _leave_on(self, number: signal.Signals) -> None:
        """End with the exit code that shells use for a signal."""
        self.exit(INTERRUPTED if number == signal.SIGINT else 128 + number)

    def on_unmount(self) -> None:
        """Stop reading."""
        self.controller.stop_reading()

    # ---- time and keys ---------------------------------------------------------------------

    def tick(self) -> None:
        """Collect new frames and the open page's files. Paint if something has changed, or if a repaint is due."""
        self._ticks += 1
        changed = self.controller.collect()
        if self.look.data_dir is not None:
            changed |= self.controller.read(self.look.data_dir)
        if changed or self._ticks % _TICKS_PER_PAINT_MAX == 0:
            self.paint()

    def paint(self) -> None:
        """Paint what changed, as soon as the terminal has room for it.

        After 30 queued writes, Textual would block the event loop, and no signal could end the dashboard.
        """
        if writable([STDOUT], 0):  # does not wait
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
        """Route an input event: keys and pasted text to an open dialog, and clicks to the page.

        The app handles these itself, because in Textual's queues one event could overtake another. An event that
        `is_forwarded` has passed here before, and is bubbling back up from a widget.
        """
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
            await self.action_press(event.character or "")  # shows a hint about the layout
        elif not (is_new_key and isinstance(self.screen, modals.Modal)):
            await super().on_event(event)
        elif isinstance(event, events.Key):  # a new key, while a dialog is open
            if event.key in ("ctrl+z", "ctrl+l"):  # suspend and redraw work in dialogs too
                self.controller.press(event.key)
            else:
                await self.screen.take(event)
            await self.action_follow()

    def _is_of_other_layout(self, event: events.Key) -> bool:
        """Tell whether a key for the page comes from a non-Latin keyboard layout, so that no binding matches it."""
        return isinstance(self.screen, DeckScreen) and bool(layout_hint(event.character or ""))

    async def action_press(self, name: str) -> None:
        """Run the command of a key."""
        self.controller.press(name)
        await self.action_follow()

    async def action_follow(self) -> None:
        """Bring the screen in line with the controller after a command: its dialog, its requests and its page.

        When this returns, a new dialog is ready for keys.
        """
        if self.return_code is not None or not self.is_running:
            return  # an app that ends mounts no widgets
        if (dialog := self.controller.dialog) is not self._dialog:
            self._dialog = dialog
            if isinstance(self.screen, modals.PaletteScreen):
                await self.screen.searched()  # a search must not outlive the palette's list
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
        fault there. So the command runs only if the bottom screen, which has the footer, is still in front.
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
        # Restore the default actions meanwhile: SIGTSTP must stop the process, and our SIGCONT handler would set the
        # terminal up a second time and discard the first keys.
        numbers = (signal.SIGTSTP, signal.SIGCONT)
        saved_handlers = {number: signal.signal(number, signal.SIG_DFL) for number in numbers}
        try:
            with self.suspend():
                os.killpg(os.getpgrp(), signal.SIGTSTP)
                self._await_terminal()
        except SuspendNotSupported:
            self.controller.say("only a dashboard in a terminal can be suspended")
        finally:
            for number, handler in saved_handlers.items():
                signal.signal(number, handler)

    def _await_terminal(self) -> None:
        """Wait until this job is in the foreground again. Exit if the terminal or the shell has gone meanwhile.

        After `bg`, the kernel stops a job that calls `tcdrain`, until the user types `fg`.
        """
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
        time_of_day = time.strftime("%H%M%S")
        name = f"raftdeck-{frame.name if frame else 'empty'}-{time_of_day}.svg"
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
