"""What a student types first, and what raftdeck answers."""

import re
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster.testing.chaos import runner
from cluster.testing.check.finding import Verdict
from dashboard.cli.main import main
from dashboard.course import own_raft
from dashboard.course.terminal import folded


@pytest.mark.parametrize(
    ("words", "remedy"),
    [
        (["test", "-w", "echo"], "name it with --bin"),
        (["test", "--bin", "sh", "node.sh"], "--bin sh -- node.sh"),
        (["test", "--bin", "sh node.sh"], "--bin sh -- node.sh"),
        (["up", "--bin", "sh", "node.sh"], "--bin sh -- node.sh"),
        (["up", "--bin", "sh node.sh"], "--bin sh -- node.sh"),
    ],
)
def test_a_wrong_way_to_name_the_program_gets_the_right_one(
    words, remedy, capsys, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    Path("node.sh").write_text("exec ./node\n")
    assert main(words) == 2
    assert remedy in capsys.readouterr().err


@pytest.mark.long(1, core=True)
def test_the_stages_are_listed_in_the_order_of_the_track(capsys):
    assert main(["test", "--list"]) == 0
    found = re.findall(r"\braft-([a-z-]+)", capsys.readouterr().err)
    assert found == [
        "election",
        "replication",
        "partitions",
        "persistence",
        "power-cuts",
        "snapshots",
        "retries",
        "members",
    ]


@pytest.mark.parametrize(
    ("stage", "verdict", "following"),
    [
        ("raft-election", Verdict.PASS, [f"raft-replication --bin {sys.executable} -- my.py"]),
        ("raft-election", Verdict.FAIL, []),
        ("raft-power-cuts", Verdict.PASS, [f"own-raft --bin {sys.executable} -- my.py"]),
    ],
)
def test_a_passed_stage_names_the_next(stage, verdict, following, *, capsys, tmp_path, monkeypatch):
    result = SimpleNamespace(document=lambda: {"verdict": verdict, "report": ""}, problems=[])
    monkeypatch.setattr(runner, "run_plan", lambda *_, **__: result)
    main(["test", stage, "--out", str(tmp_path), "--bin", sys.executable, "--", "my.py"])
    assert re.findall("the next stage: raftdeck test (.*)", capsys.readouterr().err) == following


@pytest.mark.long(1, core=True)
def test_the_rest_of_a_long_line_of_code_stays_inside_its_statement():
    for name in own_raft.methods(own_raft.REFERENCE.read_text()):
        for line in own_raft.excerpt(name):
            first, *others = [len(row) - len(row.lstrip()) for row in folded(line, 80)]
            assert all(indent > first for indent in others), line
