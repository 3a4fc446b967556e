"""What no fault has reached, or no rule can judge, does not pass. The nearest correct program does."""

import contextlib
import shlex
import sqlite3

import pytest

from cluster.common.exits import UsageError
from cluster.testing.crash import context
from cluster.testing.crash.content import Content
from cluster.testing.crash.plan import Plan, patterns_of
from cluster.testing.crash.rule import Rule
from tests.cluster.testing.crash.rig import doubt, python, result_of, text_of, working_directory  # noqa: F401

SETUP = "seq 100 > f; echo old > g"
REPLACE = "set -e; seq 200 400 > t; sync t; mv t f; sync ."
MOVE_IN = 'seq 9 > "$RAFTDECK_CWD/t"; mv "$RAFTDECK_CWD/t"'
SHRINK = "set -e; head -n 50 f > t; sync t; mv t f; sync ."
DROP_ONE = "set -e; sed 1d f > t; sync t; mv t f; sync ."
MERGE = "cat f g > t; sync t; mv t f; sync ."


@pytest.mark.process
@pytest.mark.parametrize(
    ("fault", "script", "reason", "correct"),
    [
        pytest.param(*words, id=name, marks=pytest.mark.long(3, core=name == "moved-in"))
        for name, words in {
            "moved-in": ("powercut", f"{REPLACE}; {MOVE_IN} g", "g came from outside", f"{REPLACE}; {MOVE_IN} cache"),
            "moved-on": ("error", f"{REPLACE}; {MOVE_IN} tmp; mv tmp g", "tmp came from outside", f"{REPLACE}; {MOVE_IN} cache"),
            "result": ("powercut", f"{REPLACE}; seq 9 > sums", "the new file sums is", f"set -e; seq 9 > t; sync t; mv t sums; sync .; {REPLACE}"),
            "result-first": ("powercut", f"seq 9 > sums; {REPLACE}", "the new file sums is", f"set -e; date +%N > sums; sync sums .; {REPLACE}"),
            "skipped-result": ("full", f"{REPLACE}; seq 9 > sums || true", "the new file sums is", f"{REPLACE}; date >> run.log || true"),
            "varying-name": ("powercut", f"tail -n 50 f > part-$$; {SHRINK}", "whose name varies", f"set -e; tail -n 50 f > part-$$; sync part-$$ .; {SHRINK}"),
            "rows-in-a-log": ("powercut", f"tail -n 50 f > rows.log; {SHRINK}", "the new file rows.log is", f"echo halving > run.log; {SHRINK}"),
            "one-row": ("powercut", f"head -n 1 f > row; {DROP_ONE}", "the new file row is", f"echo dropping a row > run.log; {DROP_ONE}"),
            "merge": ("powercut", "set -e; cat f g > t; sync t; rm g; mv t f", "g is gone, but f still has its old content", f"set -e; {MERGE}; rm g"),
            "move": ("powercut", f"set -e; cat g f > u; {REPLACE}; sync u; mv u g; sync .", "f is rewritten, but g still has its old content", f"set -e; cat g f > u; sync u; mv u g; sync .; {REPLACE}"),
            "unordered-move": ("powercut", f"set -e; cat g f > u; sync u; mv u g; {REPLACE}", "f is rewritten, but g still has its old content", f"set -e; cat g f > u; sync u; mv u g; sync .; {REPLACE}"),
            "temporary-backup": ("powercut", f"set -e; mv f b; sync .; {REPLACE}; rm b", "f is missing", f"set -e; ln f b; sync .; {REPLACE}; rm b"),
            "packed": ("powercut", "set -e; (cat f; date +%N) > f.gz; : > f", "the new file f.gz is", "set -e; (cat f; date +%N) > f.gz; sync f.gz .; : > f"),
        }.items()
    ],
)  # fmt: skip
def test_the_rule_leaves_open_what_it_has_not_tested(fault, script, reason, correct):
    options = {"faults": fault, "disposable": ["cache", "run.log"]}
    assert reason in doubt(result_of(script, None, SETUP, **options))
    result = result_of(correct, None, SETUP, **options)
    assert result.verdict == "pass", result


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize("name", ["notes", "a.lock"])
@pytest.mark.parametrize("fault", ["powercut", "error"])
def test_an_outside_file_is_data_unless_it_is_declared_or_the_check_ignores_it(fault, name):
    script, check = f'{REPLACE}; echo 1 > "$RAFTDECK_CWD/{name}"', "test -s f"
    assert result_of(script, check, faults=fault).verdict == "pass"
    for judge in (f'cat "$RAFTDECK_CWD/{name}"; {check}', None):
        assert "no fault reaches" in doubt(result_of(script, judge, faults=fault))
        assert result_of(script, judge, faults=fault, disposable=f"/**/{name}").verdict == "pass"


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("end", "disposable", "verdict"),
    [
        ("pass", (), "unknown"),
        ("pass", "*-shm", "pass"),
        ("os.remove('db-shm')", (), "pass"),
        ("os.rename('db-shm', 'db')", "*-shm", "unknown"),
        ("os.link('db-shm', 'db'); os.remove('db-shm')", (), "unknown"),
    ],
)
@pytest.mark.parametrize("fault", ["full", "error"])
def test_a_failed_call_does_not_reach_mapped_data(fault, end, disposable, verdict):
    source = f"""if True:
        import mmap, os
        file = os.open("db-shm", os.O_RDWR | os.O_CREAT)
        os.ftruncate(file, 1)
        mmap.mmap(file, 1)[0] = 1
        {end}
    """
    result = result_of(python(source), "true", faults=fault, disposable=disposable)
    assert result.verdict == verdict, result


