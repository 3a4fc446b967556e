"""What a search draws, and what it stores."""

from itertools import pairwise
from statistics import fmean

import msgspec
import pytest
from msgspec.structs import replace

from cluster.common.exits import UsageError
from cluster.emulator.kind.declared import DECLARED
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.clients.program import with_client
from cluster.kinds.server.find import find_server
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.plan.request import Overrides, TestRequest
from cluster.testing.chaos.scenario.checks import check
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.chaos.workloads.built_in.watch import KEPT_REVISIONS
from cluster.testing.check.finding import Verdict
from cluster.testing.search import report
from cluster.testing.search.draw import draw_run, mark_left_out, open_points
from cluster.testing.search.episodes import Timeline
from cluster.testing.search.goals import goals_of, note_goals, open_goals
from cluster.testing.search.ingredients import (
    AT_POINTS,
    BEHIND,
    FAULTS,
    LOSES_POWER,
    NEXT_LEADER,
    RESTARTED,
    SNAPSHOT,
    TAIL,
)
from cluster.testing.search.points import (
    CATCHING_UP,
    LEADING,
    RECOVERING,
    SERVING,
    SIGHTINGS,
    by_priority,
    learn_points,
)
from cluster.testing.search.space import NO_START, Space
from cluster.testing.search.state import STATE, Point, Setup, State, Tally, count, read_state
from node.faults.crash_points import Sighting, pattern_of
from tests.support.commands import call_raftdeck
from tests.support.servers import toy_recipe
from wal.faults.draws import Stream

SET_CLIENT = """class Client:
    def __init__(self, address): ...
    def add(self, element): ...
    def read(self): ...
"""


def knowing(*points):
    return State("", 1, has_roles=True, points={x.name: x for x in points})


def point(files, sightings=1, activity=SERVING, **fields):
    return Point("wal.create.after", files, activity, sightings, [Setup(3, "set")], **fields)


def runs_of(space, state, number, takes_effect=lambda episode: True):
    for _ in range(number):
        yield (drawn := draw_run(space, state))
        count(state.outcomes, "pass")
        for kind in drawn.kinds:
            count(state.kinds, kind)
        state.working_settings.update(drawn.setup.settings)
        reached = [*filter(takes_effect, drawn.episodes)]
        tried = goals_of(drawn.setup, drawn.episodes, drawn.kinds)
        note_goals(space, state, tried, goals_of(drawn.setup, reached))
        mark_left_out(space, state)
        for one in (x for x in drawn.episodes if x.point):
            count(one.point.tries, AT_POINTS[one.kind])
            count(one.point.hits, AT_POINTS[one.kind], one in reached)


def missing(state, group):
    return report.as_document(state, {})["coverage"][group]["not_reached"]


def test_each_fault_meets_each_role_before_the_first_crash_point():
    space, state = Space(TestRequest()), knowing(*(point(f"f{x}", 9) for x in range(40)))
    runs = runs_of(space, state, 100)
    first = next(x for x in runs if x.episodes[0].point)
    assert (missing(state, "faults"), first.number < 12) == ([], True)


@pytest.mark.long(1, core=True)
def test_a_search_covers_all_goals_and_points_and_then_repeats_them_evenly():
    space, state = Space(TestRequest()), knowing(*(point(f"f{x}", 9) for x in range(40)))
    for _ in runs_of(space, state, 30):
        pass
    assert missing(state, "pairs")
    assert not missing(state, "crash points"), "the points do not wait for all pairs"
    later = [{x.kind for x in drawn.episodes} for drawn in runs_of(space, state, 110)]
    assert [missing(state, x) for x in ("faults", "states", "pairs", "crash points")] == [[]] * 4
    runs = [sum(x in kinds for kinds in later) for x in FAULTS]
    assert max(runs) < 2 * min(runs)


def test_a_fault_that_never_takes_effect_is_not_reached_and_starves_no_other():
    space, state = Space(TestRequest(overrides=Overrides(kind="set"))), knowing()
    for _ in runs_of(space, state, 60, lambda x: x.kind != "pause"):
        pass
    assert missing(state, "faults") == ["pause: the leader", "pause: a follower"]
    assert all(x.startswith("pause") for x in missing(state, "pairs"))
    assert state.kinds["kill"] < state.kinds["pause"] < 30
    assert "full coverage would take at least" in report.as_text(replace(state, spent_s=600), {})


