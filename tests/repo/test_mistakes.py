"""The examples of docs/how-to/client-mistakes.md, copied and run as a user would."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import textwrap
from xml.etree import ElementTree

import pytest

from tests.support.paths import ROOT

EXAMPLES = {
    name: path
    for path in sorted((ROOT / "docs" / "examples").glob("test_*_mistakes.py"))
    for name in re.findall(r"def test_(\w+)", path.read_text("utf-8"))
}
REASONS = {
    "no_retry": "a write was dropped.*etcdserver: request timed out",
    "timeout_taken_for_not_written": "booked twice.*b'20' ==",
    "watch_skips_a_compaction": "missed a delete.*menu/pizza",
    "lock_outlives_its_lease": "a former holder has written.*b'old' ==",
    "expired_token": "locked out.*etcdserver: invalid auth token",
    "acks_1": r"record is lost.*b'soup' in \[b'pizza'",
    "retry_without_idempotence": "stored twice.*b'soup', b'soup'",
    "short_delivery_timeout": "given up.*_MSG_TIMED_OUT",
    "commit_before_the_work": r"skipped.*\[b'soup'\] ==",
    "work_after_a_rebalance": r"cooked twice.*\[b'pizza', b'pizza'\] ==",
}
"""What the failed assertion of each careless program says, followed by its log."""
REAL = {"no_retry": "etcd", "acks_1": "kafka", "short_delivery_timeout": "kafka"}
"""The mistakes that need no injected answer, with their server."""


def test_the_page_shows_the_code_of_every_example():
    page = (ROOT / "docs" / "how-to" / "client-mistakes.md").read_text("utf-8")
    excerpts = dict(re.findall(r"^### .*?`(\w+)`.*?^```py\n(.*?)^```", page, re.M | re.S))
    assert list(excerpts) == list(EXAMPLES) == list(REASONS)
    for name, code in excerpts.items():
        assert textwrap.indent(code.replace("\n\n\n", "\n\n"), "    ") in EXAMPLES[name].read_text(
            "utf-8"
        ), name


@pytest.mark.long(100)
@pytest.mark.process
@pytest.mark.parametrize(
    ("name", "server"),
    [*(pytest.param(x, "", marks=pytest.mark.long(100), id=x) for x in EXAMPLES), *REAL.items()],
)
def test_the_careless_program_fails_of_its_mistake_and_the_mended_one_passes(
    name, server, tmp_path, request
):
    copy = shutil.copy(EXAMPLES[name], tmp_path)
    command = [sys.executable, "-m", "pytest", "-vv", f"{copy}::test_{name}", "--basetemp=temp"]
    command += ["--raftdeck-out=reports", "--junit-xml=junit.xml", "-o", "junit_logging=log"]
    if server:
        request.getfixturevalue(f"pinned_{server}")
        command.append("--raftdeck-real")
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    print(said.stdout, said.stderr)

    assert re.search(r"= 1 failed, 1 passed in ", said.stdout)
    careless = ElementTree.parse(tmp_path / "junit.xml").find(".//testcase[failure]")
    assert careless.get("name") == f"test_{name}[careless]"
    reason = careless.find("failure").get("message") + careless.findtext("system-out")
    assert re.match(f"AssertionError: .*{REASONS[name]}", reason, re.S)
    results = [json.loads(path.read_text()) for path in tmp_path.glob("reports/*/results.json")]
    assert {result["system"].split()[0] for result in results} == {server or "raftdeck"}
    checks = [(x["name"], x["verdict"]) for result in results for x in result["checks"]]
    assert checks.count(("faults struck", "pass")) == 2
    assert [check for check in checks if check[1] != "pass"] == [("the test", "fail")]


def on_real_servers(source, directory):
    (directory / "test_it.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "--raftdeck-real", "--basetemp=temp"]
    return subprocess.run(
        command, cwd=directory, capture_output=True, text=True, check=False
    ).stdout


@pytest.mark.process
@pytest.mark.long(100)
def test_the_example_of_the_readme_passes_on_the_real_kafka(pinned_kafka, tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text("utf-8"), re.S)
    said = on_real_servers(next(x for x in blocks if "raftdeck.kafka(" in x), tmp_path)
    assert "= 1 passed" in said, said
    assert json.loads(next(tmp_path.rglob("results.json")).read_text())["system"].startswith(
        "kafka"
    )


@pytest.mark.process
@pytest.mark.long(100)
@pytest.mark.parametrize("attempt", range(5))
def test_the_real_kafka_loses_records_with_acks_1_every_time(attempt, pinned_kafka, tmp_path):
    said = on_real_servers((ROOT / "docs/examples/test_real_kafka.py").read_text("utf-8"), tmp_path)
    assert "AssertionError: 10 of 10 acknowledged records are lost" in said, said
