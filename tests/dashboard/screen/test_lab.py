"""The laboratory on scripted frames: knobs, questions, and the figures before and after a change."""

import re
from dataclasses import replace

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.faults.result import ActionResult
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.events import Event
from cluster.emulator.status.figures import Figures, amplification
from cluster.emulator.status.knobs import TUNED
from dashboard.presenter.pages.lab.effects import changes_of
from dashboard.presenter.pages.lab.knobs import controls
from dashboard.presenter.pages.lab.page import lab_page
from dashboard.presenter.text import plain, width_of
from dashboard.presenter.view import PAGES, Size
from dashboard.screen.pages.lab import PAGE
from tests.dashboard.rig import Rig
from tests.dashboard.screen.lab_frames import go_on, screen, to, tuned


@pytest.fixture
def rig():
    made = Rig(nodes=7)
    go_on(made)
    made.press("K")
    return made


def test_w_starts_the_load_opens_the_laboratory_and_stops_the_load(rig):
    rig.press("C", "W")
    assert rig.controller.view.page == "lab"
    rig.runner.held[0].set_result(None)
    go_on(rig, load=True)
    rig.press("W")
    assert tuned(rig) == [{"load": True}, {"load": False}]


def test_r_asks_for_a_rate_on_the_page_of_messages(rig):
    rig.press("M", "r", "x", "enter")
    assert "no load: rate" in screen(rig)
    rig.press("r", *"50", "enter")
    assert tuned(rig) == [{"load": True, "rate": 50}]
    go_on(rig, load=True, rate=50)
    assert "load: 50 writes/s" in screen(rig)


def test_fast_turns_show_at_once_and_a_refusal_restores_the_value(rig):
    rig.press(*to("sync_ms"), "right", "right", "right")
    assert re.search("sync time +← +4 ms", screen(rig))
    rig.runner.held[0].set_result(None)
    go_on(rig, sync_ms=1)
    assert tuned(rig) == [{"sync_ms": 1}, {"sync_ms": 4}]
    rig.runner.held[1].set_exception(UsageError("too slow"))
    go_on(rig, sync_ms=1)
    assert re.search(r"sync time +← +1 ms[\s\S]*too slow", screen(rig))


def test_a_bad_value_names_the_valid_ones(rig):
    rig.press(*to("writers"), "enter", "0", "enter")
    assert "writers: '0' is not valid; choose from 1 to" in screen(rig)
    assert tuned(rig) == []


@pytest.mark.parametrize(
    ("typed", "changes"),
    [
        ("sync naive", {"sync": "naive"}),
        ("Sync time 4 ms", {"sync_ms": 4}),
        ("value size 1MiB", {"value_bytes": 1 << 20}),
        ("load on", {"load": True}),
        ("tune --writers=1 --wait-ms 10", {"writers": 1, "wait_ms": 10}),
    ],
)
def test_the_palette_turns_knobs_on_another_page(rig, typed, changes):
    rig.press("O", ":", *typed, "enter")
    assert tuned(rig) == [changes]


@pytest.mark.parametrize(
    ("typed", "risk"),
    [("sync off", "loses"), ("tune --sync off --unsafe", "loses"), ("wal io=direct", "restart")],
)
def test_a_risky_change_needs_a_yes(rig, typed, risk):
    for answer in "ny":
        rig.press(":", *typed, "enter")
        assert risk in rig.controller.dialog.detail
        assert tuned(rig) == []
        rig.press(answer)
    assert len(tuned(rig)) == 1


@pytest.mark.parametrize("engine", ["ledger", "memory"])
def test_the_question_about_an_engine_says_if_a_ledger_ends(rig, engine):
    go_on(rig, engine=engine)
    rig.press(":", *"engine lmdb", "enter")
    assert ("ledger ends" in rig.controller.dialog.detail) == (engine == "ledger")


