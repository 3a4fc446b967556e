"""Prompts, the palette, the fault menu and questions in the real application, with keys that come in bursts."""

from types import SimpleNamespace

import pytest

from cluster.emulator.faults.table import ACTIONS
from dashboard.cli.connect.serve_tab import READ_ONLY_REFUSED
from dashboard.screen.app import Look
from tests.dashboard.pilot import run, send, shown, strips, until

DOWN, LEFT, BACKSPACE, CANCEL = "\x1b[B", "\x1b[D", "\x7f", "\x03"


def pasted(text):
    return f"\x1b[200~{text}\x1b[201~"


@pytest.mark.long(10)
def test_a_burst_of_keys_runs_exactly_what_was_typed(rig):
    bursts = {
        "xk": [("kill", "n2")],
        ":heal all\rxp": [("heal", "all"), ("pause", "n2")],
        f":kill n1{BACKSPACE}3\r": [("kill", "n3")],
        f":{pasted('heal all')}\r": [("heal", "all")],
        f":res{DOWN}\r": [("resume", "n2")],
        f":kil{DOWN}\x15nonsense\r": [],
        "xmy": [("remove", "n2")],
        "xm\r:\r/\r": [],
        f"{pasted('xk')}x{pasted('k')}{CANCEL}": [],
    }

    async def story(app, pilot):
        for burst, verbs in bursts.items():
            rig.runner.did.clear()
            await send(app, burst)
            assert (rig.runner.did, len(app.screen_stack)) == (verbs, 1), burst

    run(story, rig, size=(80, 24))


@pytest.mark.long(1, core=True)
def test_enter_only_completes_a_fault_that_is_not_typed_in_full(rig):
    async def story(app, pilot):
        await send(app, ":ki\r")
        await until(app, ": kill n2")
        assert rig.runner.did == []
        await send(app, "\r")
        assert rig.runner.did == [("kill", "n2")]

    run(story, rig)


@pytest.mark.long(3)
def test_a_prompt_takes_wide_characters_markup_and_pasted_lines(rig):
    async def story(app, pilot):
        await send(app, f"/日本{LEFT}[/]\r/\x1b[C" + pasted(" a\r\nb\n"))
        await until(app, "日[/]本 a b")
        await send(app, "\r:remove [/b]\r")
        await until(app, "remove [/b]?")
        assert rig.controller.view.filter == "日[/]本 a b"

    run(story, rig)


@pytest.mark.long(1)
def test_a_long_prompt_shows_its_end_with_the_cursor(rig):
    async def story(app, pilot):
        await send(app, "Q\r")
        await until(app, lambda: "ORDER BY node" in shown(app).splitlines()[-2])

    run(story, rig, size=(80, 24))


@pytest.mark.long(1)
def test_without_colours_the_chosen_row_of_the_palette_stands_out(rig, monkeypatch):
    monkeypatch.setenv("NO_COLOR", "1")

    async def story(app, pilot):
        await send(app, f":res{DOWN}")
        await until(app, "resume n2")
        marked = "".join(
            one.text for line in strips(app) for one in line if one.style and one.style.underline
        )
        assert ("resume" in marked, "restart" in marked) == (True, False)

    run(story, rig, size=(80, 24), look=Look(theme="mono", ticking=False))


@pytest.mark.long(1)
def test_ctrl_z_suspends_also_from_a_prompt(rig):
    async def story(app, pilot):
        await send(app, ":k\x1a")
        assert "can be suspended" in rig.controller.view.notice
        await until(app, ": k ")

    run(story, rig)


@pytest.mark.parametrize(
    "size",
    [
        pytest.param((40, 8), marks=pytest.mark.long(3)),
        pytest.param((80, 24), marks=pytest.mark.long(3)),
        *(pytest.param(size, marks=pytest.mark.long(10)) for size in ((60, 14), (120, 36))),
    ],
    ids=str,
)
def test_dialogs_fit_and_the_fault_menu_has_partitions_at_every_size(rig, size):
    async def story(app, pilot):
        await send(app, "x")
        text, menu = await until(app, "page 1 of"), rig.controller.faults.menu
        if size >= (80, 24):
            assert menu.outlook in text
            assert "splits n2,n3 from the other nodes" in text
        for page in range(2, 1 + int(text.split("page 1 of ")[1].split(")")[0])):
            await send(app, " ")
            text += await until(app, f"page {page} of")
        assert all(f"{one.key} {one.name}" in text for one in menu.choices if not one.refused)
        await send(app, "Pxm")
        assert "remove n2?" in await until(app, "any other key: cancel")
        await send(app, "n:ki")
        await until(app, "kill n2")

    run(story, rig, size=size)
    assert rig.runner.did == [("net-partition", "n2,n3")]


@pytest.mark.long(3)
def test_a_browser_tab_reaches_nothing_refused_by_palette_or_tab(make_rig, tmp_path):
    rig = make_rig(runner=False)
    rig.controller.refused = READ_ONLY_REFUSED

    async def story(app, pilot):
        assert not {"SQL", "WAL"} & set(shown(app).splitlines()[1].split())
        await send(app, "\x10")  # Ctrl-P would open Textual's own commands
        assert len(app.screen_stack) == 1
        for command, why in READ_ONLY_REFUSED.items():
            await send(app, f":{command}\r")
            assert (rig.controller.view.page, rig.controller.view.notice) == ("main", why)

    run(story, rig, look=Look(ticking=False, shots_dir=tmp_path))
    assert not list(tmp_path.iterdir())


@pytest.mark.long(1)
def test_the_longest_question_is_whole_on_a_narrow_screen(rig):
    verb = max((one for one in ACTIONS if one.asks), key=lambda one: len(one.effect or one.help))

    async def story(app, pilot):
        await send(app, f":{pasted(verb.name)}\r")
        text = await until(app, "any other key: cancel")
        assert rig.controller.dialog.detail in " ".join(text.replace("│", " ").split())

    run(story, rig, size=(40, 12))


@pytest.mark.long(1)
def test_the_footer_offers_no_step_after_the_tour(make_rig):
    tour = SimpleNamespace(caption="", verdict=None, is_over=False)

    async def story(app, pilot):
        assert "pause tour" in shown(app)
        tour.is_over = True
        app.paint()
        await until(app, lambda: "pause tour" not in shown(app) and "q quit" in shown(app))

    run(story, make_rig(tour=tour), size=(80, 24))


@pytest.mark.long(3)
def test_typing_replaces_a_suggestion_and_an_arrow_keeps_it(rig):
    async def story(app, pilot):
        for typed, words in (("n1", "n1"), ("n2", "n2"), ("", "n2"), ("\x1b[C up", "n2 up")):
            await send(app, f"/{typed}\r")
            assert rig.controller.view.filter == words

    run(story, rig)
