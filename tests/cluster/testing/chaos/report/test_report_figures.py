"""The report's charts of commit index, batching, bytes and latency."""

import re

from cluster.emulator.status.events import Event
from cluster.emulator.status.knobs import TUNED
from cluster.testing.chaos.evidence.record import HISTORY, REPORT, Evidence
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.scenario.script import Scenario
from tests.dashboard.scenes import START_MS, frames_of


def test_each_chart_has_its_lines_its_scale_and_the_changes_of_settings(tmp_path):
    evidence = Evidence(Scenario(""), 1, seconds=14, began_unix_ms=START_MS)
    evidence.events.append(Event(1, START_MS + 7_000, "user", TUNED, None, "writers: 64 → 1"))
    for frame in frames_of("healthy", 3, step_ms=1_000):
        evidence.sample(frame)
    evidence.save(tmp_path)
    (tmp_path / HISTORY).touch()
    conclude(tmp_path)
    page = (tmp_path / REPORT).read_text()
    charts = {part.partition("<")[0]: part for part in page.split("<h3>")}
    assert ">writers 1<" in charts["Nodes"]
    for title, lines, top in (
        ("Commit index", 2, "300,000"),
        ("Acknowledged writes", 1, "8,000/s"),
        ("Latency over two seconds at the leader", 2, "10 s"),
        ("Entries per fsync", 2, "100"),
        ("MB/s written", 3, "60"),
    ):
        assert len(re.findall(r'd="M[^"M]*L[^"M]*"', charts[title])) == lines
        assert f">{top}<" in charts[title]
        assert "writers: 64 → 1" in charts[title]
