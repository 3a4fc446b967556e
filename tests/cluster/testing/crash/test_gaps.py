"""What no fault has reached, or no rule can judge, does not pass. The nearest correct program does."""

import pytest

from cluster.testing.crash import context
from cluster.testing.crash.rule import Content, Rule
from tests.cluster.testing.crash.rig import doubt, python, result_of, working_directory  # noqa: F401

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
            "result": ("powercut", f"{REPLACE}; seq 9 > sums", "the new file sums is incomplete", f"{REPLACE}; seq 9 > t; sync t; mv t sums"),
            "result-first": ("powercut", f"seq 9 > sums; {REPLACE}", "the new file sums is incomplete", f"set -e; date +%N > sums; sync sums; {REPLACE}"),
            "skipped-result": ("full", f"{REPLACE}; seq 9 > sums || true", "the new file sums is", f"{REPLACE}; date >> run.log || true"),
            "varying-name": ("powercut", f"tail -n 50 f > part-$$; {SHRINK}", "whose name varies", f"set -e; tail -n 50 f > part-$$; sync part-$$ .; {SHRINK}"),
            "rows-in-a-log": ("powercut", f"tail -n 50 f > rows.log; {SHRINK}", "the new file rows.log is", f"echo halving > run.log; {SHRINK}"),
            "one-row": ("powercut", f"head -n 1 f > row; {DROP_ONE}", "the new file row is", f"echo dropping a row > run.log; {DROP_ONE}"),
            "merge": ("powercut", "set -e; cat f g > t; sync t; rm g; mv t f", "g is gone, but f still has its old content", f"set -e; {MERGE}; rm g"),
            "packed": ("powercut", "set -e; (cat f; date +%N) > f.gz; : > f", "its packed copy is incomplete", "set -e; (cat f; date +%N) > f.gz; sync f.gz .; : > f"),
        }.items()
    ],
)  # fmt: skip
def test_the_rule_leaves_open_what_it_has_not_tested(fault, script, reason, correct):
    assert reason in doubt(result_of(script, None, SETUP, faults=fault))
    result = result_of(correct, None, SETUP, faults=fault)
    assert result.verdict == "pass", result


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize("fault", ["powercut", "error"])
def test_an_outside_file_is_data_if_the_check_reads_it(fault):
    script, check = f'{REPLACE}; echo 1 > "$RAFTDECK_CWD/notes"', "test -s f"
    assert result_of(script, check, faults=fault).verdict == "pass"
    reading = f'cat "$RAFTDECK_CWD/notes"; {check}'
    assert "/notes, which no fault reaches" in doubt(result_of(script, reading, faults=fault))


@pytest.mark.process
@pytest.mark.long(3)
@pytest.mark.parametrize(("name", "verdict"), [("data", "unknown"), ("db-shm", "pass")])
@pytest.mark.parametrize("fault", ["full", "error"])
def test_a_failed_call_does_not_reach_mapped_data(fault, name, verdict):
    source = f"""if True:
        import mmap, os
        file = os.open({name!r}, os.O_RDWR | os.O_CREAT)
        os.ftruncate(file, 1)
        mmap.mmap(file, 1)[0] = 1
    """
    result = result_of(python(source), "true", faults=fault)
    assert result.verdict == verdict, result


@pytest.mark.process
@pytest.mark.long(10)
def test_a_program_that_is_stopped_before_its_first_result_does_not_pass():
    loop = "while sleep 0.2; do echo new > t; {} done"
    preparing, serving = (
        result_of(loop.format(x), "test -s f", time_limit_s=8) for x in ("", "sync t; mv t f;")
    )
    assert "before it had synced, renamed or printed anything" in doubt(preparing)
    assert serving.verdict == "pass", serving


@pytest.mark.process
@pytest.mark.long(3)
def test_one_untried_kind_of_step_is_enough_for_unknown(monkeypatch):
    runs = lambda one: one.record.sweeps["error"].runs / 3  # noqa: E731
    monkeypatch.setattr(context.Context, "share", property(runs))
    result = result_of("set -e; mkdir a; ln -s a b; ln f c; rm f", "true", faults="error")
    assert "before every kind of step was tried (3 of 4)" in doubt(result)


def files(text):
    pairs = (word.split("=") for word in text.split())
    return {name: Content(len(content), content.encode()) for name, content in pairs}


@pytest.mark.parametrize(
    ("after", "found", "is_open"),
    [
        ("f=newer g=g sums=12", "f=newer g=g sums=1", True),
        ("f=newer g=g sums=12", "f=old g=g sums=1", False),
        ("f=newer g=g sums=12", "f=newer g=g", False),
        ("f=d g=g archive=ol", "f=d g=g", True),
        ("f=newer g=g catalog=12", "f=newer g=g catalog=1", True),
        ("f=newer g=g logs/today=12", "f=newer g=g logs/today=1", False),
        ("f=newer g=g __pycache__/a=12", "f=newer g=g __pycache__/a=1", False),
        ("f=newer g=g copy=old", "f=newer g=g copy=o", False),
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


@pytest.mark.parametrize(
    ("name", "is_open"),
    [
        *((x, True) for x in ("site/index.html", "package-lock.json", "Cargo.lock", "old/records")),
        *((x, True) for x in ("log.csv", "tmp/rows", "cachet", "a.bak.db", "blogs/a", "index/a")),
        *((x, False) for x in ("a.log", "a.tmp", "a.bak", "a.pid", ".f.swp", "f~", "index", "log")),
        *(
            (x, False)
            for x in ("cache/a", "a/.cache/b/c", ".mypy_cache/a", "var/logs/a", "cache2", "swap")
        ),
    ],
)
def test_only_a_clear_name_excuses_an_incomplete_new_file(name, is_open):
    rule = Rule(files("f=old"), files(f"f=newer {name}=12"))

    assert not rule.damage(files(f"f=newer {name}="))
    assert bool(rule.doubt) == is_open


@pytest.mark.parametrize(
    ("removed", "is_open"),
    [("stale.cache=x", False), ("app.pid=1", False), ("wal.log=x", True), ("f.bak=newer", True)],
)
def test_only_a_removed_file_that_may_hold_data_is_taken_for_a_merge(removed, is_open):
    rule = Rule(files(f"f=old {removed}"), files("f=newer"))

    assert not rule.damage(files("f=old"))
    assert (bool(rule.doubt), rule.can_ignore("cache")) == (is_open, not is_open)
