"""Well-known databases keep what they acknowledged through power cuts, and lose it with unsafe settings.

Each database gets rows 1, 2, 3, ... from one client. The power fails while the client goes on, and the next life
must have every acknowledged row, without a gap.
"""

import contextlib
import itertools
import os
import random
import socket
import subprocess
import threading

import pytest

from cluster.external.tracer.losses import written_sectors
from cluster.external.tracer.outcomes import Outcome
from tests.cluster.external.tracer.rig import shell, start, watched
from tests.support.suites import sized
from tests.support.tools import need
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.long(30)]

CUTS = sized(21, 200)
UNSAFE_CUTS = sized(1, 5)
POSTGRES = [pytest.mark.needs("postgres"), pytest.mark.unprivileged]
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@pytest.fixture
def disk(tmp_path):
    with watched(tmp_path, mode="fast") as made:
        yield made


class NoStartError(Exception):
    pass


def ask(child, line):
    """Exchange a line with a client. The answer is empty once the database is gone."""
    with contextlib.suppress(BrokenPipeError):
        os.write(child.stdin.fileno(), f"{line}\n".encode())
    return child.stdout.readline().strip()


SQLITE = """
    import sqlite3
    db = sqlite3.connect("db", isolation_level=None)
    db.executescript("pragma journal_mode=wal; pragma wal_autocheckpoint=20; pragma synchronous={}")
    db.execute("create table if not exists t (n integer primary key, pad)")
    assert db.execute("pragma integrity_check").fetchone() == ("ok",)
    print(*db.execute("select count(*), coalesce(max(n), 0) from t").fetchone())
    for line in sys.stdin:
        db.execute("insert into t values (?, randomblob(700))", [int(line)])
        print("ok")
"""

LMDB = """
    sys.path.append({!r})
    import lmdb
    db = lmdb.open(".", map_size=1 << 28, sync={}, writemap={})
    with db.begin() as reading:
        keys = [int(key) for key, pad in reading.cursor() if pad == key * 70]
    print(len(keys), max(keys, default=0))
    for line in sys.stdin:
        with db.begin(write=True) as writing:
            writing.put(key := b"%010d" % int(line), key * 70)
        print("ok")
"""


@contextlib.contextmanager
def library(disk, source):
    with start(disk, source, stdin=subprocess.PIPE) as child:
        if not (rows := child.stdout.readline()):
            raise NoStartError
        yield rows, lambda n: ask(child, n) == "ok"


def sqlite(disk, is_safe):
    return library(disk, SQLITE.format("full" if is_safe else "off"))


def lmdb(disk, is_safe, writemap=False):
    place = os.path.dirname(pytest.importorskip("lmdb").__path__[0])
    return library(disk, LMDB.format(place, is_safe, writemap))


def lmdb_with_a_writable_map(disk, is_safe):
    return lmdb(disk, is_safe, writemap=True)


@contextlib.contextmanager
def server(disk, command, is_ready):
    with disk.start(command, cwd=disk.root, **QUIET) as child:
        try:
            until(lambda: child.poll() is not None or is_ready())
            if child.returncode is not None:
                raise NoStartError
            yield
        finally:
            child.terminate()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


