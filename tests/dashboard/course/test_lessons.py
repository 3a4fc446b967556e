"""`raftdeck lesson`: every lesson runs to its end, for a learner, without one, and on the dashboard."""

import json
import re
import sys
import threading
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cluster.common.exits import CommandError, Exit, UnavailableError
from cluster.common.files.paths import list_runs
from dashboard.cli.common.screens import wall_clock_ms
from dashboard.cli.main import main
from dashboard.course.catalogue import course, find_all
from dashboard.course.clicker import Room
from dashboard.course.experiments import outage
from dashboard.course.lab import Lab, LessonCluster
from dashboard.course.lesson import Lesson, Step, load
from dashboard.course.player import play
from dashboard.course.terminal import Learner
from dashboard.presenter.view import Slide
from dashboard.screen.controller import Controller
from dashboard.screen.slide_show import SlideShow
from dashboard.sources.live import LiveSource
from tests.dashboard.course.slides import await_hint
from tests.support.commands import RAFTDECK
from tests.support.paths import ROOT
from tests.support.terminal import Terminal

pytestmark = pytest.mark.process

LESSONS = {name: load(path) for name, path in course().items()}
SMALL = """
title = "Small"
production = "Others do the same."
exercise = "Try it."
[cluster]
nodes = 1
[[step]]
say = "First words."
ask = "Is it red?"
do = ["kv put colour red", "kv get colour"]
answers = { yes = '^red', no = 'exit code' }
"""


@pytest.fixture
def data(tmp_path: Path) -> Iterator[Path]:
    """The directory of a lesson. However the lesson ends, it must leave no file and no cluster."""
    yield tmp_path / "data"
    assert list((tmp_path / "data").iterdir()) == []
    assert [run.name for run in list_runs() if run.alive] == []


def on_terminal(data: Path, *arguments: str) -> closing[Terminal]:
    command = [*RAFTDECK, "lesson", *arguments]
    return closing(Terminal([*command, "--data", str(data)], size=(80, 24)))


def small(tmp_path: Path, text: str = SMALL) -> str:
    (tmp_path / "small.toml").write_text(text)
    return str(tmp_path / "small.toml")


def test_a_learner_predicts_sees_the_answer_and_types_commands(tmp_path: Path, data: Path) -> None:
    with on_terminal(data, small(tmp_path)) as terminal:
        for wanted, typed in [
            (r"your prediction>", "perhaps"),
            (r"Type the number of a choice", "2"),
            (r"You predicted: no\. Measured: yes\.[\s\S]*continue", ""),
            (r"Others do the same[\s\S]*continue", ""),
            (r"raftdeck>", "kv get colour"),
            (r"> kv get colour *\nred *\nraftdeck>", ""),
        ]:
            terminal.await_text(wanted)
            terminal.press(typed + "\n")
        assert terminal.ends() == 0


def test_the_question_stays_on_the_slide_until_its_experiment_prints(tmp_path, monkeypatch) -> None:
    may_print = threading.Event()

    def experiment(*_: object) -> Iterator[str]:
        may_print.wait(60)
        yield "red"

    monkeypatch.setattr("dashboard.course.player.call", experiment)
    step = Step(ask="Is it red?", show="slow", answers={"yes": "red", "no": "blue"})
    with Lab(tmp_path, None) as lab, SlideShow(Lesson("T", "P", "E", (step,)), lab) as show:
        await_hint(show, "n: next")
        show.turn(1)
        meanwhile = show.slide.lines
        may_print.set()
        await_hint(show, "n: next")
        assert ("Is it red?", "dim") in meanwhile
        assert show.slide.lines[0] == ("red", "dim")


def test_a_presented_exercise_says_where_to_type_its_commands(tmp_path, capsys) -> None:
    with Lab(tmp_path, None) as lab:
        Room().exercise(lab)
    assert "without --present" in capsys.readouterr().out


