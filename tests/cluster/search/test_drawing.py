"""What a search draws, how it groups failures, and what it stores."""

import pytest

from cluster.chaos.evidence.record import Evidence, PlayedStep
from cluster.chaos.plan.request import Overrides, TestRequest
from cluster.chaos.report.result import RunResult
from cluster.chaos.scenario.checks import check
from cluster.chaos.scenario.commands import parse_command
from cluster.chaos.scenario.script import Scenario, Step
from cluster.check.finding import Finding, Topic, Verdict
from cluster.kinds.server.clients.program import with_client
from cluster.kinds.server.starting import STARTED
from cluster.search import failures, report
from cluster.search.draw import draw_run
from cluster.search.episodes import LOSES_POWER, kind_of
from cluster.search.last_words import last_words
from cluster.search.points import LEADING, RECOVERING, SERVING, by_priority
from cluster.search.space import Space
from cluster.search.state import STATE, Failure, Point, Setup, State, count, read_state
from cluster.supervisor.children.processes import NodeProgram
from cluster.system.exits import UsageError
from cluster.view.events import Event
from node.crash_points import pattern_of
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
    titles = {x.title for drawn in runs_of(space, state, 40) for x in drawn.steps}
    assert state.excluded.keys().isdisjoint(
        [*(x.rpartition(", ")[0] for x in titles), *map(kind_of, titles)]
    )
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


def test_a_loss_by_a_kill_is_not_hidden_by_one_in_a_power_cut():
    known = Failure("set: lost", "", failures.traits_of(["power cut"]), 0, ["power cut"], [])
    state = State("", 1, failures=[known])
    assert failures.known_failure(state, "set: lost", ["kill"]) is None
    assert failures.known_failure(state, "set: lost", ["kill", "torn write"]) is known
    assert failures.blamed(known, ["kill", "power cut"]) == []
    assert failures.blamed(known, ["power cut"]) == ["power cut"]
    known.runs += 1
    assert failures.blamed(known, ["kill", "torn write"]) == [*LOSES_POWER]


def test_a_second_crash_during_an_action_leaves_out_the_action_and_no_kind():
    first, second = (f"kill at a point: after the sync of {x}, during compact" for x in "ab")
    known = Failure("set", "", failures.traits_of([first]), 0, ["kill at a point"], [])
    assert failures.blamed(known, [first]) == ["kill at a point: after the sync of a"]
    known.runs += 1
    assert failures.blamed(known, [second]) == ["action compact"]


@pytest.mark.parametrize(
    ("topic", "steps", "suspects"),
    [(Topic.CRASH, "fail", ["kill"]), (Topic.RECOVERY, "fail", ["kill"]), (Topic.CRASH, "pass", ["pause", "kill"]), (Topic.DATA, "fail", ["pause", "kill"])],
)  # fmt: skip
def test_only_a_failure_that_ends_the_steps_clears_the_earlier_episodes(topic, steps, suspects):
    played = [PlayedStep(Step(title=x), 0) for x in ("pause", "kill")]
    found = [Finding("steps", Verdict(steps), "", topic=Topic.STEP)]
    evidence = Evidence(Scenario("t"), 1, found=found, played=played)
    assert failures.suspects_in(evidence, Finding("x", Verdict.FAIL, "", topic=topic)) == suspects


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


def test_crashes_with_one_exit_code_differ_by_their_last_error(tmp_path):
    def symptom(*lines):
        (tmp_path / "logs").mkdir(exist_ok=True)
        output = ["panic: in an earlier life", STARTED, *lines, f"--- {crash.text}", "fatal: later"]
        (tmp_path / "logs/n2.log").write_text("\n".join(output))
        result = RunResult(tmp_path, Evidence(Scenario("t"), 1, events=[crash]))
        return failures.symptom_of(finding, last_words(result, finding))

    crash = Event(1, 5_000, "system", "crashed", 2, "n2 crashed: exit code 2", "exit 2")
    finding = Finding("no crash", Verdict.FAIL, crash.text, topic=Topic.CRASH).with_facts(at_s=5)
    stack = "main.panic(0xc0001)", "\tat Error in Main"
    assert symptom("panic: entry 17 is missing", *stack) == "no crash: panic: entry is missing"
    assert symptom("Caused by: EOFException", *stack) == "no crash: Caused by: EOFException"
    assert symptom("bye") == "no crash: crashed: exit code"


@pytest.mark.long(1)
@pytest.mark.process
def test_a_client_of_a_set_is_not_tested_as_a_counter(tmp_path):
    (client := tmp_path / "client.py").write_text(
        "class Client:\n    def __init__(self, address): ...\n"
        "    def add(self, element): ...\n    def read(self): ...\n"
    )
    program = with_client(NodeProgram.of_server(str(toy_recipe(tmp_path))), client)
    assert Space(TestRequest(program=program)).workloads == ["g-set"]
