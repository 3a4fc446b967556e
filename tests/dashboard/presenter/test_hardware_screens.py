"""The pages of a cluster on emulated hardware."""

from dataclasses import replace

import pytest

from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.regions import dangers
from dashboard.presenter.chrome.terms import terms_on
from dashboard.presenter.pages.links import link_cell
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Size, View
from node.status.metrics import LinkSnapshot
from tests.dashboard.presenter.page_data import TIME
from tests.dashboard.scenes import picture_of
from tests.support.emulated import emulated


@pytest.mark.parametrize("size", [Size(80, 24), Size(120, 36)])
@pytest.mark.parametrize("nodes", [5, 11])
def test_bars_limit_and_distances_fit_the_screen(nodes, size):
    picture = picture_of(
        emulated([{"sent": 1}] * 3, nodes=nodes, regions="us,eu,asia", nic=f"{(nodes - 1) / 2}MB/s")
    )
    limit = f"n1's NIC is saturated: {nodes - 1} copies", "this hardware allows"
    devices = ("disk %", "NIC %", "━━━━ 100") if size.width > 80 else ("disk% NIC%", " 100")
    for page, expected in {
        "main": (*limit, *devices, "/fsync", "MB/s", "n3  asia"),
        "lab": (*limit, " NIC  "),
        "ring": ("86 ms", "162 ms", "223 ms", "asia"),
    }.items():
        text = screen_text(compose(picture, View(page=page), size, PageInputs()))
        assert [x for x in ("EMULATED", *expected) if x not in text] == [], text


def test_an_arrow_turns_only_the_rate_of_a_disk():
    assert [KNOBS["disk"].turned("2MB/s,5ms", x) for x in (-1, 1)] == ["1MB/s,5ms", "10MB/s,5ms"]
    assert KNOBS["regions"].turned("us:2,eu:1", 1) == "us:2,eu:1"


def test_the_help_explains_the_words_of_hardware():
    picture = picture_of(emulated([{"sent": 1}] * 3, regions="us,eu"))
    text = screen_text(compose(picture, View(), Size(120, 36), PageInputs()))
    labels = {term.label for term in terms_on("main", text)}
    assert labels >= {"EMULATED", "region", "disk %", "NIC %", "saturated", "… allows"}


def test_a_default_that_is_in_force_is_not_called_none():
    for knob in (KNOBS["round_trips"], KNOBS["client_region"]):
        assert (knob.show("") != "none", knob.read(knob.show(""))) == (True, "")


def test_slow_timers_displace_no_name_and_no_column(monkeypatch):
    monkeypatch.setattr("dashboard.presenter.parts.cells.SLOW_TIMEOUT_NS", 0)
    picture = picture_of(emulated(regions="us,eu", nodes=11))
    monkeypatch.setattr("dashboard.presenter.pages.ring.ring._timer_share", lambda _: 1)
    assert "n1…" not in screen_text(compose(picture, View(page="ring"), Size(80, 24), PageInputs()))
    assert "timer" not in screen_text(compose(picture, View(), Size(80, 24), PageInputs()))


def test_long_region_names_stay_distinct_and_displace_no_device():
    regions = "australia-southeast1,australia-southeast2,northamerica-northeast1"
    picture = picture_of(emulated(regions=regions, round_trips="50ms"))
    for page, expected in {"main": ("disk%", "NIC%", "/fsync"), "ring": ("50 ms",)}.items():
        text = screen_text(compose(picture, View(page=page), Size(80, 24), PageInputs()))
        titles = text.partition(" node ")[2].partition("\n")[0] if page == "main" else text
        assert all(x in titles for x in expected), text
        assert all(x in text for x in ("east1", "east2")), text


def test_a_saturated_device_is_the_only_diagnosis():
    frames = emulated([{"sent": 1}] * 3, time=TIME)
    text = screen_text(compose(picture_of(frames), View(page="lab"), Size(120, 36), PageInputs()))
    assert ("NIC is saturated" in text, "bottleneck" in text) == (True, False)
    assert (TIME.bottleneck, frames[-1].write_time.bottleneck) == ("fsync", "network")


def test_a_link_is_slow_only_beyond_its_distance():
    frame = emulated(regions="us,eu")[-1]

    def cell(ms):
        links = (LinkSnapshot(2, 1_000_000, ms * 1_000_000),)
        first = replace(frame.node(1), snapshot=replace(frame.node(1).snapshot, links=links))
        return link_cell(replace(frame, nodes=(first, *frame.nodes[1:])), 1, 2)[1]

    assert (cell(90), cell(140)) == ("text", "warn")


def test_the_quorum_never_needs_a_region_of_learners():
    def with_learner(part):
        if part.snapshot is None:
            return part
        state = replace(part.snapshot.groups[0], voters=(1, 2), learners=(3,))
        return replace(part, snapshot=replace(part.snapshot, groups=(state,)))

    frame = emulated(regions="us,eu,asia", nodes=3, dead=(2,))[-1]
    found = dangers(replace(frame, nodes=tuple(map(with_learner, frame.nodes))))
    assert (found["us"], found["asia"]) == ("the quorum needs", "")