@pytest.mark.long(10)
def test_a_caption_agrees_with_the_frame_beside_it(tmp_path: Path, monkeypatch) -> None:
    steps = (
        Step(before=("node lead n2",), say="Now [[n2 leads]].", do=("node lead n3",)),
        Step(say="Now [[n1 is down]]."),
    )
    steady = LessonCluster(nodes=3, election_ms_min=2_000, election_ms_max=3_000)
    lesson = Lesson("T", "P", "E", steps, cluster=steady)
    with (
        Lab(tmp_path, lesson.cluster) as lab,
        closing(LiveSource(lab.cluster.run_dir)) as frames,
        SlideShow(lesson, lab) as show,
    ):
        screen = Controller(frames, wall_clock_ms, slides=show)

        def await_screen(leader: int, hint: str = "n: next") -> Slide:
            await_hint(show, hint)
            lab.wait_for(lambda _: screen.collect() and screen.leader == leader)
            return screen.view.slide

        assert await_screen(2)[:3] == ("T · 1", "n: next", (("Now n2 leads.", "text"),))
        lab.cluster.node.lead("n1")
        slide = await_screen(1)
        assert slide.title == "Now n1 leads; this text is from before"
        assert slide.lines == (("Now n2 leads.", "dim"),)
        screen.press("n")
        assert await_screen(3).title == "T · 1b"
        monkeypatch.setattr("dashboard.course.lab.PATIENCE_S", 0.1)
        screen.press("n")
        await_hint(show, "n: next")
        text = "".join(text for text, _ in show.slide.lines)
        assert "That went wrong: the lesson would say that n1 is down, but n1 runs" in text
        assert not any("Now" in text for text, _ in show.slide.lines)


@pytest.mark.long(30, core=["own-election"])
@pytest.mark.parametrize(  # the laboratory needs timely figures from seven nodes under load
    "name",
    [
        pytest.param(x, marks=[pytest.mark.long(100), pytest.mark.alone])
        if x == "laboratory"
        else x
        for x in LESSONS
    ],
)
def test_a_lesson_runs_to_its_end_and_measures_every_answer(name: str, data: Path, capsys) -> None:
    code = main(["lesson", name, "--json", "--data", str(data)])
    output = capsys.readouterr()
    assert code == 0, output.err
    by_part = json.loads(output.out)["lessons"]
    assert list(by_part) == [piece.name for piece in LESSONS[name].pieces()]
    answers = [answer for found in by_part.values() for answer in found]
    assert len(answers) == sum(bool(step.ask) for step in LESSONS[name].step)
    assert all(answer["measured"] for answer in answers)
    assert "\nExercise\n" in output.err
    if name == "littles-law":
        assert float(answers[0]["measured"]) == pytest.approx(16, rel=0.35), "L = λ × W"


@pytest.mark.long(100)
@pytest.mark.parametrize("name", [one.name for one in map(load, find_all("all")) if one.cluster])
def test_a_presenter_goes_through_a_lesson_and_back(name: str, data: Path) -> None:
    with on_terminal(data, name, "--present") as terminal:
        # A row that is half painted can still have the old hint. The lesson ignores such an early key.
        while terminal.await_text(r"(n: next|the end) *\n", 300)[1] != "the end":
            terminal.await_that(lambda: "is from before" not in terminal.text, "a true caption")
            terminal.press("n")
            terminal.pump(1)
        terminal.press("b")
        terminal.await_text(r"PAUSED")
        terminal.press("n")
        terminal.await_text(r"LIVE[\s\S]*the end")
        terminal.press("qy")
        assert terminal.ends() == 0, terminal.said


PAGE_DOWN, PAGE_UP, RIGHT = "\x1b[6~", "\x1b[5~", "\x1b[C"