@pytest.mark.process
@pytest.mark.long(10)
def test_a_program_that_is_stopped_does_not_pass():
    loop = "while sleep 0.2; do echo new > t; sync t; mv t f; done"
    result = result_of(loop, "test -s f", time_limit_s=8)
    assert result.verdict == "unknown", result
    assert "later changes were not tested" in text_of(result)


ROWS = "(echo id; seq 3000) > f"
KEEP_HEADER = "head -1 f > t; sync t; mv t f; sync ."


@pytest.mark.process
@pytest.mark.parametrize(
    ("save", "verdict"),
    [
        pytest.param("cp f index", "fail", marks=pytest.mark.long(3, core=True)),
        pytest.param("gzip -c f > index", "fail", marks=pytest.mark.long(3)),
        pytest.param("xz -c f > index", "fail", marks=pytest.mark.long(3)),
        pytest.param("tac f > index", "unknown", marks=pytest.mark.long(3)),
        pytest.param("truncate -s 14K index; sync index .; tac f 1<> index", "unknown", marks=pytest.mark.long(3)),
    ],
)  # fmt: skip
def test_a_rotation_that_keeps_only_the_header_passes_only_with_a_sync(save, verdict):
    assert result_of(f"{save}; {KEEP_HEADER}", None, ROWS).verdict == verdict
    assert result_of(f"{save}; sync index .; {KEEP_HEADER}", None, ROWS).verdict == "pass"


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    "script",
    [
        f"cp f extra; {DROP_ONE}",
        f"{REPLACE}; mkdir extra; seq 9 > extra/a",
        "seq 9 > extra; gzip --synchronous f",
        "seq 9 > extra; rm g",
    ],
    ids=["backup", "cache", "beside-a-move", "beside-a-removal"],
)
def test_an_unsynced_extra_file_is_unknown_until_it_is_declared(script):
    assert "add --disposable extra" in doubt(result_of(script, None, SETUP))
    assert result_of(script, None, SETUP, disposable="extra").verdict == "pass"


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(("journal", "verdict"), [("DELETE", "unknown"), ("OFF", "fail")])
def test_sqlite_without_a_check_fails_only_without_a_journal(journal, verdict):
    def create(directory):
        with contextlib.closing(sqlite3.connect(directory / "db")) as database:
            database.execute("CREATE TABLE t(n)")

    script = f"PRAGMA journal_mode={journal}; INSERT INTO t VALUES (1)"
    command = python(f"import sqlite3; sqlite3.connect('db').executescript({script!r})")
    assert result_of(command, None, create).verdict == verdict


@pytest.mark.process
@pytest.mark.long(3)
def test_one_untried_operation_is_enough_for_unknown(monkeypatch):
    runs = lambda one: one.record.sweeps["error"].runs / 3  # noqa: E731
    monkeypatch.setattr(context.Context, "share", property(runs))
    result = result_of("set -e; mkdir a; ln -s a b; ln f c; rm f", "true", faults="error")
    assert "before every disk operation was tested" in doubt(result)


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("fault", "save"),
    [
        pytest.param("powercut", "printf x > a; sync a .; date +%N >> a", id="lost-tail"),
        pytest.param("powercut", "seq 9 > a; sync a .; date +%N 1<> a", id="lost-overwrite"),
        pytest.param("powercut", "echo old > a; sync a .; echo new 1<> a", id="wrong-bytes"),
        pytest.param("error", "printf x > a; date +%N >> a || true", id="failed-tail"),
    ],
)
def test_a_few_lost_bytes_of_a_new_file_leave_a_doubt(fault, save):
    assert "add --disposable a" in doubt(
        result_of(f"set -e; {save}; {REPLACE}", None, faults=fault)
    )


