"""The results of real programs in docs/how-to/disk-bugs.md. A program that is not installed is skipped."""

import json
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cluster.testing.crash.rewriters import REWRITERS, STDIN, VARIABLES, Reality
from tests.support.commands import RAFTDECK
from tests.support.paths import ROOT
from tests.support.refusals import need_namespaces
from tests.support.tools import need

pytestmark = [pytest.mark.process, pytest.mark.tracing, pytest.mark.long(30)]

DATABASES = Path(__file__).with_name("databases")
FAULTS = ("powercut", "full", "error")


@pytest.fixture(autouse=True)
def _work_here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, value in VARIABLES.items():
        monkeypatch.setenv(name, value)


def crash_test(words, setup, *options):
    """Return the exit code, and the output in one line."""
    command = [*RAFTDECK, "crash-test", "--seed", "1", "--time-limit", "900", "--setup", setup]
    done = subprocess.run(
        [*command, *options, "--", *words], input=STDIN, capture_output=True, check=False
    )
    print(text := (done.stdout or done.stderr).decode())
    return done.returncode, " ".join(text.split())


def row_of(name):
    page = (ROOT / "docs/how-to/disk-bugs.md").read_text()
    (line,) = (line for line in page.splitlines() if line.startswith(f"| `{name}` |"))
    return dict(zip(FAULTS, (cell.strip() for cell in line.split("|")[-4:-1]), strict=True))


def is_confirmed(reality, fault, cell):
    """Tell whether the program also goes wrong without raftdeck."""
    if fault == "error":
        return reality.under_strace("error=EIO:when={}")
    if fault == "powercut":
        if "also by a kill" in cell:
            return reality.under_strace("signal=KILL:when={}")
        return not reality.syncs()
    need_namespaces("unshare", "-rm", "true")
    if "another process" in cell:
        return not reality.on_a_full_disk() and reality.under_strace("error=ENOSPC:when={}+")
    return reality.on_a_full_disk()


@pytest.mark.long(10)
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.needs("strace", "unshare")
@pytest.mark.parametrize(  # a marker installs its tool before `_work_here` makes npm work offline
    "name",
    [pytest.param(name, marks=pytest.mark.needs(x.words[0])) for name, x in REWRITERS.items()],
)
def test_a_program_that_rewrites_a_file_does_what_the_table_says(name, fault, tmp_path):
    rewriter, cell = REWRITERS[name], row_of(name)[fault]
    rewriter.set_up(tmp_path / "files")
    options = ["--fault", fault]
    for cache in rewriter.caches:
        options += ["--disposable", cache]
    code, text = crash_test(rewriter.words, 'cp -R "$RAFTDECK_CWD/files/." .', *options)
    if cell == "passes":
        assert code == 0
    elif cell.startswith("unknown: "):
        assert code == 3
        assert cell.removeprefix("unknown: ").replace("`", "") in text
    else:
        assert code == 1
        assert f" {cell.partition(',')[0]}: " in text
        assert ("a kill at this moment does the same" in text) == ("also by a kill" in cell)
    assert is_confirmed(Reality(rewriter, tmp_path), fault, cell) == (code == 1)


def rows(database, fault, count=3):
    options = ["-S"] if "sqlite" in database else []  # the check starts thousands of times
    words = [sys.executable, *options, str(DATABASES / "rows.py"), database]
    if "lmdb" in database:
        pytest.importorskip("lmdb")
    check = shlex.join([*words, "check"])
    options = ["--check", check, "--fault", fault, "--disposable", "**/lock.mdb"]
    return crash_test([*words, "save", str(count)], check, *options)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("database", ["sqlite-journal", "sqlite-wal", "lmdb", "lmdb-writemap"])
def test_a_database_with_safe_settings_passes(database, fault):
    code, text = rows(database, fault)
    if database == "lmdb-writemap" and fault != "powercut":  # no error reaches its stores
        assert code == 3
        assert "stores into a mapping were not tested" in text
    else:
        assert code == 0
        assert "sample" not in text


@pytest.mark.long(100)
@pytest.mark.parametrize("database", ["sqlite-journal", "sqlite-wal", "lmdb"])
def test_a_database_with_safe_settings_passes_power_cuts_after_errors(database):
    code, text = rows(database, ",".join(FAULTS), count=1)
    assert code == 0
    assert "each power cut after a failed call" in text


@pytest.mark.parametrize(
    ("database", "advice"),
    [("unsafe-sqlite", "fsync of db"), ("unsafe-lmdb-writemap", "msync (MS_SYNC) of data.mdb")],
)
def test_a_database_with_unsafe_settings_fails(database, advice):
    code, text = rows(database, "powercut")
    assert code == 1
    assert f"missing: {advice}" in text


def redb(version, place):
    """Build the program, which downloads redb the first time, and test it."""
    need("cargo")
    package = 'name = "save"\nversion = "1.0.0"\nedition = "2024"'
    source = json.dumps(str(DATABASES / "redb.rs"))
    (place / "Cargo.toml").write_text(
        f'[package]\n{package}\n[[bin]]\nname = "save"\npath = {source}\n'
        f'[dependencies]\nredb = "={version}"\n[profile.dev]\ndebug-assertions = false\n'
    )
    subprocess.run(["cargo", "build", "-q", "--target-dir", "target"], cwd=place, check=True)
    save = "./target/debug/save"
    return crash_test([save, "save"], f"{save} create", "--check", f"{save} check")


@pytest.mark.long(300)
def test_redb_4_1_0_stores_its_header_before_the_length_of_its_file(tmp_path):
    code, text = redb("4.1.0", tmp_path)
    assert code == 1
    assert "raw_file_len()? >= header.layout().len()" in text
    assert "not on the disk: #3 truncate db" in text
    assert "This could happen on ext4." in text


@pytest.mark.long(300)
def test_redb_5_0_1_passes(tmp_path):
    assert redb("5.0.1", tmp_path)[0] == 0


@pytest.mark.long(100)
@pytest.mark.parametrize(("version", "loses"), [("4.1.0", True), ("4.2.0", False)])
def test_badgers_sync_misses_its_mapped_log_before_4_2_0(version, loses, tmp_path):
    need("go")
    shutil.copy(DATABASES / "badger.go", tmp_path)
    get = f"get github.com/dgraph-io/badger/v4@v{version}"
    for words in ("mod init save", get, "mod tidy", "build"):
        subprocess.run(["go", *words.split()], cwd=tmp_path, check=True)
    code, text = crash_test(["./save", "save"], "./save check", "--check", "./save check")
    assert code == 1
    assert "does not start: " in text
    assert "Create a new file" in text
    assert (" lost: " in text) == ("missing: msync (MS_SYNC) of db/00001.mem" in text) == loses
