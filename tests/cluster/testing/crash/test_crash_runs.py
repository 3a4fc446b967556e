"""Crash tests of real programs: right ones pass, wrong ones get their cause, and doubt is `unknown`."""

import errno
import itertools
import json
import os
import re
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree

import psutil
import pytest

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.external.tracer.calls import numbers
from cluster.testing.crash import cuts, recording, run
from cluster.testing.crash.scratch import fingerprint
from tests.cluster.external.tracer.rig import mark
from tests.cluster.testing.crash import rig
from tests.cluster.testing.crash.rig import doubt, python
from tests.support.commands import RAFTDECK, call_raftdeck
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.process, pytest.mark.tracing]

OLD = "echo old > f"
VERIFY = "grep -qx new f || { ! read word && grep -qx old f; }"
SAFE = "echo new > tmp; sync tmp; mv tmp f; sync .; echo saved"
UNSAFE = "echo new > tmp; mv tmp f; echo saved"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    """The user's working directory. Afterwards, no scratch directory may be left."""
    home, temporary = tmp_path / "my home", tmp_path / "temporary"
    home.mkdir()
    temporary.mkdir()
    monkeypatch.chdir(home)
    monkeypatch.setenv("TMPDIR", str(temporary))
    monkeypatch.setattr(tempfile, "tempdir", str(temporary))
    yield home
    assert wait_until(lambda: not list(temporary.glob("raftdeck-crash-*")))


def verify(directory, printed):
    assert (directory / "f").read_text() in (["new\n"] if printed else ["old\n", "new\n"])


def result_of(command, check=verify, setup=OLD, **options):
    return rig.result_of(command, check, setup, **options)


def causes(result):
    return [(x.judge, x.facts["missing_syncs"], x.facts["needs"]) for x in result.problems]


def test_a_replacement_with_both_syncs_passes_at_every_cut(raftdeck):
    result = raftdeck.crash_test(SAFE, setup=OLD, check=verify)

    covered = result.document()["crash_test"]
    assert covered["complete"]
    assert covered["cuts"] == covered["disk_operations"] + 1 >= 6


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("script", "wanted"),
    [
        (UNSAFE, [("lost", ["."], "ext4"), ("lost", ["tmp"], "ext4")]),
        (SAFE.replace("sync .; ", ""), [("lost", ["."], "ext4")]),
        (SAFE.replace("sync tmp; ", ""), [("lost", ["tmp"], "ext4")]),
        ("echo new > f; sync f; echo saved", [("lost", [], "kill")]),
    ],
)
def test_each_wrong_replacement_gets_its_own_cause(script, wanted):
    assert causes(result_of(script)) == wanted


@pytest.mark.long(3)
def test_the_model_ext4_leaves_out_what_only_the_strict_one_allows():
    script, setup = SAFE.replace("sync .; ", "sync other; "), "echo old > f; mkdir other"

    assert result_of(script, setup=setup, model="ext4").verdict == "pass"
    assert causes(result_of(script, setup=setup)) == [("lost", ["."], "strict")]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("flags", ["os.O_WRONLY", "os.O_WRONLY | os.O_DSYNC"])
def test_a_torn_write_is_not_blamed_on_the_sync_that_follows_it(flags):
    def is_uniform(directory, _):
        return len(set((directory / "f").read_bytes())) == 1

    source = f"import os; f = os.open('f', {flags}); os.write(f, b'x' * 2048); os.fsync(f)"
    result = result_of(python(source), is_uniform, "head -c 2048 /dev/zero > f")

    assert causes(result) == [("lost", [], "ext4")]
    assert result.problems[0].facts["not_stored"][0].startswith("part of #1 write")


@pytest.mark.long(3, core=True)
def test_a_failure_shrinks_to_the_one_file_that_matters():
    script = "for n in a b c; do echo $n > $n; done; echo new > tmp; mv tmp f; sync .; echo saved"

    (problem,) = result_of(script).problems

    assert problem.facts["not_stored"] == ["#8 write 4 bytes to tmp at 0 (zeros in its place)"]


@pytest.mark.long(1, core=True)
def test_a_call_that_failed_is_not_listed_as_stored():
    problem = result_of("rmdir d; echo new > f", setup=f"{OLD}; mkdir -p d/e").problems[0]

    assert [text.split()[1] for text in problem.facts["stored"]] == ["truncate"]


@pytest.mark.long(1)
@pytest.mark.parametrize("check", ["test -s f || exit 10", lambda d, _: (d / "f").read_text()[0]])
def test_a_program_that_does_not_start_is_told_from_lost_data(check):
    assert causes(result_of(UNSAFE, check)) == [("does not start", ["tmp"], "strict")]


