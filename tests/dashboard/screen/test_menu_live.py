"""The fault menu and its undo, on real processes."""

import contextlib

import pytest

from cluster.emulator.faults.table import ACTIONS
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from dashboard.cli.common.screens import live_controller
from tests.dashboard.keyboard import press
from tests.support import waiting

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


@contextlib.contextmanager
def dashboard(home):
    """Yield a cluster, its controller, and a function that waits for a condition while a client writes."""
    spec = ClusterSpec("menu", home / "data", 3, power_loss=True)
    with (
        LocalCluster.launch(spec) as cluster,
        cluster.client() as client,
        live_controller(cluster.run_dir) as deck,
    ):

        def until(condition):
            def look():
                client.put(b"key", b"value", 60)
                deck.collect()
                return deck.frame and condition()

            waiting.until(look)

        cluster.wait_ready()
        until(lambda: deck.leader)
        yield cluster, deck, until


def test_every_fault_of_the_menu_strikes(home):
    with dashboard(home) as (cluster, deck, until):

        def strike(action):
            since = cluster.frame().sequence
            until(lambda: deck.frame.sequence > since and len(deck.frame.caught_up()) == 3)
            deck.select(max(set(deck.frame.caught_up()) - {deck.leader}))
            press(deck, "x", action.key, *"y" * action.asks)
            until(lambda: any(f.strikes and f.action == action.name for f in cluster.faults()))
            if action.name == "disk-full":
                until(lambda: deck.frame.node(deck.view.selected).snapshot.wal.disk_full)
            cluster.act("heal", "all")
            if action.name == "disk-fail":
                until(lambda: not deck.frame.node(deck.view.selected).process.state.alive)
                cluster.act("start", "down")

        faults = [action for action in ACTIONS if action.key and action.counts]
        for action in sorted(faults, key=lambda action: (action.name == "remove", action.asks)):
            strike(action)


def test_undo_leaves_the_earlier_fault_of_a_node_and_the_palette_adds_a_node(home):
    with dashboard(home) as (cluster, deck, until):
        for verb in ("duplicate", "delay"):
            press(deck, *f":net {verb} n1 --for 1h", "enter")
        press(deck, "u")
        until(lambda: "(over)" in deck.view.notice)
        assert [f.action for f in cluster.faults() if not f.ended_unix_ms] == ["net-duplicate"]
        press(deck, *":node add", "enter")
        until(lambda: deck.view.notice == "add: n4 running")