def test_goals_that_a_failure_has_ruled_out_count_as_not_reached_but_take_no_time():
    space, state = Space(TestRequest(overrides=Overrides(kind="set"))), knowing()
    state.excluded, state.spent_s = {"pause": "suspected of failure 1"}, 600
    for _ in runs_of(space, state, 60):
        pass
    assert missing(state, "faults") == ["pause: the leader", "pause: a follower"]
    text = report.as_text(state, {})
    assert ("19 of 21    2 left out\n" in text, "full coverage" in text) == (True, False)
    assert report.as_document(state, {})["coverage"]["faults"]["left_out"] == missing(
        state, "faults"
    )


def test_a_point_is_not_tried_with_a_setting_that_the_recipe_no_longer_has():
    space, state = Space(TestRequest()), knowing(old := point("a"))
    old.setups = [Setup(3, "set", settings=("gone",))]
    state.excluded = {x: "" for x in space.kinds if x not in AT_POINTS}
    assert draw_run(space, state) is None


def test_runs_at_once_have_different_goals():
    space, state = Space(TestRequest()), knowing()
    first = draw_run(space, state)
    assert {*draw_run(space, state, [first]).kinds}.isdisjoint(first.kinds)


@pytest.mark.long(1, core=True)
@pytest.mark.process
def test_a_victim_stays_away_until_the_sign_of_the_recipe_with_its_settings(tmp_path):
    table = """[search.settings]
small = { args = "--small", other_args = ["--tiny"] }
[search.log_cut]
settings = ["small"]
sign = "log cut"
"""
    (client := tmp_path / "client.py").write_text(SET_CLIENT)
    program = with_client(NodeProgram.of_server(str(toy_recipe(tmp_path, more=table))), client)
    space, state = Space(TestRequest(program=program, overrides=Overrides(nodes=3))), knowing()
    state.excluded["setting small"] = f"{NO_START}: exit code 2"
    aimed = [x for x in runs_of(space, state, 20) if any(y.aim == SNAPSHOT for y in x.episodes)]
    assert len(aimed) >= 5
    for drawn in aimed:
        plan = space.plan(drawn.setup, space.scenario(drawn.setup, drawn.steps, drawn.seconds))
        assert plan.program.server.args == ("--tiny",)
        returns = {str(x.do) for x in drawn.steps if str(x.when) == "up,-behind logs log cut"}
        assert returns & {"net heal behind", "node start behind"}
    state.excluded["setting small (2)"] = f"{NO_START}: exit code 2"
    assert not [y for x in runs_of(space, state, 20) for y in x.episodes if y.aim == SNAPSHOT]


@pytest.mark.parametrize(
    ("table", "error"),
    [('settings = ["x"]', "no .search.settings.x"), ('action = "x"', "no .faults.x"), ('sign = "("', "log_cut.sign")],
)  # fmt: skip
def test_a_log_cut_that_names_nothing_is_refused(tmp_path, table, error):
    with pytest.raises(UsageError, match=error):
        find_server(toy_recipe(tmp_path, more=f"[search.log_cut]\n{table}"))


@pytest.mark.parametrize("nodes", [None, 1])
def test_every_kind_is_drawn_and_each_run_is_a_scenario_with_at_most_two(nodes):
    space = Space(TestRequest(overrides=Overrides(nodes=nodes)))
    state = knowing(point("a", activity=RECOVERING), point("b", activity=LEADING))
    for one in state.points.values():
        one.setups = [Setup(nodes or 3, "set")]
    for drawn in runs_of(space, state, 60):
        check(space.scenario(drawn.setup, drawn.steps, drawn.seconds))
        assert len(drawn.kinds) <= 2
        ends = [one for one, after in pairwise([*drawn.steps, Step(title="end")]) if after.title]
        assert [x.expect for x in ends] == ["writes"] * len(drawn.episodes)
    assert state.kinds.keys() == {*space.kinds}
    assert ("partition" in space.left_out) == (nodes == 1)


