"""Backup files without a cluster: what is in them, damage, full disks, interruptions."""

import io
import json
import os
import resource
import shutil
import signal
import subprocess
import sys
import tarfile
from contextlib import contextmanager
from dataclasses import replace

import pytest

from cluster.common.exits import CommandError, Exit
from cluster.common.files.known import how_to_begin
from cluster.common.files.paths import default_data_dir
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.services.backup.archive import FORMAT, Backup, GroupState, write_backup
from cluster.services.backup.restore import (
    _new_directory,
    _write_group,
    new_cluster,
    restore_cluster,
)
from node.kv.commands import encode, encode_open_session, put
from node.kv.machine import KeyValueMachine
from node.raft.types import BatchMeta, Index, LogStart, Term
from tests.cluster.services.backup.restored import flip
from wal import Log, LogIdentity, OsFilesystem
from wal.frame import batch_record

GROUPS = 2
KEYS = 20


def create_cluster(spec, states):
    with _new_directory(spec) as directory:
        for state in states:
            _write_group(spec, directory, state)


def machine_of(group):
    """Return a state with `KEYS` keys."""
    machine = KeyValueMachine()
    entries = [encode_open_session()]
    entries += [encode(put(b"%d-%d" % (group, n), bytes(99)), 1, n, n) for n in range(1, KEYS + 1)]
    meta = BatchMeta(Term(1), Index(1), len(entries), 0)
    machine.apply(meta, 0, batch_record(group, 1, 1, entries).body)
    assert len(machine) == KEYS
    return machine


def chunks_of(machine):
    frozen = machine.freeze()
    while (chunk := frozen.next_chunk(500)) is not None:
        yield chunk


def states():
    for group in range(GROUPS):
        yield GroupState(group, LogStart(Index(40), Term(7)), chunks_of(machine_of(group)))


def files_of(spec, node=1):
    for path in sorted((spec.node_dir(node) / "snap").iterdir()):
        yield path.name, path.open("rb")


@pytest.fixture
def spec(tmp_path):
    """The stopped cluster that the backups are made of."""
    made = ClusterSpec("deck", tmp_path / "deck", nodes=3, groups=GROUPS)
    create_cluster(made, states())
    return made


@pytest.fixture
def backup(spec, tmp_path):
    write_backup(tmp_path / "backup", spec, files_of(spec))
    return tmp_path / "backup"


def test_a_restored_cluster_has_the_same_state_on_every_node_and_a_new_id(backup, spec, tmp_path):
    found = Backup(backup)
    assert [(each.index, each.revision, each.keys) for each in found.check()] == [
        (40, KEYS, KEYS)
    ] * 2
    made = new_cluster(found.spec, "other", tmp_path / "other", 5)
    restore_cluster(found, made)
    assert load_spec(made.data_dir) == made
    assert made.cluster_id != spec.cluster_id
    for node in made.node_ids:
        write_backup(tmp_path / f"b{node}", made, files_of(made, node))
        for state in Backup(tmp_path / f"b{node}").states():
            machine = KeyValueMachine.restore(state.chunks)
            assert machine.digest() == machine_of(state.group).digest()


@pytest.mark.long(3)
def test_every_damaged_byte_is_noticed(backup):
    content = backup.read_bytes()
    with tarfile.open(backup) as archive:
        parts = [range(m.offset, m.offset_data + m.size) for m in archive]
        unused = {m.offset + place for m in archive for place in range(148, 156)}
    for offset in [place for part in parts for place in part[::7] if place not in unused]:
        damaged = bytearray(content)
        damaged[offset] ^= 1
        backup.write_bytes(damaged)
        with pytest.raises(CommandError) as caught:
            Backup(backup).check()
        assert caught.value.exit_code in (Exit.FAILED, Exit.USAGE), offset
        assert str(backup) in str(caught.value)


