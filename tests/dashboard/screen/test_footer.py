"""The footer names the node that the fault menu's keys would hit."""

import gc
import weakref

import pytest
from textual.widgets import Footer

from tests.dashboard.pilot import run, send, until
from tests.dashboard.rig import Rig


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("width", "offer"), [(80, "xk kill n2"), (100, "xk kill n2  xr restart n2")]
)
def test_the_footer_offers_kill_and_restart_of_the_selected_node_and_its_keys_work(width, offer):
    rig = Rig("minority", 3)

    async def story(app, _):
        await send(app, "l")
        await until(app, offer)
        await send(app, "j")
        assert "kill n" not in await until(app, "xr restart n3")
        await send(app, "xr")
        await until(app, lambda: rig.runner.did == [("start", "n3")])

    run(story, rig, size=(width, 24))


@pytest.mark.long(1)
def test_selecting_another_node_does_not_rebuild_the_footer():
    async def story(app, _):
        await send(app, "l")
        await until(app, "xk kill n2")
        rebuilt = []
        app.screen.refresh_bindings = lambda: rebuilt.append(True)
        await send(app, "k")
        await until(app, lambda: app.screen.active_bindings["xk"].binding.description == "kill n1")
        assert not rebuilt
        await until(app, "xk kill n1  xr restart n1")

    run(story, Rig("minority", 3), size=(120, 36))


def test_replaced_keys_of_the_footer_are_freed(rig):
    async def story(app, pilot):
        footer = app.screen.query_one(Footer)
        replaced = [*map(weakref.ref, footer.children)]
        for _ in range(2):
            first = id(footer.children[0])
            await send(app, " ")  # it changes a key's word
            await until(app, lambda old=first: footer.children and id(footer.children[0]) != old)
            await pilot.pause()
        gc.collect()
        assert replaced
        assert not any(key() for key in replaced)

    run(story, rig)
