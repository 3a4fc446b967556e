"""A release's file of `raftdeck claims --run` is still complete, although the benches have changed."""

import json
import os

import pytest

from dashboard.cli.main import main
from tests.releases.history import RELEASES, git, skip_without


@pytest.fixture
def results():
    skip_without("b5828a63")
    return json.loads(git("show", "b5828a63:cluster/bench/claims/claims.json"))


def judged(results, path, capfd):
    path.write_text(json.dumps(results))
    code = main(["claims", "--results", str(path), "--json"])
    return code, {row["name"]: row for row in json.loads(capfd.readouterr().out)["claims"]}


def test_a_claim_that_needs_a_newer_bench_is_inconclusive(results, tmp_path, capfd):
    code, rows = judged(results, tmp_path / "old.json", capfd)
    assert (code, rows["smr-is-consistent"]["verdict"]) == (0, "reproduced")
    for name in ("ledger-amplification", "kafka-failover"):  # a newer field, and a newer run
        assert rows[name]["undecided"] == "inconclusive"
        assert "raftdeck claims --run" in rows[name]["reason"]


def test_a_run_that_the_release_knew_is_still_missed(results, tmp_path, capfd):
    del results["runs"]["partitions"]
    code, rows = judged(results, tmp_path / "old.json", capfd)
    assert (code, rows["smr-is-consistent"]["verdict"]) == (3, "not measured")


def test_a_quick_run_that_only_its_command_shows_gives_no_verdict(results, tmp_path, capfd):
    _, rows = judged(results, tmp_path / "old.json", capfd)
    assert rows["scattered-copysets"]["command"] == "raftdeck dlog lab --rounds 1"
    assert rows["scattered-copysets"]["undecided"] == "inconclusive"


@pytest.mark.parametrize("release", RELEASES[1:])
def test_the_results_of_each_earlier_release_are_complete(release, tmp_path, capfd):
    skip_without(release)
    names = git("ls-tree", "-r", "--name-only", release).split()
    (name,) = (name for name in map(os.fsdecode, names) if name.endswith("/claims.json"))
    results = json.loads(git("show", f"{release}:{name}"))
    assert judged(results, tmp_path / "old.json", capfd)[0] == 0
