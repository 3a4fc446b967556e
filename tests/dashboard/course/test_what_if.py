"""A lesson survives whatever its presenter does between the slides, and can begin at any of them."""

import contextlib
import os
import random
import re
import time
from contextlib import closing

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from dashboard.cli.common.screens import live_controller
from dashboard.course.catalogue import find, find_all
from dashboard.course.lab import Lab, LessonCluster
from dashboard.course.lesson import Lesson, Step, load
from dashboard.course.restore import origin
from dashboard.screen import palette
from dashboard.screen.slide_show import OTHER_CLUSTER, RESTORING, SlideShow
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

LIVE = {
    piece.name: piece for path in find_all("all") for piece in load(path).pieces() if piece.cluster
}
SEED = int(os.environ.get("LESSON_SEED", "1"))
KEYS = (
    "greater_than_sign", "less_than_sign", "s", "W", "u", "space", "L", "R", "question_mark", "escape", "home",
    "l", "j", "b",
)  # fmt: skip
TYPED = (
    "kill leader", "kill all", "pause n1", "stop n2", "isolate leader", "net delay all --by 300ms",
    "disk slow all --by 100ms", "disk full n1", "lead n2", "node add", "remove n2", "heal all", "net release all",
    "tune --writers 3 --sync naive", "tune --load off", "start all",
)  # fmt: skip
OUTSIDE = (("kill", "n1"), ("net-isolate", "n2"), ("net-hold", "all"), ("net-release", "all"))


class Presenter:
    """Drives the dashboard of a lesson by its keys."""

    def __init__(self, show, deck, lab):
        self.show, self.deck, self.lab = show, deck, lab
        self.lines = []

    def until(self, condition, seconds=600):
        def is_met():
            self.deck.collect()
            return condition()

        assert wait_until(is_met, seconds), (self.deck.view.slide, self.lines)

    def settled(self):
        """Wait until the show waits, and its caption is true. Return the slide."""
        self.until(lambda: re.match("n: |the end", self.show.slide.hint))
        self.lines += [text for text, _ in self.show.slide.lines]
        assert self.show.error is None, "\n".join(self.lines)
        return self.show.slide

    def type(self, text):
        palette.enter(self.deck, text)
        self.confirm()

    def confirm(self):
        if self.deck.dialog is not None:
            self.deck.answer("y")

    def meddle(self, draws):
        for _ in range(draws.randint(1, 3)):
            kind = draws.choice((KEYS, KEYS, TYPED, TYPED, OUTSIDE))
            deed = draws.choice(kind)
            self.lines.append(f"--- {deed}")
            if kind is OUTSIDE:
                with (
                    contextlib.suppress(CommandError),
                    closing(LocalCluster(self.lab.cluster.run_dir)) as other,
                ):
                    other.act(*deed)
            elif kind is TYPED:
                self.type(deed)
            elif deed != "b" or self.show.slide.title[-1].isalpha():
                self.deck.press(deed)
                self.confirm()
            later = time.monotonic() + draws.random()
            self.until(lambda: time.monotonic() > later)  # noqa: B023


@contextlib.contextmanager
def presenting(lesson, directory, start=1):
    with (
        Lab(directory, origin(lesson, start)[1], hurried=start > 1) as lab,
        SlideShow(lesson, lab, start=start) as show,
        live_controller(lab.cluster.run_dir, slides=show) as deck,
    ):
        yield Presenter(show, deck, lab)


def play_with_meddling(lesson, directory, share):
    draws = random.Random(f"{SEED} {lesson.name}")
    with presenting(lesson, directory) as presenter:
        show, deck, lab = presenter.show, presenter.deck, presenter.lab
        seen = set()
        while (slide := presenter.settled()).hint != "the end":
            if slide.title not in seen and not lab.is_disturbed and deck.view.mode == "live":
                presenter.until(lambda: not deck.view.slide.title.startswith("Now "), 30)
            if slide.title not in seen and not slide.title.endswith(f" {lesson.slides}"):
                seen.add(slide.title)
                if draws.random() < share:
                    presenter.meddle(draws)
            deck.press("n")
        text = "\n".join(presenter.lines)
        asked = sum(bool(step.ask) for step in lesson.step)
        assert [answer.is_expected for answer in show.answers] == [True] * asked, text
        assert "Exercise" in text
        return text


@pytest.mark.long(100)
@pytest.mark.parametrize("name", LIVE)
def test_a_lesson_reaches_its_end_despite_random_keys_and_faults(name, tmp_path):
    print(play_with_meddling(LIVE[name], tmp_path, share=0.5))


@pytest.mark.long(10)
@pytest.mark.parametrize("start", range(2, LIVE["from-zero"].slides + 1))
def test_from_zero_begins_at_any_slide(start, tmp_path):
    lesson = load(find("from-zero"))
    with presenting(lesson, tmp_path, start) as presenter:
        number = start
        while number == start < lesson.slides:
            number = int(re.search(r"· (\d+)", presenter.settled().title)[1])
            presenter.deck.press("n")
        presenter.settled()
        assert all(answer.is_expected for answer in presenter.show.answers)
        assert "went wrong" not in " ".join(presenter.lines)


