"""The report and the dashboard of a single server without roles."""

from dataclasses import replace

import pytest

from cluster.common.html.axis import Axis
from cluster.emulator.status.significance import MachineLoad
from cluster.testing.chaos.evidence.record import HISTORY, REPORT, Evidence, Sample
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster
from cluster.testing.check.report.setting import FaultSpan, Setting
from dashboard.presenter.chrome.header import header_row
from tests.dashboard.scenes import frame_of, parts_of, picture_of, view_of


@pytest.mark.parametrize("leaders", [[], [(1, 1)]])
def test_a_node_follows_only_where_one_leads(tmp_path, leaders):
    samples = [Sample(0, {1: "follower"}, []), Sample(1, {1: "follower"}, leaders)]
    (tmp_path / HISTORY).touch()
    Evidence(Scenario("", cluster=ScenarioCluster(1)), 1, seconds=2, samples=samples).save(tmp_path)
    conclude(tmp_path)
    page = (tmp_path / REPORT).read_text()
    assert ("follows" in page) == bool(leaders)
    assert "1 node " in page


def test_the_header_counts_one_node():
    frame = frame_of(0, parts_of("healthy", 3, 0)[:1])
    assert "1 node: " in str(header_row(picture_of([frame]), view_of("healthy"), 120))


def test_equal_faults_are_named_once():
    faults = [FaultSpan(1, 2, "kill n1", ""), FaultSpan(3, 5, "kill n1", "")]
    assert Setting(Axis(9), faults).near(0, 4) == "during kill n1 (2 times)"


def test_a_run_takes_a_frame_that_has_the_load_of_the_machine():
    frame = frame_of(0, parts_of("healthy", 3, 0))
    evidence, busy = Evidence(Scenario(""), 1), replace(frame, machine=MachineLoad(0.1, 0.9))
    assert evidence.sample(busy).figures == evidence.sample(frame).figures
