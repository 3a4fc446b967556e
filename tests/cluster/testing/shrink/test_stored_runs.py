"""`repro.sh --shrink` begins with the stored failure, unless its scenario was edited."""

import json
from pathlib import Path
from unittest.mock import Mock

import pytest

from cluster.testing.chaos.evidence.record import HISTORY, Evidence
from cluster.testing.chaos.plan import request
from cluster.testing.chaos.scenario.script import Scenario
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.shrink.session import stored_run
from tests.support.commands import call_raftdeck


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


@pytest.mark.long(3)
def test_ctrl_c_still_gives_the_json_and_the_folder(tmp_path, monkeypatch):
    evidence = Evidence(Scenario("t", "t", seconds=3), 1)
    reason = "add 1 (process c1, line 7, failed), read (process c2, line 8), T3071 (line 9)"
    evidence.found.append(Finding("set", Verdict.FAIL, reason))
    evidence.save(tmp_path)
    monkeypatch.setattr(
        "cluster.testing.chaos.runner.run_plan", Mock(side_effect=KeyboardInterrupt)
    )
    code, out, err = call_raftdeck(
        "test", str(tmp_path), "--shrink", "--json", "--out", str(tmp_path)
    )
    shrunk = json.loads(out)["shrunk"]
    assert (code, shrunk["interrupted"]) == (130, True)
    assert "before you share" not in err
    page = Path(shrunk["folder"], "README.md").read_text("utf-8")
    assert "add 1 (process c1, failed), read (process c2), T3071\n" in page