@pytest.mark.long(3)
def test_threads_that_append_and_sync_before_they_print_pass():
    source = """if True:
        import os, threading
        log = os.open("f", os.O_WRONLY | os.O_APPEND)
        def work(name):
            for number in range(4):
                os.write(log, line := f"<{name}{number}>\\n".encode())
                os.fdatasync(log)
                os.write(1, line)
        for name in "abc":
            threading.Thread(target=work, args=[name]).start()
    """

    def has_all(directory, printed):
        assert all(word in (directory / "f").read_text() for word in printed.split())

    assert result_of(python(source), has_all).verdict == "pass"
    assert result_of(python(source.replace("os.fdatasync(log)", "")), has_all).verdict == "fail"


@pytest.mark.long(1)
def test_the_check_gets_only_whole_lines_that_were_flushed():
    seen = set()
    source = "import os; os.write(1, b'one\\ntw'); print('o\\nthree'); os.mkdir('a'); os.mkdir('b')"

    result_of(python(source), lambda _, printed: seen.add(printed))

    assert seen == {"", "one\n", "one\ntwo\nthree\n"}


@pytest.mark.long(1)
def test_a_name_that_is_not_utf_8_is_reported():
    result = result_of(UNSAFE.replace("tmp", os.fsdecode(b"\xff")), "test -s f")

    assert causes(result) == [("lost", ["\\udcff"], "strict")]


@pytest.mark.long(3)
def test_a_program_that_prints_without_end_is_stopped(monkeypatch):
    monkeypatch.setattr(recording, "PRINTED_BYTES_MAX", 1 << 16)
    monkeypatch.setattr(cuts, "PRINTED_BYTES_MAX", 1 << 16)

    assert "let it print less" in doubt(result_of("touch g; exec yes", "true"))


@pytest.mark.long(3)
def test_equal_states_are_checked_once():
    calls = []

    result = result_of("sync f; sync f; sync .; sync f", lambda *_: calls.append(1))

    assert (result.evidence.crash.cuts, result.evidence.crash.states) == (5, 1)
    assert len(calls) == 2  # the other one came before the program


@pytest.mark.long(1)
def test_a_check_that_destroys_the_directory_sees_each_state_at_the_programs_path():
    script = f'ln -s "$PWD/f" link; sync .; {SAFE}'
    check = f'{{ test ! -L link || cmp link f; }} && {{ {VERIFY}; }} && rm -r "$PWD"'

    assert result_of(script, check).verdict == "pass"


@pytest.mark.long(1)
def test_files_outside_are_never_undone(home):
    (home / "outside").write_text("1\n")
    setup = 'ln -s "$RAFTDECK_CWD" out; ln "$RAFTDECK_CWD/outside" hard'

    result_of("echo 2 >> hard; echo 3 >> out/outside; touch out/new; mkdir d", "true", setup)

    assert (home / "outside").read_text() == "1\n2\n3\n"
    assert (home / "new").exists()


@pytest.mark.long(3)
def test_a_long_program_gets_the_same_sample_from_the_same_seed(monkeypatch):
    monkeypatch.setattr(recording, "CUTS_MAX", 5)
    script = "for n in $(seq 60); do echo $n; echo $n >> f; done"
    samples = [set(), set()]

    for sample in samples:
        result = result_of(script, lambda _, printed, s=sample: s.add(printed.count("\n")))

    assert samples[0] == samples[1]
    assert sum(5 < count < 60 for count in samples[0]) >= 3
    assert "6 of 61 cuts" in str(result)
    assert "only a sample of them was checked" in doubt(result)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("cat f > /dev/null", "changed nothing"),
        (f"{SAFE}; exit 3", "exited with 3"),
        ("rm f; exit 3", "raised FileNotFoundError on what the program left"),
    ],
)
def test_a_program_that_does_nothing_or_fails_is_unknown(command, reason):
    assert reason in doubt(result_of(command))


@pytest.mark.long(1)
def test_a_program_that_marks_a_torn_file_with_an_attribute_passes(home):
    def is_whole_or_marked(directory, _):
        marks = os.listxattr(directory / "f")
        return "user.mark" in marks or len(set((directory / "f").read_bytes())) == 1

    mark(home)
    source = """if True:
        import os
        os.setxattr(file := os.open("f", os.O_RDWR), "user.mark", b"1"); os.fsync(file)
        os.write(file, b"x" * 2048); os.fsync(file); os.removexattr(file, "user.mark")
    """

    result = result_of(python(source), is_whole_or_marked, "head -c 2048 /dev/zero > f")

    assert result.verdict == "pass"


@pytest.mark.long(1, core=True)
def test_a_directory_that_cannot_be_copied_is_unknown(monkeypatch):
    def refuse(*_, **__):
        raise PermissionError(errno.EPERM, "not permitted")

    monkeypatch.setattr(os, "mknod", refuse)

    assert "pipe cannot be copied" in doubt(result_of("mkfifo pipe", "true"))