def test_an_excluded_ingredient_is_never_drawn_again():
    space, state = Space(TestRequest()), knowing(point("a"), point("b"))
    state.excluded = dict.fromkeys(
        [*LOSES_POWER, "kill", f"kill at a point: {point('a').place}"], ""
    )
    runs = [*runs_of(space, state, 60)]
    episodes = [x for drawn in runs for x in drawn.episodes]
    assert state.excluded.keys().isdisjoint(
        x for one in episodes for x in (one.kind, one.ingredient)
    )
    others = [drawn for drawn in runs if "early kill" not in drawn.kinds]
    assert not [
        str(x.do) for drawn in others for x in drawn.steps if str(x.do).startswith("node kill")
    ]
    state.excluded = dict.fromkeys(space.kinds, "")
    assert draw_run(space, state) is None


def test_rare_and_untried_points_come_first():
    tried = point("tried", 5, tries={"kill": 1}, hits={"kill": 1})
    state = knowing(tried, point("common", 500), point("rare", 5))
    assert [x.files for x, _ in by_priority(state, ["kill"])] == ["rare", "common", "tried"]


def test_rare_points_that_never_come_do_not_keep_the_common_ones_waiting():
    rare = [point(f"rare{x}", 1 + x % 5) for x in range(70)]
    space, state = Space(TestRequest()), knowing(*rare, *(point(f"f{x}", 30) for x in range(9)))
    state.excluded = {x: "" for x in space.kinds if x != "kill at a point"}
    for _ in runs_of(space, state, 7, lambda x: x.point not in rare):
        pass
    assert sum(x.hits.get("kill", 0) for x in state.points.values()) >= 9


def test_a_run_has_at_most_two_points_that_will_hardly_come():
    state = knowing(*map(point, "abc"), point("missed", 9, tries={"kill": 1}), point("usual", 500))
    space = Space(TestRequest())
    state.excluded = {x: "" for x in space.kinds if x != "kill at a point"}
    titles = [x.title for x in draw_run(space, state).steps if x.title]
    assert [x.split()[-3] for x in titles] == ["a,", "b,", "usual,"]


@pytest.mark.parametrize(("effect", "first"), [("kill", "truncate"), ("powercut", "sync")])
def test_a_crash_comes_first_where_it_leaves_a_new_state(effect, first):
    state = knowing(*(Point(f"wal.{x}.after", "log", SERVING) for x in ("sync", "truncate")))
    assert by_priority(state, [effect])[0][0].point == f"wal.{first}.after"


@pytest.mark.parametrize(
    ("path", "pattern"),
    [
        ("/n1/files/v-2/log.1000a", "v-*/log.*"),
        ("/x/-a b/k='[x]',y", "?a?b/k???x???y"),
        ("S-R3F-qDYFnhQA/tKMqarNp.LBqPzJvk", "S-*-*/*.*"),
        ("WiredTigerHS/currentEpoch.MANIFEST.eTag", "WiredTigerHS/currentEpoch.MANIFEST.eTag"),
    ],
)
def test_a_file_is_named_without_its_numbers_in_one_word(path, pattern):
    line = f"disk at n1 wal.sync.after kill --files {pattern_of(path)}"
    assert parse_fault(line).options["files"] == pattern


@pytest.mark.parametrize(
    ("is_over", "unknown", "verdict"),
    [(True, 1, "pass"), (True, 2, "unknown"), (False, 0, "unknown")],
)
def test_only_a_finished_search_with_mostly_passes_passes(is_over, unknown, verdict):
    state = State("", 1, is_over=is_over, outcomes={"pass": 2, "unknown": unknown})
    assert report.verdict_of(state) is Verdict(verdict)
    assert (b"<error" in report.as_junit(state, {})) == (verdict == "unknown")


def test_the_state_is_read_back_and_a_damaged_one_is_refused(tmp_path):
    (state := knowing(point("a"))).save(tmp_path)
    assert read_state(tmp_path) == state
    (tmp_path / STATE).write_bytes(b'{"identity": "\xff')
    with pytest.raises(UsageError, match="remove that directory"):
        read_state(tmp_path)


