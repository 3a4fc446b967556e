"""The application, with every key pressed in a terminal that is not there; no clock of its own."""

import os
from dataclasses import replace

import pytest
from textual import events

from dashboard.presenter.screen import compose, layout, screen_text
from dashboard.presenter.view import Size
from dashboard.screen.app import Look
from dashboard.screen.deck_screen import PageTabs
from dashboard.screen.keymap import KEYS
from tests.dashboard.pilot import run, send, shown, strips, until
from tests.dashboard.scenes import START_MS


def is_as_presented(app):
    """Whether all rows but the tabs and the footer are the presenter's."""
    deck, size = app.controller, Size(*app.size)
    wanted = screen_text(compose(deck.picture, deck.view, size, deck.page_inputs)).splitlines()
    found = shown(app).splitlines()
    first = 1 + layout(deck.view, size).tabs
    return (found[0], found[first:-1]) == (wanted[0], wanted[first:-1])


@pytest.mark.parametrize("size", [(80, 24), (120, 36), (200, 60)])
def test_the_terminal_shows_what_the_presenter_says(make_rig, size):
    rig = make_rig("frozen")

    async def story(app, pilot):
        await until(app, lambda: is_as_presented(app))

    run(story, rig, size=size)


@pytest.mark.long(10)
def test_every_key_is_pressed_and_the_screen_follows(make_rig):
    """One story for all keys, in an order that visits every page and overlay."""
    rig = make_rig("frozen", groups=2)
    keys = [
        "question_mark", "escape", "j", "down", "k", "up", "l", "enter", "pagedown", "pageup",
        "escape", "o", "right", "left", "escape", "w", "j", "k", "escape", "d", "d", "D", "D", "Q", "enter", "escape", "Q", "t", "j", "enter",
        "comma", "full_stop", "tab", "tab", "tab", "tab", "z", "z", "slash", "n", "3", "enter",
        "escape", "colon", "h", "e", "l", "p", "escape", "space", "left_square_bracket",
        "right_square_bracket", "left_curly_bracket", "right_curly_bracket", "minus", "equals_sign",
        "E", "e", "F", "f", "v", "k", "enter", "escape", "m", "apostrophe", "quotation_mark", "home",
            "G", "x", "down", "escape", "x", "p", "u", "T", "T", "ctrl+l", "ctrl+z", "L", "L",
        "M", "up", "Y", "g", "X", "h", "a", "i", "escape", "M", "W", "r", "escape", "R", "K", "c", "escape",
        "A", "escape", "s", "less_than_sign", "greater_than_sign", "O", "N", "C",
    ]  # fmt: skip

    async def story(app, pilot):
        for key in keys:
            app.post_message(events.Key(key, None))
            await send(app, "")
            assert app.is_running, key
        await until(app, lambda: is_as_presented(app))

    run(story, rig)
    pressed = set(keys)
    untouched = [
        key.labels[0]
        for key in KEYS
        if key.keys and not pressed & set(key.names) and key.when in ("", "act")
    ]
    assert untouched == ["S", "q"], "the screenshot and leaving have tests of their own"
    hold = "net-hold", "all"  # no frame shows it, so `s` and `<` ask for it again
    assert rig.runner.did == [
        ("resume", "n3"), ("pause", "n3"), hold, ("timeout", "n3"), hold, hold,
    ]  # fmt: skip


@pytest.mark.long(3)
def test_the_window_may_be_resized_at_any_time(rig):
    async def story(app, pilot):
        for size in ((80, 24), (200, 60), (60, 16), (40, 10), (120, 36), (99, 30)):
            await pilot.resize_terminal(*size)
            await until(app, lambda size=size: app.size == size and is_as_presented(app))
            await until(app, "? help  q quit")

    run(story, rig)


@pytest.mark.long(1)
def test_only_lines_that_changed_are_refreshed(make_rig, monkeypatch):
    rig = make_rig("healthy", nodes=11)
    refreshed: list[int] = []

    async def story(app, pilot):
        before = app.screen.page.rows
        monkeypatch.setattr(
            app.screen.page,
            "refresh",
            lambda *regions: refreshed.extend(each.y for each in regions),
        )
        app.screen.page.paint()
        assert refreshed == []
        await pilot.press("j")
        after = app.screen.page.rows
        assert refreshed == [y for y, row in enumerate(after) if row != before[y]] != []

    run(story, rig)


@pytest.mark.parametrize("keys", ["", "x"], ids=["page", "behind the menu"])
@pytest.mark.long(1)
def test_a_tick_paints_and_leaves_the_footer_alone(make_rig, keys):
    rig = make_rig()

    async def story(app, pilot):
        await send(app, keys)
        await until(app, "SIGKILL" if keys else "q quit")
        rebuilt, screen = [], app.screen_stack[0]
        screen.refresh_bindings = lambda: rebuilt.append(1)
        newer = replace(rig.frames[-1], sequence=999, unix_ms=START_MS + 14_100, name="renamed")
        rig.source.extend([newer])
        rig.source.advance()
        app.tick()
        await until(app, "renamed")
        assert rebuilt == []

    run(story, rig)


