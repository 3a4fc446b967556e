"""The laboratory shows the figures of the caption beside it, and otherwise the present ones."""

import re
from dataclasses import replace

import pytest

from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import TUNED, Knobs, LoadFigures
from cluster.emulator.status.write_time import WriteTime
from dashboard.course import experiments
from dashboard.course.lab import Lab
from dashboard.course.lesson import Lesson, Step
from dashboard.course.write_experiments import figures_of
from dashboard.presenter.screen import PageInputs, compose, screen_text
from dashboard.presenter.view import Measured, Size, Slide, View
from dashboard.screen.slide_show import SlideShow
from node.system import features
from tests.dashboard.log_scenes import cluster
from tests.dashboard.scenes import START_MS, picture_of
from tests.support.waiting import wait_until

TIME = WriteTime(
    queue_ms=0, fsync_ms=4.3, network_ms=0.2, cpu_ms=1, batch_wait_ms=0, latency_ms=5.5,
    bottleneck="fsync", samples=90, at_client=True,
)  # fmt: skip
PRINTED = Measured(START_MS, START_MS + 1_000, None, ())


def laboratory(measured, events=(), **fields):
    picture = replace(picture_of([replace(cluster(3), **fields)]), events=events)
    slide = Slide("", "", (), page="lab", measured=measured)
    return screen_text(compose(picture, View().with_slide(slide), Size(80, 24), PageInputs()))


def test_a_slide_has_only_the_figures_of_its_own_result(tmp_path, monkeypatch):
    def measure(lab):
        lab.measured.append(PRINTED._replace(from_ms=len(lab.measured)))
        yield "1 write"

    def numbers():
        return [one.from_ms for one in show.slide.measured]

    monkeypatch.setitem(experiments.EXPERIMENTS, "store", measure)
    step = Step(ask="How many?", show="store", number=r"(\d) write")
    expected = [[], [0], [], [1], [], []]  # twice a question and its result; production; exercise
    with Lab(tmp_path) as lab, SlideShow(Lesson("T", "P", "E", (step, step)), lab) as show:
        for figures in expected:
            assert wait_until(lambda: show.slide.hint in ("n: next", "the end"))
            assert numbers() == figures
            show.turn(1)
        for figures in reversed(expected):
            assert numbers() == figures
            show.turn(-1)


@pytest.mark.parametrize(("kind", "shown"), [("leader", 4.3), (TUNED, 9.1), ("fault", 9.1)])
def test_a_printed_time_gives_way_when_the_presenter_changes_something(kind, shown):
    event = Event(9, PRINTED.until_ms + 1, "user", kind, None, "writers: 64 → 1")
    measured = (PRINTED._replace(write_time=TIME),)
    text = laboratory(measured, (event,), write_time=replace(TIME, fsync_ms=9.1))
    assert f"fsync {shown} " in text


def test_a_load_of_keys_that_has_just_begun_is_being_measured():
    assert "│ – measuring …" in laboratory((), knobs=Knobs(load=True))


def test_the_disks_show_the_rates_by_which_the_caption_has_counted():
    """With a copyset for each batch, a slow cluster leaves some disk idle in most single seconds."""
    measured = (PRINTED._replace(disks=((1, 2.5e6), (2, 0), (3, 1.5e6))),)
    text = laboratory(measured, knobs=Knobs(load=True, load_type="records"))
    assert re.findall(r"││ n\d .* (\S+) *│", text) == ["2.5", "0", "1.5"]


@pytest.mark.parametrize(("p99_ms", "shown"), [(9, 9), (5, None)])
def test_the_table_has_the_latency_of_the_caption_and_no_p99_below_it(p99_ms, shown):
    load = LoadFigures(p50_ms=4, p99_ms=p99_ms, writers=1)
    frame = replace(cluster(3), knobs=Knobs(load=True), load=load, write_time=TIME)
    assert figures_of(frame)[1:3] == (TIME.latency_ms, shown)


@pytest.mark.parametrize(
    ("using", "has_proc", "is_emulated"),
    [({}, True, False), ({"machines": "emulated"}, True, True), ({"machines": "emulated"}, False, False)],
)  # fmt: skip
def test_the_papers_experiment_is_emulated_only_where_a_lesson_asks_and_the_system_can(
    using, has_proc, is_emulated, monkeypatch
):
    counters = features.Feature("/proc", lambda: has_proc)
    monkeypatch.setitem(features.FEATURES, "benches that read the kernel's counters", counters)
    lines = experiments.call("logs_and_cluster", None, using)
    assert ("--emulated" in next(x for x in lines if x.startswith("$"))) is is_emulated