def test_a_truncated_backup_is_refused(backup):
    with tarfile.open(backup) as archive:
        end = max(m.offset_data + m.size for m in archive)
    for size in range(end - 1, 0, -97):
        os.truncate(backup, size)
        with pytest.raises(CommandError):
            Backup(backup).check()


def test_a_foreign_file_is_no_backup(tmp_path, call):
    foreign = tmp_path / "foreign"
    with tarfile.open(foreign, "w") as archive:
        archive.addfile(tarfile.TarInfo("a"), io.BytesIO())
    (tmp_path / "text").write_text("some text\n" * 100)
    (tmp_path / "empty").touch()
    for name in ("foreign", "text", "empty", "missing", "."):
        code, _, error = call("snapshot", "status", tmp_path / name)
        assert code == Exit.USAGE, error
        assert "internal" not in error


def test_a_backup_of_a_newer_version_is_refused(backup, tmp_path):
    document = {"format": FORMAT + 1, "crc32c": "whatever it means then"}
    with tarfile.open(tmp_path / "newer", "w") as archive:
        content = json.dumps(document).encode()
        info = tarfile.TarInfo("BACKUP.json")
        info.size = len(content)
        archive.addfile(info, io.BytesIO(content))
    with pytest.raises(CommandError, match="update raftdeck") as caught:
        Backup(tmp_path / "newer")
    assert caught.value.exit_code == Exit.UNFIT


def test_an_existing_file_is_not_replaced(backup, spec):
    before = backup.read_bytes()
    with pytest.raises(CommandError, match="exists"):
        write_backup(backup, spec, files_of(spec))
    assert backup.read_bytes() == before


def test_restore_refuses_a_directory_that_is_not_empty(backup, tmp_path, call):
    place = tmp_path / "new"
    place.mkdir()
    (place / "letter").write_text("mine")
    code, _, error = call("snapshot", "restore", backup, "--data", place)
    assert code == Exit.USAGE
    assert "not empty" in error
    (place / "letter").unlink()
    code, _, error = call("snapshot", "restore", backup, "--data", place, "-n", "2")
    assert code == 0, error
    assert sorted(path.name for path in place.iterdir()) == ["CLUSTER.json", "n1", "n2"]


@contextmanager
def files_of_at_most(size):
    """Let a file grow to `size` bytes only, as if the disk were full then."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_a_full_disk_leaves_nothing_half_made(backup, spec, tmp_path):
    before = sorted(tmp_path.iterdir())
    with files_of_at_most(2000), pytest.raises(CommandError, match="nothing was saved"):
        write_backup(tmp_path / "second", spec, files_of(spec))
    made = new_cluster(spec, "new", tmp_path / "new", 3)
    with files_of_at_most(2000), pytest.raises(CommandError, match="nothing was restored"):
        restore_cluster(Backup(backup), made)
    assert sorted(tmp_path.iterdir()) == before


def interrupted(items):
    yield next(items)
    raise KeyboardInterrupt


def test_an_interruption_leaves_nothing_half_made(spec, tmp_path):
    before = sorted(tmp_path.iterdir())
    with pytest.raises(KeyboardInterrupt):
        write_backup(tmp_path / "backup", spec, interrupted(files_of(spec)))
    with pytest.raises(KeyboardInterrupt):
        create_cluster(new_cluster(spec, "new", tmp_path / "new", 3), interrupted(states()))
    assert sorted(tmp_path.iterdir()) == before


KILLED = """
import os, signal, sys
from pathlib import Path
from cluster.services.backup.archive import write_backup
from cluster.emulator.spec import load_spec
if sys.argv[1] == "named":
    vars(os).pop("O_TMPFILE", None)
