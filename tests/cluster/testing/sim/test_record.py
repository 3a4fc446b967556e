"""A simulated run as a recording: the same reader, the same frames, virtual time."""

from dataclasses import replace
from pathlib import Path

import pytest

from cluster.emulator.recording.reader import Recording
from cluster.testing.sim.campaigns.campaign import SeedFailure, run_seed
from cluster.testing.sim.record import record_run
from cluster.testing.sim.world.liveness.lasting import Lasting
from cluster.testing.sim.world.plan import draw_plan
from cluster.testing.sim.world.plan_file import encode_plan
from cluster.testing.sim.world.schedule import FaultKind, ScheduledFault
from tests.support.commands import call_raftdeck

MS = 1_000_000


@pytest.mark.long(10)
def test_a_run_is_recorded_with_its_faults_and_leaders(tmp_path: Path) -> None:
    crash = ScheduledFault(0, 2_000 * MS, FaultKind.CRASH, "leader", 700 * MS)
    plan = replace(draw_plan(3), faults=(crash,), lasting=None)
    outcome = record_run(plan, tmp_path / "run")
    assert not isinstance(outcome, SeedFailure), outcome
    with Recording.open(tmp_path / "run") as recording:
        frames = list(recording.frames_since(0))
        events = recording.events()
    assert [frame.sequence for frame in frames] == list(range(1, len(frames) + 1)), (
        "none is missing"
    )
    assert frames[0].unix_ms == 0
    assert frames[-1].unix_ms >= 8_000
    kinds = [event.kind for event in events]
    assert kinds.count("fault") == 1
    assert kinds[-1] == "verdict"
    assert "held" in events[-1].text
    assert events[kinds.index("leader")].effect.startswith("votes of n")
    [fault] = [event for event in events if event.kind == "fault"]
    assert (fault.by, fault.unix_ms) == ("step fault 0", 2_000)
    victim = fault.node
    assert victim is not None
    down = next(frame for frame in frames if frame.unix_ms > 2_300)
    assert down.node(victim).process.state.value == "killed"
    assert down.node(victim).snapshot is None
    assert down.leader() not in (None, victim) or kinds.count("leader") >= 2
    last = frames[-1]
    assert last.leader() is not None
    assert all(part.fresh for part in last.nodes)
    rates = last.node(1).rates
    assert rates is not None
    snapshot = last.node(1).snapshot
    assert snapshot is not None
    assert snapshot.wal.fsyncs > 0
    assert snapshot.wal.fsync_p99_ns > 0


@pytest.mark.long(3)
def test_being_recorded_changes_nothing_of_the_run(tmp_path: Path) -> None:
    recorded = record_run(draw_plan(5), tmp_path)
    plain = run_seed(5)
    assert not isinstance(recorded, SeedFailure)
    assert not isinstance(plain, SeedFailure)
    assert recorded.digests == plain.digests
    assert (recorded.turns, recorded.virtual_ns) == (plain.turns, plain.virtual_ns)


def run(*arguments: str):
    return call_raftdeck("sim", *arguments)


@pytest.mark.long(3)
def test_the_command_records_a_seed_or_a_schedule_into_an_empty_directory(tmp_path: Path) -> None:
    target = tmp_path / "run"
    answer = run("watch", "4", "--record", str(target))
    assert answer.returncode == 0, answer.stderr
    assert f"raftdeck dash --replay {target}" in answer.stdout
    again = run("watch", "4", "--record", str(target))
    assert again.returncode != 0
    assert "is not empty" in again.stderr
    schedule = tmp_path / "schedule.json"
    schedule.write_text(encode_plan(draw_plan(4)))
    assert run("watch", str(schedule), "--record", str(tmp_path / "other")).returncode == 0


@pytest.mark.long(3)
def test_lasting_faults_have_an_event_at_their_beginning_and_at_their_end(tmp_path):
    lasting = Lasting((("stalled",), ("dead",)))
    record_run(replace(draw_plan(3), faults=(), lasting=lasting), tmp_path / "run")
    with Recording.open(tmp_path / "run") as recording:
        began, ended = (event.text for event in recording.events() if event.kind == "fault")
    assert "stays stalled" in began
    assert ended == "the lasting faults end"
