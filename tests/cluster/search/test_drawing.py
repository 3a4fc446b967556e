"""What a search draws, and what it stores."""

import msgspec
import pytest

from cluster.chaos.evidence.record import Evidence
from cluster.chaos.plan.request import Overrides, TestRequest
from cluster.chaos.scenario.checks import check
from cluster.chaos.scenario.commands import parse_command
from cluster.chaos.scenario.script import Scenario
from cluster.chaos.workloads.built_in.watch import KEPT_REVISIONS
from cluster.check.finding import Verdict
from cluster.kinds.server.clients.program import with_client
from cluster.kinds.server.find import find_server
from cluster.search import report
from cluster.search.draw import draw_run
from cluster.search.ingredients import LOSES_POWER
from cluster.search.points import LEADING, RECOVERING, SERVING, SIGHTINGS, by_priority, learn_points
from cluster.search.space import Space
from cluster.search.state import STATE, Point, Setup, State, count, read_state
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.declared import DECLARED
from cluster.system.exits import UsageError
from cluster.view.events import Event
from cluster.view.faults import FaultTruth
from node.crash_points import Sighting, pattern_of
from tests.support.commands import call_raftdeck
from tests.support.servers import toy_recipe


def knowing(*points):
    return State("", 1, has_roles=True, points={x.name: x for x in points})


def point(files, sightings=1, activity=SERVING, **fields):
    return Point("wal.create.after", files, activity, sightings, [Setup(3, "set")], **fields)


def runs_of(space, state, number):
    for _ in range(number):
        yield (drawn := draw_run(space, state))
        count(state.outcomes, "pass")
        for kind in drawn.kinds:
            count(state.kinds, kind)


@pytest.mark.parametrize("nodes", [None, 1])
def test_every_kind_is_drawn_and_each_run_is_a_scenario_with_at_most_two(nodes):
    space = Space(TestRequest(overrides=Overrides(nodes=nodes)))
    state = knowing(point("a", activity=RECOVERING), point("b", activity=LEADING))
    for drawn in runs_of(space, state, 40):
        check(space.scenario(drawn.setup, drawn.steps, drawn.seconds))
        assert len(drawn.kinds) <= 2
        assert sum(x.expect == "writes" for x in drawn.steps) == sum(
            bool(x.title) for x in drawn.steps
        )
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
    assert not [x.do for drawn in others for x in drawn.steps if x.do.startswith("node kill")]
    state.excluded = dict.fromkeys(space.kinds, "")
    assert draw_run(space, state) is None


def test_rare_and_untried_points_come_first():
    tried = point("tried", 5, tries={"kill": 1}, hits={"kill": 1})
    state = knowing(tried, point("common", 500), point("rare", 5))
    assert [x.files for x in by_priority(state, "kill")] == ["rare", "common", "tried"]


def test_a_run_has_at_most_two_points_that_will_hardly_come():
    state = knowing(*map(point, "abc"), point("missed", 9, tries={"kill": 1}), point("usual", 500))
    space = Space(TestRequest())
    state.excluded = {x: "" for x in space.kinds if x != "kill at a point"}
    titles = [x.title for x in draw_run(space, state).steps if x.title]
    assert [x.split()[-3] for x in titles] == ["a,", "b,", "usual,"]


@pytest.mark.parametrize(("effect", "first"), [("kill", "truncate"), ("powercut", "sync")])
def test_a_crash_comes_first_where_it_leaves_a_new_state(effect, first):
    state = knowing(*(Point(f"wal.{x}.after", "log", SERVING) for x in ("sync", "truncate")))
    assert by_priority(state, effect)[0].point == f"wal.{first}.after"


@pytest.mark.parametrize(
    ("path", "pattern"),
    [("/n1/files/v-2/log.1000a", "v-*/log.*"), ("/x/-a b/k='[x]',y", "?a?b/k???x???y")],
)
def test_a_file_is_named_without_its_numbers_in_one_word(path, pattern):
    line = f"disk at n1 wal.sync.after kill --files {pattern_of(path)}"
    assert parse_command(line).options["files"] == pattern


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
    (client := tmp_path / "client.py").write_text(
        "class Client:\n    def __init__(self, address): ...\n"
        "    def add(self, element): ...\n    def read(self): ...\n"
    )
    program = with_client(NodeProgram.of_server(str(toy_recipe(tmp_path))), client)
    assert Space(TestRequest(program=program)).workloads == ["g-set"]


def test_a_point_gets_the_activity_of_its_node_unless_routine_work_would_fire_it(tmp_path):
    action = FaultTruth(1, DECLARED, (1,), "node fault n1 compact", 5_000, 6_000, None, 1, "")
    started = Event(1, 8_000, "system", "started", 2, "")
    evidence = Evidence(Scenario("t"), 1, seconds=20, faults={1: action}, events=[started])
    seen = [
        *((ms, 1, 10, "wal.create", "log") for ms in (1_000, 2_000, 5_500)),
        (5_600, 1, 10, "wal.create", "tmp"),
        (8_500, 2, 20, "wal.unlink", "tmp"),
        (21_000, 1, 10, "wal.create", "late"),
    ]
    lines = [msgspec.json.encode(Sighting(*x)) for x in seen]
    (tmp_path / SIGHTINGS).write_bytes(b"\n".join([*lines, b"[9000,"]))
    learn_points(state := knowing(), Setup(3, "set"), evidence, tmp_path)
    assert {name: x.sightings for name, x in state.points.items()} == {
        "after the create of log, while serving": 2,
        "after the create of tmp, during compact": 1,
        "after the unlink of tmp, while recovering": 1,
    }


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