@pytest.mark.parametrize(
    ("words", "error"),
    [("20", "from 30s"), ("soon", "--search: "), ("1m random", "leave out the scenario"), ("1m --simulated", "--simulated")],
)  # fmt: skip
def test_wrong_options_are_refused(words, error, tmp_path):
    done = call_raftdeck("test", "--out", tmp_path, "--search", *words.split())
    assert (done.returncode, error in done.stderr) == (2, True)


@pytest.mark.long(1)
@pytest.mark.process
def test_a_client_of_a_set_is_not_tested_as_a_counter(tmp_path):
    (client := tmp_path / "client.py").write_text(SET_CLIENT)
    program = with_client(NodeProgram.of_server(str(toy_recipe(tmp_path))), client)
    assert Space(TestRequest(program=program)).workloads == ["g-set"]


def test_a_point_gets_the_activity_of_its_node_unless_routine_work_would_fire_it(tmp_path):
    action = FaultTruth(1, DECLARED, (1,), "node fault n1 compact", 5_000, 6_000, None, 1, "")
    pause = FaultTruth(2, "pause", (1,), "node pause n1", 10_000, 12_000, None, 1, "")
    started = Event(1, 8_000, "system", "started", 2, "")
    evidence = Evidence(
        Scenario("t"), 1, seconds=20, faults={1: action, 2: pause}, events=[started]
    )
    seen = [
        *((ms, 1, 10, "wal.create", "log") for ms in (1_000, 2_000, 5_500)),
        (5_600, 1, 10, "wal.create", "tmp"),
        (8_500, 2, 20, "wal.unlink", "tmp"),
        (12_500, 1, 10, "wal.create", "snapshot"),
        (21_000, 1, 10, "wal.create", "late"),
    ]
    lines = [msgspec.json.encode(Sighting(*x)) for x in seen]
    (tmp_path / SIGHTINGS).write_bytes(b"\n".join([*lines, b"[9000,"]))
    learn_points(state := knowing(), Setup(3, "set"), evidence, tmp_path)
    assert {name: x.sightings for name, x in state.points.items()} == {
        "after the create of log, while serving": 2,
        "after the create of tmp, during compact": 1,
        "after the unlink of tmp, while recovering": 1,
        "after the create of snapshot, while catching up": 1,
    }


@pytest.mark.parametrize(
    ("sightings", "tries", "is_open"), [(8, 1, False), (8, 0, True), (60, 1, True)]
)
def test_an_operation_of_elections_is_awaited_only_once_in_calm_times(sightings, tries, is_open):
    calm = point("epoch", sightings, tries={"kill": tries})
    state = knowing(calm, point("epoch", 100, RECOVERING))
    assert (calm.name in open_points(Space(TestRequest()), state)) == is_open


def test_a_point_of_the_recovery_is_tried_on_a_follower_a_leader_and_a_node_that_lags():
    space, victims = Space(TestRequest()), []
    for tries in range(3):
        state = knowing(point("epoch", 9, RECOVERING, tries={"kill": tries}))
        state.excluded = {x: "" for x in space.kinds if x not in ("kill at a point", "partition")}
        state.goals = {x.name: Tally(x.group, 9) for x in open_goals(space, state)}
        victims += [
            str(x.do).split()[2] for x in draw_run(space, state).steps if "disk at" in str(x.do)
        ]
    assert victims == ["follower", "leader", "behind"]


@pytest.mark.parametrize("activity", [RECOVERING, CATCHING_UP])
def test_a_point_of_the_catch_up_gets_the_settings_that_cut_the_log(activity):
    space = Space(TestRequest())
    state = knowing(point("snap", 9, CATCHING_UP, tries={"kill": 9}), point("snap", 9, activity))
    state.excluded = {x: "" for x in space.kinds if x not in ("kill at a point", "partition")}
    state.goals = {x.name: Tally(x.group, 9) for x in open_goals(space, state)}
    state.working_settings = {*space.settings}
    drawn = draw_run(space, state)
    assert drawn.episodes[0].point.activity == activity
    assert drawn.setup.settings == space.log_cut.settings
    assert [str(x.do).split()[2] for x in drawn.steps if "disk at" in str(x.do)] == ["behind"]


