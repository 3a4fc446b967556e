"""What the releases stored still opens, and what a later one stores is refused. No process is started."""

import json
import shutil
from contextlib import closing

import pytest

from cluster.client.dlog.errors import LogError
from cluster.client.dlog.map import decoded
from cluster.client.types import KeyValue
from cluster.common.exits import CommandError
from cluster.emulator.recording.reader import Recording, list_recordings
from cluster.emulator.recording.schema import RunHeader
from cluster.emulator.recording.writer import Recorder, delete_recordings
from cluster.emulator.spec import load_spec
from cluster.kinds.server.changes import Change, read_changes
from cluster.services.backup.archive import Backup
from cluster.testing.chaos.scenario.files import load
from cluster.testing.check.formats.detect import read_history
from cluster.testing.search.report import as_document
from cluster.testing.search.state import read_state
from dashboard.cli.main import main
from node.config import BADGER, DISK_ENGINES
from node.dlog.catalog import CATALOG_KEY, Catalog
from node.dlog.directory import DlogDirectory
from node.dlog.epochs import pack_state, unpack_state
from node.dlog.records import unpack_records
from node.engines.directory import EngineDirectory
from node.engines.ledger import CheckedLedger
from node.exits import NodeExit, StartError
from node.formats import NewerFormatError
from node.kv.machine import KeyValueMachine
from node.kv.model import TO_THE_END
from node.storage.guard import LogGuard, read_end
from node.storage.snapshots import open_snapshot
from node.storage.store import stored_groups
from tests.releases.history import KEYS, RELEASES, SNAPSHOT_FORMATS, since, unpack
from wal import CorruptLogError, Log, LogIdentity, OsFilesystem
from wal.frame import RecordHeader
from wal.plain import open_wal

SAMPLED_ENGINES = [name for name in DISK_ENGINES if name != BADGER]
NEWER = "format 9 is newer than [12], the newest this version reads; update raftdeck"


def config_of(data):
    return load_spec(data).node_config(1, data)


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def values(machine, start=b"key/", end=b"key0"):
    return {bytes(item.key): bytes(item.value) for _, item in machine.state.scan(start, end)}


def replayed(data):
    """Return the machine of each group of n1, from its snapshot and its log."""
    fs, machines = OsFilesystem(), {}
    identity = LogIdentity(config_of(data).cluster_id_bytes, 1)
    log, recovered = Log.open(fs, str(data / "n1" / "wal"), identity)
    for group, stored in stored_groups(recovered).items():
        machine, applied = KeyValueMachine(), 0
        for path in sorted((data / "n1" / "snap").glob(f"{group:06d}-*.snap"))[-1:]:
            _, snapshot = open_snapshot(fs.open(str(path)), str(path))
            machine, applied = KeyValueMachine.restore(snapshot.chunks), snapshot.place.index
        for meta, ref in zip(stored.batches, recovered.groups[group].batches, strict=True):
            if meta.base_index > applied:
                record = log.read(group, ref)
                machine.apply(meta, RecordHeader.unpack(record.header).leader_time_ms, record.body)
        machines[group] = machine
    log.seal_and_close()
    return machines


def open_records(data):
    return DlogDirectory(config_of(data), OsFilesystem(), None, lambda: None)


@pytest.fixture
def first(tmp_path):
    return unpack("b343ef3", tmp_path)


@pytest.fixture
def second(tmp_path):
    return unpack("a8dceb0", tmp_path)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(("commit", "version"), SNAPSHOT_FORMATS.items())
def test_snapshot_and_log_have_all_keys(commit, version, tmp_path):
    data = unpack(commit, tmp_path) / "memory"
    (snapshot,) = data.glob("n1/snap/*.snap")
    assert int.from_bytes(snapshot.read_bytes()[8:12], "little") == version
    assert read_end(data / "n1") > 0 or commit != "a8dceb0"
    machine = replayed(data)[0]
    assert values(machine) == KEYS
    assert machine.state.get(b"key/00").version == 2


@pytest.mark.parametrize(("release", "version"), [("7f3f2408", 7), ("9f74e8086", 8)])
def test_a_sample_has_the_directory_version_of_its_release(release, version, tmp_path):
    data = unpack(release, tmp_path) / "memory"
    assert json.loads((data / "CLUSTER.json").read_text())["format"] == version
    assert load_spec(data).nodes == 1


@pytest.mark.parametrize("release", since("9f74e8086"))
def test_a_write_without_a_session_is_replayed(release, tmp_path):
    machine = replayed(unpack(release, tmp_path) / "memory")[0]
    assert values(machine, b"single", b"singlf") == {b"single": b"without a session"}


@pytest.mark.parametrize("engine", SAMPLED_ENGINES)
def test_an_engine_opens_without_a_rebuild_and_gets_a_version(engine, second):
    told = []
    with closing(EngineDirectory(config_of(second / engine), 0, told.append)) as disk:
        assert values(KeyValueMachine(disk=disk)) == KEYS
        disk.trust()
    assert not any("rebuilt from" in words for words in told)
    assert (second / engine / "n1/engine/0/FORMAT").read_text() == "format 1\n"


