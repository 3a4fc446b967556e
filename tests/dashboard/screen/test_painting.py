"""The app on an emulated terminal: after every change, each cell is what the presenter says."""

import asyncio
import random

import pytest
from textual import events
from textual.drivers.headless_driver import HeadlessDriver

from dashboard.presenter.screen import compose, layout
from dashboard.presenter.view import Scrolled, Size
from dashboard.screen.app import DeckApp, Look
from dashboard.screen.keymap import KEYS
from tests.dashboard.emulator import Emulator, cells_of, first_difference
from tests.dashboard.pilot import send, shown, until
from tests.dashboard.scenes import SCENES

STILL = Look(ticking=False)
NAMES = list(
    dict.fromkeys(
        key.names[0] for key in KEYS if key.keys and key.command not in ("leave", "screenshot")
    )
)


class EmulatedDriver(HeadlessDriver):
    """Writes to the emulator of its app."""

    is_headless = False

    def write(self, data):
        assert isinstance(self._app, Shown)
        self._app.terminal.feed(data)


class Shown(DeckApp):
    """The app on an emulated terminal."""

    def __init__(self, controller, look, size):
        super().__init__(controller, look)
        self.driver_class = EmulatedDriver
        self.terminal = Emulator(*size)

    async def press(self, key, character=None):
        """Take a key at once; Pilot's own waits for the machine to fall silent."""
        self.post_message(events.Key(key, character))
        await send(self, "")

    def difference(self):
        """Say where the terminal differs from Textual's widgets, or from the presenter; None if nowhere."""
        if self.terminal.text + "\n" != shown(self):
            return f"{self.terminal.text}\nfor\n{shown(self)}"
        controller, size, page = self.controller, Size(*self.size), self.screen_stack[0].page.rows
        if controller.dialog or (isinstance(page, Scrolled) and page.hidden):
            return None
        rows = compose(controller.picture, controller.view, size, controller.page_inputs)
        asked = cells_of(rows, self.theme, ascii_only=self.look.ascii_only)
        found, first = self.terminal.cells(), 1 + layout(controller.view, size).tabs
        return first_difference(found[:1] + found[first:-1], asked[:1] + asked[first:-1])


@pytest.fixture(autouse=True)
def colours(monkeypatch):
    monkeypatch.setenv("TERM", "xterm-256color")
    monkeypatch.setenv("COLORTERM", "truecolor")
    monkeypatch.delenv("NO_COLOR", raising=False)


def run(story, rig, *, size=(120, 36), look=STILL):
    async def told():
        app = Shown(rig.controller, look, size)
        async with app.run_test(size=size, headless=False) as pilot:
            await story(app, pilot)

    asyncio.run(told())


async def assert_exact(app, pilot, note):
    __tracebackhide__ = True
    await asyncio.sleep(0.02)
    try:
        await until(app, lambda: app.difference() is None)
    except AssertionError:
        pytest.fail(f"{note}: {app.difference()}")


@pytest.mark.long(10)
@pytest.mark.parametrize("theme", ["dark", "light", "mono"])
def test_after_every_key_each_cell_and_its_colours_are_right(make_rig, theme):
    rig = make_rig("frozen", groups=2)

    async def story(app, pilot):
        await assert_exact(app, pilot, "first")
        for key in [*NAMES, "escape", "slash", "n", "3", "enter", "escape", "x", "down", "escape"]:
            await app.press(key)
            await assert_exact(app, pilot, key)
            if key in ("colon", "x", "question_mark"):
                await app.press("escape")

    run(story, rig, look=Look(theme=theme, ticking=False))


@pytest.mark.long(1, core=True)
def test_ctrl_l_and_a_resume_paint_over_what_others_wrote(rig):
    async def story(app, pilot):
        for again in ("key", "resume"):
            await assert_exact(app, pilot, "before")
            app.terminal.feed("\x1b[5;5H\x1b[31mwall message from root")
            app.paint()
            await pilot.pause(0)
            assert app.difference() is not None, "this test sees nothing any more"
            if again == "key":
                await app.press("ctrl+l")
            else:
                app.app_resume_signal.publish(app)
            await assert_exact(app, pilot, again)

    run(story, rig)


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.long(10)
def test_frames_keys_and_sizes_in_any_order_leave_no_old_cell(make_rig, seed):
    rng = random.Random(seed)
    rig = make_rig(rng.choice(SCENES), rng.choice((3, 5, 11)), groups=rng.choice((1, 3)))
    others = [make_rig(rng.choice(SCENES), len(rig.frames[0].nodes)).frames for _ in range(3)]
    later = [frame for frames in others for frame in rng.sample(frames, 12)]
    rng.shuffle(later)

    async def story(app, pilot):
        for step in range(60):
            chance = rng.random()
            if chance < 0.45 and later:
                app.controller.time.frame = later.pop()
                app.paint()
            elif chance < 0.9:
                await app.press(rng.choice((*NAMES, "escape", "a", "1")))
            else:
                sizes = {(80, 24), (120, 36), (97, 31), (200, 60), (50, 12)} - {tuple(app.size)}
                size = rng.choice(sorted(sizes))
                app.terminal = Emulator(*size)
                await pilot.resize_terminal(*size)
            await assert_exact(app, pilot, (seed, step))

    run(story, rig, look=Look(ticking=False, ascii_only=seed == 2))


@pytest.mark.long(10)
def test_signs_of_two_cells_or_none_move_nothing(make_rig):
    rig = make_rig("healthy")

    async def story(app, pilot):
        def is_whole():
            lines = app.terminal.screen.display
            return any(f"<{ord(sign[0])}" in line and line.endswith("╮") for line in lines)

        await app.press("O")
        for sign in ("界", "é", "e\u0301", "👍🏽", "\u200d", "ｱ"):
            await send(app, f"/\x15<{ord(sign[0])}{sign}\r")
            await until(app, is_whole)

    run(story, rig)


@pytest.mark.long(1, core=True)
def test_a_full_terminal_is_painted_later_and_is_never_given_to_the_event_loop(rig, monkeypatch):
    async def story(app, pilot):
        await assert_exact(app, pilot, "before")
        await until(
            app, lambda: "q quit" in app.terminal.text
        )  # Textual draws its footer by itself
        looks, room = [], []
        monkeypatch.setattr("dashboard.screen.app.writable", lambda *_: looks.append(1) or room)
        monkeypatch.setattr(asyncio.get_running_loop(), "add_writer", None)
        before = app.terminal.text
        rig.controller.say("room again")
        app.paint()
        await until(app, lambda: len(looks) > 2)
        assert app.terminal.text == before
        room.append(1)
        await until(app, lambda: "room again" in app.terminal.text)

    run(story, rig)
