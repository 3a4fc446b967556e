"""A watched program behaves as an unwatched one, and its unsynced changes last until a cut."""

import errno
import os
import signal
import subprocess
import sys
import threading

import psutil
import pytest

from cluster.external.tracer import channel, journal, pending
from cluster.external.tracer.disk import Disk
from cluster.external.tracer.outcomes import Lost, Outcome
from cluster.external.tracer.records import Ended
from tests.cluster.external.tracer.rig import contents, run, running, shell, watched
from tests.support.children import child_process
from tests.support.waiting import has_ended, until

pytestmark = pytest.mark.process


@pytest.mark.long(1, core=True)
def test_a_cut_loses_what_was_not_synced_and_counts_it(disk):
    run(disk, """
        file = os.open("log", os.O_CREAT | os.O_WRONLY)
        os.write(file, b"synced")
        os.fsync(file)
        os.write(file, b" and not")
        os.mkdir("later")
    """)  # fmt: skip
    figures = disk.figures()
    assert (figures.writes, figures.written_bytes, figures.synced_bytes) == (2, 14, 6)
    assert (figures.syncs, figures.unsynced_bytes, figures.unsynced_names) == (1, 8, 1)
    assert figures.recent_sync_ns == (figures.sync_ns,)
    assert disk.cut() == Lost(writes=1, size=8, names=1)
    assert contents(disk.root) == {"log": b"synced"}
    assert disk.figures().unsynced_bytes == 0


@pytest.mark.long(1, core=True)
def test_a_hook_sees_each_operation_and_builds_states_on_a_copy(disk, tmp_path):
    (disk.root / "f").write_text("old")
    seen = []
    disk.hook = lambda operation: seen.append((str(operation), len(disk.pending().changes)))
    run(disk, "open('new', 'w').write('new'); os.rename('new', 'f')")
    assert seen == [("create new", 0), ("write 3 bytes to new at 0", 1), ("rename new to f", 2)]
    frozen = disk.pending().freeze(tmp_path / "frozen")
    assert disk.cut() == Lost(1, 3, 2)
    _, write, rename = frozen.changes
    assert (frozen.missing_syncs(write), frozen.missing_syncs(rename)) == (("new",), (".",))
    empty = Outcome(dropped=frozenset({write.number}))
    frozen.copy(empty, tmp_path / "copy")
    assert contents(tmp_path / "copy") == {"f": b""}
    assert frozen.needs_strict(empty)
    assert not frozen.needs_strict(frozen.lose_all())


@pytest.mark.long(1, core=True)
def test_a_hook_sees_a_synchronous_write_while_it_can_still_be_torn(disk):
    (disk.root / "f").touch()
    seen = []
    disk.hook = lambda operation: seen.append((operation.kind, len(disk.pending().changes)))
    run(disk, "os.write(os.open('f', os.O_WRONLY | os.O_DSYNC), b'new')")
    assert seen == [("write", 0), ("sync", 1)]
    assert disk.cut() == Lost()


@pytest.mark.long(1)
def test_no_operation_runs_during_a_hook_whose_process_is_killed(disk):
    entered, may_end = [], threading.Event()
    disk.hook = lambda operation: entered.append(operation.path) or may_end.wait()
    with disk.start(["mkdir", "first"], cwd=disk.root) as first:
        until(lambda: entered)
        first.kill()
    with disk.start(["mkdir", "second"], cwd=disk.root):
        try:
            until(lambda: disk.figures().operations == 2)
            shell(disk, "true")  # the watcher has had time to ask by mistake
            assert entered == ["first"]
        finally:
            may_end.set()
    assert contents(disk.root) == {"second": None}


@pytest.mark.long(1)
def test_a_lost_write_takes_along_the_later_ones_in_its_sector(disk):
    (disk.root / "f").write_bytes(bytes(1024))
    run(
        disk,
        "for at, size in (0, 1), (9, 1), (500, 99): os.pwrite(os.open('f', 1), b'x' * size, at)",
    )
    first, second, third = (change.number for change in disk.pending().changes)
    outcome = disk.pending().complete(Outcome(dropped=frozenset({first})))
    assert outcome == Outcome(frozenset({first, second}), frozenset({(third, 0)}))
    assert disk.pending().count(outcome) == Lost(writes=3, size=14, sectors=1)