def test_a_backup_has_all_keys(second):
    backup = Backup(second / "ledger.backup")
    assert backup.spec.engine == "ledger"
    assert [values(KeyValueMachine.restore(state.chunks)) for state in backup.states()] == [KEYS]


def test_the_distributed_log_has_its_catalog_epochs_and_records(second):
    root, *groups = replayed(second / "ledger").values()
    logs = Catalog.decode(bytes(root.state.get(CATALOG_KEY).value)).logs
    stored = {k: v for group in groups for k, v in values(group, b"\0", TO_THE_END).items()}
    found = {}
    with closing(open_records(second / "ledger")) as directory:
        for log in logs:
            partition = log.partitions[0].id
            state = unpack_state(partition, stored[b"%d" % partition])
            assert unpack_state(partition, pack_state(state)) == state
            (epoch,) = state.epochs
            assert epoch.opened_ms == 0
            heads = list(directory.storage().newest_first(partition, epoch.number, 99))[::-1]
            batches = [directory.storage().batch(partition, h.epoch, h.offset) for h in heads]
            found[log.name] = [
                batch.head.origin.marker or record.value
                for batch in batches
                for record in unpack_records(batch.payload)
            ]
    assert found["bills"] == [
        b"plain", b"committed", "commit", b"aborted", "abort", b"committed too", "commit",
    ]  # fmt: skip
    assert (second / "ledger/n1/dlog/FORMAT").read_text() == "format 1\n"
    assert (second / "ledger/log-ends/FORMAT").read_text() == "format 1\n"


def test_a_queue_has_its_live_records_and_continues_their_indexes(tmp_path):
    with open_wal(unpack("c2ccc13", tmp_path) / "queue") as log:
        assert list(log.replay()) == [(7, b"job 7"), (8, b"job 8"), (9, b"job 9")]
        assert log.append(b"next") == 10


@pytest.mark.parametrize("release", since("3b16d36"))
def test_a_queue_with_a_bookmark_opens_and_still_notices_a_lost_end(release, tmp_path):
    queue = unpack(release, tmp_path) / "queue"
    assert (queue / "BOOKMARK").read_bytes().startswith(b"RDMARK01")
    short = shutil.copytree(queue, tmp_path / "short")
    (short / "SEALED").unlink(missing_ok=True)
    segment = max(x for x in short.glob("*.wal") if b"job 9" in x.read_bytes())
    content = segment.read_bytes()
    segment.write_bytes(content[: content.index(b"job 9")].ljust(len(content), b"\0"))
    with pytest.raises(CorruptLogError):
        open_wal(short)
    with open_wal(queue) as log:
        assert list(log.replay()) == [(7, b"job 7"), (8, b"job 8"), (9, b"job 9")]
        assert log.append(b"next") == 10


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("kind", "verdict"),
    [("own", "pass"), ("simulated", "pass"), ("program", "pass"), ("server", "pass"), ("crash", "fail")],
)  # fmt: skip
@pytest.mark.parametrize("release", since("3b16d36"))
def test_the_directory_of_a_run_gets_its_verdict_again(release, kind, verdict, tmp_path, capsys):
    (run,) = (unpack(release, tmp_path) / "runs" / kind).iterdir()
    before = json.loads((run / "results.json").read_text())
    main(["check", str(run), "--json", "--html", str(tmp_path / "report.html")])
    after = json.loads(capsys.readouterr().out)
    assert before["verdict"] == after["verdict"] == verdict
    assert before.keys() - {"repeat"} <= after.keys()  # a sample has no repro.sh
    assert {x["name"] for x in before["checks"]} <= {x["name"] for x in after["checks"]}


@pytest.mark.parametrize("release", since("3d4768f"))
def test_a_server_keeps_its_network_and_the_changes_of_declared_faults(release, tmp_path):
    data = unpack(release, tmp_path) / "packets"
    assert load_spec(data).kind_name == "packets"
    assert read_changes(data) == [Change(2, "upgrade", "begin 1")]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("release", since("aaf4771"))
def test_a_failed_run_keeps_its_verdict_its_played_faults_and_its_hardware(release, tmp_path):
    (run,) = (unpack(release, tmp_path) / "runs/failed").iterdir()
    played = load(run / "played.toml")
    assert str(played.step[0].do).startswith("node kill")
    assert (played.cluster.regions, played.cluster.nic) == ("us:2,eu:1", "5MB/s")
    assert main(["check", str(run)]) == 1


@pytest.mark.parametrize("release", since("42c4aa2"))
def test_the_state_of_a_search_gives_its_result_again(release, tmp_path):
    (search,) = (unpack(release, tmp_path) / "searches").iterdir()
    before = json.loads((search / "results.json").read_text())
    after = as_document(read_state(search), before["left_out"])
    assert before["crash_points"]
    assert {key: after[key] for key in before} == before


