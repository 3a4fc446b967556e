"""A teacher's own file: its cluster, its commands and its language."""

import pytest

from cluster.common.exits import CommandError, Exit
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.chaos.scenario import script
from cluster.testing.chaos.scenario.expectations import Expect
from cluster.testing.chaos.scenario.script import ScenarioCluster
from dashboard.cli.learn.lesson_commands import check_commands
from dashboard.cli.main import main, raftdeck
from dashboard.course.catalogue import course
from dashboard.course.lab import Lab, LessonCluster
from dashboard.course.lesson import Lesson, Step, load
from dashboard.course.scripted import CommandLine
from dashboard.presenter.chrome.footer import caption_rows
from dashboard.presenter.text import plain
from dashboard.presenter.view import View
from dashboard.screen.slide_show import SlideShow
from tests.dashboard.course.slides import await_hint

LESSON = 'title = "T"\nproduction = "P"\nexercise = "E"\n[[step]]\nsay = "First."\n'


def written(tmp_path, text):
    (path := tmp_path / "mine.toml").write_text(text)
    return path


def check(**step):
    check_commands(Lesson("T", "P", "E", (Step(**step),), cluster=LessonCluster()), "f", raftdeck)


def test_a_lesson_has_every_key_of_a_scenario_except_those_for_other_kinds_of_node():
    differing = {*LessonCluster.__struct_fields__} ^ {*ScenarioCluster.__struct_fields__}
    assert differing == {"writer", "server", "kind", "latency_ms", "latency_dist"}


@pytest.mark.parametrize(
    ("keys", "timers"),
    [
        ("election_ms = 90", (30, 90, 180)),
        ('election_ms_min = "1s"', (50, 1_000, 2_000)),
        ("election_ms_min = 400\nelection_ms_max = 500", (50, 400, 500)),
    ],
)
def test_one_table_gives_a_lesson_and_a_scenario_the_same_cluster(keys, timers, tmp_path):
    table = (
        f'[cluster]\ngroups = 2\nsegment_kib = "2MiB"\npower_loss = true\nwriter = false\n{keys}'
    )
    lesson = load(written(tmp_path, LESSON + table))
    test = scenario.load(written(tmp_path, f'title = "T"\n{table}'))
    for spec in (lesson.cluster.spec("a", tmp_path), Plan(scenario=test).spec(1, tmp_path)):
        assert (spec.groups, spec.wal.segment_bytes, spec.power_loss) == (2, 2 << 20, True)
        assert spec.timers == timers
    assert "writer = false is ignored" in test.changes
    assert scenario.load(written(tmp_path, scenario.as_toml(test))) == test


@pytest.mark.parametrize(
    ("keys", "timers"),
    [
        ("", (50, 300, 600)),
        ("election_ms_min = 590", (50, 590, 600)),
        ("election_ms_min = 100\nelection_ms_max = 200", (50, 100, 200)),
    ],
)
def test_a_lesson_keeps_the_default_timers_that_fit(keys, timers, tmp_path):
    shape = load(written(tmp_path, f"{LESSON}[cluster]\n{keys}")).cluster
    assert shape.spec("a", tmp_path).timers == timers
    assert (shape.election_ms_min, shape.election_ms_max) == timers[1:]


@pytest.mark.parametrize(("read", "head"), [(load, LESSON), (scenario.load, 'title = "T"\n')])
def test_an_empty_range_of_timeouts_is_refused_with_its_file(read, head, tmp_path):
    with pytest.raises(CommandError, match=r"mine.toml: cluster.election_ms_max = 100 is below"):
        read(written(tmp_path, f"{head}[cluster]\nelection_ms_max = 100"))


