"""The examples of docs/how-to/client-mistakes.md, copied and run as a user would."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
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


def test_the_page_lists_every_example():
    page = (ROOT / "docs" / "how-to" / "client-mistakes.md").read_text("utf-8")
    assert re.findall(r"^\| `(\w+)`", page, re.M) == list(EXAMPLES) == list(REASONS)


@pytest.mark.process
@pytest.mark.long("programs")
@pytest.mark.parametrize("name", EXAMPLES)
def test_the_careless_program_fails_of_its_mistake_and_the_mended_one_passes(name, tmp_path):
    copy = shutil.copy(EXAMPLES[name], tmp_path)
    command = [sys.executable, "-m", "pytest", "-vv", f"{copy}::test_{name}", "--basetemp=temp"]
    command += ["--raftdeck-out=reports", "--junit-xml=junit.xml", "-o", "junit_logging=log"]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    print(said.stdout, said.stderr)

    assert re.search(r"= 1 failed, 1 passed in ", said.stdout)
    careless = ElementTree.parse(tmp_path / "junit.xml").find(".//testcase[failure]")
    assert careless.get("name") == f"test_{name}[careless]"
    reason = careless.find("failure").get("message") + careless.findtext("system-out")
    assert re.match(f"AssertionError: .*{REASONS[name]}", reason, re.S)
    results = [json.loads(path.read_text()) for path in tmp_path.glob("reports/*/results.json")]
    checks = [(x["name"], x["verdict"]) for result in results for x in result["checks"]]
    assert checks.count(("faults struck", "pass")) == 2
    assert [check for check in checks if check[1] != "pass"] == [("the test", "fail")]
