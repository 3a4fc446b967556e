"""The first lesson uses no term before it has explained it, in its texts and on the screen."""

import re
from contextlib import closing
from dataclasses import replace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import TUNED
from dashboard.course.catalogue import find
from dashboard.course.lesson import load, uses
from dashboard.presenter.pages.lab.effects import ALL_FIGURES
from dashboard.presenter.pages.messages.page import Traffic
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Measured, Size, Slide, View
from tests.dashboard.log_scenes import append, cluster, record
from tests.dashboard.scenes import START_MS, picture_of
from tests.support.commands import RAFTDECK
from tests.support.terminal import Terminal

LESSON = load(find("from-zero"))
JARGON = (
    "node", "client", "log", "entry", "no-op", "session", "acknowledge", "cluster", "majority", "leader",
    "follower", "timer", "election", "term", "candidate", "vote", "heartbeat", "commit", "partition", "quorum",
    "margin", "index", "append", "sync", "fsync", "replica", "lease", "snapshot", "linearizable", "pre-vote",
    "consensus", "latency", "sampled", "learner",
)  # fmt: skip


def early(text, steps):
    """Return the jargon in a text that the first `steps` have not introduced."""
    known = {term for step in LESSON.step[:steps] for term in step.introduces}
    return [term for term in JARGON if term not in known and uses(text, term)]


def test_no_text_uses_a_term_before_the_step_that_explains_it():
    assert early("A quorum commits entries.", 1) == ["commit", "quorum"], "the check must notice"
    assert early(LESSON.title, 0) == []
    for number, step in enumerate(LESSON.step, 1):
        shown = " ".join((step.say, step.ask, *step.answers, *step.do, step.then))
        assert early(shown, number) == [], shown
    assert early(LESSON.production + LESSON.exercise, len(LESSON.step)) == []


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("size", [Size(80, 24), Size(120, 36)], ids=str)
def test_the_stage_of_a_busy_cluster_shows_only_the_terms_so_far(size):
    picture = picture_of([cluster(3, contents=("x←1", "x←2", "x←3"))])
    beat = record(2, "n1", "n2", "Heartbeat", "held", term=4, commit=1)
    beside = PageInputs(traffic=Traffic(records=[append(1, "n2", "held"), beat]))
    for steps in range(1, len(LESSON.step) + 1):
        slide = Slide("", "", (), large=True, unknown=LESSON.unknown_after(steps))
        text = screen_text(compose(picture, View().with_slide(slide), size, beside))
        assert early(text, steps) == [], text
    assert all(uses(text, term) for term in ("leader", "term", "vote", "commit", "heartbeat"))


def test_the_laboratory_shows_the_figures_that_the_caption_has_measured():
    change = Event(9, START_MS + 5_000, "user", TUNED, None, "writers: 64 → 1")
    picture = picture_of([cluster(3)])
    picture = replace(picture, events=(change,))
    others = (1,) * (len(ALL_FIGURES) - 2)
    figures = Measured(START_MS, START_MS + 9_000, (1234, 7.5, *others), (567, 1.5, *others))
    slide = Slide("", "", (), page="lab", measured=(figures,))
    text = screen_text(compose(picture, View().with_slide(slide), Size(120, 36), PageInputs()))
    assert re.search(r"writes per second +1,234 → +567 ", text)
    assert re.search(r"latency, median +7.5 → +1.5 ms", text)


@pytest.mark.process
@pytest.mark.long(100)
def test_a_class_sees_each_step_on_the_stage_and_no_term_too_early(tmp_path):
    """It mostly waits for slow timers."""
    words = [*RAFTDECK, "lesson", "from-zero", "--present", "--data", str(tmp_path)]
    openings = [" ".join(re.sub(r"[\[\]]", "", step.say).split()[:5]) for step in LESSON.step]
    screens, steps, label = [], 1, "0"

    def is_plain():
        """A screen may be half painted: with the next step's terms, but not yet its text."""
        nonlocal steps
        text = terminal.text
        steps = max([steps, *(n for n, one in enumerate(openings, 1) if one in text)])
        return not early(text, steps)

    with closing(Terminal(words, size=(80, 24))) as terminal:
        while True:
            for _ in range(2):  # the first match may still have the hint of the slide before
                found = terminal.await_text(
                    rf"· (?!{label} )(\d+[a-z]?) of \d+ +(n: next|the end) *\n", 600
                )
                terminal.pump(0.2)
            terminal.await_that(is_plain, "a screen without later terms")
            screens.append(terminal.text)
            label, hint = found.groups()
            if hint == "the end":
                break
            terminal.press("n")
        terminal.press("qy")
        assert terminal.ends() == 0, terminal.said
    assert len(screens) > len(LESSON.step)
    assert any(all(x in text for x in ("LEADER", "clients", "x←4 │")) for text in screens)
