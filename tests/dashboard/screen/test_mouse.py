"""Clicks and the wheel, as a terminal reports them."""

from dataclasses import replace

import pytest
from textual import events

from cluster.emulator.status.knobs import Knobs
from dashboard.screen.keymap import PAGES
from tests.dashboard.pilot import run, send, shown, until

WHEEL_UP, WHEEL_DOWN = "\x1b[<64;20;10M", "\x1b[<65;20;10M"


async def click_on(app, text, line_with=""):
    """What a terminal sends for a click on a text."""
    lines = (await until(app, text)).splitlines()
    y = next(y for y, line in enumerate(lines) if text in line and line_with in line)
    place = f"\x1b[<0;{lines[y].index(text) + 1};{y + 1}"
    return f"{place}M{place}m"


async def click(app, text, line_with=""):
    await send(app, await click_on(app, text, line_with))


@pytest.mark.long(3)
def test_every_tab_names_its_key_at_80_columns_and_opens_its_page(rig):
    async def story(app, pilot):
        pages = [PAGES[name] for name in rig.controller.tabs]
        words = [word for page in pages for word in (page.opener.labels[0], *page.title.split())]
        assert shown(app).splitlines()[1].split() == words
        for page in reversed(pages):
            await send(app, "N")
            await until(app, "N details")
            await click(app, page.title, "C Cluster")
            await until(app, lambda page=page: rig.controller.view.page == page.name)

    run(story, rig, size=(80, 24))


@pytest.mark.long(1, core=True)
def test_a_click_selects_a_node_or_a_moment(rig):
    deck = rig.controller

    async def story(app, pilot):
        await click(app, "follower", "n4")
        await until(app, lambda: deck.view.selected == 4)
        await send(app, "O")
        await until(app, "tab pane")
        await click(app, "follower", "n5")
        await until(app, lambda: deck.view.selected == 5)
        await send(app, " ")
        await until(app, "by event")
        paused_ms = deck.time.now_ms
        await click(app, "‖", "├─")
        await until(app, lambda: deck.time.now_ms < paused_ms)
        assert 0 <= deck.time.now_ms - deck.time.events[-1].unix_ms < 400

    run(story, rig)


@pytest.mark.long(3)
def test_the_footer_the_palette_and_a_question_take_clicks(rig):
    async def story(app, pilot):
        for words, title in (("x fault", "Fault on"), (": commands", "Commands")) * 6:
            await click(app, words)
            await until(app, title)
            await click(app, "demo-5")
            await until(app, lambda: rig.controller.dialog is None)
        await send(app, ":remo")
        await click(app, "remove n2")
        await click(app, "y: yes")
        await until(app, lambda: rig.runner.did == [("remove", "n2")])

    run(story, rig)


@pytest.mark.long(1)
def test_the_wheel_and_the_keys_scroll_within_the_page(rig):
    deck = rig.controller

    async def story(app, pilot):
        page = app.screen.page
        await send(app, WHEEL_DOWN)
        await until(app, lambda: deck.view.selected == 3)
        await send(app, "?" + "\x1b[6~" * 30)
        await until(app, "x v")
        await until(app, lambda: page.scroll_y == page.max_scroll_y == deck.view.scroll > 0)
        await send(app, WHEEL_UP * 90)
        await until(app, "On this screen")
        await send(app, "jjN")
        await until(app, "Node n3")
        assert (deck.view.scroll, page.scroll_y) == (0, 0)
        await send(app, WHEEL_DOWN)
        await until(app, lambda: deck.view.scroll > 0)

    run(story, rig, size=(80, 24))


@pytest.mark.parametrize(("text", "verbs"), [("demo-5", []), ("kill n2", [("kill", "n2")])])
@pytest.mark.long(3)
def test_a_double_click_closes_the_palette_once(rig, text, verbs):
    async def story(app, pilot):
        await send(app, ":kil\x1b[B")
        await send(app, 2 * await click_on(app, text))
        await until(app, lambda: rig.controller.dialog is None)
        await send(app, "x")
        await until(app, "Fault on")

    run(story, rig, size=(80, 24))
    assert rig.runner.did == verbs


@pytest.mark.long(1)
def test_a_late_click_on_the_footer_is_no_key_of_the_fault_menu(rig):
    async def story(app, pilot):
        await send(app, await click_on(app, "u undo") + "x")
        await pilot.pause()
        await send(app, "k")

    run(story, rig, size=(80, 24))
    assert rig.runner.did == [("kill", "n2")]


@pytest.mark.long(1)
def test_the_rest_of_a_double_click_answers_no_question(rig):
    async def story(app, pilot):
        await send(app, "xm")
        yes = app.screen.query_one("#y")
        yes.post_message(
            events.Click(yes, 0, 0, 0, 0, 1, shift=False, meta=False, ctrl=False, chain=2)
        )
        await click(app, "any other key")
        await until(app, lambda: rig.controller.dialog is None)
        await pilot.pause()

    run(story, rig, size=(80, 24))
    assert rig.runner.did == []


@pytest.mark.long(1)
def test_a_click_in_the_fault_menu_runs_that_verb(rig):
    async def story(app, pilot):
        for words, verb in (("ends at once", "kill"), ("disk-full", "disk-full")):
            rig.runner.did.clear()
            await send(app, "x")
            page = 1
            while words not in await until(app, f"page {page} of"):
                await click(app, "more (page")
                page += 1
            await click(app, words)
            await until(app, lambda: rig.runner.did and "Fault on" not in shown(app))
            assert [name for name, _ in rig.runner.did] == [verb]

    run(story, rig, size=(80, 24))


@pytest.mark.long(3)
def test_keys_wait_for_a_click_on_a_knob_and_a_click_beside_a_prompt_cancels(rig):
    last = rig.source.latest()
    rig.source.extend([replace(last, unix_ms=last.unix_ms + 100, knobs=Knobs())])
    rig.run()

    async def story(app, pilot):
        await send(app, "K")
        await send(app, await click_on(app, "1 KiB", "value size") + "16\r")
        await until(app, lambda: rig.runner.did == [("tune", {"value_bytes": 16})])
        await click(app, "64", "writers")
        await until(app, "enter accepts")
        await click(app, "sync policy")
        await until(app, lambda: rig.controller.dialog is None)

    run(story, rig, size=(80, 24))