@pytest.mark.long(1, core=True)
def test_an_exception_of_the_hook_kills_the_program_and_is_raised_later(disk):
    disk.hook = lambda _: 1 / 0
    assert disk.start(["mkdir", "never"], cwd=disk.root).wait() == -signal.SIGKILL
    with pytest.raises(ZeroDivisionError):
        disk.kill()
    assert not contents(disk.root)


@pytest.mark.long(1, core=True)
def test_a_program_gets_its_own_environment_signals_and_errors(disk):
    script = "env; grep SigIgn /proc/self/status; grep SigBlk /proc/self/status; ls /proc/self/fd; exit 3"
    options = {"env": {"PATH": os.defpath}, "stdout": subprocess.PIPE}
    plain = subprocess.run(["sh", "-c", script], check=False, **options)
    child = disk.start(["sh", "-c", script], **options)
    assert (child.communicate()[0], child.returncode) == (plain.stdout, 3)
    assert child.args == plain.args
    with pytest.raises(FileNotFoundError, match="no-such-program"):
        disk.start(["no-such-program"])


@pytest.mark.long(1, core=True)
def test_a_signal_handler_without_restart_never_makes_a_disk_call_fail(disk):
    """The hook sends the signal while the call is held, which is where a seccomp listener would return EINTR."""
    source = """
        signal.signal(signal.SIGUSR1, lambda *_: print("handled"))
        signal.siginterrupt(signal.SIGUSR1, True)
        libc = ctypes.CDLL(None)
        sys.stdin.readline()
        file = libc.creat(b"f", 0o644)
        results = [libc.write(file, b"abc", 3), libc.fsync(file), libc.rename(b"f", b"g")]
        print(file > 0, results)
    """
    with running(disk, source, stdin=subprocess.PIPE) as child:
        disk.hook = lambda _: child.send_signal(signal.SIGUSR1)
        assert child.communicate("\n")[0] == "handled\n" * 4 + "True [3, 0, 0]\n"


@pytest.mark.long(30)
def test_a_storm_of_signals_never_makes_a_write_fail(disk):
    output = run(disk, """
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.siginterrupt(signal.SIGALRM, True)
        signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
        libc, file = ctypes.CDLL(None), os.open("f", os.O_CREAT | os.O_WRONLY)
        results = {libc.write(file, b"x", 1) for _ in range(3000)}
        signal.setitimer(signal.ITIMER_REAL, 0)
        print(results)
    """)  # fmt: skip
    assert output == "{1}\n"
    assert disk.cut().size == 3000


@pytest.mark.long(1, core=True)
def test_a_paused_program_stands_still_goes_on_and_can_lose_power(disk):
    source = "file = open('f', 'wb', 0)\nwhile True: file.write(b'x'); time.sleep(0.001)"
    with running(disk, source) as child:
        process = psutil.Process(child.pid)
        for _ in range(3):
            writes = disk.figures().writes
            child.send_signal(signal.SIGCONT)
            until(lambda: disk.figures().writes > writes)  # noqa: B023 - it is used at once
            child.send_signal(signal.SIGSTOP)
            assert os.WIFSTOPPED(os.waitpid(child.pid, os.WUNTRACED)[1])
        size = (disk.root / "f").stat().st_size
        shell(disk, "true")  # the watcher has had time to resume it by mistake
        assert process.status() in (psutil.STATUS_STOPPED, psutil.STATUS_TRACING_STOP)
        os.kill(disk.watcher_pid, signal.SIGSTOP)
        assert disk.cut().size == size


@pytest.mark.long(1)
def test_a_kill_ends_an_orphan_in_another_session(disk):
    source = """
        if not os.fork():
            os.setsid()
            print(os.getpid())
            time.sleep(600)
    """
    with running(disk, source) as child:
        orphan = psutil.Process(int(child.stdout.readline()))
        assert child.wait() == 0
        assert disk.is_running
        disk.kill()
        assert has_ended(orphan)
        assert not disk.is_running


