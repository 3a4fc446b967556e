"""An output appears in one step, keeps an existing file as a backup, and is private if it can hold values."""

import os
import stat
from pathlib import Path

import pytest

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files import output_files
from cluster.common.files import output_kinds as kinds
from cluster.common.files.output_files import RewrittenOutput, open_output, write_output
from cluster.testing.chaos.evidence.record import new_directory
from cluster.testing.chaos.report.files import junit
from dashboard.cli.main import main
from dashboard.cli.testing.check import EXPORTS

CSV = kinds.QUERY_RESULT
STALE = """{:process 0, :type :invoke, :f :write, :value 1}
{:process 0, :type :ok, :f :write, :value 1}
{:process 1, :type :invoke, :f :read, :value nil}
{:process 1, :type :ok, :f :read, :value nil}
"""


@pytest.fixture(autouse=True, params=["unnamed", "named"])
def place(request, tmp_path, monkeypatch):
    """An empty working directory with the usual umask, with and without `O_TMPFILE`."""
    if request.param == "named":
        monkeypatch.setattr(output_files, "open_unnamed", lambda _: None)
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    before = os.umask(0o022)
    yield
    os.umask(before)


def files():
    return {path.name: path.read_text() for path in Path().iterdir()}


def mode(path):
    return stat.S_IMODE(Path(path).stat().st_mode)


def test_what_can_hold_values_is_private():
    write_output(Path("result"), CSV, '"a"')
    write_output(Path("chart"), kinds.CHART, "<svg />")
    run = new_directory(Path("runs"), "name", 1)
    assert [mode("result"), mode("chart"), mode(run)] == [0o600, 0o644, 0o700]


def test_an_empty_file_keeps_its_mode_and_its_link():
    Path("real").touch(0o640)
    (link := Path("link")).symlink_to("real")
    write_output(link, CSV, '"one"')
    assert (mode("real"), link.is_symlink()) == (0o640, True)
    write_output(link, CSV, '"two"')
    assert files() == {"real": '"two"', "link": '"two"', "real.~1~": '"one"'}


def test_a_private_output_does_not_take_the_mode_of_the_file_that_it_displaces():
    (path := Path("notes")).write_text("mine")
    path.chmod(0o666)
    write_output(path, CSV, '"secret"')
    assert (mode("notes"), mode("notes.~1~")) == (0o600, 0o666)


def test_a_failure_leaves_the_earlier_output():
    write_output(path := Path("out"), CSV, '"one"')

    def fail():
        with open_output(path, CSV) as file:
            file.write(b'"two"')
            raise OSError(28, "No space")

    with pytest.raises(UnfitEnvironmentError, match="out: cannot be written: No space"):
        fail()
    assert files() == {"out": '"one"'}


def test_each_replaced_file_gets_the_next_unused_backup_name():
    (path := Path("out")).write_text("mine")
    Path("out.~2~").write_text("other")
    told = []
    for text in ("one", "two", "two"):
        write_output(path, CSV, text, tell=told.append)
    assert files() == {"out": "two", "out.~1~": "mine", "out.~2~": "other", "out.~3~": "one"}
    assert told == [f"the earlier out is kept as out.~{number}~" for number in (1, 3)]


def test_a_file_with_the_longest_name_gets_a_backup():
    for text in ("one", "two"):
        write_output(Path("n" * 255), CSV, text)
    assert files() == {"n" * 255: "two", "n" * 251 + ".~1~": "one"}


def test_a_backup_needs_no_hard_links(monkeypatch):
    def refuse(*_):
        raise PermissionError

    monkeypatch.setattr(Path, "hardlink_to", refuse)
    for text in ("one", "two"):
        write_output(Path("out"), CSV, text)
    assert files() == {"out": "two", "out.~1~": "one"}


def test_a_rewritten_output_keeps_everything_but_its_own_versions():
    (path := Path("out")).write_text("mine")
    output = RewrittenOutput(path, kinds.JUNIT, print)
    output.write(b"one")
    output.write(b"two")
    path.write_text("edited")
    output.write(b"three")
    assert files() == {"out": "three", "out.~1~": "mine", "out.~2~": "edited"}


@pytest.mark.parametrize("kind", [CSV, kinds.HISTORY, kinds.JUNIT, kinds.REPORT])
def test_a_file_that_appears_during_the_work_is_kept(kind):
    with open_output(Path("out"), kind):
        Path("out").write_text("mine")
    assert files() == {"out": "", "out.~1~": "mine"}


def test_a_snapshot_refuses_a_file_that_appears_during_the_work():
    with pytest.raises(UsageError, match="already exists"), open_output(Path("out"), kinds.BACKUP):
        Path("out").write_text("mine")
    assert files() == {"out": "mine"}


def test_a_junit_report_replaces_an_earlier_one():
    for missing in (1, 2):
        write_output(Path("new/junit.xml"), kinds.JUNIT, junit([], missing=missing))
    assert "2 runs did not end" in Path("new/junit.xml").read_text()


def test_a_growing_file_can_be_read_before_its_end():
    with open_output(Path("out"), kinds.HISTORY, grows=True) as file:
        file.write(b"line")
        file.flush()
        assert files() == {"out": "line"}


def test_a_descriptor_and_a_pipe_are_written_directly():
    Path("log").write_text("mine ")
    with Path("log").open("a") as log:
        write_output(Path(f"/dev/fd/{log.fileno()}"), CSV, "more")
    assert files() == {"log": "mine more"}
    os.mkfifo("pipe")
    with open(os.open("pipe", os.O_RDONLY | os.O_NONBLOCK), "rb") as reader:
        write_output(Path("pipe"), CSV, "more")
        assert reader.read() == b"more"


@pytest.mark.parametrize(
    "words",
    [
        "check s.edn -m register --html s.edn",
        "check s.edn -m register --export edn s.edn",
        "check s.edn -m register --export edn new --html s.edn",
        "check s.edn -m register --export edn new --html new",
        "load --input notes --history notes",
        "bundle notes",
    ],
)
def test_a_command_refuses_before_its_work(words, capsys):
    Path("s.edn").write_text(STALE)
    Path("notes").write_text("mine")
    assert main(words.split()) == 2
    assert "choose another name" in " ".join(capsys.readouterr().err.split())
    assert files() == {"s.edn": STALE, "notes": "mine"}


@pytest.mark.parametrize(
    "words",
    [
        "check s.edn -m register --html notes",
        "check s.edn -m register --export edn notes",
        "claims --markdown notes",
        "test one-way-leader --junit notes",
    ],
)
def test_a_command_keeps_an_existing_file_and_says_so(words, capsys, monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    monkeypatch.setattr("cluster.testing.chaos.runner.run_plan", interrupt)
    Path("s.edn").write_text(STALE)
    Path("notes").write_text("mine")
    main(words.split())
    assert "the earlier notes is kept as notes.~1~" in capsys.readouterr().err
    assert Path("notes.~1~").read_text() == "mine"


def test_check_refreshes_its_outputs_also_after_a_checkout():
    Path("s.edn").write_text(STALE)
    exports = [word for kind in EXPORTS for word in ("--export", kind, kind)]
    for _ in range(2):
        assert main(["check", "s.edn", "-m", "register", "--html", "page", *exports]) == 1
        for path in Path().iterdir():
            path.touch()
    assert set(files()) == {"s.edn", "page", *EXPORTS}
    assert main(["check", "jsonl", "--export", "jsonl", "./jsonl"]) == 2
