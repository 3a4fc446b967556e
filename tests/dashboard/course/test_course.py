"""The format of lessons, the player, and the slides of presenter mode. No cluster runs here."""

import re
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from cluster.common.exits import CommandError, Exit, WaitTimeoutError
from cluster.testing.chaos.scenario import files as scenario
from cluster.testing.kinds.built_in.demo.tour import load_tour
from dashboard.cli.main import main
from dashboard.course import experiments, log_experiments, progress, restore
from dashboard.course.catalogue import course, find
from dashboard.course.lab import Lab, LessonCluster
from dashboard.course.lesson import Lesson, Part, Step, load, number_of
from dashboard.course.player import Answer, play
from dashboard.course.predictions import prediction_of
from dashboard.course.raft_experiments import part_of
from dashboard.course.statements import corrections
from dashboard.presenter.view import SLIDE_LINES
from dashboard.screen.slide_show import SlideShow
from tests.dashboard.course.slides import await_hint
from tests.support.frames import frame_of, node_frame

HEAD = 'title = "T"\nproduction = "P"\nexercise = "E"\n[[step]]\n'
STORE = 'ask = "Q?"\nshow = "store"\nthen = "the explanation"\n'


def lesson_file(tmp_path: Path, step: str) -> str:
    path = tmp_path / "mine.toml"
    path.write_text(HEAD + step)
    return str(path)


@pytest.mark.long(1, core=True)
def test_every_lesson_of_the_course_is_valid_and_asks_something() -> None:
    lessons = [load(path) for path in course().values()]
    assert all(any(step.ask for step in lesson.step) for lesson in lessons)
    used = {step.show for lesson in lessons for step in lesson.step}
    assert used >= set(experiments.EXPERIMENTS), "an experiment without a lesson can go"


def test_every_edit_of_the_source_finds_its_line() -> None:
    root = Path(experiments.__file__).parents[2]
    edit = next(step.using for step in load(find("bug-hunt")).step if step.show == "edit")
    assert edit["old"] in (root / edit["file"].removeprefix("source/")).read_text()


@pytest.mark.parametrize(
    ("step", "words"),
    [
        ('asc = "Q?"', "unknown field asc in step 1 (did you mean 'ask'?)"),
        ('ask = "Q?"\ndo = ["ls"]', "step 1: ask needs either number or answers"),
        ("ask = 'Q?'\nnumber = '(1)'", "the answer must be measured"),
        ("ask = 'Q?'\ndo = ['ls']\nnumber = '1'", "exactly one group"),
        ("ask = 'Q?'\ndo = ['ls']\nanswers = { a = '(' }", "step 1: missing )"),
        ("ask = 'Q?'\ndo = ['ls']\nanswers = { a = 'a' }\nexpect = 'b'", "expect must be one of"),
        ('do = ["kv put \'a"]', "No closing quotation"),
        ('show = "nothing"', "show: choose from: store"),
        ('show = "outage"\nusing = { fault = "x" }', "needs a table [cluster]"),
        ('show = "compare"', "compare takes: rows, records"),
        ('show = "crash"\nusing = { first = 1 }', "using: Expected"),
        ('say = "[[n1 sleeps]]"', "step 1: [[n1 sleeps]]: write it like one of: n1 leads"),
        ('then = "[[n1 leads]]"', "needs a table [cluster]"),
        ('messages = "n1 votes"\n[cluster]', "step 1: messages: 'votes' is unknown"),
        ("logs = true", "needs a table [cluster]"),
        ('show = "outage"\n[step.using]\nfault = "x"\n[cluster]\nslow = true', "there is none"),
        (
            'show = "scenario"\nusing = { name = "figure-8", part = "(z)" }\n[cluster]',
            "step 1: figure-8 has no step with the title '(z)'; it has: Before the figure, (a)",
        ),
        ('say = "A."\nintroduces = ["term"]', "step 1: introduces has 'term', so say must explain"),
        (
            'then = "Entries."\n[[step]]\nsay = "An entry."\nintroduces = ["entry"]',
            "step 1: its text uses 'entry', which only a later step introduces",
        ),
        ("cluster = { hold = true }", "step 1: cluster needs a table [cluster]"),
        ("cluster = {}\n[cluster]\nhold = true", "step 1: cluster needs slow, hold or"),
        ("proof = ['x']", "proof needs do or show"),
        ('part = { name = "mine", title = "T" }', "part mine: the lesson or another part has this"),
        (
            'part = { name = "a", title = "T", live = false }\nlogs = true\n[cluster]',
            "part a, taken alone: step 1: messages, logs or a statement in [[ ]] needs a table",
        ),
    ],
)
def test_a_wrong_lesson_is_refused_with_the_place(tmp_path: Path, step: str, words: str) -> None:
    with pytest.raises(CommandError) as caught:
        load(Path(lesson_file(tmp_path, step)))
    assert caught.value.exit_code is Exit.USAGE
    assert words in str(caught.value)