@pytest.mark.process
@pytest.mark.long(10)
@pytest.mark.parametrize(
    "save", ["date > a", "head -c $(($$ % 97 + 1)) /dev/urandom > a", "date > a$$"]
)
def test_a_synced_new_file_may_vary_between_runs(save):
    script = f"set -e; {save}; sync a* .; {REPLACE}"
    result = result_of(script, None, faults=["powercut", "full", "error"])
    assert result.verdict == "pass", result


@pytest.mark.process
@pytest.mark.long(3)
def test_a_pattern_that_exempts_all_changed_files_is_named_as_the_cause():
    result = result_of("cp a.csv b.csv; : > a.csv", None, "seq 9 > a.csv", disposable="*.csv")
    assert "--disposable exempts a.csv" in doubt(result)


@pytest.mark.parametrize("path", ["a b", "[1]*.log", "/var/tmp/it's"])
def test_the_advised_option_declares_the_file(path):
    option, pattern = shlex.split(context.declaration(path))

    assert option == "--disposable"
    assert Plan(command=["true"], disposable=patterns_of(pattern)).is_disposable(path)


def files(text):
    pairs = (word.split("=") for word in text.split())
    return {name: Content(len(content), content.encode()) for name, content in pairs}


@pytest.mark.parametrize(
    ("after", "found", "is_open"),
    [
        ("f=newer g=g sums=12", "f=newer g=g sums=1", True),
        ("f=newer g=g sums=12", "f=old g=g sums=1", False),
        ("f=newer g=g sums=12", "f=newer g=g", True),
        ("f=newer g=g sums=12", "f=newer g=g sums=21", True),
        ("f=d g=g archive=ol", "f=d g=g", True),
        ("f=newer g=g copy=old", "f=newer g=g copy=o", True),
        ("f=newer g=g copy=old", "f=newer g=g other=old", False),
        ("f=newer g=old", "f=newer g=g", True),
        ("f=new g=g", "f=nld g=g journal=o", True),
        ("f=newer g=g sealed=xy", "g=g sealed=xy", True),
        ("f= g=old", "f=old", True),
        ("f=new g=g", "g=g f~=old", True),
        ("g=g sealed=xy", "g=g sealed=x", True),
        ("f= g=g sealed=xy", "f= g=g sealed=x", True),
        ("f=oldg", "f=old", True),
        ("f=oldg", "f=oldg g=g", False),
        ("f=newer h=g", "f=old h=g", False),
    ],
)
def test_a_state_that_keeps_the_rule_may_leave_a_doubt(after, found, is_open):
    rule = Rule(files("f=old g=g"), files(after))
    rule.compare(files(after))

    assert not rule.damage(files(found))
    assert bool(rule.doubt) == is_open


@pytest.mark.parametrize("name", ["index", "a.log", "a.tmp", "f.bak", "f.gz", "cache/a", "lock"])
def test_no_name_excuses_an_incomplete_new_file_or_a_removed_one(name):
    new = Rule(files("f=old"), files(f"f=newer {name}=12"))
    removed = Rule(files(f"f=old {name}=12"), files("f=newer"))

    assert not new.damage(files(f"f=newer {name}="))
    assert not removed.damage(files("f=old"))
    assert name == new.doubt.file
    assert name == removed.doubt.file


def test_a_pattern_names_whole_paths_and_all_below_a_directory():
    plan = Plan(command=["true"], disposable=("*.log", "cache/", "/var/tmp"))
    paths = ["a.log", "cache/a/b", "/var/tmp/a", "sub/a.log", "cachet", "var/tmp", "/a.log"]

    assert list(filter(plan.is_disposable, paths)) == paths[:3]
    assert plan.arguments(1).count("--disposable") == 3


@pytest.mark.parametrize("pattern", ["", ".", "../cache"])
def test_a_pattern_that_cannot_name_a_file_is_refused(pattern):
    with pytest.raises(UsageError, match="names no file"):
        patterns_of(pattern)
