"""The shrinker: what is left fails in the same way, and nothing of it can be left out."""

import json
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from click.testing import CliRunner
from hypothesis import given
from hypothesis import strategies as st

from cluster.testing.sim.campaigns.artefacts import described, keep_original, keep_shrunk
from cluster.testing.sim.campaigns.campaign import SeedFailure, outcome_of, traced
from cluster.testing.sim.campaigns.shrink import minimal, operations_of, shrink
from cluster.testing.sim.world.plan import PROFILES, Plan, draw_plan
from cluster.testing.sim.world.plan_file import ScheduleError, decode_as, encode_plan
from cluster.testing.sim.world.world import World
from dashboard.cli.testing.sim import sim
from tests.cluster.testing.sim.hunt import load_planted
from tests.planted.clues import CLUES
from tests.support.suites import first_by_default

bugs = load_planted("raft_bugs.py")


@pytest.mark.long(1, core=True)
@given(st.sets(st.integers(0, 40)), st.integers(1, 60))
def test_minimal_finds_exactly_what_is_needed(needed: set[int], size: int) -> None:
    items = list(range(max(size, 41)))
    tried: list[Sequence[int]] = []

    def fails(part: Sequence[int]) -> bool:
        tried.append(part)
        return needed <= set(part)

    assert minimal(items, fails) == sorted(needed)
    assert len(tried) <= 6 * len(items) + 20


@given(st.integers(2, 12))
def test_minimal_leaves_nothing_that_can_be_left_out_where_any_part_will_do(least: int) -> None:
    kept = minimal(range(50), lambda part: len(part) >= least)
    assert len(kept) == least


def first_failure(seeds: range) -> tuple[int, SeedFailure]:
    for seed in seeds:
        outcome = outcome_of(World(draw_plan(seed)))
        if isinstance(outcome, SeedFailure):
            return seed, outcome
    raise AssertionError("the planted bug was not found")


@pytest.mark.long(30, core=True)
def test_a_failing_plan_gets_small_and_fails_in_the_same_way(tmp_path: Path) -> None:
    with bugs.vote_not_persisted():
        plan = draw_plan(CLUES["vote not persisted"].seed, "swarm")
        failure = outcome_of(World(plan))
        shrunk = shrink(plan, failure, seconds=1e9)
        assert shrunk.complete
        assert shrunk.failure.kind == failure.kind
        assert len(shrunk.plan.faults) < len(plan.faults)
        assert len(operations_of(shrunk.plan)) <= 5
        assert shrunk.plan.nodes <= plan.nodes
        for fault in shrunk.plan.faults:
            faults = tuple(each for each in shrunk.plan.faults if each is not fault)
            assert not fails_as(replace(shrunk.plan, faults=faults), failure.kind)
        keep_original(tmp_path / "kept", plan, failure, lambda _: None)
        again = keep_shrunk(tmp_path / "kept", shrink(plan, failure))
        read = decode_as(Plan, (tmp_path / "kept" / "schedule.json").read_text())
        assert read == again.plan
        outcome, trace = traced(World(read, tracing=True))
        assert outcome == again.failure
        assert trace == (tmp_path / "kept" / "trace.txt").read_text()
    assert not isinstance(outcome_of(World(read)), SeedFailure), "without the bug it holds"
    text = (tmp_path / "kept" / "schedule.txt").read_text()
    assert text == described(again)
    assert decode_as(Plan, (tmp_path / "kept" / "original.json").read_text()) == plan
    assert (tmp_path / "kept" / "repro.sh").stat().st_mode & 0o111


def fails_as(plan, kind: str) -> bool:
    outcome = outcome_of(World(plan))
    return isinstance(outcome, SeedFailure) and outcome.kind == kind


def test_a_budget_that_ends_leaves_the_smallest_so_far() -> None:
    with bugs.ack_before_fsync():
        seed, failure = first_failure(range(1, 10))
        shrunk = shrink(draw_plan(seed), failure, runs=3)
    assert shrunk.runs == 3
    assert not shrunk.complete
    assert shrunk.failure.kind == failure.kind


@pytest.mark.parametrize("profile", first_by_default(PROFILES))
def test_a_plan_survives_its_file(profile) -> None:
    for seed in range(1, 30):
        plan = draw_plan(seed, profile)
        read = decode_as(Plan, encode_plan(plan))
        assert read == plan
        assert read.compression is plan.compression, "an IntEnum is equal to its number"


GOOD = encode_plan(draw_plan(1))


