"""A teacher's own file: its cluster, its commands and its language."""

import pytest

from cluster.common.exits import CommandError, Exit
from cluster.testing.chaos.plan.plan import Plan
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.chaos.scenario.script import ScenarioCluster
from dashboard.cli.learn.lesson_commands import check_commands
from dashboard.cli.main import main, raftdeck
from dashboard.course.catalogue import course
from dashboard.course.lab import Lab, LessonCluster
from dashboard.course.lesson import Lesson, Step, load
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


def test_a_missing_closing_text_is_explained(tmp_path):
    with pytest.raises(CommandError, match="ends with two texts: production = "):
        load(written(tmp_path, LESSON.replace('production = "P"', "")))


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