def test_the_lesson_on_figure_8_plays_the_whole_scenario_on_its_cluster() -> None:
    lesson, whole = load(find("figure-8")), scenario.load("figure-8")
    assert [one for step in lesson.step for one in part_of(**step.using)] == list(whole.step)
    for key in ("nodes", "hold", "pre_vote", "append_batches"):
        assert getattr(lesson.cluster, key) == getattr(whole.cluster, key)


@pytest.mark.long(1, core=True)
def test_no_text_of_the_course_or_the_demo_states_a_role_without_a_test() -> None:
    texts = [
        text
        for path in course().values()
        for step in load(path).step
        for text in (step.say, step.ask, step.then)
    ]
    texts += [step.say for nodes in (1, 5) for step in load_tour(nodes).step]
    role = r"n\d+ (still |now )?(leads|is (the |a )?(leader|voter|frozen|down|dead))|leader,? (is )?n\d"
    plain = [" ".join(re.sub(r"\[\[[^]]*\]\]", "", text).split()) for text in texts]
    assert [text for text in plain if re.search(role, text)] == []


@pytest.mark.long(1, core=True)
def test_no_explanation_seems_to_judge_the_learner() -> None:
    """It follows "Your prediction was right", so it must say whose answer it means."""
    verdict = r"(?i)^(right|wrong|correct|yes|no)[.,!]|\b(that|this|the) (answer|guess|is) (is )?(wrong|right)"
    steps = [step for path in course().values() for step in load(path).step if step.ask]
    assert [step.then for step in steps if re.search(verdict, step.then)] == []
    assert [step.ask for step in steps if not step.then] == [], "each result is explained"


def test_the_lessons_on_elections_and_logs_show_the_logs_with_each_question() -> None:
    for name in ("stale-candidate", "log-repair", "figure-8", "changing-members"):
        assert all(step.logs for step in load(find(name)).step), name


FRAME = frame_of(
    node_frame(1, role="leader", commit=19, log=(1, 1, 5, 3), voters=(1, 2, 3)),
    node_frame(2, "frozen"), node_frame(3, "killed"), node_frame(4),
)  # fmt: skip


@pytest.mark.parametrize(
    ("false", "true"),
    [
        ("nobody leads", "n1 leads"),
        ("n2 is down", "n2 is frozen"),
        ("n3 runs", "n3 is down"),
        ("n1's log ends in term 1", "n1's log ends in term 3"),
        ("n1 has committed its last entry", "n1 has not committed its last entry"),
        ("n1 is a follower", "n1 is not a follower"),
        ("n4 is a voter", "n4 is no voter"),
    ],
)
def test_a_false_statement_is_corrected_and_a_true_one_is_not(false: str, true: str) -> None:
    assert corrections([false, true], FRAME) == [true]


def test_an_explanation_with_a_false_statement_is_never_shown() -> None:
    def wait_for(condition, timeout_s):
        if not condition(FRAME):
            raise WaitTimeoutError("not in time")

    lesson, audience = Lesson("T", "P", "E", (Step(then="So [[n2 leads]]."),)), Mock()
    lab = SimpleNamespace(
        wait_for=wait_for, is_used=False, is_disturbed=False, shape=None, check_interrupt=Mock()
    )
    with pytest.raises(CommandError, match="would say that n2 leads, but n1 leads"):
        list(play(lesson, lab, audience))
    assert "n2 leads" not in str(audience.say.call_args_list)


