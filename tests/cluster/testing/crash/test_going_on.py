"""Programs that go on after a disk error, and the file that an explanation names."""

import pytest

from cluster.testing.crash.blame import Remedy
from tests.cluster.testing.crash.rig import doubt, python, result_of, text_of, working_directory  # noqa: F401

pytestmark = [pytest.mark.process, pytest.mark.long(10)]

LOG = """
import os
file = os.open("f", os.O_WRONLY | os.O_APPEND)
for digit in "12":
    start, record = os.path.getsize("f"), (digit * 9000 + "\\n").encode()
    for attempt in range({tries}):
        try:
            while record:
                record = record[os.write(file, record):]
        except OSError:
            continue
        print(digit, flush=True)
        break
    else:
        {repair}
"""


def has_records(directory, printed):
    records = (directory / "f").read_text().split()
    return all(digit * 9000 in records for digit in printed.split())


def has_saved(directory, printed):
    return not printed or "new" in (directory / "f").read_text()


@pytest.mark.parametrize("tries", [1, 2])
def test_a_log_must_cut_off_half_a_record_before_the_space_returns(tries):
    wrong, mended = (
        result_of(python(LOG.format(tries=tries, repair=repair)), has_records, faults="full")
        for repair in ("pass", "os.truncate(file, start)")
    )

    assert [x.facts["remedies"] for x in wrong.problems] == [[Remedy.CUT_BACK.value]]
    assert f"the disk has space again after #{1 + tries}" in text_of(wrong)
    assert mended.verdict == "pass"


@pytest.mark.parametrize(("fault", "error"), [("full", "ENOSPC"), ("error", "EIO")])
def test_a_fallback_without_a_sync_fails_a_power_cut_after_the_error(fault, error):
    script = "set -e; if echo new > t; then sync t; mv t f; sync .; else {}; fi; echo saved"
    wrong, mended = (
        result_of(script.format(fallback), has_saved, faults=["powercut", fault])
        for fallback in ("echo new >> f", "echo new >> f; sync f")
    )

    (problem,) = wrong.problems
    assert problem.facts["missing_syncs"] == ["f"]
    assert f"failed earlier: {problem.facts['failed_calls'][0]}" in problem.lines
    assert error in problem.facts["failed_calls"][0]
    assert mended.verdict == "pass"
    assert mended.document()["crash_test"]["complete"]


def test_an_ignored_error_of_a_directory_sync_loses_the_rename():
    script = "set -e; echo new > t; sync t; mv t f; sync . || {}; echo saved"
    wrong, mended = (
        result_of(script.format(reaction), has_saved, faults="powercut,error")
        for reaction in ("true", "exit")
    )

    assert "A sync that fails protects nothing" in text_of(wrong)
    assert mended.verdict == "pass"


def test_the_explanation_names_the_moved_file_and_not_the_lock_file():
    script = "set -e; trap 'rm pid' EXIT; echo $$ > pid; echo new > t; sync t; {} f f~; mv t f"
    wrong, mended = (
        result_of(script.format(tool), "test -s f", "echo old | tee pid > f", faults="error")
        for tool in ("mv", "ln")
    )

    (problem,) = wrong.problems
    assert "rename f to f~" in text_of(wrong)
    assert "pid" not in " ".join(problem.lines[:-1])
    assert problem.facts["remedies"] == [Remedy.KEEP_NAME.value]
    assert mended.verdict == "pass"


@pytest.mark.parametrize("alone_s", [0, 1000], ids=["parallel", "alone"])
def test_a_check_may_accept_the_traces_of_an_error_only_with_an_exit_code(alone_s, monkeypatch):
    monkeypatch.setattr("cluster.testing.crash.search.ALONE_S", alone_s)
    script = "mkdir d || { mkdir failed; rmdir failed; exit 1; }"
    check = 'test -n "$RAFTDECK_EXIT_CODE" || test ! -e failed'
    result = result_of(script, check, faults="powercut,error")

    assert result.verdict == "pass", result
    assert result.document()["crash_test"]["complete"]
    assert "the check accepted 1 state only with an exit code" in " ".join(result.notes)


def test_two_errors_with_the_same_reaction_share_their_cuts():
    result = result_of("mkdir d || rm f", "true", faults="powercut,full,error")
    assert "after a failed call, in 1 of 1 runs" in text_of(result)


def test_a_call_that_does_not_come_again_leaves_the_verdict_open(tmp_path):
    script = f"rm f; test -d {tmp_path}/seen || mkdir d || mkdir {tmp_path}/seen"
    result = result_of(script, "true", faults="powercut,error")
    assert "after 1 failed call that did not come again" in doubt(result)


@pytest.mark.parametrize(
    ("first", "verdict", "text"),
    [
        ("cp f b && mv b g", "unknown", "the old content of f is in no file"),
        (
            "touch optional; printf 'old\\n%s' $(ls -d opt*) > b && mv b g",
            "unknown",
            "may have skipped a step",
        ),
        ("(seq 4000; echo end) > b && mv b g", "fail", "g has "),
    ],
    ids=["backup", "listing", "hole"],
)
def test_when_space_returns_a_skipped_step_is_unknown_and_a_damaged_file_fails(
    first, verdict, text
):
    script = f"{first}; mkdir d && seq 9000 > t && mv t f"
    # A backup that replaces other content raises a doubt of its own, which would be named first.
    old = "" if first.startswith("cp") else "echo old"
    result = result_of(script, None, f"seq 99 > f; {old} > g", faults="full")
    assert result.verdict == verdict, result
    assert text in text_of(result)


def test_a_check_that_needs_the_exit_code_of_a_run_cannot_fail_its_cuts():
    script = "mkdir d || echo no cache; echo new > t && sync t && mv t f"
    check = 'case $RAFTDECK_EXIT_CODE in 0) grep new f;; "") ! grep . && test -s f;; esac'
    result = result_of(script, check, faults="powercut,error")
    assert result.verdict == "unknown", result
    assert "let it accept what an error leaves" in text_of(result)


def has_only_whole_records(directory, printed):
    records = {x for file in directory.iterdir() for x in file.read_text().split()}
    needed = {"old", *(digit * 9000 for digit in printed.split())}
    return needed <= records <= {"old", "1" * 9000, "2" * 9000}


@pytest.mark.parametrize("rotation", ["pass", "os.rename('f', 'f.1')"])
def test_a_torn_append_is_told_to_truncate_and_then_passes(rotation):
    source = f"import os; {rotation}" + LOG.replace("O_APPEND", "O_APPEND | os.O_CREAT")
    buggy, fixed = (
        result_of(python(source.format(tries=1, repair=x)), has_only_whole_records, faults="full")
        for x in ("break", "os.truncate(file, start)")
    )
    assert "moved away" not in text_of(buggy)
    assert [x.facts["remedies"] for x in buggy.problems] == [[Remedy.REPAIR_TAIL.value]]
    assert fixed.verdict == "pass"


@pytest.mark.parametrize("fault", ["error", "powercut"])
def test_each_fault_that_tears_an_append_advises_to_truncate(fault):
    script = "set -e; printf ol >> f; echo d >> f; sync f"
    result = result_of(script, has_only_whole_records, faults=fault)
    assert all("to its last whole record" in str(one.lines) for one in result.problems)
    assert result.verdict == "fail"
