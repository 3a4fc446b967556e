"""`repro.sh --shrink` begins with the stored failure, unless its scenario was edited."""

import pytest

from cluster.chaos.evidence.record import HISTORY, Evidence
from cluster.chaos.plan import request
from cluster.chaos.scenario.script import Scenario
from cluster.check.finding import Finding, Verdict
from dashboard.cli.testing.shrinking import stored_run


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("old", "new", "is_stored"),
    [
        pytest.param("[workload]", "[mix]\n[workload]", True, id="empty table of 0.9.1"),
        pytest.param("power_loss = false", "", True, id="key that 0.9.1 lacks"),
        ("seconds = 3", "seconds = 4", False),
        ("seconds = 3", "", False),
        ("seconds = 3", "secs = 3", False),
    ],
)
def test_only_another_meaning_counts_as_an_edit(old, new, is_stored, tmp_path):
    evidence = Evidence(Scenario("t", "t", seconds=3), 1)
    evidence.found.append(Finding("steps", Verdict.FAIL, "no leader"))
    evidence.save(tmp_path)
    evidence.save_recipe(tmp_path)
    (tmp_path / HISTORY).touch()
    text = (path := tmp_path / "scenario.toml").read_text("utf-8")
    assert old in text
    path.write_text(text.replace(old, new), "utf-8")
    assert bool(stored_run([str(path)], request.TestRequest(), None)) is is_stored