@pytest.mark.parametrize("restarts", [True, False])
def test_a_power_cut_follows_only_a_successful_restart_into_power_loss_mode(rig, restarts):
    rig.press("c", "y")
    go_on(rig, 5)
    assert rig.runner.did == [("tune", {"power_loss": True})]
    (future,) = rig.runner.held
    future.set_result(None) if restarts else future.set_exception(UsageError("n1 is down"))
    go_on(rig, 5, power_loss=restarts)
    assert rig.runner.did[1:] == [("disk-powercut", "all --for 1s")] * restarts


def test_every_page_marks_a_policy_without_durability(rig):
    assert "NOT DURABLE" not in screen(rig)
    go_on(rig, sync="off", lost=1_234)
    for page in PAGES:
        rig.controller.turn_to(page)
        assert "NOT DURABLE" in screen(rig, (40, 8))
        assert page not in ("main", "lab") or "1,234 acknowledged writes LOST" in screen(rig)


def test_a_knob_that_the_nodes_lack_says_why(rig):
    go_on(rig, guests=True)
    rig.press(*["down"] * controls(rig.controller.frame).index("nodes"), "right")
    assert re.search(r"nodes +not available[\s\S]*learns its peers once", screen(rig))
    assert tuned(rig) == []


@pytest.mark.parametrize(
    ("options", "why"),
    [({"runner": False}, "read-only"), ({"kind": "replay"}, "recording")],
)
def test_neither_palette_nor_mouse_turns_a_knob_where_keys_cannot(options, why):
    rig = Rig(**options)
    rig.press("K", ":", *"writers 1", "enter")
    assert why in rig.controller.view.notice
    rig.controller.say("")
    PAGE.click(rig.controller, 30, 1, Size(80, 20))
    assert why in rig.controller.view.notice


@pytest.mark.parametrize("size", [Size(80, 20), Size(80, 14), Size(120, 32), Size(50, 21)])
def test_a_click_hits_what_is_drawn(rig, size):
    deck = rig.controller
    for label, sign in (("writers", "←"), ("value size", "→"), ("rate", "unlimited")):
        lines = enumerate(map(plain, lab_page(deck.picture, deck.view, size)))
        y, line = next((y, line) for y, line in lines if line[2:].startswith(label))
        PAGE.click(deck, line.index(sign), y, size)
    assert tuned(rig) == [{"writers": 16}, {"value_bytes": 16 << 10}]
    assert deck.dialog.title.startswith("Rate")


@pytest.mark.long(1, core=True)
def test_figures_are_compared_once_they_have_settled_and_until_a_fault(rig):
    go_on(rig, 3, load=True)
    go_on(rig, 2, load=True, writes=3_000, event=(TUNED, "sync policy: naive → group"))
    assert "measuring" in screen(rig)
    assert "×" not in screen(rig)
    go_on(rig, 1, load=True, writes=8_000)
    assert re.search(r"200 → +8,000 ↑ 40×.*\n.*320 → +8.0 ms ↓ 40×", screen(rig))
    assert all(
        KNOBS[name].label in screen(rig, (120, 36)) for name in controls(None) if name != "power"
    )
    go_on(rig, 3, load=True, writes=10, event=("killed", "n1 killed"))
    assert "×" not in screen(rig)
    assert "writes/s 200 → 8,000  latency 320 → 8.0 ms" in screen(rig, (120, 36))
    for size in (Size(w, h) for w in (20, 79, 80, 200) for h in (1, 4, 12, 19, 25, 60)):
        rows = lab_page(rig.controller.picture, rig.controller.view, size)
        assert [*map(width_of, rows)] == [size.width] * size.height


def test_a_screen_that_skipped_frames_before_a_change_still_compares(rig):
    go_on(rig, 3)
    last = rig.source.latest()
    rig.source.extend([replace(last, unix_ms=last.unix_ms + 3_000)])
    rig.source.advance()
    go_on(rig, 3, writes=400, event=(TUNED, "writers: 1 → 4"))
    assert re.search("200 → +400", screen(rig))


