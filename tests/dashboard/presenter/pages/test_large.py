"""From the back of a room: the large view, slow timers, and words that no screen size may cut."""

import re
from dataclasses import replace
from types import SimpleNamespace

import pytest
from rich.color import ColorSystem

from cluster.emulator.load.run import LoadReport
from cluster.emulator.status.elections import REASONS
from cluster.emulator.status.events import Event
from dashboard.cli.testing.load import _print
from dashboard.presenter.parts.cells import node_contexts, per_fsync
from dashboard.presenter.parts.events import newest_event_rows
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.text import width_of
from dashboard.presenter.view import Size, Slide, View
from dashboard.screen.themes import THEMES, style_of
from tests.dashboard.scenes import EVENTS, START_MS, frame_of, node_of, picture_of

SMALL, MIDDLE = Size(80, 24), Size(120, 36)
SLIDE = Slide("A lesson", "n: next", (("One line.", "text"),))


def nodes_of(count, *, timeout_ms=150, left_ms=90, rate=850):
    """n2 leads in term 14. n1 has entries of term 13 that the others lack."""
    parts = []
    for node in range(1, count + 1):
        log = {"last": 9, "commit": 7, "log": (1, 11, 4, 12, 7, 14)}
        if node == 1:
            log = {"last": 8, "commit": 5, "log": (1, 11, 4, 12, 6, 13)}
        role = "leader" if node == 2 else "follower"
        part = node_of(node, count, 0, role=role, leader=2, term=14, **log)
        groups = (replace(part.snapshot.groups[0], timer_ns=left_ms * 10**6, elections=46),)
        links = tuple(replace(link, rtt_ns=-1) for link in part.snapshot.links)
        snapshot = replace(
            part.snapshot,
            groups=groups,
            election_timeout_ns=timeout_ms * 10**6,
            links=part.snapshot.links if node == 2 else links,
        )
        rates = replace(part.rates, received_bytes_per_s=rate, sent_bytes_per_s=12_345)
        parts.append(replace(part, snapshot=snapshot, rates=rates))
    return parts


def text_of(parts, size, events=EVENTS, **view):
    rows = compose(picture_of([frame_of(10_000, parts, events)]), View(**view), size, PageInputs())
    assert [width_of(row) for row in rows] == [size.width] * size.height
    return screen_text(rows)


def shown(rig, size):
    controller = rig.controller
    return screen_text(compose(controller.picture, controller.view, size, controller.page_inputs))


def words(text):
    return " ".join(text.replace("│", " ").split())


def test_a_key_and_a_slide_open_the_large_view(make_rig):
    slides = SimpleNamespace(slide=SLIDE, slide_for=lambda _: slides.slide)
    rig = make_rig(slides=slides)
    for key, is_large in (("L", True), ("L", False)):
        rig.press(key)
        assert ("Written to " not in shown(rig, SMALL)) == is_large
    slides.slide = SLIDE._replace(large=True)
    rig.controller.collect()
    assert "Written to " not in shown(rig, SMALL)
    rig.press("L")
    slides.slide = slides.slide._replace(hint="working")
    rig.controller.collect()
    assert "Written to " in shown(rig, SMALL), "the key wins until a slide asks for a change"


@pytest.mark.parametrize("large", [False, True])
@pytest.mark.parametrize(
    "size", [(40, 8), (59, 24), (60, 24), (70, 24), SMALL, MIDDLE, (200, 60)], ids=str
)
def test_slow_election_timers_run_down_at_every_width(size, large):
    def rows(left_ms):
        parts = nodes_of(3, timeout_ms=3_000, left_ms=left_ms)
        text = text_of(parts, Size(*size), large=large)
        return re.findall(r"n\d(?: t14 +)?[▁-█]|(?:█+░*|━+─*) \d\.\ds", text)

    early, late = rows(5_000), rows(1_000)
    assert len(early) == len(late) == 2
    for one, two in zip(early, late, strict=True):
        assert len(re.findall("[█━]", one)) > len(re.findall("[█━]", two)) or "▇" in one
    assert not set(early) & set(late)


@pytest.mark.parametrize(
    ("rate", "text"),
    [(0, "0"), (0.01, "0.1"), (850, "850"), (999.6, "1.0k"), (9_960, "10k"), (19.2e6, "19M")],
)
def test_the_unit_of_traffic_scales(rate, text):
    assert f" {text}/12k " in text_of(nodes_of(3, rate=rate), MIDDLE, page="overview")


@pytest.mark.parametrize(
    ("typed", "verb"),
    [
        ("partition", ("net-partition", "n2")), ("isolate n3", ("net-isolate", "n3")),
        ("loss all --odds 5", ("net-loss", "all --odds 5")), ("drift", ("clock-drift", "n2")),
    ],
)  # fmt: skip
def test_the_palette_finds_a_verb_by_its_own_word(rig, typed, verb):
    rig.press(":", *typed, "enter")
    assert rig.runner.did == [verb]


def test_the_unit_of_a_small_load_scales(capsys):
    report = LoadReport("puts", 1.0, 10, 10, 0, 0, 0, 10.0, 0.0012, None, None, None, 1)
    _print(report, as_json=False)
    assert capsys.readouterr().out == "10 ops/s, 1.2 kB/s acknowledged\n"


def test_the_name_of_a_command_does_not_run_a_fault_that_contains_it(rig):
    rig.press(":", *"leader", "enter")
    assert rig.runner.did == []