def with_victims(victims: object) -> str:
    document = json.loads(GOOD)
    document["plan"]["faults"][0]["victims"] = victims
    return json.dumps(document)


@pytest.mark.parametrize("five", ["5.0", '"5"'])
def test_a_whole_number_may_have_a_point_or_quotes(five: str) -> None:
    assert encode_plan(decode_as(Plan, GOOD.replace('"nodes": 5', f'"nodes": {five}'))) == GOOD


@pytest.mark.parametrize(
    ("text", "what"),
    [
        ("{", "line 1"),
        ("[]", "not a schedule"),
        ('{"schema": "raftdeck.schedule/1"}', "plan: Expected object"),
        (GOOD.replace('"nodes": 5', '"nodes": 0'), "at least one node"),
        (GOOD.replace('"nodes": 5', '"modes": 5'), "field modes in plan .did you mean 'nodes'"),
        (GOOD.replace('"prepare": "', '"prepare": "x'), "prepare"),
        (GOOD.replace('"kind": "', '"kind": "un'), "faults 1 kind: .*choose from: .*crash"),
        (GOOD.replace('"faults": [', '"faults": [3,'), "plan.faults 1: Expected object"),
        (GOOD.replace('"nodes": 5', '"nodes": 5.5'), "plan.nodes: Expected int, got float"),
        (GOOD.replace('"nodes": 5', '"nodes": "five"'), "plan.nodes: 'five'"),
        (GOOD.replace('"nodes": 5,', ""), "plan: .*missing required field nodes"),
        (GOOD.replace('"nodes": 5', '"nodes": 5, "nodes": 3'), "given twice"),
        (GOOD.replace('"at_ns": ', '"at_ns": -'), "plan.faults 1 at_ns: .* is negative"),
        (GOOD.replace('"in_order": ', '"in_order": "no", "x": '), "field x in plan.links"),
        (GOOD.replace('"linearizable"', '"linear"'), "plan.reads: 'linear'"),
        (with_victims("leeder"), "plan.faults 1: .*did you mean 'leader'.*minority"),
        (with_victims("ONE"), "did you mean 'one'"),
        (with_victims(None), "plan.faults 1 victims: Expected str, got null"),
    ],
    ids=lambda text: text[:40],
)
def test_what_is_no_schedule_is_refused_with_the_place(text: str, what: str) -> None:
    with pytest.raises(ScheduleError, match=what):
        decode_as(Plan, text)


@pytest.mark.parametrize(
    "change",
    [
        {"keys": 0},
        {"reads": ()},
        {"heartbeat_ms": 0},
        {"value_bytes": (8, -5)},
        {"election_ms_min": 1},
        {"election_ms_max": 1},
    ],
    ids=str,
)
def test_a_schedule_that_cannot_run_is_refused(change) -> None:
    with pytest.raises(ScheduleError, match=next(iter(change))):
        decode_as(Plan, encode_plan(replace(draw_plan(3), **change)))


@pytest.mark.parametrize("words", [["replay"], ["watch", "--record", "run"]])
def test_the_hint_after_a_failing_schedule_names_its_file(words, tmp_path, monkeypatch) -> None:
    failure = SeedFailure(3, "agreement", "the nodes differ", 0)
    monkeypatch.setattr("cluster.testing.sim.campaigns.campaign.traced", lambda _: (failure, ""))
    monkeypatch.setattr("cluster.testing.sim.record.record_run", lambda *_: failure)
    monkeypatch.chdir(tmp_path)
    Path("my plan.json").write_text(GOOD)
    for story, hint in (("my plan.json", "'my plan.json'"), ("3", "3")):
        result = CliRunner().invoke(sim, [*words, story])
        assert result.exit_code == 1
        assert f"the nodes differ\n  raftdeck sim replay {hint}\n" in result.output


@pytest.mark.long(1)
def test_an_operation_left_out_leaves_the_others_as_they_were() -> None:
    plan = replace(draw_plan(3), faults=())
    whole = World(plan)
    whole.run()
    without = World(replace(plan, skipped=((1, 4),)))
    without.run()

    def shape(world: World, client: int) -> list[tuple[str, bytes]]:
        return [(op.kind, op.key) for op in world.clients[client].history[:-1]]

    assert shape(without, 1) == shape(whole, 1), "another client's"
    expected = shape(whole, 0)
    expected = expected[:3] + expected[4:]
    found = shape(without, 0)
    assert found[: len(expected)] == expected, "it may have time for one more"
    assert len(expected) > 10