def test_quick_changes_and_the_steps_of_a_restart_count_as_one():
    told = [
        (0, TUNED, "sync time: 0 ms → 1 ms"),
        (1, TUNED, "sync time: 1 ms → 4 ms; writers: 64 → 1"),
        (9, TUNED, "log options: natural → io=direct"),
        (13, "stopped", "n1 stopped"),
    ]
    first, second = changes_of([Event(s, s * 1000, "user", k, None, text) for s, k, text in told])
    assert str(first) == "sync time: 0 ms → 4 ms; writers: 64 → 1"
    assert (first.end_ms, second.last_ms, second.end_ms) == (9_000, 13_000, None)


def test_a_size_in_decimal_units_is_shown_as_it_was_typed(rig):
    rig.press(*to("value_bytes"), "enter", *"1 MB", "enter")
    assert re.search("value size +← +1 MB", screen(rig))
    knob = KNOBS["value_bytes"]
    assert knob.read(knob.show(4_000)) == 4_000


def test_the_page_says_when_large_values_limit_the_writers(rig):
    go_on(rig, load=True, writing=64)
    assert "of 64 writers" not in screen(rig)
    go_on(rig, load=True, writing=16, value_bytes=1 << 20)
    assert "16 of 64 writers" in screen(rig)


@pytest.mark.parametrize(
    ("change", "is_judged"), [("writers: 1 → 4", False), ("nodes: 3 → 7", True)]
)
def test_amplification_is_judged_only_after_a_change_of_the_bytes(rig, change, is_judged):
    go_on(rig, 3)
    go_on(rig, 3, event=(TUNED, change))
    assert bool(re.search("write amplification.*same", screen(rig))) == is_judged


def test_amplification_counts_a_log_that_is_still_in_memory_once():
    held = Figures(user_bytes_per_s=1, wal_bytes_per_s=3, all_bytes_per_s=0)
    assert amplification([held]) == amplification([held, held._replace(all_bytes_per_s=6)]) == 3


@pytest.mark.parametrize(("seconds", "acked"), [(4, 1), (30, 0)])
def test_a_prepared_power_cut_waits_a_while_for_a_write_to_lose(rig, seconds, acked):
    rig.press("c", "y")
    rig.runner.held[0].set_result(None)
    go_on(rig, 5, load=True, power_loss=True)
    assert len(rig.runner.did) == 1
    go_on(rig, seconds, load=True, power_loss=True, acked=acked)
    assert rig.runner.did[1:] == [("disk-powercut", "all --for 1s")]


def test_the_power_cut_of_a_program_does_not_suggest_a_load(rig):
    go_on(rig, guests=True)
    rig.press("c")
    assert "cut the power of all nodes?" in repr(rig.controller.dialog)
    assert "lost writes" not in repr(rig.controller.dialog)


def test_the_notice_of_a_power_cut_takes_one_row(rig):
    go_on(rig, power_loss=True)
    rig.runner.hold = True
    rig.press("c", "y")
    states = {f"n{node}": "killed" for node in range(1, 8)}
    notes = tuple(f"{name}: in mid-write" for name in states)
    rig.runner.held[0].set_result(
        ActionResult("disk-powercut", "all", (*range(1, 8),), states, notes)
    )
    go_on(rig)
    assert rig.controller.view.notice == "disk-powercut: 7 nodes lost power   u: start"


def test_the_notes_of_a_verb_do_not_run_together(rig):
    go_on(rig, power_loss=True)
    rig.runner.hold = True
    rig.press("c", "y")
    notes = "n2 skipped: killed", "n1: in mid-write\nn1: 3 files"
    rig.runner.held[0].set_result(ActionResult("kill", "all", (1,), {"n1": "killed"}, notes))
    go_on(rig)
    assert rig.controller.view.notice.endswith("n2 skipped: killed; n1: in mid-write; n1: 3 files")


def test_a_title_that_is_too_long_keeps_the_newest_change(rig):
    for text in ("nodes: 3 → 7", "value size: 1 MiB → 1 KiB", "sync policy: group → off"):
        go_on(rig, event=(TUNED, text))
    assert "◆1 …, value size 1 KiB, sync policy off" in screen(rig).splitlines()[2]
