"""Power cuts under raftdeck's own files, by the watcher of `crash-test`, which shares no code with `wal/faults`.

Each search takes at most `OWN_CUTS_S` seconds (90), with the seed `OWN_CUTS_SEED` (1). `pytest -s` shows its coverage.
"""

import os
import shutil
import sys
from contextlib import closing
from pathlib import Path

import pytest

from cluster.common.files.paths import run_root
from cluster.emulator.spec import load_spec
from cluster.services.backup.raft_files import RaftFiles
from cluster.services.backup.survivors import LostCluster
from cluster.testing.fixture import VerdictError, crash_test
from node.dlog.records import unpack_records
from node.engines.directory import is_trusted
from node.system.machine import boot_id
from tests.cluster.testing.crash import own_programs
from tests.cluster.testing.crash.own_programs import (
    KEYS,
    TINY,
    add_archive,
    archive_all,
    engine_in,
    key,
    newest,
    offsets_of,
    running,
    send,
    value,
)
from tests.support.commands import call_raftdeck
from tests.support.refusals import need_tracing
from tests.support.suites import sized
from wal import OsFilesystem, WalError, open_wal
from wal.recovery import recover
from wal.tools.excerpt import state_of

pytestmark = [pytest.mark.process, pytest.mark.long(30)]


def sampled(command, **options):
    """A cluster has too many disk operations for a verdict. Require that a cut lost something, and that no state failed."""
    try:
        return crash_test(command, **options)
    except VerdictError as error:
        record = error.result.evidence.crash
        is_sample = all("--time-limit" in one.reason for one in error.result.problems)
        if is_sample and record.outcomes > record.cuts and not record.failed_outcomes:
            return error.result
        raise


@pytest.fixture
def search(home, monkeypatch, request):
    need_tracing()
    monkeypatch.setenv("PYTHONPATH", str(request.config.rootpath))

    def run(words, check, setup=None):
        seconds = float(os.environ.get("OWN_CUTS_S", sized(30, 90)))
        try:
            run_for(seconds, words, check, setup)
        except VerdictError as error:
            if "the time was over before" not in str(error):
                raise
            run_for(5 * seconds, words, check, setup)  # a busy machine has reached no verdict

    def run_for(seconds, words, check, setup):
        result = sampled(
            [sys.executable, "-m", own_programs.__name__, *map(str, words)],
            check=check,
            setup=setup,
            disposable=str(run_root()),  # a stopped cluster leaves its locks there
            time_limit_s=seconds,
            seed=int(os.environ.get("OWN_CUTS_SEED", "1")),
            out=os.environ.get("OWN_CUTS_OUT", home / "runs"),
        )
        record = result.evidence.crash
        print(
            f"{request.node.name}: {record.cuts} of {record.cuts_possible} cuts,"
            f" {record.states} states, exit code {record.exit_code}"
        )

    return run


def succeed(*words):
    code, out, error = call_raftdeck(*words)
    assert code == 0, error + out


def reboot(data):
    """A real power cut changes the boot id, by which a node knows that its engine may be damaged."""
    for state in data.glob("**/engine/*.state"):
        state.write_bytes(state.read_bytes().replace(boot_id().encode()[4:], b"another boot\n"))


def check_keys(admin, last):
    """The keys are as after the put `last`, or after the next one."""
    items = [admin.map.get(key(number)).item for number in range(KEYS)]
    found = {int(item.value[:8]): item.value for item in items if item}
    end = max(found, default=-1)
    assert end in (last, last + 1), f"put {last} was acknowledged, but the keys end with {end}"
    assert found == {x: value(x) for x in range(max(0, end - KEYS + 1), end + 1)}
    admin.map.put(b"after the cut", b"")


def archived(cluster):
    from cluster.services.sql.warehouse import Warehouse

    with Warehouse(cluster) as warehouse:
        values = warehouse.sql('SELECT value FROM log ORDER BY "offset"')["value"].to_pylist()
        newest_word = f"SELECT value FROM log MATCHING '{len(values) - 1}'"
        assert not values or warehouse.sql(newest_word)["value"].to_pylist() == values[-1:]
    assert values == [value(number).decode() for number in range(len(values))]
    return len(values)


