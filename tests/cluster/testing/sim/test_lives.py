"""Held frames, resets, restores, wall clocks that go back, and leases: each strikes, and is judged."""

import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of
from cluster.testing.sim.campaigns.corpus import read_corpus
from cluster.testing.sim.campaigns.judges import judge_run
from cluster.testing.sim.campaigns.parallel import Task, run_task
from cluster.testing.sim.checks.coverage import Coverage, Mark
from cluster.testing.sim.checks.oracle import OracleError
from cluster.testing.sim.world.plan import PROFILES, Plan, draw_plan
from cluster.testing.sim.world.plan_file import decode_as
from cluster.testing.sim.world.schedule import LIVES, FaultKind, ScheduledFault
from cluster.testing.sim.world.world import World
from node.kv import ids
from wal.common.quantities import MS, SECOND

STORED = Path(__file__).with_name("stored")
"""Files that the simulator of an earlier release has written."""
QUIET = replace(
    draw_plan(1), nodes=3, faults=(), leases=False, safety_ns=3 * SECOND, virtual_ns_min=0,
    heartbeat_ms=50, election_ms_min=150, election_ms_max=300, operations=12, operations_min=0, lasting=None,
)  # fmt: skip
RESTORE = ScheduledFault(0, SECOND, FaultKind.RESTORE, "all", SECOND)


def run(*faults, **changes):
    coverage = Coverage()
    world = World(replace(QUIET, faults=faults, **changes), coverage=coverage, tracing=True)
    world.run()
    judge_run(world)
    return world, coverage.marks


def starts(world):
    return sorted(node.incarnation for node in world.nodes.values())


@pytest.mark.long(1, core=True)
def test_held_frames_arrive_after_the_restart_of_their_receiver_and_of_their_sender(monkeypatch):
    monkeypatch.setattr("cluster.testing.sim.world.lives._SET_BACK_PERMILLE", 0)
    world, marks = run(ScheduledFault(1, SECOND, FaultKind.HOLD, "one", 900 * MS, 400))
    assert not marks[Mark.LOWER_LIFE], "else its peers ignore the victim for a second"
    assert marks[Mark.HELD_TO] > 0
    assert marks[Mark.HELD_FROM] > 0
    assert starts(world) == [1, 1, 2]
    assert any(op.kind == "get" and op.status == "ok" for op in world.probes[0].history)


@pytest.mark.long(1, core=True)
def test_a_reset_breaks_connections_and_kills_no_process():
    world, marks = run(ScheduledFault(0, SECOND, FaultKind.RESET, "leader", 400 * MS))
    assert marks[Mark.RESET] == 2
    assert marks[Mark.DEPOSED] > 0
    assert starts(world) == [1, 1, 1]


@pytest.mark.parametrize("back_ms", [0, 60_000])
@pytest.mark.long(1)
def test_a_node_rejoins_after_its_wall_clock_went_back(back_ms):
    world, marks = run(ScheduledFault(0, SECOND, FaultKind.WALL_CLOCK, "one", 50 * MS, back_ms))
    assert marks[Mark.LOWER_LIFE] == 1
    assert starts(world) == [1, 1, 2]


@pytest.mark.long(1, core=True)
def test_a_restore_takes_acknowledged_writes_back():
    world, marks = run(RESTORE)
    assert marks[Mark.RESTORED] == 1
    (undone,) = world.undone
    lost = [
        value
        for op in undone.operations
        if op.kind == "put" and op.status == "ok" and op.invoked > RESTORE.at_ns
        for value in op.writes.values()
    ]
    kept = b"".join(body for _, body, _ in world.committed(0).values())
    assert lost
    assert not any(value in kept for value in lost)


@pytest.mark.parametrize("when", ["before", "after"])
@pytest.mark.long(1, core=True)
def test_a_put_that_was_never_stored_is_found_on_both_sides_of_a_restore(when):
    world, _ = run(RESTORE)
    operations = world.undone[0].operations if when == "before" else world.operations()
    op = [op for op in operations if op.kind == "put" and op.status == "ok"][-1]
    op.writes = {op.key: b"never stored"}
    with pytest.raises(OracleError, match="never stored"):
        judge_run(world)


@pytest.mark.long(1, core=True)
def test_a_restore_is_left_out_if_the_members_have_changed_since_the_copy():
    world, marks = run(RESTORE, ScheduledFault(1, 1500 * MS, FaultKind.MEMBERS, "none", 0, 1))
    assert not marks[Mark.RESTORED]
    assert "restores nothing" in world.trace.text()


@pytest.mark.long(3)
def test_leases_are_renewed_revoked_and_expire():
    _, marks = run(leases=True, safety_ns=12 * SECOND)
    for mark in (Mark.LEASE_RENEWED, Mark.LEASE_REVOKED, Mark.LEASE_EXPIRED, Mark.LEASE_GONE):
        assert marks[mark], mark


@pytest.mark.long(1, core=True)
def test_a_lease_id_that_comes_again_after_a_restore_is_found(monkeypatch):
    monkeypatch.setattr(ids, "lease_id", lambda session, seq, index: 7)
    monkeypatch.setattr(
        "cluster.testing.sim.world.holder.LeaseHolder._ended", lambda self, op: None
    )
    world = World(replace(QUIET, faults=(RESTORE,), leases=True))
    holder = world.callers[-1]
    monkeypatch.setattr(holder, "start", lambda: None)
    for at_ns in (1600 * MS, 2600 * MS):
        world.heap.at(at_ns, holder._next)
    world.run()
    with pytest.raises(OracleError, match="lease 7 is granted to"):
        judge_run(world)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("profile", PROFILES)
def test_every_profile_draws_them_after_all_other_faults(profile):
    plans = [draw_plan(seed, profile) for seed in range(1, 61)]
    has_log = all(plan.dlog_groups for plan in plans)
    kinds = {fault.kind for plan in plans for fault in plan.faults}
    assert set(LIVES) - kinds == ({FaultKind.RESTORE} if has_log else set())
    assert any(plan.leases for plan in plans) != has_log
    for plan in plans:
        by_number = sorted(plan.faults, key=lambda fault: fault.number)
        are_lives = [fault.kind in LIVES for fault in by_number]
        assert are_lives == sorted(are_lives)


@pytest.mark.long(1, core=True)
def test_a_schedule_of_an_earlier_release_has_the_same_faults_and_replays():
    stored, drawn = decode_as(Plan, (STORED / "schedule.json").read_text()), draw_plan(4)
    others = tuple(fault for fault in drawn.faults if fault.kind not in LIVES)
    later = {"leases": False, "rings": "neighbours", "lasting": None, "stragglers": 0}
    assert stored == replace(drawn, faults=others, **later)
    outcome = outcome_of(World(stored))
    assert not isinstance(outcome, SeedFailure), str(outcome)


def test_a_corpus_and_a_progress_file_of_an_earlier_release_open(tmp_path):
    (kept,) = read_corpus(STORED / "corpus.json").seeds
    assert kept.brought.marks
    progress = Path(shutil.copy(STORED / "progress.json", tmp_path))
    total = run_task(Task(1, 1, "lite"), 1, lambda *_: None, progress)
    assert total.seeds == 1
    assert total.coverage.marks.keys() == kept.brought.marks.keys()