write_backup(Path("backup"), load_spec(Path("deck").absolute()), [], logs=lambda: signal.raise_signal(signal.SIGKILL))
"""


@pytest.mark.long(3, core=True)
@pytest.mark.process
@pytest.mark.parametrize("how", ["unnamed", "named"])
def test_a_killed_save_leaves_at_most_a_file_that_the_next_one_removes(spec, tmp_path, how):
    if how == "unnamed":
        try:
            os.close(os.open(tmp_path, os.O_TMPFILE | os.O_WRONLY))
        except AttributeError, OSError:
            pytest.skip("the file system has no unnamed files")
    before = set(tmp_path.iterdir())
    done = subprocess.run([sys.executable, "-c", KILLED, how], cwd=tmp_path, check=False)
    assert done.returncode == -signal.SIGKILL
    assert [x.suffix for x in set(tmp_path.iterdir()) - before] == [".tmp"] * (how == "named")
    write_backup(tmp_path / "backup", spec, files_of(spec))
    assert set(tmp_path.iterdir()) - before == {tmp_path / "backup"}


def test_recovery_uses_what_can_be_read_and_keeps_the_old_data(spec, call):
    shutil.rmtree(spec.node_dir(1))
    flip(next(spec.node_dir(2).glob("snap/*")))
    code, _, error = call("recover", spec.data_dir, "--yes", "-n", 1)
    assert code == 0, error
    assert "n2: " in error
    assert "bad chunk" in error
    assert "latest log that is left (n3)" in error
    aside = spec.data_dir.with_name("deck.before-recovery")
    assert load_spec(aside) == replace(spec, data_dir=aside)
    assert sorted(path.name for path in aside.iterdir()) == ["CLUSTER.json", "n2", "n3"]
    made = load_spec(spec.data_dir)
    assert made is not None
    assert made.cluster_id != spec.cluster_id
    write_backup(spec.data_dir / "check", made, files_of(made))
    for state in Backup(spec.data_dir / "check").states():
        assert KeyValueMachine.restore(state.chunks).digest() == machine_of(state.group).digest()


def test_recovery_ignores_a_log_that_a_fetched_snapshot_was_about_to_replace(spec, call):
    """The node died after it had the snapshot. Its log is longer, but of a leader that lost."""
    for node in (1, 2):
        shutil.rmtree(spec.node_dir(node))
    owner = LogIdentity(bytes.fromhex(spec.cluster_id), 3)
    log, _ = Log.open(OsFilesystem(), str(spec.node_dir(3) / "wal"), owner)
    stale = [encode(put(b"stale", b""), 1, KEYS + n, KEYS + n) for n in range(1, 61)]
    log.append([batch_record(0, 9, index, [entry]) for index, entry in enumerate(stale, 1)])
    log.seal_and_close()
    code, _, error = call("recover", spec.data_dir, "--yes", "-n", 1)
    assert code == 0, error
    made = load_spec(spec.data_dir)
    assert made is not None
    write_backup(spec.data_dir / "check", made, files_of(made))
    state = next(Backup(spec.data_dir / "check").states())
    assert state.place.index == 40
    assert KeyValueMachine.restore(state.chunks).digest() == machine_of(0).digest()


def test_recovery_without_any_data_changes_nothing(spec, call):
    for node in spec.node_ids:
        shutil.rmtree(spec.node_dir(node))
    code, _, error = call("recover", spec.data_dir, "--yes")
    assert code == Exit.FAILED
    assert "no node has a log that can be read" in error
    assert [path.name for path in spec.data_dir.iterdir()] == ["CLUSTER.json"]


def test_old_data_that_recovery_kept_is_not_what_to_start_next(home, call):
    place = default_data_dir("deck")
    create_cluster(ClusterSpec("deck", place, nodes=3, groups=GROUPS), states())
    shutil.rmtree(place / "n1")
    shutil.rmtree(place / "n2")
    code, _, error = call("recover", "deck", "--yes")
    assert code == 0, error
    assert place.with_name("deck.before-recovery").is_dir()
    shutil.rmtree(place)
    assert how_to_begin() == "to start one: raftdeck up -n 3"
