"""A full disk and an error at every operation, and the rule that judges a program without a check."""

import itertools
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.common.exits import UsageError
from cluster.external.tracer import tree
from cluster.testing.crash import errors, judge
from cluster.testing.crash.blame import Remedy
from cluster.testing.crash.content import Content, contents
from cluster.testing.crash.context import Context
from cluster.testing.crash.plan import with_exit_code
from cluster.testing.crash.replay import Replay
from cluster.testing.crash.rule import Rule
from tests.cluster.testing.crash import rig, savers
from tests.cluster.testing.crash.rig import doubt, working_directory  # noqa: F401
from tests.support.commands import RAFTDECK, call_raftdeck

pytestmark = pytest.mark.process

OLD = "echo old > f"
CARELESS = "seq 4000 > t; sync t; mv t f; sync ."
BOTH = ["full", "error"]


def result_of(command, faults=BOTH, setup=OLD, check=None, **options):
    if hasattr(savers, str(command)):
        command = [sys.executable, "-IS", savers.__file__, command]
    return rig.result_of(command, check, setup, faults=faults, **options)


def causes(result):
    assert result.verdict == "fail", result
    return [(x.judge, *map(Remedy, x.facts["remedies"])) for x in result.problems]


@pytest.mark.long(3, core=True)
def test_a_script_that_goes_on_after_a_full_disk_cuts_the_file_off():
    result = result_of("seq 4000 > t; mv t f", "full")

    (problem,) = result.problems
    assert "Logs and databases need --check" in " ".join(result.notes)
    assert problem.reason.startswith("the disk fills up at #2 write")
    assert problem.lines[0].endswith("it had 4 bytes before, and should have 18,893 afterwards")
    assert problem.facts["exit_code"] == 0
    assert Path(problem.facts["directory"], "f").stat().st_size < 18893


RIGHT = ["replace", "retrying", "rewriting", "caching", "threaded", "reserving", "unnamed"]


@pytest.mark.long(10)
@pytest.mark.parametrize("name", RIGHT)
def test_a_right_program_passes_all_faults_without_a_check(name):
    result = result_of(name, ["powercut", *BOTH], time_limit_s=900, disposable=["cache*", "log"])

    assert result.verdict == "pass", result
    covered = result.document()["crash_test"]
    assert covered["complete"]
    assert min(covered["cuts"], covered["full"]["struck"], covered["error"]["struck"]) >= 2


WRONG = {
    "in_place": ("full", [("lost", Remedy.NEW_FILE)], "replace"),
    "removing_first": ("error", [("lost", Remedy.NEW_FILE)], "replace"),
    "short_sighted": ("full", [("lost", Remedy.WRITE_REST)], "replace"),
    "counting_in_vain": ("full", [("lost", Remedy.WRITE_REST)], "replace"),
    "cp f f.1; : > f": ("full", [("lost", Remedy.STOP)], "set -e; cp f f.1; : > f"),
    "syncing_twice": ("error", [("lost", Remedy.NO_RETRY)], "rewriting"),
    "silent": ("full", [("untrue success", Remedy.STOP)], "replace"),
    "stubborn": ("full", [("hangs", Remedy.GIVE_UP)], "retrying"),
    "seq 4000 > t; s=$?; mv t f; exit $s": (
        "full",
        [("lost", Remedy.KEEP_OLD)],
        "set -e; seq 4000 > t; mv t f",
    ),
    "echo > swap; seq 4000 > f": (
        "full",
        [("lost", Remedy.NEW_FILE)],
        "echo > swap; seq 4000 > t && mv t f",
    ),
    CARELESS: ("full", [("lost", Remedy.STOP)], f"set -e; {CARELESS}"),
    "seq 4000 > f; true": ("full", [("lost", Remedy.STOP, Remedy.NEW_FILE)], f"set -e; {CARELESS}"),
}


