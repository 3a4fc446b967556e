"""An event shows its cause and its measured effect."""

from dataclasses import replace

import pytest

from cluster.testing.kinds.built_in.demo.tour import load_tour, step_label
from dashboard.presenter.parts.events import cause_of, event_rows, filtered
from dashboard.presenter.text import (
    plain,
)
from dashboard.presenter.view import Size, UndoStep
from tests.dashboard.scenes import (
    EVENTS,
    START_MS,
    frames_of,
    picture_of,
    view_of,
)


def test_an_event_names_its_cause():
    steps = (UndoStep(START_MS + 5_000, START_MS + 5_200, (1,), "you (x k)"),)
    assert cause_of(EVENTS[2], steps) == "you (x k)"
    assert cause_of(EVENTS[3], steps) == "system"
    assert cause_of(EVENTS[4], steps) == "you", "as a recording has it, which knows no keys"
    assert cause_of(replace(EVENTS[2], step="1/6 kill leader"), steps) == "step 1/6 kill leader"
    assert cause_of(replace(EVENTS[3], step="2: transfer"), ()) == "step 2: transfer"
    assert [e.sequence for e in filtered(EVENTS, "leader n2")] == [4]


def test_a_measured_effect_is_told_and_none_is_invented():
    frames = frames_of("healthy", 3)
    told = replace(EVENTS[5], sequence=7, kind="mark", effect="next new write acked after 121 ms")
    events = (*EVENTS, told, replace(told, sequence=8, effect=""))
    picture = replace(picture_of(frames), events=events)
    text = [plain(row) for row in event_rows(picture, view_of("healthy"), Size(118, 20))]
    frozen = next(line for line in text if "n3 frozen" in line and "‖" in line)
    assert "→" not in frozen
    assert "◆" in text[7]
    assert "→ next new write acked after 121 ms" in text[7]
    assert "→" not in text[8]


@pytest.mark.parametrize("width", [80, 120])
def test_the_name_of_every_step_of_the_tour_is_read_whole(width):
    steps = [step_label(step, n, 6) for n, step in enumerate(load_tour(5).step, 1)]
    picture = picture_of(frames_of("healthy", 5))
    events = [replace(EVENTS[2], sequence=n, step=step) for n, step in enumerate(steps, 1)]
    rows = event_rows(replace(picture, events=events), view_of("healthy"), Size(width, 14))
    text = [plain(row) for row in rows[1:-1]]
    firsts = [row for row in text if "killed" in row]
    assert all(f" {step} " in row for step, row in zip(steps, firsts, strict=True)), text