def test_a_fingerprint_sees_attributes_and_lengths_but_not_holes(home):
    (home / "f").write_bytes(bytes(1 << 18))
    dense = fingerprint(home)
    os.truncate(home / "f", 0)
    os.truncate(home / "f", 1 << 18)
    assert fingerprint(home) == dense
    mark(home / "f")
    assert (marked := fingerprint(home)) != dense
    os.truncate(home / "f", 1 << 40)
    assert fingerprint(home) != marked


@pytest.mark.long(1)
def test_a_program_that_fails_after_a_refused_call_is_unknown():
    source = f"""if True:
        import ctypes, os
        os.rename("f", "g"); os.rename("g", "f")
        os._exit(-ctypes.CDLL(None).syscall({numbers()["io_setup"]}, 8, 0))
    """

    assert "refused io_setup" in doubt(result_of(python(source)))


@pytest.mark.long(1)
def test_a_file_from_outside_is_unknown_with_the_reason():
    result = result_of('echo new > "$TMPDIR/t"; mv "$TMPDIR/t" f; echo saved')

    assert "f came from outside the directory" in doubt(result)


@pytest.mark.long(1)
def test_a_program_that_hangs_is_unknown():
    assert "it was stopped" in doubt(
        result_of("sleep 600", time_limit_s=1, setup=None, check=print)
    )


@pytest.mark.long(1, core=True)
def test_a_doubt_of_the_watcher_is_unknown():
    source = "import ctypes, os; os.unlink('f'); ctypes.CDLL(None).ptrace(0, 0, 0, 0)"

    assert "cannot tell what was synced" in doubt(result_of(python(source)))


@pytest.mark.long(1)
@pytest.mark.parametrize("fails", [lambda call: call == 3, lambda call: call >= 3])
def test_a_check_that_fails_by_itself_accuses_nobody(fails):
    calls = itertools.count()

    assert "not reliable" in doubt(result_of(SAFE, lambda *_: not fails(next(calls))))


@pytest.mark.long(1)
def test_a_check_that_hangs_is_unknown(monkeypatch):
    real = cuts.Checker.run

    def impatient(checker, printed, limit_s):
        is_empty = not (checker._scratch.directory / "f").read_text()
        return real(checker, printed, 0.1 if is_empty else limit_s)

    monkeypatch.setattr(cuts.Checker, "run", impatient)

    assert "did not end" in doubt(result_of(UNSAFE, "test -s f || sleep 600"))


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"check": "grep -q new f"}, "without any cut, before the program ran"),
        ({"check": "grep -q old f"}, "without any cut, after the program ran"),
        ({"check": "./absent.sh"}, "absent.sh: .*not found"),
        ({"check": "absent.sh"}, "Name a script with ./"),
        ({"check": "./f"}, r"chmod \+x"),
        ({"setup": "cp absent f"}, "the setup exited with 1"),
        ({"command": ["./absent"]}, "command not found"),
        ({"check": " "}, "name a check"),
        ({"faults": "full,fire"}, "unknown fault 'fire'"),
        ({"faults": []}, "choose from powercut, full and error"),
        ({"check": "false", "faults": "full"}, "without any fault, before the program ran"),
        ({"check": "grep -q old f", "faults": "full"}, "without any fault, after the program ran"),
        ({"model": "xfs"}, "expected 'strict' or 'ext4'"),
    ],
)
def test_a_mistake_of_the_user_is_a_usage_error_without_a_report(home, options, error):
    with pytest.raises(UsageError, match=error):
        result_of(**{"command": SAFE} | options)

    assert not list(home.glob("raftdeck-runs/*"))


def test_a_system_that_cannot_watch_is_refused_by_name(monkeypatch):
    monkeypatch.setattr(run, "refusal", lambda: "it needs Linux")

    with pytest.raises(UnsupportedFaultError, match=r"crash-test .*: it needs Linux"):
        result_of(SAFE)