@pytest.mark.long(1)
def test_a_thread_that_calls_exec_is_still_watched(disk):
    run(disk, """
        threading.Thread(target=os.execv, args=("/bin/sh", ["sh", "-c", "echo a > f"])).start()
        time.sleep(600)
    """)  # fmt: skip
    until(lambda: not disk.is_running)
    assert disk.cut() == Lost(1, 2, 1)


OWNER = """
import sys
from pathlib import Path
from cluster.external.tracer.disk import Disk
disk = Disk(Path("root"), Path("side"))
disk.start(["sh", "-c", "rm old; echo new >> kept; echo $$; exec sleep 600"], cwd="root").wait()
"""


@pytest.mark.long(3, core=True)
def test_unsynced_changes_outlive_a_sigkill_of_the_owner_and_a_restart(disk, tmp_path):
    before = {"old": b"old", "kept": b"kept"}
    for name, content in before.items():
        (disk.root / name).write_bytes(content)
    command = [sys.executable, "-c", OWNER]
    with child_process(command, cwd=tmp_path, stdout=subprocess.PIPE) as owner:
        program = psutil.Process(int(owner.stdout.readline()))
        owner.kill()
    until(lambda: has_ended(program))
    with (disk.side / "journal").open("ab") as file:
        file.write(channel.encode(Ended())[:-3])
    shell(disk, "echo more >> kept")
    disk.close()
    assert pending.cut(disk.root, disk.side) == Lost(2, 9, 1)
    assert contents(disk.root) == before
    pending.forget(disk.side)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["root"]


