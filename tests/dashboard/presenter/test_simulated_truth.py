"""Simulated runs pass through the presenter with late and missing statuses, and no page shows what did not happen."""

import random
import re
from dataclasses import replace
from itertools import combinations

import pytest

from cluster.emulator.recording.reader import Recording
from cluster.emulator.status import columns
from cluster.testing.sim.record import record_run
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from dashboard.presenter.history import History
from dashboard.presenter.pages.ring.log_pane import _log
from dashboard.presenter.parts.cells import node_contexts
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Picture, Size, View
from tests.dashboard.late_statuses import with_delays

MS = 1_000_000
FAULTS = (
    ScheduledFault(0, 1_500 * MS, FaultKind.CRASH, "leader", 700 * MS),
    ScheduledFault(1, 3_000 * MS, FaultKind.PAUSE, "leader", 900 * MS),
    ScheduledFault(2, 4_500 * MS, FaultKind.CUT, "leader", 900 * MS),
)
PAGES = ("main", "ring", "groups", "node", "lab")


def check_logs(seen):
    """The logs that are drawn as current must be able to exist together."""
    logs = {node: log for node, one in seen.items() if (log := _log(one)) and not log.is_old}
    for one, other in combinations(logs.values(), 2):
        index = min(one.state.commit, other.state.commit)
        assert None in (one.term(index), other.term(index)) or one.term(index) == other.term(index)
    for node, leading in logs.items():
        for led in logs.values() if leading.state.role == "leader" else ():
            follows = (led.state.leader, led.state.term) == (node, leading.state.term)
            if follows and led.term(led.state.last) == leading.state.term:
                assert led.state.last <= leading.state.last, "the leader lacks its own entry"
                assert led.state.commit <= leading.state.commit
    frame = next(iter(seen.values())).frame
    if (leading := logs.get(frame.leader())) and not frame.voters_change():
        told, voters = frame.node(frame.leader()).group(0), frame.voters()
        lacking = [x for x in voters if x in logs and logs[x].state.last < told.commit]
        if leading.term(told.commit) == told.term:
            assert len(voters) - len(lacking) >= frame.quorum(), "a minority has committed"


@pytest.mark.parametrize("seed", [3, 4, 6, 7, 8])
@pytest.mark.long(3)
def test_no_page_contradicts_the_run_or_raft(seed, tmp_path):
    record_run(replace(draw_plan(seed), faults=FAULTS, lasting=None), tmp_path)
    with Recording.open(tmp_path) as recording:
        frames = list(recording.frames_since(0))
    history, leaders, committed = History(), set(), 0
    for at, (true, frame) in enumerate(with_delays(frames, random.Random(seed))):
        states = {x.node: state for x in true.nodes if (state := x.last_group(0))}
        leaders |= {(node, x.term) for node, x in states.items() if x.role == "leader"}
        committed = max([committed, *(x.commit for x in states.values())])
        history.add(frame)
        picture = Picture(frame, history, now_ms=frame.unix_ms)
        seen = node_contexts(picture, frame, View())
        check_logs(seen)
        for one in seen.values():
            assert (columns.COMMIT.of(one.reading) or 0) <= committed
            assert (columns.BEHIND.of(one.reading) or 0) >= 0
        view = View(page=PAGES[at % len(PAGES)], mode="replay")
        text = screen_text(compose(picture, view, Size(120, 36), PageInputs()))
        named = re.findall(r"▲ n(\d+) term (\d+)", text)
        assert {(int(node), int(term)) for node, term in named} <= leaders, text
    assert len(leaders) > 1
