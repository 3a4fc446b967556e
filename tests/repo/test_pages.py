"""The README and the pages in docs/, followed word for word, each in a copy of the checkout.

tests/repo/pages.py says what counts as a step, and when an output matches.
"""

import fcntl
import re
from pathlib import Path

import pytest

from cluster.bench.report import BenchReport, judge, limit
from node.engines.go_program import program_path
from tests.repo.pages import PAGES, Block, Command, name_of, section_of, steps_of
from tests.support.installing import require_badger
from tests.support.paths import ROOT
from tests.support.reader import (
    Person,
    exit_code_of,
    patched,
    pattern_of,
)

pytestmark = pytest.mark.process

MARKS = {
    "test-your-program.md": [pytest.mark.long(30, core=True)],  # it finds a planted bug
    "explore.md": [pytest.mark.long(30), pytest.mark.needs("etcdctl")],
    "explore-a-service.md": [pytest.mark.long(100), pytest.mark.needs("etcdctl")],
    "engines.md": [pytest.mark.long(300)],
    "kubernetes.md": [pytest.mark.long(100), pytest.mark.needs("kube-apiserver")],
    "benchmarks.md": [pytest.mark.long(1000), pytest.mark.alone],
}
RUN = ROOT / "docs/how-to/run.md"
"""Its examples need Go, Java and Node.js, so test_run_page.py follows them one by one."""
OWN_SECTIONS = {
    "write-a-recipe.md": [
        "Upgrade a cluster while it serves",
        "Change the members",
        "Galera, after all nodes have died",
    ],
}
"""They need further servers, so test_declared_examples.py follows them."""
SERVERS = {
    "real-servers.md": ["pinned_etcd", "pinned_kafka", "default_ports"],
    "etcd.md": ["default_ports"],
    "kafka.md": ["default_ports"],
    "disk-bugs.md": ["pinned_etcd"],
    "engines.md": ["built_badger", "default_ports"],
    "testing.md": ["pinned_etcd"],
    "write-a-recipe.md": ["pinned_etcd"],
    "test-with-a-client.md": ["installed_valkey"],
}


@pytest.fixture
def built_badger(monkeypatch: pytest.MonkeyPatch) -> None:
    """The reader has an empty home, and would download and build it in every run."""
    require_badger()
    monkeypatch.setenv("XDG_CACHE_HOME", str(program_path().parents[2]))


@pytest.fixture
def default_ports(tmp_path_factory):
    """The pages that use the default ports of etcd or Kafka take turns, also in different workers."""
    with (tmp_path_factory.getbasetemp().parent / "default-ports.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def has_work(page: Path) -> bool:
    steps = steps_of(page.read_text(encoding="utf-8"))
    return any(isinstance(step, Block) or step.is_run for step in steps)


def test_each_diff_of_a_source_file_still_applies():
    """The pages run too rarely to notice a change of the source."""
    diffs = [
        step
        for page in PAGES
        for step in steps_of(page.read_text(encoding="utf-8"))
        if isinstance(step, Block) and step.language == "diff" and (ROOT / step.file).exists()
    ]
    assert len(diffs) >= 10
    for diff in diffs:
        patched((ROOT / diff.file).read_text(encoding="utf-8"), diff)


@pytest.mark.long(100, core=True)
def test_every_command_does_what_the_readme_says(person: Person) -> None:
    assert has_work(PAGES[0])
    person.follows(PAGES[0].read_text(encoding="utf-8"))


@pytest.mark.long(10)
def test_the_example_that_launches_a_cluster_works_twice(person: Person) -> None:
    page = (ROOT / "docs" / "how-to" / "operate.md").read_text(encoding="utf-8")
    (example,) = [step for step in steps_of(page) if isinstance(step, Block)]
    person.uses(example)
    person.uses(example)


@pytest.mark.long(10)
def test_the_examples_of_the_log_work_twice_in_one_directory(person: Person) -> None:
    for name in ("how-to/write-ahead-log.md", "explanation/wal.md"):
        for step in steps_of((ROOT / "docs" / name).read_text(encoding="utf-8")):
            if isinstance(step, Block):
                person.uses(step)
                person.uses(step)
            elif step.output:
                person.runs(step)


@pytest.mark.long(30)
@pytest.mark.parametrize(
    "page",
    [
        pytest.param(page, marks=MARKS.get(page.name, []))
        for page in PAGES[1:]
        if has_work(page) and page != RUN
    ],
    ids=name_of,
)
def test_every_command_does_what_the_page_says(page: Path, request: pytest.FixtureRequest) -> None:
    for fixture in SERVERS.get(page.name, ()):
        request.getfixturevalue(fixture)
    text = page.read_text(encoding="utf-8")
    for title in OWN_SECTIONS.get(page.name, ()):
        text = text.replace(section_of(text, title), "")
    request.getfixturevalue("person").follows(text)


@pytest.mark.long(30, core=True)
@pytest.mark.parametrize(
    "page",
    [
        "```console\n$ raftdeck status\n```",
        "```console\n$ echo one\ntwo\n```",
        "```console\n$ true  # exit code 6\n```",
        "```python\nimport nothing\n```",
        "```python\ndef test_it():\n    assert 0\n```",
        "In `README.md`:\n\n```diff\n no such line\n+new\n```",
    ],
)
def test_a_wrong_page_fails(person: Person, page: str) -> None:
    with pytest.raises(AssertionError):
        person.follows(page)


def test_a_wrong_output_is_noticed() -> None:
    wanted = pattern_of(["kill: n5 killed", "…", "  +1.5 x … y"])
    assert re.fullmatch(wanted, "kill: n3 killed\nmore\n +22.75 x and y\n")
    assert not re.fullmatch(wanted, "kill: n3 paused\n +22.75 x and y\n")
    assert not re.fullmatch(wanted, "kill: n3 killed\n")


def test_any_node_may_lead() -> None:
    wanted = pattern_of(["killed o o o o x  not o"])
    assert re.fullmatch(wanted, "killed x ^ o o o  not o\n")
    assert not re.fullmatch(wanted, "killed x ^ o o o  not x\n")


@pytest.mark.parametrize(
    ("ratios", "code"),
    [
        ([judge("a", 2, 1), judge("no goal", 2, None)], 0),
        ([judge("a", 0, 1), limit("b", 2, 1)], 0),
        ([judge("a", None, 1), limit("b", 1, 2)], 3),
    ],
)
def test_a_bench_must_succeed_unless_it_says_that_a_figure_is_missing(ratios, code) -> None:
    printed = "\n".join(BenchReport("wal", [{}], ratios).ratio_lines())
    assert exit_code_of(Command("raftdeck bench wal"), printed) == code