@pytest.mark.long(3, core=["syncing_twice"])
@pytest.mark.parametrize("name", list(WRONG))
def test_a_wrong_program_gets_a_remedy_that_works(name):
    fault, wanted, mended = WRONG[name]

    assert causes(result_of(name, fault, time_limit_s=30)) == wanted
    assert result_of(mended, fault, disposable="swap").verdict == "pass"


@pytest.mark.long(1, core=True)
def test_a_success_that_leaves_the_old_file_is_untrue():
    assert causes(result_of("seq 9 > t && mv t f; true", "full")) == [
        ("untrue success", Remedy.STOP)
    ]


@pytest.mark.long(10)
@pytest.mark.parametrize(("lines", "needs_rival"), [(9, True), (4000, False)])
def test_a_failure_says_if_it_needs_the_freed_space_to_be_taken(lines, needs_rival):
    (problem,) = result_of(f"seq {lines} > f", "full").problems

    assert ("needs another process" in " ".join(problem.lines)) == needs_rival


@pytest.mark.long(10)
def test_a_log_that_keeps_a_torn_record_is_not_told_to_use_a_new_file():
    options = {"setup": "seq 1000 > f", "check": "test -z $(tail -c 1 f)"}
    repairing = options | {"check": f"test -z $(tail -c 1 f) || sed -i '$d' f; {options['check']}"}

    assert causes(result_of("seq 4000 >> f", "full", **options)) == [("lost", Remedy.REPAIR_TAIL)]
    assert result_of("seq 4000 >> f", "full", **repairing).verdict == "pass"


@pytest.mark.long(10)
def test_a_change_of_two_files_needs_one_rename():
    def are_equal(directory, _):
        return (directory / "now/a").read_text() == (directory / "now/b").read_text()

    options = {"setup": "mkdir 1; echo 1 | tee 1/a > 1/b; ln -s 1 now", "check": are_equal}
    two = "set -e; for x in a b; do echo 2 > t; mv t now/$x; done"
    one = "set -e; mkdir 2; echo 2 > 2/a; echo 2 > 2/b; ln -s 2 t; mv -T t now"

    assert causes(result_of(two, "error", **options)) == [("lost", Remedy.ONE_STEP)]
    assert result_of(one, "error", **options).verdict == "pass"


@pytest.mark.long(10)
def test_a_program_that_is_only_slow_after_an_error_passes_with_more_time():
    script = "seq 9 > t || { sleep 5; exit 1; }; mv t f"

    assert "raise --time-limit" in str(result_of(script, "full", time_limit_s=20))
    assert result_of(script, "full", time_limit_s=200).verdict == "pass"


@pytest.mark.long(10)
def test_a_program_that_complains_without_end_is_a_hang():
    result = result_of("seq 9 > t || exec yes >&2; mv t f", "full", time_limit_s=6000)

    assert causes(result) == [("hangs", Remedy.GIVE_UP)]


@pytest.mark.long(10)
def test_gzip_loses_its_input_in_a_power_cut_without_a_check():
    result = result_of(["gzip", "f"], "powercut", "seq 1000 > f")

    assert "f is missing, and " in result.problems[0].lines[1]


@pytest.mark.long(1)
def test_a_fault_that_never_strikes_is_no_evidence():
    overwrite = "printf new | dd of=f conv=notrunc bs=1 seek=70000"
    result = result_of(overwrite, "full", "head -c 200000 /dev/zero > f")

    assert "never needed a new block" in doubt(result)
    assert result.document()["crash_test"]["full"] == {
        "runs_possible": 3, "runs": 3, "struck": 0, "failed": 0, "complete": True,
    }  # fmt: skip


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("seq 4000 > other; true", "changes no file of the setup"),
        ("cat f", "changed nothing"),
        ("rm f; exit 3", "exited with 3 without any fault"),
        ("sleep 600", "had not ended after"),
    ],
)
def test_a_program_that_the_rule_cannot_judge_is_unknown(command, reason):
    result = result_of(command, ["powercut", *BOTH], time_limit_s=10)

    assert reason in doubt(result)
    assert not any(note.startswith("rule:") for note in result.notes)