@pytest.mark.parametrize("mode", ["--auto", "--present"])
def test_a_misspelt_verb_is_refused_before_the_first_slide(mode, tmp_path, capsys):
    path = written(tmp_path, LESSON + '[[step]]\ndo = ["node kil leader"]')
    assert main(["lesson", str(path), mode, "--data", str(tmp_path)]) == Exit.USAGE
    out, error = capsys.readouterr()
    assert out == ""
    assert "mine.toml: step 2: do = 'node kil leader'" in error
    assert "did you mean: raftdeck node kill" in error


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("node", "a verb is missing"),
        ("node kill", "Missing argument"),
        ("node kill leeder", "did you mean 'leader'"),
        ("node kill n1 n2", "separate nodes with commas"),
        ("node kill n1 --four 1s", "No such option"),
        ("net delay n1 --by soon", "'soon'"),
        ("node add many", "'many'"),
        ("tune --nodes many", "'many'"),
        ("status --wait helthy=all", "healthy"),
    ],
)
def test_a_wrong_command_is_refused_wherever_a_step_has_it(line, words):
    for step in ({"do": (line,)}, {"before": (line,)}, {"using": {"fault": line}}):
        with pytest.raises(CommandError, match=words):
            check(**step)


@pytest.mark.parametrize(
    "line",
    [
        "raftdeck --debug node kill Leader --duration 5s", "node kill --help", "--version", "node heal",
        "net partition n1,2 n3", "node kill leader:0", "node kill app --cluster other", "leader",
        "kv put a --file later.txt", "kv put a -- -1",
    ],
)  # fmt: skip
def test_a_command_that_can_work_is_accepted_and_not_run(line, capsys):
    check(do=(line,))
    assert capsys.readouterr() == ("", "")


def test_a_title_and_steps_are_a_lesson_also_with_a_bom_and_crlf(tmp_path, capsys):
    path = written(tmp_path, '\ufefftitle = "T"\r\n[[step]]\r\ntitle = "One"\r\nsay = "First."\r\n')
    assert main(["lesson", str(path), "--auto", "--data", str(tmp_path)]) == 0
    assert capsys.readouterr().out.split() == ["T", "One", "First.", "The", "end"]
    assert load(path).outline() == ["One", "The end"]


@pytest.mark.parametrize(
    ("step", "has_cluster"),
    [
        ('do = "disk slow n1"', True),
        ('do = "kv put a b"', True),
        ('expect = "writes"', True),
        ('do = "dlog ls"', True),
        ('do = "dlog lab"', False),
        ('do = "bench wal"', False),
        ('do = ["up -d", "status"]', False),
        ('do = "status --cluster deck"', False),
    ],
)
def test_a_lesson_gets_a_cluster_if_its_steps_need_one(step, has_cluster, tmp_path):
    assert bool(load(written(tmp_path, LESSON + step)).cluster) == has_cluster


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('title = "T"', "mine.toml: the lesson has no steps; add"),
        ('[[step]]\nsay = "A."', "mine.toml: the lesson has no title; make"),
        (LESSON + 'expect = "write"', "step 1: expect: there is no 'write' .did you mean"),
        (LESSON + 'expect = "leader not old"', "step 1: 'old' is not a selector"),
        (LESSON + 'expect = "campaigns"', "needs your own nodes"),
        (LESSON + 'do = "status"\nname = "a"', "status selects no nodes"),
        (LESSON + 'do = "node kill n1"\nname = "a"\nreplay = []', "would lose the name"),
        (LESSON + "usual = [1, 2]", "usual needs number"),
    ],
)
def test_a_mistake_is_refused_with_its_place_and_a_remedy(text, words, tmp_path):
    with pytest.raises(CommandError, match=words):
        load(written(tmp_path, text))


def test_the_steps_of_the_built_in_scenarios_are_steps_of_a_lesson(tmp_path):
    for name in scenario.names():
        _, head, steps = scenario.as_short_toml(scenario.load(name)).partition("[[step]]")
        lesson = load(written(tmp_path, f"{LESSON}[cluster]\n{head}{steps}"))
        check_commands(lesson, name, raftdeck)
        played = [
            (x.shared, "", None) if isinstance(x, CommandLine) else (x.do, x.name, x.expect)
            for step in lesson.step
            for x in step.scripted
        ]
        wanted = [(x.do, x.name, x.expect) for x in scenario.load(name).step]
        assert [x for x in played if any(x)] == [x for x in wanted if any(x)]