@pytest.mark.long(1)
def test_the_footer_follows_in_a_window_without_the_focus(rig):
    async def story(app, pilot):
        app.post_message(events.AppBlur())
        await send(app, "")
        rig.press("M")
        app.paint()
        await until(app, "g deliver")

    run(story, rig)


@pytest.mark.long(1)
def test_painting_before_the_widgets_exist_does_no_harm(rig, monkeypatch):
    compose_tabs = PageTabs.compose

    def paint_first(tabs):
        tabs.screen.paint()
        return compose_tabs(tabs)

    monkeypatch.setattr(PageTabs, "compose", paint_first)
    run(lambda app, _: until(app, "Messages"), rig)


@pytest.mark.long(1, core=True)
def test_q_leaves_with_zero_and_later_keys_do_nothing(rig):
    async def story(app, pilot):
        await send(app, "qxk:")

    app = run(story, rig)
    assert (app.return_value, app.return_code, rig.runner.did) == (0, 0, [])


@pytest.mark.long(1)
def test_ctrl_q_and_ctrl_c_leave_as_q_does(make_rig):
    for key in ("ctrl+q", "ctrl+c"):

        async def story(app, pilot, key=key):
            await pilot.press(key)
            await pilot.pause()

        assert run(story, make_rig()).return_value == 0


@pytest.mark.long(1)
def test_a_screenshot_is_written_where_it_was_asked_for(rig, tmp_path):
    async def story(app, pilot):
        await pilot.press("S")
        await pilot.pause()

    run(story, rig, look=Look(ticking=False, shots_dir=tmp_path))
    (shot,) = tmp_path.glob("raftdeck-demo-5-*.svg")
    picture = shot.read_text(encoding="utf-8")
    assert all(word in picture for word in ("<svg", "LEADER", "Messages", "quit"))
    assert "@font-face" not in picture
    assert "screenshot:" in rig.controller.view.notice


@pytest.mark.long(1)
def test_a_screenshot_that_cannot_be_written_is_told(rig, tmp_path):
    async def story(app, pilot):
        await pilot.press("S")

    run(story, rig, look=Look(ticking=False, shots_dir=tmp_path / "absent"))
    assert "no screenshot" in rig.controller.view.notice


async def visit_widgets(app):
    for keys, words in (
        ("x", "SIGKILL"),
        ("m", "y: yes"),
        ("n:", "the first screen"),
        ("\r/", "accepts"),
        ("\r?", "On this screen"),
    ):
        await send(app, keys)
        yield await until(app, words)


@pytest.mark.long(3)
def test_ascii_stays_ascii_through_the_terminal(rig):
    async def story(app, pilot):
        async for text in visit_widgets(app):
            assert text.isascii()
            assert "??" not in text

    run(story, rig, look=Look(ticking=False, ascii_only=True))


@pytest.mark.long(3)
def test_without_colours_there_are_none(rig, monkeypatch):
    monkeypatch.setenv("NO_COLOR", "1")

    async def story(app, pilot):
        async for _ in visit_widgets(app):
            for segment in (segment for line in strips(app) for segment in line):
                style = segment.style
                for colour in (style.color, style.bgcolor) if style else ():
                    assert colour is None or colour.is_default, segment
        await send(app, "T")
        assert "colours are turned off" in rig.controller.view.notice

    run(story, rig, look=Look(theme="mono", ticking=False))


@pytest.mark.parametrize("keys", ["w", " w"])
@pytest.mark.long(1)
def test_the_reader_is_asked_where_files_are_shown_also_while_time_is_held(rig, tmp_path, keys):
    async def story(app, pilot):
        await send(app, keys)
        await until(
            app, lambda: app.tick() or "No such file" in shown(app) or "no segment" in shown(app)
        )

    run(story, rig, look=Look(ticking=False, data_dir=tmp_path))


@pytest.mark.long(1)
def test_a_key_that_meets_a_full_terminal_is_painted_as_soon_as_there_is_room(rig, monkeypatch):
    """No tick paints here, so the key itself must cause the painting."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    try:
        while True:
            os.write(writer, bytes(1024))
    except BlockingIOError:
        monkeypatch.setattr("dashboard.screen.app.STDOUT", writer)

    async def story(app, pilot):
        before = shown(app)
        await pilot.press("j")
        await pilot.pause()
        assert shown(app) == before
        os.read(reader, 1 << 20)
        await until(app, lambda: is_as_presented(app))
        assert shown(app) != before

    run(story, rig)
    os.close(reader)
    os.close(writer)