def test_an_explanation_needs_its_proof_in_the_output(tmp_path: Path, capsys) -> None:
    for pattern, code in (("keys are: b", 0), ("keys are: z", 1)):
        step = f'show = "store"\nthen = "the explanation"\nproof = ["{pattern}"]'
        assert main(["lesson", lesson_file(tmp_path, step), "--data", str(tmp_path)]) == code
        assert ("the explanation" in capsys.readouterr().out) == (code == 0)


def test_a_prediction_is_a_number_or_a_choice() -> None:
    assert [number_of(text) for text in ("1,500", ".5", "20k", "1,5", "nan", "-1", "")] == [
        1500, 0.5, 20_000, None, None, None, None,
    ]  # fmt: skip
    assert prediction_of("1.000", Step(number="(.)")) is None, "one, or a thousand?"
    assert prediction_of("250 ms", Step(number="(.)", unit="ms")) == "250"
    step = Step(answers={"yes": "", "yellow": "", "no": ""})
    assert [prediction_of(text, step) for text in ("2", "N", "ye", "yes", "4")] == [
        "yellow", "no", None, "yes", None,
    ]  # fmt: skip


def test_a_prediction_can_be_a_word() -> None:
    step = Step(answers={"the leader stays": "", "a new leader": "", "writes stop": ""})
    typed = ("stays", "New leader", "stop", "leader", "never stays")
    assert [prediction_of(text, step) for text in typed] == [
        "the leader stays", "a new leader", "writes stop", None, None,
    ]  # fmt: skip
    typed = ("none", "Two seconds", "half", "two hundred", "one two", "many")
    assert [prediction_of(text, Step(number="(.)", unit="s")) for text in typed] == [
        "0", "2", "0.5", None, None, None,
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("typed", "unit", "number"),
    [
        ("5 s", "s", "5"), ("5s", "ms", "5,000"), ("500 ms", "s", "0.5"), ("2 days", "hours", "48"),
        ("1 second", "s", "1"), ("4,5", "", "4.5"), ("0,125 s", "ms", "125"), ("4,500", "", "4,500"),
        ("10 000", "writes/s", "10000"), ("about 20K/s", "writes/s", "20k"), ("3x", "times", "3"),
        ("5 MB", "MB", "5"), ("2 GB/s", "MB/s", "2,000"), ("1 disk", "disks", "1"),
        ("5 MB", "ms", None), ("5 m", "s", None), ("5 m", "ms", None), ("4,5,6", "", None), ("3 4", "", None), ("-1", "", None),
    ],
)  # fmt: skip
def test_a_number_is_read_with_its_unit_and_a_decimal_comma(typed, unit, number) -> None:
    assert prediction_of(typed, Step(number="(.)", unit=unit)) == number