def test_the_archive_has_its_rows(second):
    from cluster.services.sql.catalog import Segment
    from cluster.services.sql.segments import crc_of, open_index, read_segment, search

    listed = values(replayed(second / "ledger")[0], b"/archive/", b"/b")
    (segment,) = [
        decoded(KeyValue(key, value, 1, 1, 1), Segment)
        for key, value in listed.items()
        if b"/segments/" in key
    ]
    path = second / "ledger" / "archive" / segment.file
    assert crc_of(path) == segment.crc
    assert read_segment(path).select(["dish", "price"]).to_pydict() == {
        "dish": ["pizza", "soup"], "price": [8, 5],
    }  # fmt: skip
    assert search(open_index(path), "soup") == [1]


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("release", RELEASES)
def test_a_history_is_read_and_judged(release, tmp_path):
    path = unpack(release, tmp_path) / "history.jsonl"
    assert len(read_history(path.read_bytes()).operations) >= 40
    assert main(["check", str(path), "--model", "register"]) == 0


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("release", RELEASES)
def test_a_recording_has_every_frame_and_event(release, tmp_path):
    with Recording.open(unpack(release, tmp_path) / "memory", 1) as recording:
        frames = list(recording.frames_since(0))
        assert len(frames) == len(recording) > 2
        assert not recording.damage
        assert "the keys are stored" in [event.text for event in recording.events()]
        assert frames[-1].events == recording.events()
    commits = [state.commit for frame in frames if (state := frame.node(1).group())]
    assert commits == sorted(commits)
    assert commits[0] < len(KEYS) < commits[-1]


def test_a_read_only_recording_of_version_1_is_replayed_and_not_changed(
    first, capsys, heeds_permissions
):
    directory = first / "memory" / "recording"
    directory.chmod(0o500)
    before = contents(directory)
    assert main(["replay", str(directory / "00000001.rec")]) == 0
    assert "the keys are stored" in capsys.readouterr().out
    assert contents(directory) == before
    directory.chmod(0o700)


def test_new_runs_follow_those_of_version_1_and_the_oldest_are_pruned(first):
    data = first / "memory"
    with Recording.open(data) as recording:
        assert recording.number == 2
        frame = recording.latest()
    recorder = Recorder(data / "recording", RunHeader("id", "new", 1, 1, 1), 1 << 20)
    recorder.record(frame.encode(), frame.events)
    recorder.close()
    runs = list_recordings(data)
    assert [(run.number, run.header.name) for run in runs] == [
        (1, "memory"), (2, "memory"), (3, "new"),
    ]  # fmt: skip
    with Recording.open(data) as recording:
        assert (recording.number, recording.latest()) == (3, frame)
    with pytest.raises(CommandError, match="no run 4; there are 3"):
        Recording.open(data, 4)
    delete_recordings(runs[:1])
    assert [run.header for run in list_recordings(data)] == [run.header for run in runs[1:]]
    delete_recordings(runs)
    assert not list_recordings(data)


def test_damage_in_a_recording_of_version_1_is_named(first):
    path = first / "memory" / "recording" / "00000001.rec"
    with Recording.open(path) as recording:
        whole = len(recording)
    path.write_bytes(path.read_bytes()[:-1])
    with Recording.open(path) as recording:
        assert len(recording) == whole - 1
        assert "is truncated or damaged" in recording.damage[0]
    path.write_bytes(path.read_bytes()[:30])
    with pytest.raises(CommandError, match="its header is truncated or damaged"):
        Recording.open(path)


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("directory", "opened"),
    [
        ("ledger/log-ends", lambda data: LogGuard(data / "n1")),
        ("ledger/n1/dlog", open_records),
        ("ledger/n1/engine/0", lambda data: CheckedLedger(data / "n1/engine/0")),
        *(
            (f"{name}/n1/engine/0", lambda data: EngineDirectory(config_of(data), 0, print))
            for name in SAMPLED_ENGINES
        ),
    ],
)
def test_a_directory_of_a_newer_version_is_refused_and_not_changed(directory, opened, second):
    (second / directory / "FORMAT").write_text("format 9\n")
    before = contents(second)
    with pytest.raises(NewerFormatError, match=f"{directory}: {NEWER}") as refusal:
        opened(second / directory.partition("/")[0])
    assert refusal.value.exit_code == NodeExit.OTHER_FORMAT
    assert contents(second) == before


def test_a_damaged_version_is_not_taken_for_version_1(second):
    (second / "ledger/n1/dlog/FORMAT").write_text("for\0\0")
    with pytest.raises(StartError, match="dlog/FORMAT: no valid format version"):
        open_records(second / "ledger")


def test_values_of_a_newer_version_are_refused():
    assert json.loads(Catalog().encode())["format"] == 1
    newer = b'{"format": 9, "logs": "in another shape"}'
    with pytest.raises(NewerFormatError, match=f"/dlog/catalog: {NEWER}"):
        Catalog.decode(newer)
    with pytest.raises(LogError, match=f"/archive/x: {NEWER}"):
        decoded(KeyValue(b"/archive/x", newer, 1, 1, 1), Catalog)
    with pytest.raises(NewerFormatError, match=NEWER):
        unpack_state(1, b"\x09another shape")