def test_the_history_of_our_own_nodes_holds_what_a_watcher_goes_back_to():
    setup = Setup(3, "watch", value_bytes=64 << 10, settings=("small-segments",))
    scenario = Space(TestRequest()).scenario(setup, [], 5)
    one_write = 2 * max(scenario.workload.value_bytes)
    assert scenario.cluster.history_kib << 10 > 2 * KEPT_REVISIONS * one_write


@pytest.mark.parametrize(
    "written", ["3", "{ args = 3 }", '{ arg = "-x" }', "{ properties = { a = [1] } }"]
)
def test_an_error_in_a_recipes_setting_names_the_setting(tmp_path, written):
    recipe = toy_recipe(
        tmp_path, more=f'[search.settings]\ngood.args = "-x"\nshort-log = {written}'
    )
    with pytest.raises(UsageError, match=r"search\.settings\.short-log"):
        find_server(recipe)


@pytest.mark.parametrize(("tries", "away"), [(0, "leader"), (1, "follower")])
def test_a_node_that_crashes_in_its_catch_up_has_first_missed_an_election(tries, away):
    line = Timeline(Stream(1, "t"), 3, (), has_roles=True, start_s=1)
    line.crash("kill at a point", point("snap", 9, CATCHING_UP, tries={"kill": tries}), BEHIND)
    assert next(str(x.do) for x in line.steps if x.name == "behind").split()[2] == away


def test_a_power_cut_in_a_catch_up_meets_a_former_leader_after_a_kill_has():
    line = Timeline(Stream(1, "t"), 3, (), has_roles=True, start_s=1)
    line.crash("power cut at a point", point("snap", 9, CATCHING_UP, tries={"kill": 1}), BEHIND)
    assert next(str(x.do) for x in line.steps if x.name == "behind").split()[2] == "leader"


def test_a_kind_without_a_victim_is_not_drawn():
    space, state = Space(TestRequest()), knowing()
    state.excluded = {x: "" for x in space.kinds if x != "cut link"}
    state.excluded |= {"cut link: the leader": "", "cut link: any node": ""}
    assert draw_run(space, state) is None


@pytest.mark.parametrize(("start_s", "faults"), [(0.5, 8), (2, 6), (6, 3)])
def test_nodes_that_recover_slowly_get_fewer_faults_in_a_run(start_s, faults):
    space, state = Space(TestRequest()), knowing(*(point(f"f{x}", 9) for x in range(9)))
    state.excluded = {x: "" for x in space.kinds if x != "kill at a point"}
    assert len(draw_run(space, replace(state, start_s=start_s)).episodes) == faults


@pytest.mark.parametrize("seed", range(8))
def test_twelve_runs_aim_at_each_state(seed):
    space, state = Space(TestRequest(overrides=Overrides(nodes=3))), replace(knowing(), seed=seed)
    state.working_settings = {*space.settings}
    aims = {x.aim for drawn in runs_of(space, state, 12) for x in drawn.episodes}
    assert aims >= {SNAPSHOT, BEHIND, NEXT_LEADER, TAIL, RESTARTED}


def test_points_that_will_hardly_come_wait_for_half_of_the_pairs():
    space, state = Space(TestRequest()), knowing(*(point(f"f{x}") for x in range(40)))
    assert any(drawn.episodes[0].point for drawn in runs_of(space, state, 40))
    assert 0.45 < fmean(bool(x.hits) for x in state.goals.values()) < 0.6


@pytest.mark.parametrize("start_s", [2, 11, 15])
def test_a_catch_up_that_fills_its_run_keeps_no_other_point_waiting(start_s):
    space = Space(TestRequest(overrides=Overrides(kind="set")))
    state = replace(knowing(point("a", 9), point("b", 20, CATCHING_UP)), start_s=start_s)
    for _ in runs_of(space, state, 20):
        pass
    assert [sorted(x.tries) for x in state.points.values()] == [["kill", "powercut"]] * 2