@pytest.mark.long(1, core=True)
def test_nothing_outside_the_directory_is_undone(disk, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    shell(disk, """
        ln -s ../outside listener; echo a > listener/through; rm listener
        echo b > moved; mv moved ../outside/; ln -s ../outside/moved link; echo c >> link
        echo d > shared; ln shared ../outside/shared; echo e >> shared
        mkdir swapped; echo f > swapped/through
    """)  # fmt: skip
    (disk.root / "swapped").rename(outside / "swapped")
    (disk.root / "swapped").symlink_to(outside / "swapped")
    before = contents(outside)
    disk.pending().copy(disk.pending().lose_all(), tmp_path / "copy")
    disk.cut(model="strict")
    assert contents(outside) == before
    assert before["shared"] == b"d\ne\n"


@pytest.mark.long(1)
def test_a_file_that_somebody_else_has_replaced_is_left_alone(disk):
    shell(disk, "echo mine > f")
    (disk.root / "new").write_text("theirs")
    (disk.root / "new").replace(disk.root / "f")
    assert disk.cut() == Lost()
    assert contents(disk.root) == {"f": b"theirs"}


@pytest.mark.long(1)
def test_locks_that_count_links_see_true_counts(disk):
    output = run(disk, """
        open("mine", "w").write("pid")
        os.link("mine", "lock")
        os.unlink("lock")
        empty = os.open("empty", os.O_CREAT)
        os.unlink("empty")
        print(os.stat("mine").st_nlink, os.fstat(empty).st_nlink)
    """)  # fmt: skip
    assert output == "1 0\n"


RARE_CALLS = {
    "openat2": "libc.syscall(437, -100, b'f', bytes(ctypes.c_uint64(os.O_TRUNC | 1)).ljust(24, b'\\0'), 24)",
    "fallocate": "os.posix_fallocate(file, 0, 9000)",
    "a hole": "assert not libc.fallocate(file, 3, ctypes.c_long(1), ctypes.c_long(2))",
    "copy_file_range": "libc.copy_file_range(os.open('g', 0), None, file, None, ctypes.c_long(99), 0)",
    "O_TMPFILE": "new = os.open('.', os.O_TMPFILE | 2); os.write(new, b'a'); "
                 "libc.linkat(-100, b'/proc/self/fd/%d' % new, -100, b'h', 0x400)",
    "a path through /proc": "os.truncate(f'/proc/self/fd/{file}', 1)",
    "a name that is not UTF-8": "os.rename('f', b'\\xff\\n')",
    "a socket in place of a file": "import socket; os.unlink('f'); socket.socket(socket.AF_UNIX).bind('f')",
    "a read-only file and directory": "os.write(file, b'x'); os.unlink('g'); os.chmod('f', 0o400); os.chmod('.', 0o500)",
}  # fmt: skip


@pytest.mark.long(1, core=["openat2", "a hole", "O_TMPFILE", "a socket in place of a file"])
@pytest.mark.parametrize("call", RARE_CALLS)
def test_a_cut_undoes_a_change_by_a_rare_call(call, disk):
    before = {"f": b"first", "g": b"second"}
    for name, content in before.items():
        (disk.root / name).write_bytes(content)
    run(disk, f"libc, file = ctypes.CDLL(None), os.open('f', os.O_RDWR)\n{RARE_CALLS[call]}")
    assert contents(disk.root) != before
    disk.cut()
    assert contents(disk.root) == before


@pytest.mark.long(3)
def test_a_splice_that_waits_for_another_thread_does_not_block_its_writes(disk):
    run(disk, """
        source, sink = os.pipe()
        file, splice = os.open("f", os.O_CREAT | os.O_WRONLY), ctypes.CDLL(None).splice
        thread = threading.Thread(target=splice, args=(source, None, file, None, ctypes.c_long(3), 0))
        thread.start()
        while "pipe" not in open(f"/proc/self/task/{thread.native_id}/wchan").read() and time.process_time() < 1:
            pass
        open("g", "w").write("other")
        os.write(sink, b"abc")
    """)  # fmt: skip
    assert contents(disk.root) == {"f": b"abc", "g": b"other"}
    assert disk.figures().written_back == 1


@pytest.mark.long(100, core=True)
def test_notes_and_removed_files_stay_within_their_bounds(disk):
    run(disk, f"""
        file = os.open("f", os.O_CREAT | os.O_WRONLY)
        for round in range(1, 161):
            os.pwrite(file, bytes([round]) * (1 << 20), 0)
        for _ in range({journal.NAMES_MAX}):
            os.symlink("nowhere", "link")
            os.unlink("link")
    """)  # fmt: skip
    bound = 2 * journal.NOTES_BYTES_MAX + journal.SLACK_BYTES
    assert (disk.side / "journal").stat().st_size <= bound
    assert len(list((disk.side / "removed").iterdir())) == journal.NAMES_MAX // 2
    assert disk.figures().written_back > journal.NAMES_MAX
    lost = disk.cut()
    assert lost.names == journal.NAMES_MAX
    assert 0 < lost.size <= journal.NOTES_BYTES_MAX
    assert contents(disk.root) == {"f": bytes([160 - lost.writes]) * (1 << 20)}


@pytest.mark.long(1)
def test_a_watcher_outlives_the_thread_that_started_it(disk):
    thread = threading.Thread(target=shell, args=(disk, "true"))
    thread.start()
    thread.join()
    watcher = disk.watcher_pid
    shell(disk, "mkdir a")
    assert disk.watcher_pid == watcher


@pytest.mark.long(1)
def test_the_fast_mode_counts_a_sync_and_keeps_its_errors(tmp_path):
    with watched(tmp_path, mode="fast") as disk:
        output = run(disk, """
            open("f", "w").write("kept")
            libc = ctypes.CDLL(None, use_errno=True)
            print(libc.fsync(os.open("f", os.O_PATH)), ctypes.get_errno(), libc.fsync(os.open("f", 0)))
        """)  # fmt: skip
        assert output == f"-1 {errno.EBADF} 0\n"
        assert disk.cut() == Lost()


def test_a_side_directory_inside_the_watched_one_is_refused(tmp_path):
    with pytest.raises(ValueError, match="may contain the other"):
        Disk(tmp_path, tmp_path / "side")


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("has_happened", [True, False])
def test_a_cut_handles_a_call_whose_end_the_watcher_did_not_note(disk, has_happened):
    run(disk, "os.mkdir('new')")
    disk.close()
    journal = disk.side / "journal"
    journal.write_bytes(journal.read_bytes()[:-1])
    if not has_happened:
        (disk.root / "new").rmdir()
    assert len(disk.pending().changes) == has_happened
    disk.cut()
    assert contents(disk.root) == {}
