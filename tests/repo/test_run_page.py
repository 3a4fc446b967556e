"""The examples of docs/how-to/run.md, followed word for word."""

import json
import re
import shutil
import subprocess
from xml.etree import ElementTree

import pytest

from tests.repo.pages import Command
from tests.support.paths import ROOT
from tests.support.pinned import GO_CLIENTS, java_classpath, offline_go
from tests.support.tools import need

pytestmark = [pytest.mark.process, pytest.mark.long(30)]


def section(title):
    page = (ROOT / "docs/how-to/run.md").read_text(encoding="utf-8")
    [found] = [text for text in page.split("\n## ") if text.startswith(title)]
    return found


@pytest.mark.long(3)
def test_the_example_for_node_passes_alone_and_in_the_job_for_ci(person):
    need("node")
    person.follows(section("Node.js"))
    person.runs(Command(re.search("run: (raftdeck .*)", section("A job for CI"))[1]))
    suite = ElementTree.parse(person.checkout / "raftdeck-runs/junit.xml").getroot()
    assert [suite.get(count) for count in ("tests", "failures", "errors")] == ["3", "0", "0"]


def test_the_example_for_go_passes(pinned_etcd, monkeypatch, request):
    variables = offline_go(GO_CLIENTS)
    # The reader has another HOME, but must find Go's caches.
    caches = subprocess.check_output(["go", "env", "-json", "GOCACHE", "GOMODCACHE"])
    for name, value in (variables | json.loads(caches)).items():
        monkeypatch.setenv(name, value)
    person = request.getfixturevalue("person")
    for name in ("go.mod", "go.sum"):
        shutil.copy(GO_CLIENTS / name, person.checkout)
    person.follows(section("Go"))


def test_the_example_for_java_passes(monkeypatch, request):
    monkeypatch.setenv("CLASSPATH", java_classpath())
    request.getfixturevalue("person").follows(section("Java"))