def fill(data, nodes=1):
    """Make a stopped cluster with keys, archived records, and records that only the nodes have."""
    with running(data, nodes) as (cluster, admin):
        for number in range(30):
            admin.map.put(key(number), value(number))
        admin.create("log")
        add_archive(admin)
        send(admin, range(4), lambda *_: None)
        archive_all(cluster, admin)
        send(admin, range(4, 8), lambda *_: None)


def check_filled(data):
    assert load_spec(data), f"{data.name} has no cluster"
    with running(data) as (cluster, admin):
        check_keys(admin, 29)
        assert archived(cluster) == 8


def flip(log, segment):
    with sorted(log.glob("*.wal"))[segment].open("r+b") as file:
        file.seek(20_000)
        file.write(b"damage")


@pytest.mark.parametrize(
    "words",
    [
        *(f"plain_log {x} group" for x in ("recycle", "zero_fill", "fallocate", "append")),
        "plain_log recycle buffered",
        "killed_plain_log",
    ],
)
def test_open_wal_keeps_its_appends_and_trims(search, words):
    def check(directory, printed):
        with open_wal(directory / "new/log", TINY) as log:
            first, last = log.first_index, log.last_index
            assert last >= newest(printed, "appended")
            assert newest(printed, "trimmed") < first <= max(0, newest(printed, "trimming")) + 1
            assert last % 4 == 0, "a batch is atomic"
            assert list(log.replay()) == [(x, value(x)) for x in range(first, last + 1)]
            log.append(b"after the cut")
        with open_wal(directory / "new/log", TINY) as log:
            assert (log.first_index, log.read(last + 1)) == (first, b"after the cut")

    search(words.split(), check)


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_first_start_can_be_repeated(search, nodes):
    def check(directory, printed):
        with running(directory / "new/data", nodes) as (_, admin):
            check_keys(admin, newest(printed, "put"))

    search(["first_start", nodes], check)


@pytest.mark.parametrize(
    ("engine", "nodes"), [("memory", 3), ("memory", 1), ("lmdb", 1), ("rocksdb", 1), ("ledger", 1)]
)
def test_nodes_keep_their_keys(search, engine, nodes):
    def check(directory, printed):
        reboot(directory / "data")
        with running(directory / "data", nodes, engine=engine) as (_, admin):
            check_keys(admin, newest(printed, "put"))
        assert not list(directory.glob("data/n*/engine/*.damaged"))

    search(["keys", engine, nodes], check)


@pytest.mark.parametrize("name", ["lmdb", "rocksdb", "rocksdb-blob", "ledger", "badger"])
def test_an_engine_is_either_whole_or_known_to_be_untrusted(search, name):
    def check(directory, printed):
        reboot(directory)
        last = newest(printed, "closing") if is_trusted(directory / "engine/0") else -1
        told = []
        with closing(engine_in(directory, name, told.append)) as disk:
            found = dict(disk.engine.scan(b"key", b"kez"))
        assert found == {key(x): value(x) for x in range(last + 1)}, told
        for secret in directory.glob("engine/*.key"):
            assert any(secret.read_bytes()), "anybody can sign with a key of zeros"

    search(["engine_lives", name], check)


@pytest.mark.parametrize("nodes", [1, 3])
def test_nodes_keep_their_records_and_trims(search, nodes):
    def check(directory, printed):
        with running(directory / "data", nodes) as (_, admin):
            if "created" not in printed and not admin.logs():
                admin.create("log")
            found, sent = list(offsets_of(admin)), newest(printed, "sent")
            first, last = min(found, default=0), max(found, default=-1)
            assert last in (sent, sent + 1)
            assert newest(printed, "trimmed") <= first <= max(0, newest(printed, "trimming"))
            assert found == list(range(first, last + 1))
            send(admin, [last + 1], lambda *_: None)

    search(["records", nodes], check)


@pytest.mark.parametrize("words", ["keys memory 3", "records 3"])
def test_the_files_of_every_node_can_be_read_and_a_majority_has_each_put(search, words):
    """Without a start, a check is cheap, so this covers many more states than the two searches above."""

    def last_put(lost, node):
        if node.log is None:
            return -1
        machine = RaftFiles(OsFilesystem(), lost.spec.node_dir(node.node), None, node.log).machine(
            0
        )
        rows = [machine.query([1, key(number)])[1] for number in range(KEYS)]
        return max((int(row[1][:8]) for row in rows if row), default=-1)

    def check(directory, printed):
        if not printed and not load_spec(directory / "data"):
            return
        with LostCluster(directory / "data") as lost:
            assert {node.trouble for node in lost.nodes} <= {"", "no data"}
            assert sorted(last_put(lost, node) for node in lost.nodes)[1] >= newest(printed, "put")
            if "sent" in printed:
                batches = (unpack_records(batch.payload) for batch in lost.logs.batches())
                found = {bytes(record.value) for batch in batches for record in batch if record}
                wanted = range(max(0, newest(printed, "trimming")), newest(printed, "sent") + 1)
                assert [x for x in wanted if value(x) not in found] == []

    search(words.split(), check)


