"""`bench counts` on real processes: every count has a value, or a reason."""

import json
import os

import pytest

from cluster.bench.counts import run
from cluster.bench.counts.meters import NotCountedError, system_calls
from cluster.common.exits import MissingExtraError
from cluster.common.files.paths import list_runs
from dashboard.cli.main import main

pytestmark = pytest.mark.process


@pytest.mark.long(30)
def test_every_case_has_a_count_or_a_reason_and_nothing_is_left(tmp_path, capfd):
    words = ["--requests", "20", "--top", "3", "--data", str(tmp_path), "--json"]
    assert main(["bench", "counts", *words]) == 0
    rows = json.loads(capfd.readouterr().out)["rows"]
    cases = {"put", "batch", "read", "idle second", "etcd", "kafka", "kv put", "status"}
    assert {row["case"] for row in rows} == cases
    for row in rows:
        for name in row.keys() & {"calls", "system_calls", "modules"}:
            assert row["note"] if row[name] is None else len(row[f"top_{name}"]) == 3
    assert any(row["calls"] for row in rows if row["section"] == "processes")
    assert (list_runs(), list(tmp_path.iterdir())) == ([], [])


def test_system_calls_are_unknown_if_strace_is_missing_or_refused(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(NotCountedError, match="strace is not installed"):
        system_calls(tmp_path, [os.getpid()], pytest.fail)
    (tmp_path / "strace").write_text("#!/bin/sh\necho attach: Operation not permitted >&2\n")
    (tmp_path / "strace").chmod(0o755)
    with pytest.raises(NotCountedError, match="not permitted"):
        system_calls(tmp_path, [os.getpid()], pytest.fail)


def test_a_port_without_its_extra_is_unknown_with_the_reason(tmp_path, monkeypatch, capfd):
    def refuse(_extra, module):
        raise MissingExtraError(f"{module} is missing")

    monkeypatch.setattr(run, "require_extra", refuse)
    assert main(["bench", "counts", "--only", "etcd", "--data", str(tmp_path)]) == 0
    assert "Unknown (–): aetcd is missing" in capfd.readouterr().out