@pytest.mark.long(10)
def test_a_result_says_that_the_rule_cannot_follow_data_into_another_file():
    script = "set -e; cat a b > t; sync t; rm a; mv t b; sync ."
    result = result_of(script, "error", "echo 1 > a; echo 2 > b")

    assert "a is gone, but b still has its old content" in doubt(result)


@pytest.mark.long(10)
@pytest.mark.parametrize("calm_runs", [0, 2])
def test_a_program_whose_results_vary_needs_a_check(calm_runs):
    count = 'echo >> "$RAFTDECK_CWD/runs"; n=$(wc -l < "$RAFTDECK_CWD/runs")'
    script = f"set -e; {count}; echo $((n > {calm_runs} ? n : 0)) > t; sync t; mv t f"

    with pytest.raises(UsageError, match=r"leave different contents in f, .* name a check"):
        result_of(script, "error")


@pytest.mark.long(10)
def test_a_check_that_fails_by_itself_accuses_nobody():
    calls = itertools.count()

    assert "not reliable" in doubt(result_of("replace", check=lambda *_: next(calls) != 2))


@pytest.mark.long(10)
def test_the_kept_state_is_the_one_before_the_check():
    (problem,) = result_of("seq 9 > f", "full", check="touch checked; test -s f").problems

    assert os.listdir(problem.facts["directory"]) == ["f"]


def test_a_check_may_be_annotated_with_a_name_that_only_type_checkers_know():
    def check(directory: OnlyForTypeCheckers, exit_code):  # noqa: F821
        return exit_code

    assert with_exit_code(check, 3)(None) == 3


@pytest.mark.long(10)
def test_a_function_gets_the_exit_code_if_it_asks_for_it():
    codes = set()

    result_of("replace", ["powercut", "full"], check=lambda *_, exit_code: codes.add(exit_code))

    assert codes == {None, 0, 1}


@pytest.mark.long(10)
def test_a_check_that_cannot_see_an_untrue_success_gets_a_note_that_helps():
    assert "$RAFTDECK_EXIT_CODE" in " ".join(result_of("silent", check="test -s f").notes)
    check = 'test "$RAFTDECK_EXIT_CODE" != 0 || grep -q new f'

    assert causes(result_of("silent", "full", check=check)) == [("lost", Remedy.STOP)]


@pytest.mark.long(10)
def test_a_check_that_hangs_is_unknown_and_fails_with_the_advised_timeout(monkeypatch):
    monkeypatch.setattr(judge, "CHECK_S_MIN", 3)
    check = "test -s f || sleep 600"

    result = result_of("seq 9 > f", "full", check=check)

    assert "the check did not end" in str(result)
    assert result.verdict == "unknown"
    advice = result.problems[0].lines[1].partition("use: ")[2].replace("YOUR CHECK", check)
    assert result_of("seq 9 > f", "full", check=advice).verdict == "fail"


OUTSIDE = 'seq 9 > "$RAFTDECK_CWD/data"', "/data outside its working directory"
REPLACE = "set -e; seq 9 > t; mv t f"
MAP = (
    "import mmap, os; memory = mmap.mmap(os.open('f', os.O_RDWR), 0); memory[0] = 1; memory.flush()"
)


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("fault", "script", "note"),
    [
        ("full", f"{REPLACE}; {OUTSIDE[0]}", OUTSIDE[1]),
        ("powercut", *OUTSIDE),
        ("full", f"{REPLACE}; sleep 600 &", "killed what the program left running"),
        ("full", [sys.executable, "-ISc", MAP], "stores into a mapping were not tested"),
    ],
    ids=["outside", "only-outside", "child", "mapped-full"],
)
def test_what_no_fault_has_reached_is_unknown_and_named_once(fault, script, note):
    result = result_of(script, fault)
    assert " ".join([doubt(result), *result.notes]).count(note) == 1


@pytest.mark.long(3)
def test_a_failed_sync_that_drops_no_mapped_data_is_no_pass():
    result = result_of([sys.executable, "-ISc", MAP], "error")
    assert "after a failed sync, Linux may drop them" in doubt(result)