@contextlib.contextmanager
def postgresql(disk, is_safe):
    if not (disk.root / "PG_VERSION").exists():
        subprocess.run(
            [need("initdb"), "-U", "u", "--wal-segsize=1", disk.root], check=True, **QUIET
        )
    place = ["-h", "127.0.0.1", "-p", free_port()]
    command = [need("postgres"), "-D", ".", *place, "-k", "", "--shared_buffers=8MB"]
    command += ["--dynamic_shared_memory_type=mmap", f"--fsync={is_safe}"]
    command += ["--recovery_init_sync_method=syncfs"]  # instead of a thousand syncs at each start

    def is_ready():
        with contextlib.suppress(FileNotFoundError):
            return {place[-1], "ready"} <= {*(disk.root / "postmaster.pid").read_text().split()}

    psql = [need("psql"), *place, "-XqAt", "-F", " ", "-v", "ON_ERROR_STOP=1", "postgres", "u"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    with (
        server(disk, command, is_ready),
        subprocess.Popen(psql, text=True, **pipes) as client,
    ):
        create = "create table if not exists t (n int primary key, pad text);"
        rows = ask(client, f"{create} select count(*), coalesce(max(n), 0) from t;")

        def put(n):
            first = "" if n % 37 else "checkpoint;"
            return ask(client, f"{first} insert into t values ({n}, repeat('x', 700)); select 1;")

        yield rows, put


@contextlib.contextmanager
def valkey(disk, is_safe):
    port = free_port()
    command = [need("valkey-server"), "--bind", "127.0.0.1", "--port", port, "--save", ""]
    command += ["--appendonly", "yes", "--appendfsync", "always" if is_safe else "no"]

    def call(text):
        with (
            contextlib.suppress(ConnectionError),
            socket.create_connection(("127.0.0.1", port)) as link,
        ):
            link.sendall(f"{text}\r\n".encode())
            return link.recv(4096).decode()
        return ""

    def put(n):
        if not n % 37:
            call("bgrewriteaof")
        return call(f"rpush rows {n:0700}").startswith(":")

    with server(disk, command, lambda: "PONG" in call("ping")):
        last = call("lindex rows -1").split()[1:] or ["0"]
        yield f"{int(call('llen rows')[1:])} {int(last[0])}", put


def live_once(disk, database, is_safe, acknowledged, cut):
    """Check what the last life has left, and write until `cut`. Return the last acknowledged row."""
    with database(disk, is_safe) as (rows, put):
        count, last = map(int, rows.split())
        assert count == last >= acknowledged, "acknowledged rows are lost"
        if cut is None:
            return last
        done = [last]
        stored = itertools.takewhile(put, itertools.count(last + 1))
        writer = threading.Thread(target=lambda: [done.append(n) for n in stored])
        writer.start()
        try:
            cut(lambda: len(done) - 1)
        finally:
            disk.kill()
            writer.join()
    return done[-1]


def cutter(disk, seed, model, losses):
    """Return a function that cuts the power after some rows, before a random operation."""
    draws = random.Random(seed)
    rows, operations, outcome = (
        draws.randint(1, 30),
        draws.randint(0, 12),
        seed if seed % 4 else None,
    )

    def cut(count_rows):
        left = itertools.count(operations, -1)
        until(lambda: count_rows() >= rows)
        disk.hook = lambda _: next(left) > 0 or disk.kill()
        until(lambda: disk.watcher_pid is None)
        disk.hook = None
        losses.append(disk.cut(outcome, model))

    return cut


def create(disk, database):
    """Let the empty database reach the disk. LMDB leaves the sync of its directory to the application."""
    live_once(disk, database, True, 0, None)
    disk.kill()
    shell(disk, "sync -f .")


@pytest.mark.parametrize(
    ("database", "models"),
    [
        (sqlite, ["strict", "strict", "ext4"]),
        (lmdb, ["strict", "strict", "ext4"]),
        (lmdb_with_a_writable_map, ["strict"]),
        pytest.param(postgresql, ["strict", "strict", "ext4"], marks=POSTGRES),
        (valkey, ["ext4"]),
    ],
)
def test_a_database_with_safe_settings_keeps_every_acknowledged_row(database, models, disk):
    create(disk, database)
    acknowledged, losses = 0, []
    for seed, model in zip(range(CUTS), itertools.cycle(models)):
        print("seed", seed)
        acknowledged = live_once(
            disk, database, True, acknowledged, cutter(disk, seed, model, losses)
        )
        for log in disk.root.rglob("*.incr.aof"):  # Valkey's; see the last test
            os.truncate(log, len(log.read_bytes().partition(b"\0")[0]))
    live_once(disk, database, True, acknowledged, None)
    effective = sum(map(any, losses))
    print(f"{acknowledged} rows; {effective} of {len(losses)} cuts lost unsynced changes")
    assert disk.figures().syncs >= acknowledged
    assert effective > CUTS / 10 or database is lmdb_with_a_writable_map  # its stores are not seen


@pytest.mark.parametrize("seed", range(0, 4 * UNSAFE_CUTS, 4))
@pytest.mark.parametrize(
    "database", [sqlite, lmdb, pytest.param(postgresql, marks=POSTGRES), valkey]
)
def test_a_database_with_unsafe_settings_loses_acknowledged_rows(database, seed, disk):
    create(disk, database)

    def cut(count_rows):
        until(lambda: count_rows() >= 10 + seed)
        assert any(disk.cut())

    acknowledged = live_once(disk, database, False, 0, cut)
    with pytest.raises(AssertionError, match="acknowledged rows are lost"):
        live_once(disk, database, True, acknowledged, None)


def test_valkey_does_not_start_with_zeros_at_the_end_of_its_log(disk):
    """Valkey's issue 1148. Its log can end with zeros, also on ext4."""
    create(disk, valkey)
    with valkey(disk, True) as (_, put):
        assert put(1)
        disk.hook = lambda operation: operation.kind == "sync" and disk.kill()
        assert not put(2)
    disk.hook = None
    pending = disk.pending()
    append = pending.changes[-1]
    outcome = Outcome(torn=frozenset((append.number, n) for n in written_sectors(append)))
    assert not pending.needs_strict(outcome)
    pending.apply(outcome)
    with pytest.raises(NoStartError):
        live_once(disk, valkey, True, 1, None)