@pytest.mark.parametrize(
    "view", [{"page": "ring"}, {"chosen": 7, "tab": 3}], ids=["newest", "list"]
)
@pytest.mark.parametrize("size", [SMALL, MIDDLE], ids=str)
def test_no_event_is_cut_unless_a_fault_needs_its_row(size, view):
    view = {"filter": "n3"} if size == SMALL and "page" in view else view  # the stage has no pane
    for reason in REASONS.values():
        effect = f"135 ms leaderless: {reason.format(leader='n11', ms=1500)}"
        said = "n3 refuses its vote to n1: your log ends in term 2, mine in 3"
        event = Event(7, START_MS + 9_500, "system", "leader", 2, said, effect)
        events = (*(EVENTS if "chosen" in view else EVENTS[:2]), event)
        assert f"{said} → {effect}" in words(text_of(nodes_of(3), size, events, **view))


def test_a_long_election_leaves_a_row_to_its_fault():
    killed = Event(6, START_MS + 9_400, "user", "killed", 1, "n1 killed")
    elected = Event(7, START_MS + 9_500, "system", "leader", 2, "n2 leads", "very long " * 200)
    shown = words(text_of(nodes_of(3), MIDDLE, (*EVENTS, killed, elected), page="ring"))
    assert "n1 killed" in shown
    assert "n2 leads → very long" in shown
    assert shown.count("very long") < 200


def test_a_healthy_link_without_a_round_trip_is_not_unknown():
    assert re.search(r"│ n1 +■ +ok ", text_of(nodes_of(3), MIDDLE, page="link"))


@pytest.mark.parametrize(("timeout_ms", "sign"), [(150, "╳"), (3_000, "ok")])
def test_the_pause_between_slow_heartbeats_is_no_silence(timeout_ms, sign):
    first, *others = nodes_of(3, timeout_ms=timeout_ms)
    links = tuple(replace(link, heard_ago_ns=1_100_000_000) for link in first.snapshot.links)
    first = replace(first, snapshot=replace(first.snapshot, links=links))
    assert re.search(f"│ n1 +■ +{sign} ", text_of([first, *others], MIDDLE, page="link"))


def test_the_link_page_gives_the_state_in_words():
    text = text_of(nodes_of(3), SMALL, page="link", selected=2, peer=1)
    assert re.findall(r"state +(\S+)", text) == ["healthy", "healthy"]


def test_the_node_page_does_not_call_rounds_of_prevote_elections():
    text = words(text_of(nodes_of(3), MIDDLE, page="node"))
    assert "campaigns 46, with PreVotes" in text


@pytest.mark.parametrize("width", [40, 60, 80])
def test_a_window_that_shrinks_cuts_no_caption(width):
    said = " ".join(f"word{number}" for number in range(30))
    lines = ((said[:109], "text"), (said[109:], "text"))
    assert lines[0][0].endswith(" ")
    for view in ({"caption": said}, {"notice": said}, {"slide": SLIDE._replace(lines=lines)}):
        text = text_of(nodes_of(3), Size(width, 24), **view)
        assert said in words(text)
        assert len(re.findall(r"^ word", text, re.MULTILINE)) <= len(said) // (width - 8) + 1


def test_a_notice_takes_the_free_rows_of_a_slide_and_leaves_its_title():
    said = " ".join(f"word{number}" for number in range(20))
    slide = SLIDE._replace(title="Elections", lines=(("One line.", "text"),))

    text = text_of(nodes_of(3), Size(80, 24), slide=slide, notice=said)

    assert said in words(text)
    assert text.index("Elections") < text.index("One line.") < text.index("word0")


@pytest.mark.parametrize("system", [ColorSystem.STANDARD, ColorSystem.EIGHT_BIT])
@pytest.mark.parametrize("theme", THEMES)
def test_terms_differ_from_each_other_and_from_text_with_few_colours(theme, system):
    names = ["text", "dim", *(f"term{term}" for term in range(6))]
    assert len({style_of(theme, name).color.downgrade(system).number for name in names}) == 8


def test_entries_per_fsync_keeps_its_last_value_until_the_node_restarts():
    def cell(*values):
        part = nodes_of(3)[0]
        rates = [None if v == "down" else replace(part.rates, entries_per_fsync=v) for v in values]
        frames = [frame_of(1_000 * n, [replace(part, rates=r)]) for n, r in enumerate(rates)]
        return per_fsync(node_contexts(picture_of(frames), frames[-1], View())[1])

    assert cell(85.0, 1.0) == ("1.0", "strong")
    assert cell(85.0, 1.0, None, None) == ("1.0", "dim")
    assert cell(None, None)[0] == cell(85.0, "down")[0] == cell(85.0, "down", None)[0] == "–"


def test_the_key_of_the_large_view_returns_to_the_page_of_messages(rig):
    rig.press("M", "L")
    assert "─ Messages " not in shown(rig, SMALL)
    rig.press("L")
    assert "─ Messages " in shown(rig, SMALL)
    rig.press("L", "M", "escape", "L", "L")
    assert "Written to " in shown(rig, SMALL)


@pytest.mark.parametrize("width", range(76, 82))
def test_an_event_that_does_not_fit_ends_in_an_ellipsis(width):
    event = replace(EVENTS[-1], effect="a " * 100)
    picture = picture_of([frame_of(10_000, nodes_of(3), [event])])
    (row,), _ = newest_event_rows(picture, View(), Size(width, 1))
    assert screen_text([row]).rstrip().endswith("…")


@pytest.mark.parametrize("zoomed", [False, True])
def test_a_slide_about_the_logs_leaves_the_overview(zoomed):
    view = View(page="overview", zoomed=zoomed, slide=SLIDE)
    assert view.with_slide(SLIDE._replace(hint="working")).shows("overview")
    assert view.with_slide(SLIDE._replace(large=True)).is_large