HELD = LessonCluster(nodes=3, hold=True, pre_vote=False)
SHORT = Lesson("T", "P", "E", name="short", cluster=HELD, step=(
    Step(say="So far [[nobody leads]].", do=("node timeout n1",)),
    Step(
        say="Still [[nobody leads]].", ask="Does n1 win?", logs=True, only="^Error", then="[[n1 leads]].", expect="yes",
        do=("net deliver n1 --to n2 --messages Vote", "net deliver n2 --to n1 --messages VoteReply"),
        answers={"yes": "^n1 +leader +1 ", "no": "^n1 "}, proof=("^n1 +leader",),
    ),
))  # fmt: skip


@pytest.mark.long(10)
def test_a_held_election_survives_a_key_a_command_from_outside_and_a_jump(tmp_path):
    with presenting(SHORT, tmp_path, start=2) as presenter:
        show, deck, lab = presenter.show, presenter.deck, presenter.lab
        assert presenter.settled().title == "T · 2"
        presenter.until(lambda: deck.frame is not None)
        deck.press("greater_than_sign")
        presenter.until(lambda: re.match(r"Now n\d leads;", deck.view.slide.title))
        deck.press("n")
        assert ("n1 leads.", "text") in presenter.settled().lines
        presenter.type("slide 2")
        presenter.until(lambda: show.slide.is_restoring and show.slide.lines[0][0] == RESTORING, 60)
        assert presenter.settled().title == "T · 2"
        with closing(LocalCluster(lab.cluster.run_dir)) as other:
            other.act("net-drop", "n1")
            other.act("net-drop", "n1")
        deck.press("n")
        assert ("n1 leads.", "text") in presenter.settled().lines
        assert [answer.measured for answer in show.answers] == ["yes", "yes"]
        assert "repeat this step" not in " ".join(presenter.lines)


@pytest.mark.long(30)
def test_a_fault_during_an_experiment_repeats_its_step(tmp_path):
    step = Step(ask="Q?", do=("load --seconds 5", "kv get lesson"), answers={"yes": "^on"})
    lesson = Lesson("T", "P", "E", (step,), cluster=LessonCluster(nodes=1, writer=False))
    with presenting(lesson, tmp_path) as presenter:
        presenter.settled()
        presenter.deck.press("n")
        presenter.until(lambda: "raftdeck load" in str(presenter.show.slide.lines))
        presenter.type("kill n1")
        assert "changed during this step" in str(presenter.settled().lines)
        while not presenter.show.answers:
            presenter.deck.press("n")
            presenter.settled()
        assert [answer.measured for answer in presenter.show.answers] == ["yes"]


@pytest.mark.long(30)
def test_a_write_that_nobody_noticed_gets_a_second_try(tmp_path):
    answers = {"on": "^on", "off": "^off"}
    step = Step(ask="Q?", do=("kv get lesson",), answers=answers, expect="on")
    lesson = Lesson("T", "P", "E", (step,), cluster=LessonCluster(nodes=1, writer=False))
    with presenting(lesson, tmp_path) as presenter:
        presenter.settled()
        presenter.lab.client.put(b"lesson", b"off")
        while presenter.settled().hint != "the end":
            presenter.deck.press("n")
        assert "That went wrong: this result is unusual" in " ".join(presenter.lines)
        assert [answer.measured for answer in presenter.show.answers] == ["on"]


@pytest.mark.long(30)
def test_only_the_faults_of_a_person_are_by_you(tmp_path):
    with Lab(tmp_path, LessonCluster(nodes=3, writer=False)) as lab:
        lab.must("node kill n1")
        lab.cluster.act("kill", "n2")
        lab.hand_over("node kill n3")
        killed = [event for event in lab.cluster.events() if event.kind == "killed"]
    assert [event.by for event in killed] == ["step lesson", "step lesson", "you"]


@pytest.mark.long(30)
def test_a_lessons_changes_of_members_are_not_by_you(tmp_path):
    with Lab(tmp_path, LessonCluster(nodes=1, writer=False)) as lab:
        for line in ("node add", "node replace n2", "tune --nodes 1"):
            lab.must(line)
        events = lab.cluster.events()
    assert [event.kind for event in events].count("removed") == 2
    assert [event.text for event in events if event.by == "you"] == []


@pytest.mark.long(10)
def test_an_earlier_slide_shows_its_own_cluster_and_a_jump_from_it_the_present(tmp_path):
    steps = Step(say="One."), Step(say="Three.", cluster=HELD)
    lesson = Lesson("T", "P", "E", steps, cluster=LessonCluster(nodes=1, writer=False))
    with presenting(lesson, tmp_path) as presenter:
        deck = presenter.deck
        presenter.settled()
        presenter.until(lambda: deck.frame is not None)
        deck.press("n")
        presenter.settled()
        presenter.until(lambda: len(deck.frame.nodes) == 3)
        deck.press("b")
        assert (deck.view.slide.title, len(deck.frame.nodes)) == ("T · 1", 1)
        deck.press("G")
        assert deck.view.slide.title == OTHER_CLUSTER
        presenter.type("slide 2")
        assert deck.view.mode == "live"
