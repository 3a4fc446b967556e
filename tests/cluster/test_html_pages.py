"""Each kind of HTML page shows a user's text as text, and never as markup."""

import json
import subprocess
import sys
from html.parser import HTMLParser

import pytest

from cluster.bench.charts import Chart
from cluster.bench.page import Section, as_html, as_text
from cluster.bench.report import BenchReport, judge
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.messages import MessageRecord
from cluster.testing.chaos.evidence.record import HISTORY, REPORT, Evidence, Sample
from cluster.testing.chaos.report.files import conclude
from cluster.testing.chaos.scenario.script import Scenario
from dashboard.cli.main import main


def marked(name):
    """Return a text that would end an attribute and open an element."""
    return f'"><i>{name}&lt;'


class Page(HTMLParser):
    def __init__(self, html):
        super().__init__()
        self.tags, self.text = set(), ""
        self.feed(html)

    def handle_starttag(self, tag, attrs):
        self.tags.add(tag)

    def handle_data(self, data):
        self.text += data


def assert_shown_as_text(html, names):
    page = Page(html)
    assert "svg" in page.tags
    assert "i" not in page.tags
    assert [name for name in names.split() if marked(name) not in page.text] == []


def write_stale_read(path):
    key, process = marked("key"), marked("")
    operations = [("write", marked("new"), marked("new")), ("read", None, marked("old"))]
    lines = [
        {"process": process, "type": kind, "f": f, "key": key, "value": value}
        for f, argument, result in operations
        for kind, value in (("invoke", argument), ("ok", result))
    ]
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def test_the_picture_of_a_counterexample_escapes_text(tmp_path):
    history, target = tmp_path / f"{marked('file')}.jsonl", tmp_path / "why.html"
    write_stale_read(history)
    assert main(["check", str(history), "--model", "register", "--html", str(target)]) == 1
    assert_shown_as_text(target.read_text(), "file key new old")


def test_the_report_of_a_scenario_escapes_text(tmp_path):
    fault = FaultTruth(
        1, "disk-fail", (2,), f"disk {marked('fault')}", 0, 900, None, 1, marked("proof")
    )
    evidence = Evidence(
        Scenario(marked("title"), marked("name"), marked("source")),
        1,
        system=marked("system"),
        model="register",
        seconds=1,
        faults={1: fault},
        events=[Event(1, 500, "system", "crashed", 2, marked("event"), marked("effect"))],
        story=[(0.1, marked("step"))],
        samples=[Sample(0, {1: marked("state")}, [])],
    )
    words = {name: marked(name) for name in ("kind", "sender", "receiver", "summary", "reason")}
    evidence.take_messages(
        [MessageRecord(sequence=1, at_us=0, fields={"": marked("field")}, **words)]
    )
    evidence.save(tmp_path)
    write_stale_read(tmp_path / HISTORY)
    conclude(tmp_path)
    names = "title name source system fault proof event effect step key new old"
    names += " kind sender receiver summary reason field"
    assert_shown_as_text((tmp_path / REPORT).read_text(), names)


def test_the_report_of_a_bench_escapes_text():
    chart = Chart(marked("chart"), {marked("curve"): {1: 5, 3: 50}}, marked("axis"))
    section = Section(
        marked("title"), [marked("text")], [marked("column")], [[marked("cell")]], [chart]
    )
    ratios = [judge(marked("ratio"), 1, 2)]
    report = BenchReport(marked("bench"), [], ratios, {"cpu": marked("cpu")}, marked("commit"))
    names = "chart curve axis title text column cell ratio bench cpu commit"
    assert_shown_as_text(as_html(report, [section]), names)


@pytest.mark.parametrize(("rows", "is_folded"), [(40, False), (41, True)])
def test_a_long_table_is_folded(rows, is_folded):
    html = as_html(BenchReport("x", [], []), [Section("", (), ["N"], [[1]] * rows)])
    assert ("details" in Page(html).tags) == is_folded


def test_only_leading_columns_are_repeated_in_the_parts_of_a_wide_table():
    section = Section("title", (), ("CASE", "FIRST", "VALUE"), [("a", 1, 2)])
    words = as_text([section], 12).split()
    assert words == ["title", "CASE", "FIRST", "a", "1", "CASE", "VALUE", "a", "2"]


@pytest.mark.process
@pytest.mark.long(3)
def test_jinja2_is_not_imported_before_a_page_is_rendered():
    program = "import sys, cluster.bench.page, cluster.testing.chaos.report.files; print('jinja2' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"