@pytest.mark.parametrize(
    "content",
    [b"", bytes(9), b"[]", b'{"\xff": {}}', b'{"a": {"b": ' + b"[" * 99_999, None],
    ids=["empty", "zeros", "list", "not-text", "deep", "directory"],
)
def test_a_damaged_progress_file_ends_no_lesson(content, tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    (path := tmp_path / "raftdeck" / "lessons.json").parent.mkdir()
    path.mkdir() if content is None else path.write_bytes(content)
    lesson = Lesson("T", "P", "E", (Step(say="a"), Step(say="b")), name="mine")
    assert progress.left_at(lesson) is None
    progress.note_slide(lesson, 2)
    assert progress.left_at(lesson) == (None if content is None else 2)
    assert list(path.parent.iterdir()) == [path]


def test_a_left_lesson_continues_until_it_is_finished_or_edited(home) -> None:
    steps = (
        Step(say="a", part=Part("one", "1")),
        Step(say="b"),
        Step(say="c", part=Part("two", "2")),
    )
    lesson = Lesson("T", "P", "E", steps, name="mine")
    assert progress.left_at(lesson) is None
    for slide in (1, 2, 3):
        progress.note_slide(lesson, slide)
    assert (progress.left_at(lesson), progress.finished()) == (3, {"one"})
    assert progress.left_at(Lesson("T", "P", "E", steps[::-1], name="mine")) is None
    progress.note_slide(lesson, lesson.slides)
    assert (progress.left_at(lesson), progress.finished()) == (None, {"one", "mine"})
    progress.note_slide(lesson, 2)
    assert (progress.left_at(lesson), progress.finished()) == (2, {"one", "mine"})
    progress.note_slide(lesson, lesson.slides - 1)
    assert "two" not in progress.finished(), "a jump over a part does not finish it"


def test_a_slide_inherits_its_state_from_the_nearest_part_or_cluster() -> None:
    first, second = LessonCluster(nodes=1), LessonCluster(nodes=5)
    steps = (
        Step(),
        Step(),
        Step(part=Part("a", "A")),
        Step(cluster=second),
        Step(part=Part("b", "B")),
    )
    lesson = Lesson("T", "P", "E", steps, cluster=first)
    assert [restore.origin(lesson, number) for number in range(1, lesson.slides + 1)] == [
        (1, first), (1, first), (3, first), (4, second), (5, second), (5, second), (5, second),
    ]  # fmt: skip


def test_a_replay_leaves_out_only_experiments_that_exist() -> None:
    assert experiments.EXPERIMENTS.keys() >= restore._MEASURING


def test_the_exercise_finds_a_file_of_the_lesson_unless_the_learner_has_one(tmp_path, monkeypatch):
    own, said = tmp_path / "own", []
    own.mkdir()
    monkeypatch.chdir(own)
    (own / "both.py").touch()
    with Lab(tmp_path) as lab, monkeypatch.context() as patch:
        for name in ("both.py", "lessons.py"):
            (tmp_path / name).touch()
        patch.setattr("subprocess.Popen", started := MagicMock())
        lab.hand_over("check both.py lessons.py new.py", said.append)
    assert started.call_args.args[0][-3:] == ["both.py", str(tmp_path / "lessons.py"), "new.py"]
    assert started.call_args.kwargs["cwd"].resolve() == own
    assert [text.split()[0] for text in said] == ["lessons.py"]


def test_a_lesson_lists_its_slides_and_begins_at_any(tmp_path: Path, capsys, home) -> None:
    path = lesson_file(tmp_path, 'say = "First."\n[[step]]\nsay = "Second."')
    assert main(["lesson", path, "--slides"]) == 0
    assert capsys.readouterr().out == (
        " 1  First.\n 2  Second.\n 3  What production systems do\n 4  Exercise\n"
    )
    assert main(["lesson", path, "--from", "2", "--data", str(tmp_path)]) == 0
    assert capsys.readouterr().out.split()[:2] == ["T", "Second."]
    assert main(["lesson", path, "--from", "5"]) == Exit.USAGE
    assert "has 4 slides" in capsys.readouterr().err
    assert main(["lesson", "raft", "--from", "2"]) == Exit.USAGE
    assert progress.finished() == set(), "nobody has taken it"


@pytest.mark.parametrize(
    ("predicted", "measured", "end"),
    [
        ("1k", "1,000", "Measured: 1,000 ms. Your prediction was right."),
        ("120", "100", "Your prediction was close."),
        ("10", "100", "Your prediction was 10.0 times too low."),
        ("0", "100", "Your prediction was too low."),
        ("yes", "no", "Your prediction was wrong."),
        ("5", None, "Measured: –."),
    ],
)
def test_the_measured_answer_stands_beside_the_prediction(predicted, measured, end) -> None:
    text = str(Answer("Q?", "ms", predicted, measured, is_expected=True))
    assert text.startswith(f"You predicted: {predicted} ms.")
    assert text.endswith(end)


@pytest.mark.parametrize(
    ("question", "code"),
    [
        ("answers = { a = 'keys are: a', b = 'keys are: b' }\nexpect = 'b'", 0),
        ("answers = { a = 'keys are: a', b = 'keys are: b' }\nexpect = 'a'", 1),
        ("number = '(9) lives'", 1),
    ],
)
def test_a_result_that_the_lesson_does_not_expect_fails_and_is_not_explained(
    tmp_path: Path, capsys, question: str, code: int
) -> None:
    data = tmp_path / "data"
    assert main(["lesson", lesson_file(tmp_path, STORE + question), "--data", str(data)]) == code
    assert ("the explanation" in capsys.readouterr().out) == (code == 0)
    assert list(data.iterdir()) == []


def test_a_missing_extra_is_named_before_the_lesson_begins(monkeypatch, capsys) -> None:
    monkeypatch.setenv("RAFTDECK_NO_INSTALL", "1")
    monkeypatch.setattr("importlib.metadata.distributions", lambda name: [])
    assert main(["lesson", "write-amplification"]) == Exit.UNFIT
    assert "install raftdeck's extra [engines]: " in capsys.readouterr().err


@pytest.mark.parametrize("old", ["old", ""])
def test_an_edit_cannot_leave_the_lab(tmp_path: Path, old: str) -> None:
    (tmp_path / "outside").write_text("old")
    (tmp_path / "lab").mkdir()
    with pytest.raises(CommandError), Lab(tmp_path / "lab") as lab:
        list(experiments.edit(lab, "../outside", old, "new"))
    assert (tmp_path / "outside").read_text() == "old"


def test_the_naive_log_syncs_each_record_and_a_group_once(tmp_path: Path) -> None:
    policies = ("naive", "naive,commit=group", "naive,commit=buffered,driver=thread")
    assert [log_experiments.trial(tmp_path / "log", one, 100).syncs for one in policies] == [
        100, 1, 0,
    ]  # fmt: skip


def test_slides_wait_for_the_presenter_and_an_earlier_one_has_its_moment(tmp_path: Path) -> None:
    long = Step(say="\n\n".join(f"line {n}" for n in range(SLIDE_LINES + 1)))
    question = Step(ask="How many?", show="store", number=r"(\d) operations")
    with Lab(tmp_path) as lab, SlideShow(Lesson("T", "P", "E", (long, question)), lab) as show:
        await_hint(show, "n: next")
        assert len(show.slide.lines) == SLIDE_LINES
        assert show.turn(1) is None
        await_hint(show, "n: next")
        assert list(show.slide.lines) == [(f"line {SLIDE_LINES}", "text")]
        moment = show.turn(-1)
        assert moment is not None
        assert show.turn(-1) == moment, "there is no slide before the first"
        assert show.turn(1) is None
        show.turn(1)
        await_hint(show, "n: next")
        assert show.slide.lines[0][0] == "How many?"
        assert list(tmp_path.iterdir()) == [], "the experiment waits for the room's prediction"
    assert show.error is None
    assert show.answers == []


@pytest.mark.parametrize("way_on", ["", "n: next lesson"])
def test_only_a_track_goes_on_from_the_last_slide(tmp_path: Path, way_on: str) -> None:
    lesson = Lesson("T", "P", "E", (Step(say="x"),))
    with Lab(tmp_path) as lab, SlideShow(lesson, lab, way_on=way_on) as show:
        for _ in range(2):
            await_hint(show, "n: next")
            show.turn(1)
        await_hint(show, way_on or "the end")
        show.turn(-1)
        show.turn(1)
        assert not show.is_finished
        show.turn(1)
        assert show.is_finished == bool(way_on)


def test_a_crash_of_an_experiment_is_no_happy_end(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setitem(experiments.EXPERIMENTS, "store", lambda lab: 1 / 0)
    lesson = Lesson("T", "P", "E", (Step(show="store"),))
    with Lab(tmp_path) as lab, SlideShow(lesson, lab) as show:
        await_hint(show, "the end")
    assert isinstance(show.error, ZeroDivisionError)


def test_a_lesson_does_not_begin_on_a_full_disk(monkeypatch, capsys, tmp_path: Path) -> None:
    """A log waits for free space, so the lesson would hang."""
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(free=6 << 20))
    assert (
        main(["lesson", lesson_file(tmp_path, 'say = "x"'), "--data", str(tmp_path)]) == Exit.UNFIT
    )
    assert "give --data a directory on another disk" in capsys.readouterr().err


def test_a_scenario_adds_no_line_to_a_slide() -> None:
    (lab := Mock()).stage.lines.return_value = ["$ raftdeck node kill n1"]
    assert not list(experiments.call("scenario", lab, {"name": "figure-8", "part": "(b)"}))
    assert lab.stage.lines.call_count == len(part_of("figure-8", "(b)"))