@pytest.mark.long(3, core=True)
def test_the_command_finds_the_users_scripts_and_leaves_what_repeats_a_failure(home):
    (home / "save.sh").write_text(f"read word; {UNSAFE.replace('new', '$word')}")
    (home / "verify.sh").write_text(f"#!/bin/sh\n{VERIFY} || {{ rm f; echo '<gone>'; exit 7; }}")
    (home / "verify.sh").chmod(0o755)
    words = ["--json", "--junit", "j.xml", "--setup", OLD, "--check", "./verify.sh"]

    ran = subprocess.run(
        [*RAFTDECK, "crash-test", *words, "sh", "save.sh"],
        input="new\n", capture_output=True, text=True, check=False,
    )  # fmt: skip

    assert ran.returncode == 1, ran.stderr
    assert re.search(r'fsync of the directory, after #\d and before printing "saved"', ran.stderr)
    assert all(len(line) <= 80 or "raftdeck-runs/" in line for line in ran.stderr.splitlines())
    (document,) = json.loads(ran.stdout)["runs"]
    assert ElementTree.parse("j.xml").getroot().get("failures") == "1"
    assert "| &lt;gone&gt;" in Path(document["report"]).read_text()
    assert call_raftdeck("check", Path(document["report"]).parent).returncode == 1
    failure = next(one for one in document["checks"] if one["verdict"] == "fail")
    for _ in range(2):
        assert subprocess.call(["sh", "-c", failure["repeat"]]) == 7
    assert Path(failure["directory"], "f").read_text() == "old\n"


@pytest.mark.long(3)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
@pytest.mark.parametrize("where", ["program", "check", "program after an error"])
def test_nothing_is_left_when_raftdeck_is_ended(home, number, where):
    daemon = """setsid sh -c 'echo $$ > "$RAFTDECK_CWD/pid"; exec sleep 600' & sleep 600"""
    program, check = (daemon, "true") if where == "program" else ("true", daemon)
    command = [*RAFTDECK, "crash-test", "--check", check, "sh", "-c", program]
    if where == "program after an error":
        command[-5:] = ["--fault", "error", "sh", "-c", f"mkdir d || {{ {daemon}; }}"]

    with (
        (home / "errors").open("w") as errors,
        subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stderr=errors, process_group=0
        ) as process,
    ):
        try:
            assert wait_until(lambda: (home / "pid").exists() and (home / "pid").read_text())
            left = psutil.Process(int((home / "pid").read_text()))
        finally:
            os.killpg(process.pid, number)

    assert process.returncode == (130 if number == signal.SIGINT else -number)
    if number == signal.SIGINT:
        doing = "an I/O error: " if "error" in where else "the program "
        assert f"stopped without a verdict ({doing}" in (home / "errors").read_text()
    assert wait_until(lambda: not left.is_running() or left.status() == psutil.STATUS_ZOMBIE)


@pytest.fixture
def on_signal():
    """Install a handler that raises an error. SIGALRM belongs to pytest-timeout."""

    def install(error):
        def handler(*_):
            raise error("Timeout")

        signal.signal(signal.SIGUSR2, handler)

    before = signal.getsignal(signal.SIGUSR2)
    yield install
    signal.signal(signal.SIGUSR2, before)


def at_damage(action):
    return lambda top, _: (top / "f").read_text() in ("old\n", "new\n") or action()


@pytest.mark.parametrize("error", [pytest.fail.Exception, SystemExit, TimeoutError])
def test_the_callers_timeout_in_a_check_ends_the_test(error, on_signal, home, monkeypatch):
    monkeypatch.setattr(signal, "getitimer", lambda _: (60, 0))
    on_signal(error)
    with pytest.raises(error, match="Timeout"):
        result_of(UNSAFE, at_damage(lambda: signal.raise_signal(signal.SIGUSR2)))
    assert not list(home.glob("raftdeck-runs/*/"))


def test_the_callers_alarm_passes_code_that_tolerates_a_failed_call(home, monkeypatch, request):
    def handler(*_):
        raise TimeoutError

    def tolerant():
        with suppress(OSError):
            signal.raise_signal(signal.SIGALRM)

    monkeypatch.setattr(signal, "getitimer", lambda _: (60, 0))
    before = signal.signal(signal.SIGALRM, handler)
    request.addfinalizer(lambda: signal.signal(signal.SIGALRM, before))
    with pytest.raises(TimeoutError):
        result_of(UNSAFE, at_damage(tolerant))
    assert signal.getsignal(signal.SIGALRM) is handler
    assert not list(home.glob("raftdeck-runs/*/"))


@pytest.mark.long(1)
def test_the_callers_timeout_in_a_line_of_the_shell_keeps_its_error(on_signal):
    on_signal(TimeoutError)
    with pytest.raises(TimeoutError):
        result_of(UNSAFE, setup=f"sleep 0.2; kill -USR2 {os.getpid()}; sleep 60")


@pytest.mark.long(3, core=True)
@pytest.mark.parametrize("action", [pytest.fail, lambda: signal.raise_signal(signal.SIGUSR2)])
def test_pytest_fail_and_a_checks_own_time_limit_fail_the_check(action, on_signal, monkeypatch):
    monkeypatch.setattr(signal, "getitimer", lambda _: (0, 0))
    on_signal(TimeoutError)
    assert result_of(UNSAFE, at_damage(action)).verdict == "fail"