@pytest.mark.long(10)
def test_a_large_file_is_copied_again_only_after_a_run_has_changed_it(monkeypatch):
    copied, copy_file = [], tree.copy_file
    monkeypatch.setattr(tree, "copy_file", lambda *x: (copied.append(x[0].name), copy_file(*x)))
    setup = f"{OLD}; seq 300000 | tee large > changed"

    result = result_of("set -e; echo >> changed; seq 9 > t; mv t f", "error", setup)

    assert result.verdict == "pass"
    assert (copied.count("large"), copied.count("changed") > 1) == (1, True)


@pytest.mark.long(10)
def test_a_short_time_reaches_the_one_rename_among_many_writes(monkeypatch):
    runs = lambda context: context.record.sweeps["error"].runs / 12  # noqa: E731
    monkeypatch.setattr(Context, "share", property(runs))
    script = "for n in $(seq 100); do echo $n >> t || exit; done; rm f; mv t f"

    result = result_of(script, "error")

    assert "rename t to f" in result.problems[0].reason
    assert "in 12 of 103 runs, with rare kinds of operations first" in " ".join(result.notes)
    assert not result.document()["crash_test"]["complete"]


@pytest.mark.long(10)
def test_the_search_ends_after_many_failures(monkeypatch):
    monkeypatch.setattr(errors, "FAILURES_MAX", 2)

    assert "ends early after failures" in " ".join(result_of(CARELESS, "error").notes)


