"""The fault menu says what each fault would leave, or why it does not apply."""

from __future__ import annotations

from dataclasses import replace

from cluster.faults.actions import ACTIONS
from dashboard.screen.chord import chord_view
from tests.dashboard.scenes import frame_of as make_frame
from tests.dashboard.scenes import (
    frames_of,
    parts_of,
)


def test_the_chord_names_the_signal_and_what_would_be_left():
    frame = frames_of("healthy", 3, end_ms=0)[0]
    view = chord_view(frame, 2, 0, ACTIONS)
    assert "n2" in view.target
    assert "pid 4002" in view.target
    effects = {choice.name: choice.effect for choice in view.choices}
    assert "SIGKILL" in effects["kill"]
    assert "SIGSTOP" in effects["pause"]
    assert "no node to spare" in view.outlook
    assert "elect" in view.outlook
    dead = make_frame(0, parts_of("minority", 3, 11_000))
    assert "NO QUORUM" in chord_view(dead, 1, 0, ACTIONS).outlook


def test_while_the_voters_change_the_chord_counts_the_side_that_can_spare_less():
    frame = frames_of("healthy", 5, end_ms=0)[0]
    parts = []
    for part in frame.nodes:
        assert part.snapshot is not None
        state = replace(part.snapshot.groups[0], voters=(1, 2, 3, 4, 5), outgoing=(1, 2))
        parts.append(replace(part, snapshot=replace(part.snapshot, groups=(state,))))
    joint = replace(frame, nodes=tuple(parts))
    assert "1 of 2 take part, 2 are needed: NO QUORUM" in chord_view(joint, 1, 0, ACTIONS).outlook
    assert "no node to spare" in chord_view(joint, 5, 0, ACTIONS).outlook


def test_verbs_that_do_not_apply_say_why():
    frame = make_frame(0, parts_of("minority", 3, 11_000))
    choices = {c.name: c for c in chord_view(frame, 3, 0, ACTIONS).choices}
    assert "crashed" in choices["kill"].refused
    assert not choices["start"].refused
    assert choices["restart"].refused, "its key means start on a dead node"
