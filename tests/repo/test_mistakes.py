"""The examples of docs/how-to/client-mistakes.md, copied and run as a user would."""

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
    "no_retry": "request timed out.*fails if the first Put on `status` is not applied",
    "timeout_taken_for_not_written": "booked twice.*fails if the first Txn on `balance` is applied",
    "watch_skips_a_compaction": "missed a delete.*fails if .*etcd compacts its history",
    "lock_outlives_its_lease": "a former holder has written.*fails if the leases expire",
    "expired_token": "invalid auth token.*fails if the auth token expires",
    "acks_1": "record is lost.*fails if the leader is cut off",
    "retry_without_idempotence": "stored twice.*fails if the first Produce on `orders` is applied",
    "short_delivery_timeout": "_MSG_TIMED_OUT.*fails if the leader dies",
    "commit_before_the_work": "skipped.*fails if .*the first Produce on `bills`",
    "work_after_a_rebalance": "cooked twice.*fails if the group rebalances",
}
"""What the failure of each careless program says."""
NAMED = {
    "no_retry": ("etcd", "a write was dropped"),
    "acks_1": ("kafka", r"record is lost.*b'soup' in \[b'pizza'"),
    "short_delivery_timeout": ("kafka", "given up.*_MSG_TIMED_OUT"),
}
"""The mistakes that need no injected answer, with their server and their failure."""


def test_the_page_shows_the_code_of_every_example():
    page = (ROOT / "docs" / "how-to" / "client-mistakes.md").read_text("utf-8")
    excerpts = dict(re.findall(r"^### .*?`(\w+)`.*?^```py\n(.*?)^```", page, re.M | re.S))
    assert list(excerpts) == list(EXAMPLES) == list(REASONS)
    for name, code in excerpts.items():
        assert textwrap.indent(code.replace("\n\n\n", "\n\n"), "    ") in EXAMPLES[name].read_text(
            "utf-8"
        ), name


def run_both(example, name, directory, *options):
    """Return the failure of the careless program, and the results. The mended one must pass."""
    copy = shutil.copy(example, directory)
    command = [sys.executable, "-m", "pytest", "-vv", f"{copy}::test_{name}", "--basetemp=temp"]
    command += ["--raftdeck-out=reports", "--junit-xml=junit.xml", *options]
    said = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    print(said.stdout, said.stderr)
    assert re.search(r"= 1 failed, 1 passed in ", said.stdout)
    careless = ElementTree.parse(directory / "junit.xml").find(".//testcase[failure]")
    assert careless.get("name") == f"test_{name}[careless]"
    results = [json.loads(path.read_text()) for path in directory.glob("reports/*/results.json")]
    return careless.find("failure").get("message"), results


@pytest.mark.long(300)
@pytest.mark.process
@pytest.mark.parametrize("name", EXAMPLES)
def test_explore_finds_the_mistake_of_the_careless_program_and_passes_the_mended_one(
    name, tmp_path
):
    reason, _ = run_both(EXAMPLES[name], name, tmp_path)
    assert re.search(REASONS[name], reason, re.S)


@pytest.mark.long(100)
@pytest.mark.process
@pytest.mark.parametrize("is_real", [False, True], ids=["own", "real"])
@pytest.mark.parametrize("name", NAMED)
def test_a_named_fault_has_the_same_result_on_the_real_server(name, is_real, tmp_path, request):
    server, failure = NAMED[name]
    if is_real:
        request.getfixturevalue(f"pinned_{server}")
    example = ROOT / "docs" / "examples" / "test_named_faults.py"
    reason, results = run_both(example, name, tmp_path, *["--raftdeck-real"] * is_real)
    assert re.match(f"AssertionError: .*{failure}", reason, re.S)
    assert {result["system"].split()[0] for result in results} == {
        server if is_real else "raftdeck"
    }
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
def test_the_example_of_the_readme_passes_with_idempotence(tmp_path):
    blocks = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text("utf-8"), re.S)
    source = next(x for x in blocks if "explore(" in x)
    (tmp_path / "test_it.py").write_text(source.replace("idempotence=False", "idempotence=True"))
    command = [sys.executable, "-m", "pytest", "--basetemp=temp"]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "= 1 passed" in said, said


@pytest.mark.process
@pytest.mark.long(100)
@pytest.mark.parametrize("attempt", range(5))
def test_the_real_kafka_loses_records_with_acks_1_every_time(attempt, pinned_kafka, tmp_path):
    said = on_real_servers((ROOT / "docs/examples/test_real_kafka.py").read_text("utf-8"), tmp_path)
    assert "AssertionError: 10 of 10 acknowledged records are lost" in said, said