def test_the_archive_and_the_nodes_together_keep_every_record(search):
    def setup(directory):
        with running(directory / "data") as (_, admin):
            admin.create("log")
            add_archive(admin)

    def check(directory, printed):
        with running(directory / "data") as (cluster, admin):
            assert (count := archived(cluster)) > newest(printed, "sent")
            archive_all(cluster, admin)
            assert archived(cluster) == count

    search(["archive"], check, setup)


def test_a_backup_is_whole_or_missing(search, home):
    def check(directory, printed):
        if "done" not in printed and not (directory / "backup").exists():
            succeed("snapshot", "save", directory / "backup", "-c", home / "data")
        new = directory / "new"
        succeed("snapshot", "restore", directory / "backup", "--data", new, "--name", "new")
        check_filled(new)

    fill(home / "data")
    with running(home / "data"):
        search(["command", "snapshot", "save", "backup", "-c", home / "data"], check)


def test_a_restore_is_whole_or_can_be_repeated(search, home):
    def check(directory, printed):
        if "done" not in printed and not (directory / "new/data").exists():
            succeed("snapshot", "restore", home / "backup", "--data", directory / "new/data")
        check_filled(directory / "new/data")

    fill(home / "data")
    with running(home / "data"):
        succeed("snapshot", "save", home / "backup", "-c", home / "data")
    search(["command", "snapshot", "restore", home / "backup", "--data", "new/data"], check)


def test_recover_is_whole_or_can_be_repeated(search):
    def setup(directory):
        fill(directory / "data", 2)
        shutil.rmtree(directory / "data/n2")

    def check(directory, printed):
        spec = load_spec(directory / "data")
        if "done" not in printed and (spec is None or spec.nodes == 2):
            succeed("recover", directory / "data", "-n", 1, "--yes")
        assert load_spec(directory / "data.before-recovery").nodes == 2
        check_filled(directory / "data")

    search(["command", "recover", "./data", "-n", 1, "--yes"], check, setup)


def contents(log):
    return {path.name: path.read_bytes() for path in log.glob("*.wal")}


def test_a_repair_of_open_wal_is_whole_or_can_be_repeated(search):
    damaged = {}

    def setup(directory):
        with open_wal(directory / "log", TINY) as log:
            for number in range(1, 61):
                log.append(value(number))
            log.trim(3)
        flip(directory / "log", 1)
        damaged.update(contents(directory / "log"))

    def check(directory, printed):
        try:
            open_wal(directory / "log", TINY).close()
        except WalError:
            assert "done" not in printed
            succeed("wal", "repair", directory / "log")
        with open_wal(directory / "log", TINY) as log:
            assert list(log.replay()) == [(x, value(x)) for x in range(4, 27)]
            assert log.append(b"after the repair") == 61
        assert damaged in map(contents, directory.glob("log.damaged-*"))

    search(["command", "wal", "repair", "./log"], check, setup)


def test_a_repair_of_a_node_is_whole_or_can_be_repeated(search, home):
    def state(log):
        return state_of(recover(OsFilesystem(), str(log)))

    with running(home / "data", retain_bytes=1 << 20) as (_, admin):
        for number in range(50):
            admin.map.put(key(number), value(number))
    flip(original := home / "data/n1/wal", 1)
    succeed("wal", "repair", repaired := Path(shutil.copytree(original, home / "repaired")))

    def check(directory, printed):
        try:
            state(directory / "wal")
        except WalError:
            assert "done" not in printed
            succeed("wal", "repair", directory / "wal")
        assert state(directory / "wal") == state(repaired)
        assert contents(original) in map(contents, directory.glob("wal.damaged-*"))

    search(
        ["command", "wal", "repair", "./wal"], check, lambda x: shutil.copytree(original, x / "wal")
    )
