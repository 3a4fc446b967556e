"""`raftdeck docs`. tests/repo/test_packaging.py runs it from a wheel."""

import re

import click
import pytest

from cluster.common.exits import CommandError, Exit
from dashboard.cli.common.running import run
from dashboard.cli.main import main
from tests.support.paths import ROOT


@pytest.mark.parametrize(
    ("words", "file"),
    [
        ([], "README.md"),
        (["tutorial"], "tutorial.md"),
        (["python"], "reference/python/README.md"),
        (["reference/python/README"], "reference/python/README.md"),
        (["own-raft"], "how-to/own-raft.md"),
        (["docs/how-to/run.md"], "how-to/run.md"),
        (["../reference/faults.md#net"], "reference/faults.md"),
        (["test_tickets.py"], "examples/test_tickets.py"),
        (["etcd.toml"], "../cluster/kinds/server/recipes/etcd.toml"),
        (["../../dashboard/course/durable_kv.py"], "../dashboard/course/durable_kv.py"),
        (["test_real_kafka.py"], "examples/test_real_kafka.py"),
        (["changelog"], "../CHANGELOG.md"),
    ],
)
def test_a_name_a_path_or_a_link_prints_its_file_unchanged(words, file, capsys):
    assert main(["docs", *words]) == 0
    assert capsys.readouterr().out == (ROOT / "docs" / file).read_text("utf-8")


@pytest.mark.parametrize(
    ("page", "advice"),
    [
        ("faults", "reference/faults, reference/python/faults"),
        ("tutorail", "did you mean: tutorial"),
        ("pyproject.toml", "has no page"),
        ("xyzzy leader", "has no page 'xyzzy leader', and a search finds nothing; for the index"),
        ("contributing/adr", "contributing/adr/0001-click-for-the-command-line"),
        ("pictures/report.png", str(ROOT / "docs/pictures/report.png")),
        ("../pyproject.toml", "has no page"),
    ],
)
def test_an_unknown_page_is_refused_with_advice(page, advice, capsys):
    assert main(["docs", page]) == Exit.USAGE
    assert advice in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "page"),
    [
        (["queue"], "how-to/write-ahead-log"),
        (["Go"], "how-to/run"),
        (["group", "commit"], "explanation/wal"),
        (["ssh tunnel"], "how-to/dashboard"),
        (["--allow-faults"], "reference/screens"),
    ],
)
def test_words_that_name_no_page_are_searched(words, page, capsys):
    assert main(["docs", "--", *words]) == 0
    *hits, last = capsys.readouterr().out.splitlines()
    pages = [line.partition(":")[0] for line in hits[::2]]
    assert page in pages
    assert last.endswith(f"raftdeck docs {pages[0]}")
    assert main(["docs", pages[0], "--path"]) == 0


@pytest.fixture
def on_terminal(monkeypatch, capsys):
    def show(page):
        monkeypatch.setenv("COLUMNS", "60")
        monkeypatch.setattr("sys.stdout.isatty", lambda: True)
        assert main(["docs", page]) == 0
        return click.unstyle(capsys.readouterr().out)

    return show


def test_a_terminal_gets_prose_in_its_width_and_links_by_name(on_terminal):
    shown = on_terminal("lessons")
    assert max(map(len, shown.partition("$ ")[0].splitlines())) <= 60
    assert "lessons (reference/course)" in " ".join(shown.split())
    assert "```" not in shown


def test_a_terminal_gets_code_that_can_be_copied(on_terminal):
    page = (ROOT / "docs/how-to/write-ahead-log.md").read_text("utf-8")
    shown = on_terminal("write-ahead-log")
    assert all(code in shown for code in re.findall(r"```python\n(.*?)```", page, re.S))
    assert on_terminal("far.toml") == (ROOT / "docs/examples/far.toml").read_text("utf-8")


@pytest.mark.long(1, core=True)
def test_a_table_that_is_wider_than_the_terminal_keeps_whole_words(on_terminal):
    assert "RAFTDECK_KAFKA_DEAD_BROKERS" in on_terminal("settings")


@pytest.mark.long(1, core=True)
def test_a_line_break_in_a_cell_stays_one(on_terminal):
    assert re.search(r"Abstract, §1, §2\s*\n\s+“SMR ensures", on_terminal("reference/claims"))


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("page", ["README", "documents", "reference/python/wal"])
def test_each_page_and_picture_that_a_terminal_names_can_be_found(page, on_terminal, monkeypatch):
    monkeypatch.setattr("dashboard.cli.setup.page_layout._wrapped", lambda source, _: source)
    names = set(re.findall(r"\(`((?:reference|how-to|pictures)/[^`]+)`\)", on_terminal(page)))
    assert {main(["docs", name, "--path"]) for name in names} == {0}


def test_a_link_to_source_code_does_not_look_like_a_page(on_terminal):
    assert "(node/raft/core.py in the source)" in " ".join(on_terminal("explanation/raft").split())


def test_an_error_names_its_page_once(capsys):
    assert main(["up", "--server", "no-such-server"]) == Exit.USAGE
    assert capsys.readouterr().err.count("reference/recipes") == 1


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("verb", ["up", "test", "dlog"])
def test_the_help_says_how_to_read_the_pages_that_it_names(verb, capsys):
    assert main([verb, "--help"]) == 0
    pages = re.findall(r"^ +raftdeck docs (\S+)$", capsys.readouterr().out, re.M)
    assert {main(["docs", page, "--path"]) for page in pages} == {0}


def test_an_error_says_how_to_read_the_page_that_it_names(capsys):
    @click.command()
    def fail():
        raise CommandError(Exit.USAGE, "see docs/how-to/hosts.md")

    assert run(fail, []) == Exit.USAGE
    assert "(raftdeck docs how-to/hosts)" in capsys.readouterr().err


def test_every_page_that_the_source_names_exists():
    named = {
        page
        for package in ("cluster", "node", "wal", "dashboard")
        for path in (ROOT / package).rglob("*.py")
        for page in re.findall(r"docs/[a-z][\w/-]+\.md", path.read_text("utf-8"))
    }
    assert named
    assert [page for page in named if not (ROOT / page).exists()] == []