@pytest.mark.parametrize(("usual", "is_explained"), [("[4, inf]", True), ("[5, 9]", False)])
def test_an_explanation_is_left_out_beside_a_number_that_contradicts_it(
    usual, is_explained, tmp_path, capsys
):
    step = f"ask = 'Q?'\nshow = 'store'\nnumber = '(\\d+) operations replayed'\nusual = {usual}"
    path = written(tmp_path, f'{LESSON}{step}\nthen = "Because."')
    assert main(["lesson", str(path), "--auto", "--data", str(tmp_path)]) == 0
    out = capsys.readouterr().out
    assert ("Because." in out) == is_explained
    assert ("unusual: the lesson expects 5 to 9." in out) != is_explained


@pytest.mark.process
@pytest.mark.long(3)
def test_a_condition_beside_a_number_is_not_taken_for_its_answer(tmp_path, capsys):
    step = "ask = 'Q?'\nshow = 'store'\nnumber = '(\\d+) operations replayed'\nexpect = 'leader=1'"
    path = written(tmp_path, f'{LESSON}{step}\nthen = "Because."')
    assert main(["lesson", str(path), "--auto", "--data", str(tmp_path)]) == 0
    assert "Because." in capsys.readouterr().out


def test_the_list_has_the_parts_of_lessons_and_the_chaos_scripts(capsys):
    assert main(["lesson", "--list"]) == 0
    assert {"group-commit", "losing_a_leader.py"} <= {*capsys.readouterr().out.split()}
    assert main(["lesson", "rescue.py", "--print"]) == 0
    assert "with Stage.open" in capsys.readouterr().out
    assert main(["lesson", "rescue.py", "--present"]) == Exit.USAGE
    assert main(["lesson", "ids", "--", "--nodes", "3"]) == Exit.USAGE


def test_a_command_waits_for_its_time_and_stays_the_answer():
    played = Step(ask="Q?", do=("kv put a b",), at=5, expect="writes").played()
    assert played == [
        (script.Step(at=5), False),
        (CommandLine("kv put a b", None), True),
        (script.Step(expect=Expect.WRITES), False),
    ]


@pytest.mark.parametrize(
    ("step", "words"),
    [
        ("do = 'net isolate leader --json'", "add --for"),
        ("do = 'kv put a b'\noptional = true", "only a fault can have"),
    ],
)
def test_a_step_that_would_lose_a_setting_is_refused(step, words, tmp_path, capsys):
    path = written(tmp_path, f'title = "T"\n[[step]]\n{step}')
    assert main(["lesson", str(path), "--auto", "--data", str(tmp_path)]) == Exit.USAGE
    assert words in capsys.readouterr().err


def test_a_wrong_replay_is_only_a_warning(capsys):
    check(replay=("node kil n1",))
    assert "WARNING: f: step 1: replay" in capsys.readouterr().err


@pytest.mark.long(3, core=True)
def test_all_commands_of_the_course_are_accepted(capsys):
    for name, path in course().items():
        check_commands(load(path), name, raftdeck)
    assert capsys.readouterr() == ("", "")


def test_a_caption_in_wide_letters_is_whole_at_any_width(tmp_path):
    text = "過半数のノードが保存したら、その書き込みは確定します。" * 3
    lesson = Lesson("T", "P", "E", (Step(say=text),))
    assert lesson.outline()[0].startswith(text[:30])
    with Lab(tmp_path) as lab, SlideShow(lesson, lab) as show:
        await_hint(show, "n: next")
        for width in (50, 80, 120):
            rows = caption_rows(View().with_slide(show.slide), width)
            assert text in "".join(map(plain, rows)).replace(" ", "")