def presenting(tmp_path: Path, data: Path, *texts: str) -> closing[Terminal]:
    """Present a track that consists of these lessons."""
    paths = [tmp_path / f"part{number}.toml" for number in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.write_text(text)
    tracks = tmp_path / "tracks.toml"
    tracks.write_text(f"[mine]\ntitle = 'Mine'\nlessons = {list(map(str, paths))}\n")
    program = (
        "import pathlib, sys; from dashboard.course import catalogue; from dashboard.cli.main import main;"
        "catalogue.TRACKS = pathlib.Path(sys.argv[1]); sys.exit(main(sys.argv[2:]))"
    )
    words = [str(tracks), "lesson", "mine", "--present", "--data", str(data)]
    return closing(Terminal([sys.executable, "-c", program, *words], size=(80, 24)))


HEAD = SMALL.partition("[cluster]")[0]
NO_CLUSTER = HEAD + """[[step]]\nask = "How many?"\nshow = "store"\nnumber = '(\\d) operations'\n"""
FAILING = HEAD + '[cluster]\nnodes = 1\n[[step]]\ndo = ["kv get nothing"]\n'


@pytest.mark.long(30)
def test_a_clicker_alone_gets_through_a_track_although_a_lesson_fails(tmp_path, data) -> None:
    with presenting(tmp_path, data, FAILING, NO_CLUSTER, SMALL) as terminal:
        for wanted, key, clusters in [
            (r"n: next[\s\S]*That went wrong", PAGE_DOWN, 1),
            (r"n: next lesson[\s\S]*The lesson ends here", PAGE_DOWN, 1),
            (r"Lesson 2 of 3[\s\S]*How many\?\s*q: quit", PAGE_DOWN, 0),
            (r"Measured: \d\.\s*q: quit", RIGHT, 0),
            (r"Others do the same\.\s*q: quit", PAGE_DOWN, 0),
            (r"Try it\.\s*To try it, take this lesson without --present.*\s*q: quit", PAGE_DOWN, 0),
            (r"n: next[\s\S]*Is it red", PAGE_DOWN, 1),
            (r"n: next[\s\S]*Measured: yes", PAGE_UP, 1),
            (r"n: next[\s\S]*Is it red", RIGHT, 1),
            (r"n: next[\s\S]*Measured: yes", RIGHT, 1),
            (r"n: next[\s\S]*All faults have ended", PAGE_DOWN, 1),
            (r"n: next[\s\S]*Others do the same", PAGE_DOWN, 1),
            (r"n: end the track", PAGE_DOWN, 1),
        ]:
            terminal.await_text(wanted)
            assert sum(run.alive for run in list_runs()) == clusters
            terminal.press(key)
        assert terminal.ends() == Exit.FAILED
        assert "the lesson part0 ended early" in terminal.said


@pytest.mark.long(30)
def test_a_presented_lesson_says_why_its_exit_code_is_1(tmp_path, data) -> None:
    with presenting(tmp_path, data, SMALL + 'expect = "no"\n') as terminal:
        for wanted in ("Is it red", "Measured: yes"):
            terminal.await_text(rf"n: next[\s\S]*{wanted}")
            terminal.press("n")
        terminal.press("qy")
        assert terminal.ends() == Exit.FAILED
        assert "Question 1 had an unexpected result: Is it red? Measured: yes." in terminal.said


@pytest.mark.long(30)
@pytest.mark.parametrize("first", [SMALL, NO_CLUSTER], ids=["dashboard", "text"])
@pytest.mark.parametrize("end", ["quit", "hang up"])
def test_leaving_a_lesson_ends_its_track(tmp_path, data, first: str, end: str) -> None:
    with presenting(tmp_path, data, first, SMALL) as terminal:
        terminal.await_text(r"n: next")
        if end == "quit":
            terminal.press("qy")
            assert terminal.ends() == 0
        else:
            terminal.hang_up()
            terminal.process.wait(60)


REFUSED = {
    ("buffered-writes", "kv get colour"): Exit.FAILED,
    ("from-zero", "kv put x 5 --timeout 5"): Exit.NO_QUORUM,
    ("losing-the-quorum", "kv put colour blue --timeout 2"): Exit.NO_QUORUM,
    ("partitions", "kv put colour blue --timeout 2"): Exit.NO_QUORUM,
    ("lying-disk", "node start all"): Exit.FAILED,
    ("quorums", "sim run --bin ./quorum_node.py -n 3 --nemesis delay -- --wait"): Exit.FAILED,
    ("replace-a-file", LESSONS["replace-a-file"].exercise.splitlines()[-1].strip()): Exit.FAILED,
}
"""The commands of exercises that are meant to fail, with their exit codes. All others succeed."""


@pytest.mark.long(10)
@pytest.mark.parametrize(
    "lesson",
    [one for one in LESSONS.values() if "\n    " in one.exercise and not one.parts],
    ids=lambda one: one.name,
)
def test_the_commands_of_an_exercise_can_run(lesson: Lesson, tmp_path: Path) -> None:
    last = next((step.cluster for step in lesson.step[::-1] if step.cluster), lesson.cluster)
    with Lab(tmp_path, last) as lab:
        if last and last.hold:
            lab.must("net release all")
            lab.cluster.wait_for("healthy=all")
        for step in lesson.step if lesson.name == "write-amplification" else ():
            for line in step.do[:1] if step.show else ():
                lab.must(line)
        for line in re.findall(r"^    (?!dash)(.*)", lesson.exercise, re.MULTILINE):
            if expected := REFUSED.get((lesson.name, line)):
                with pytest.raises(CommandError) as refusal:
                    lab.must(line)
                assert refusal.value.exit_code == expected, refusal.value
            elif (lesson.name, line) == ("elections", "leader why"):
                # Whether there is a leader at this moment is the question of the exercise.
                try:
                    answer = lab.must(line)
                except UnavailableError as error:
                    answer = str(error)
                assert re.search("was elected leader|no node leads", answer)
            else:
                lab.must(line)


@pytest.mark.long(30)
@pytest.mark.parametrize("number", [1, 2])
def test_an_example_of_the_guide_is_a_lesson(number: int, tmp_path: Path, data: Path) -> None:
    page = (ROOT / "docs" / "how-to" / "write-a-lesson.md").read_text()
    example = page.split("```toml\n")[number].partition("```")[0]
    assert main(["lesson", small(tmp_path, example), "--data", str(data)]) == 0


@pytest.mark.long(30)
def test_the_script_starts_the_course_and_the_next_lesson_is_the_default(data: Path) -> None:
    command = [str(ROOT / "scripts" / "workshop"), "--data", str(data)]
    with closing(Terminal(command, size=(80, 30))) as terminal:
        for wanted, typed in [
            (r"Enter: from-zero", "nothing"),
            (r"no such lesson", "buffered-writes"),
            (r"your prediction>", "50"),
            (r"You predicted: 50 times\. Measured: [\s\S]*continue", ""),
            (r"amplification[\s\S]*continue", ""),
            (r"writes lost\?[\s\S]*your prediction>", "1"),
            (r"Measured: yes[\s\S]*continue", ""),
            (r"Kafka and RocksDB do not sync[\s\S]*continue", ""),
            (r"Group commit gives most[\s\S]*continue", ""),
            (r"raftdeck>", ""),
            (r"Enter: from-zero", "q"),
        ]:
            terminal.await_text(wanted)
            terminal.press(typed + "\n")
        assert terminal.ends() == 0


@pytest.mark.long(30)
@pytest.mark.parametrize("end", ["ctrl-c", "hang up", "presenter quits"])
def test_a_lesson_that_ends_in_an_experiment_leaves_nothing(tmp_path, data, end: str) -> None:
    path = small(tmp_path, SMALL + '[[step]]\ndo = ["load --seconds 600"]\n')
    is_presented = end == "presenter quits"
    with on_terminal(data, path, *(["--present"] if is_presented else ["--auto"])) as terminal:
        for number in ("1", "1b") if is_presented else ():
            terminal.await_text(rf"· {number} .*n: next")
            terminal.press("n")
        terminal.await_text(r"raftdeck load")
        if end == "hang up":
            terminal.hang_up()
            codes = (
                Exit.INTERRUPTED,
                Exit.UNFIT,
            )  # a write to the terminal may fail before the signal comes
            assert terminal.process.wait(60) in codes
        else:
            terminal.press("qy" if is_presented else "\x03")
            assert terminal.ends() == (0 if is_presented else Exit.INTERRUPTED)


@pytest.mark.long(30)
def test_a_cluster_that_the_learner_starts_ends_with_the_lesson(tmp_path: Path) -> None:
    with Lab(tmp_path) as lab:
        lab.must("up -n 1 --detach")
        assert [run.name for run in list_runs() if run.alive] == [lab.name]
    assert [run for run in list_runs() if run.alive] == []


@pytest.mark.long(30)
def test_a_lost_key_of_the_writer_fails_the_lesson(tmp_path: Path) -> None:
    lesson = Lesson("T", "P", "E", (Step(do=("kv del writer/0",)),), cluster=LessonCluster(nodes=1))
    with Lab(tmp_path, lesson.cluster) as lab:
        assert lab.writer.wait(30)
        with pytest.raises(CommandError, match=r"1 of \d+ keys do not have their last"):
            list(play(lesson, lab, Learner(waits=False)))


@pytest.mark.long(30)
def test_a_failover_that_takes_long_election_timeouts_is_no_outage(tmp_path, home):
    """An overloaded node stretches its timeouts too."""
    with Lab(tmp_path, LessonCluster(3, election_ms_min=3_000, election_ms_max=6_000)) as lab:
        *_, last = outage(lab, "net deaf leader --for 1h")
    assert last.endswith("leads now")


@pytest.mark.long(30)
def test_a_left_lesson_continues_and_its_exercise_keeps_the_learners_files(
    tmp_path, data, monkeypatch
):
    (own := tmp_path / "own").mkdir()
    monkeypatch.chdir(own)
    text = HEAD.replace('"Try it."', '"Try it.\\n\\n    lesson --copy gossip"')
    steps = '[[step]]\nsay = "First."\ndo = ["lesson --copy quorums"]\n[[step]]\nsay = "Second."\n'
    path = small(tmp_path, text + steps)
    with on_terminal(data, path) as terminal:
        for wanted, typed in [(r"First[\s\S]*continue", ""), (r"Second[\s\S]*continue", "q")]:
            terminal.await_text(wanted)
            terminal.press(typed + "\n")
        assert terminal.ends() == 0
    with on_terminal(data, path) as terminal:
        for wanted, typed in [
            (r"left this lesson at slide 2[\s\S]*Second[\s\S]*continue", ""),
            (r"Others do the same[\s\S]*continue", ""),
            (r"raftdeck>", "\x1b[A"),
            (r"its lesson: .*\nraftdeck>", "lesson ./quorum_node.py"),
            (r"quorum_node.py is a file of the lesson[\s\S]*raftdeck>", ""),
        ]:
            terminal.await_text(wanted)
            terminal.press(typed + "\n")
        assert terminal.ends() == 0
    assert [file.name for file in own.iterdir()] == ["gossip_node.py"]
    with on_terminal(data, path) as terminal:
        terminal.await_text(r"First\.[\s\S]*continue")
        terminal.press("q\n")
        assert terminal.ends() == 0


SCRIPTED = """
title = "Scripted"
[[step]]
do = "net isolate leader"
name = "old"
expect = "leader not old"
[[step]]
do = "faults"
proof = ['--for 3600s']
[[step]]
before = ["net heal old"]
do = "node kill old"
expect = "down=1"
"""


@pytest.mark.long(10, core=True)
@pytest.mark.parametrize("start", ["1", "3"])
def test_a_lesson_plays_the_steps_of_a_scenario(start, tmp_path, data, capsys) -> None:
    path = small(tmp_path, SCRIPTED)
    assert main(["lesson", path, "--from", start, "--data", str(data)]) == 0
    assert re.search(r"\$ raftdeck node kill (n\d)\nkill: \1 killed", capsys.readouterr().out)


@pytest.mark.long(10, core=True)
def test_a_presented_lesson_leaves_a_recording_of_each_cluster(tmp_path, data, capfd) -> None:
    text = 'title = "T"\n[cluster]\nnodes = 1\nwriter = false\n[[step]]\ndo = "node kill n1"\nthen = "Dead."\n'
    text += '[[step]]\ncluster = { nodes = 2, writer = false }\nsay = "Anew."'
    with on_terminal(data, small(tmp_path, text), "--present") as terminal:
        terminal.await_text(r"n: next[\s\S]*Dead\.")
        terminal.press("n")
        terminal.await_text(r"Anew\.")
        terminal.press("q")
        terminal.await_text("its recording")
        terminal.press("y")
        assert terminal.ends() == 0
        first, second = re.findall(r"recording: (\S+)", terminal.said)
    kept = [Path(first).with_name(".kept"), Path(first), Path(second)]
    assert sorted(Path(first).parent.iterdir()) == kept
    assert main(["export", first, "--jsonl", "-"]) == 0
    assert "n1 killed" in capfd.readouterr().out
    assert main(["export", second, "--svg", str(tmp_path / "handout.svg")]) == 0