@pytest.mark.long(3)
def test_the_command_replays_its_input_and_leaves_what_repeats_a_failure(monkeypatch):
    check = 'test "$RAFTDECK_EXIT_CODE" != 0 || grep -qx new f || exit 7'
    words = ["--json", "--fault", "full", "--setup", OLD, "--check", check]

    ran = subprocess.run(
        [*RAFTDECK, "crash-test", *words, "sh", "-c", "cat > t && mv t f; true"],
        input="new\n", capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert ran.returncode == 1, ran.stderr
    assert all(len(line) <= 80 or "raftdeck-runs/" in line for line in ran.stderr.splitlines())
    (document,) = json.loads(ran.stdout)["runs"]
    report = Path(document["report"])
    assert "ENOSPC" in report.read_text()
    assert call_raftdeck("check", report.parent).returncode == 1
    failure = next(one for one in document["checks"] if one["verdict"] == "fail")
    assert (failure["fault"], subprocess.call(["sh", "-c", failure["repeat"]])) == ("full", 7)
    assert "--fault full" in (report.parent / "repro.sh").read_text()


@pytest.mark.long(10)
def test_a_user_can_test_files_and_directories_without_permissions():
    user = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
    setup = f"{OLD}; mkdir d; head -c 99999 /dev/zero > d/z; chmod 0 d/z d"
    script = "umask 333; seq 4000 > t || exit; sync t || sync t; mv -f t f"
    words = ["--fault", "error", "--setup", setup, "sh", "-c", script]

    ran = subprocess.run(
        [*user, *RAFTDECK, "crash-test", *words],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert "which drops its data" in ran.stdout, ran.stderr


def test_a_pipe_that_never_ends_is_replayed_from_its_beginning():
    source, far = os.pipe()
    replay = Replay(source)
    os.write(far, b"one")
    with replay.opened() as first:
        assert os.read(first, 9) == b"one"
    os.write(far, b"two")
    os.close(far)
    with replay.opened() as second, open(second, "rb", closefd=False) as file:
        assert file.read() == b"onetwo"
    os.close(source)


def test_the_rule_sees_the_target_of_a_link_and_the_place_of_data(tmp_path):
    for name, offset in (("a", 0), ("b", 1 << 20)):
        (tmp_path / f"link-{name}").symlink_to(name)
        with (tmp_path / name).open("wb") as file:
            file.truncate(2 << 20)
            os.pwrite(file.fileno(), b"x", offset)

    assert len(set(contents(tmp_path).values())) == 4


def test_a_check_sees_a_signal_as_the_shell_does():
    assert with_exit_code(lambda *_, exit_code: exit_code, -9)(Path(), "") == 137


def files(text):
    """The content "zip" is "old" in compressed form."""
    pairs = (word.split("=") for word in text.split())
    packed = {"zip": Content(3, b"old")}
    return {name: Content(len(x), x.encode(), unpacked=packed.get(x)) for name, x in pairs}


@pytest.mark.parametrize(
    ("after", "found", "damaged", "undone"),
    [
        ("f=new g=g", "f=old g=g junk=x", "", "f"),
        ("f=new g=g", "f=new g=g", "", ""),
        ("f=new g=g", "f=ne g=", "fg", "fg"),
        ("f=new g=g", "g=g", "f", "f"),
        ("f=new g=g lock=", "g=g lock=", "f", "f"),
        ("f=new g=g f~=old", "g=g f~=old", "", "f"),
        ("f=new g=g version=1", "g=g version=", "f", "f"),
        ("f=new g=g f.sha256=1", "g=g", "f", "f"),
        ("f=new g=g", "g=g f~=old", "", "f"),
        ("f=new g=g", "g=g f~=ol", "f", "f"),
        ("f=new g=g old/monday=old log=1", "g=g old/tuesday=old log=2", "", "f"),
        ("f=new g=g f~=old", "g=g f~=ol", "f", "f"),
        ("f=new g=old", "g=old", "", "f"),
        ("f=new g=g old/f.gz=zip", "g=g old/f.gz=zip", "", "f"),
        ("f=new g=g cache=abc", "f=new g=g cache=a", "", ""),
        ("g=g f.gz=zip", "g=g f.gz=zip", "", ""),
        ("g=g f.gz=zip", "g=g f.gz=z", "f", ""),
        ("g=g f.gz=zip", "f=old g=g f.gz=z", "", "f"),
        ("g=g", "g=g", "", ""),
        ("f= g=g f.1=old", "f= g=g f.1=ol", "f", ""),
        ("f= g=g f.1=old", "f= g=g", "f", ""),
        ("f= g=g f.1=old", "f= g=g t=old", "", ""),
        ("f= g=g f.1=old", "f=old g=g f.1=ol", "", "f"),
        ("f= g=old", "f= g=g", "f", "g"),
        ("f= g=g f.1.gz=zip", "f= g=g f.1.gz=z", "f", ""),
        ("f=new g=g f.gz=zip", "f=new g=g f.gz=z", "", ""),
    ],
)
def test_the_rule_accepts_only_whole_files(after, found, damaged, undone):
    rule = Rule(files("f=old g=g"), files(after))

    assert "".join(rule.damage(files(found))) == damaged
    assert "".join(rule.undone(files(found))) == undone


def test_the_rule_refuses_a_copy_that_only_some_undisturbed_runs_make():
    rule = Rule(files("f=old"), files("f= f.gz=zip"))
    rule.compare(files("f= monday=old"))

    with pytest.raises(UsageError, match=r"different contents in f\.gz"):
        rule.compare(files("f= f.gz=2"))


@pytest.mark.long(10)
def test_the_result_names_a_file_that_was_written_outside_and_moved_in():
    result = result_of("seq 4000 > ../t; mv ../t f", "error")

    assert "f came from outside the directory" in doubt(result)


@pytest.mark.long(10)
def test_a_packed_backup_may_hold_the_time():
    script = "set -e; touch f; gzip -c f > f.1.gz; sync f.1.gz .; : > f"
    result = result_of(script, ["powercut", *BOTH])
    assert result.verdict == "pass", result


@pytest.mark.long(3)
@pytest.mark.parametrize(("sync", "verdict"), [("true", "unknown"), ("sync f~ .", "pass")])
def test_an_atomic_save_passes_only_if_its_backup_cannot_be_lost(sync, verdict):
    script = f"set -e; cp f f~; {sync}; echo new > t; sync t; mv t f; sync ."
    result = result_of(script, ["powercut", *BOTH])
    assert result.verdict == verdict, result
