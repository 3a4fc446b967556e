"""`raftdeck wal dump|tail` on Raft logs: operations in words, fates, fsyncs, filters, and logs side by side."""

import io
import json
import os
import re
import tracemalloc
from collections import defaultdict
from contextlib import redirect_stdout
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.operate.wal_entries import Commits, Outline, take_status
from cluster.operate.wal_table import shown
from dashboard.cli.main import main
from dashboard.cli.repair.wal_logs import action_document
from node.kv import commands, model
from node.kv.actions import action_of
from node.raft.types import Membership
from node.status.metrics import GroupSnapshot
from node.storage.guard import read_end
from tests.releases.history import RELEASES, unpack
from tests.wal.support import IDENTITY, batch, fill_segments, open_log
from tests.wal.tool import flip, run
from wal import (
    CorruptLogError,
    Log,
    LogIdentity,
    OsFilesystem,
    RecordHeader,
    batch_record,
    reader,
    recover,
)
from wal.compression import Codec, compress
from wal.frame import Kind, frame_head, hard_state_record, padding_for, record_of, truncate_record
from wal.tools.survey import recover_sparsely, walk

FS = OsFilesystem()


def entry(operation) -> bytes:
    return commands.encode(operation, 1, 1, 1)


def puts(term: int, index: int, *keys: str, group: int = 0):
    return batch_record(group, term, index, [entry(commands.put(k.encode(), b"v")) for k in keys])


def write(directory: Path, *appends, released=None, node: int = 1) -> Path:
    """Write a log with one fsync for each list of records, and stop it cleanly."""
    log, _ = Log.open(FS, str(directory / "wal"), LogIdentity(IDENTITY.cluster_id, node))
    log.flush().wait(20)
    for records in appends:
        log.append(records).wait(20)
    if released:
        log.release(0, *released)
    assert log.seal_and_close()
    return directory


def batches(*arguments) -> list[dict]:
    frames = json.loads(run("dump", "--json", *arguments).stdout)["frames"]
    return [frame for frame in frames if frame["kind"] == "BATCH"]


def squeezed(*arguments) -> list[str]:
    result = run(*arguments)
    assert result.returncode == 0, result.stderr
    return [" ".join(line.split()) for line in result.stdout.splitlines()]


TXN = model.Txn(
    [model.Compare(b"a", "version", "=", 0)], [model.Put(b"a", b"1")], [model.Select(b"a")]
)


@pytest.mark.parametrize(
    ("encoded", "words"),
    [
        (entry(commands.put(b"order/42", b"pizza")), "put order/42 = pizza"),
        (entry(commands.put("{é}".encode(), b"\x1b[2J\n\xff")), r"put {é} = \x1b[2J\n\xff"),
        (entry(commands.put(b"k", b"x" * 38 + bytes(999))), f"put k = {'x' * 38}… (1,037 bytes)"),
        (entry(commands.cas(b"k", None, b"")), 'cas k = "" if absent'),
        (entry(commands.cas(b"k", b"1", b"2")), "cas k = 2 if it is 1"),
        (entry(commands.batch([commands.delete(b"k")] * 6)), f"atomic batch [{'delete k; ' * 4}and 2 more]"),
        (entry(commands.request(TXN)), "txn [if [version of a = 0]; then [put a = 1]; else [get a]]"),
        (entry(commands.request(model.Delete(b"a", b"b"))), "delete keys from a below b"),
        (entry(commands.request(model.KeepAlive(255))), "renew lease ff"),
        (entry(commands.request(model.Access(3, b"hashes"))), "store users and roles, version 3"),
        (commands.as_first_of_term(commands.encode_noop()), "no-op of a new leader"),
        (commands.encode_membership(Membership((1, 4), (1, 2))), "membership: voters n1,n4; old voters n1,n2"),
        (b"junk", "data junk"),
    ],
    ids=range(13),
)  # fmt: skip
def test_an_entry_is_described_in_one_safe_line(encoded, words):
    assert action_of(encoded).text(shown) == words


def test_different_keys_never_look_alike():
    pieces = [b"", b"\\", b"x", b"85", b"\x85", "\x85".encode(), b"n", b"\n", b'"', b"u0085"]
    keys = {b"".join(parts) for parts in product(pieces, repeat=4)}
    assert len({shown(key) for key in keys}) == len(keys)
    documents = (action_document(action_of(entry(commands.put(x, b""))), None) for x in keys if x)
    assert len({document["key"] for document in documents}) == len(keys) - 1


@pytest.mark.parametrize("harm", ["cut", "renamed", "removed"])
def test_dump_calls_damaged_what_verify_does(tmp_path, harm):
    log, _ = open_log(directory=tmp_path)
    fill_segments(log, 1, 17)
    assert log.seal_and_close()
    first, second, *_, last = sorted(tmp_path.glob("0*.wal"))
    if harm == "cut":
        os.truncate(last, [*walk(FS, str(tmp_path))][-2].position & 0xFFFF_FFFF)
    elif harm == "renamed":
        last.rename(last.with_name("00000099.wal"))
    else:
        second.unlink()
    assert run("verify", tmp_path).returncode == 1
    result = run("dump", tmp_path)
    assert (result.returncode, "damaged: " in result.stderr) == (1, True)
    assert f"raftdeck wal dump {tmp_path} --from 1" in run("dump", first).stderr


def test_tail_tells_that_the_end_is_missing(tmp_path):
    write(tmp_path, [puts(1, 1, "a")], [puts(1, 2, "b")])
    os.truncate(tmp_path / "wal" / "00000001.wal", batches(tmp_path)[1]["byte"])
    result = run("tail", tmp_path)
    assert (result.returncode, "its end is missing" in result.stderr) == (1, True)


def test_dump_keeps_the_columns_of_a_frame_and_adds_fsync_fate_and_operation(tmp_path):
    vote = hard_state_record(0, 1, 2)
    write(tmp_path, [vote, puts(1, 1, "a")], [puts(1, 2, "b", "c")], released=(1, 1))
    lines = squeezed("dump", tmp_path)
    assert lines[0] == "POSITION KIND GROUP TERM INDEX BYTES CHECK FSYNC FATE OPERATION"
    assert [line.split(" ok ")[-1] for line in lines[3:8]] == [
        "2 term 1, vote for n2",
        "2 committed put a = v",
        "3 – 2 entries:",
        "1 2 3 – put b = v",
        "1 3 3 – put c = v",
    ]
    framed = [" ".join(line.split()[:7]) for line in lines if ".wal:" in line]
    assert framed == squeezed("dump", "--frames", tmp_path)
    assert squeezed("tail", "-n", 3, tmp_path) == [lines[0], *lines[5:]]


def test_the_last_fsync_is_unknown_without_a_clean_stop(node):
    *earlier, last = batches(node)
    assert last["fsync"] is None
    assert all(frame["fsync"] for frame in earlier)


def test_a_compressed_batch_is_decoded_and_an_unknown_codec_is_named(tmp_path):
    stored = compress(Codec.ZSTD, puts(1, 1, *["key"] * 40).body)
    zstd = record_of(RecordHeader(Kind.BATCH, 0, 40, 1, 1, flags=2), stored)
    write(tmp_path, [zstd, record_of(RecordHeader(Kind.BATCH, 0, 1, 1, 41, flags=9), b"?" * 8)])
    text = run("dump", tmp_path).stdout
    assert text.count("put key = v") == 40
    assert "cannot be decoded: flags 0009" in text


def test_filters_choose_by_key_index_kind_and_group(tmp_path):
    txn = batch_record(0, 1, 3, [entry(commands.request(TXN))])
    sweep = batch_record(0, 1, 4, [entry(commands.request(model.Delete(b"b", b"c")))])
    write(tmp_path, [puts(1, 1, "a", "bb"), txn, sweep, puts(1, 1, "a", group=2)])

    def indexes(*options):
        return [x["index"] for frame in batches(*options, tmp_path) for x in frame["operations"]]

    assert indexes("--key", "a") == [1, 3, 1]
    assert indexes("--key", "bb") == [2, 4]
    assert indexes("--kind", "put", "--group", 0) == [1, 2, 3]
    assert indexes("--index", "2-3") == [2, 3]
    assert indexes("--index", "3-", "--kind", "delete") == [4]
    assert "delete keys" in run("tail", "-n", 1, "--key", "bb", tmp_path).stdout
    assert "nothing matches" in run("dump", "--key", "zz", tmp_path).stderr


@pytest.mark.parametrize(
    ("options", "advice"),
    [("--index 9-5", "5-9"), ("--kind putt", "'put'"), ("--from 5", "no segment 5.*--index 5-")],
)
def test_a_wrong_option_is_refused_with_advice(node, options, advice):
    result = run("dump", *options.split(), node)
    assert (result.returncode, result.stdout) == (2, "")
    assert re.search(advice, result.stderr)


@pytest.fixture
def diverged(tmp_path):
    """n1 has replaced its entry 2, n2 still has it, and n3 has compacted up to 3."""
    old, new = [puts(1, 1, "a"), puts(1, 2, "lost")], [puts(2, 2, "b"), puts(2, 3, "c")]
    return [
        write(tmp_path / "n1", old, [truncate_record(0, 2), *new, puts(2, 4, "d")]),
        write(tmp_path / "n2", old, node=2),
        write(tmp_path / "n3", released=(3, 2), node=3),
    ]


def test_a_stopped_log_alone_proves_only_its_truncations(diverged):
    assert [frame["fate"] for frame in batches(diverged[0])] == [
        None,
        "discarded",
        None,
        None,
        None,
    ]


def test_logs_side_by_side_share_their_evidence_and_mark_differences(diverged):
    assert squeezed("dump", *diverged)[:6] == [
        "INDEX n1 n2 n3 FATE OPERATION",
        "1 1 1 s committed put a = v",
        "2 ≠ (1) 1 . uncommitted put lost = v",
        "2 ≠ 2 . s committed put b = v",
        "3 ≠ 2 . s committed put c = v",
        "4 ≠ 2 . . – put d = v",
    ]
    assert max(map(len, run("dump", *diverged).stdout.splitlines())) <= 80
    rows = [json.loads(x) for x in squeezed("tail", "--jsonl", "--key", "lost", *diverged)]
    assert [(row["index"], row["term"]) for row in rows] == [(2, 1), (2, 2)]
    assert [line[0] for line in squeezed("tail", "-n", 2, *diverged)[1:3]] == ["3", "4"]
    assert "name one node" in run("tail", "-f", *diverged).stderr


def test_a_snapshot_of_another_history_does_not_commit_the_entries_that_it_replaces(tmp_path):
    write(tmp_path / "n1", [puts(1, 1, "a"), puts(1, 2, "lost")], released=(9, 2))
    assert [frame["fate"] for frame in batches(tmp_path / "n1")] == [None, None]
    write(tmp_path / "n2", [puts(1, 1, "a"), puts(2, 2, "b")], node=2)
    assert squeezed("dump", tmp_path / "n1", tmp_path / "n2")[1:3] == [
        "1 1 1 committed put a = v",
        "2 ≠ (1) . discarded put lost = v",
    ]


@pytest.mark.parametrize(
    ("commit", "others_term", "fates"),
    [
        (1, 2, ["committed", "–", "–"]),  # a new leader does not know yet how far the old one came
        (2, 2, ["committed", "committed", "uncommitted"]),
        (2, 3, ["committed", "committed", "–"]),  # a later leader may have committed more
    ],
)
def test_only_the_newest_leader_knows_what_is_uncommitted(tmp_path, commit, others_term, fates):
    write(tmp_path, [puts(1, 1, "a"), puts(2, 2, "b"), puts(2, 3, "c")])
    outline, sights = Outline("wal", defaultdict(Commits)), list(walk(FS, f"{tmp_path}/wal"))
    for sight in sights:
        outline.take(sight)
    states = {
        1: GroupSnapshot(0, "leader", 2, 1, 1, 3, commit, 0, 3, 1, log=(1, 1, 2, 2)),
        2: GroupSnapshot(0, "follower", others_term, 0, 0, 0, 0, 0, 0, 0),
    }
    nodes = [SimpleNamespace(node=n, fresh=True, last_group={0: x}.get) for n, x in states.items()]
    take_status(outline.evidence, SimpleNamespace(nodes=nodes))
    assert [fate for sight in sights if (fate := outline.explain(sight, []).fate)] == fates


def test_a_damaged_frame_has_no_fate_and_the_others_are_still_decoded(tmp_path):
    write(tmp_path, [puts(1, 1, "a")], [puts(1, 2, "b")])
    flip(tmp_path / "wal" / "00000001.wal", batches(tmp_path)[0]["byte"] + 110)
    result = run("dump", tmp_path)
    assert result.returncode == 1
    assert re.search(r"body CRC mismatch \([^)]*\)\n.*put b = v", result.stdout)


@pytest.mark.parametrize("sample", [RELEASES[0], RELEASES[-1], "965030e6-topics"])
def test_every_record_of_an_earlier_release_is_decoded(sample, tmp_path):
    logs = [x for x in unpack(sample, tmp_path).glob("*/n1/*") if x.name in ("wal", "dlog")]
    documents = [json.loads(run("dump", "--json", log).stdout) for log in logs]
    frames = [frame for document in documents for frame in document["frames"]]
    kinds = {x["kind"] for frame in frames for x in frame.get("operations", ())}
    assert "data" not in kinds
    assert kinds & {"put", "record"}


@pytest.fixture
def cluster(home, tmp_path):
    with LocalCluster.launch(ClusterSpec("entries", tmp_path / "data", nodes=3)) as launched:
        yield launched


@pytest.mark.process
def test_selectors_find_the_node_that_is_down_and_the_others_tell_its_fates(cluster, said):
    said("kv put colour blue")
    said("status --wait caughtup=all")
    said("node kill follower")
    said("status --wait down=1")
    assert re.search(r"ok +\d+ committed +put colour = blue", said("wal dump down --key colour"))
    assert re.search(r"(\d+ +){3}committed +put colour = blue", said("wal dump all"))
    assert "name one" in said("wal verify all", code=2)


@pytest.mark.process
def test_an_entry_that_has_changed_nothing_is_marked(cluster, said):
    with cluster.client() as client:
        client.put(b"k", b"1")
        client.cas(b"k", b"0", b"2")
    said("status --wait caughtup=all")
    assert re.search(r"committed +\[no effect: condition not met\] cas k", said("wal dump n1"))
    rows = json.loads(said("wal dump all --key k --json"))["entries"]
    assert [row["effect"] for row in rows] == ["applied", "condition not met"]


@pytest.mark.process
def test_damage_of_the_last_frame_of_a_node_is_no_torn_tail(cluster, said):
    said("kv put colour blue")
    said("status --wait caughtup=all")
    cluster.wait_for(lambda x: (state := x.node(1).group(0)).durable == state.last)
    directory = cluster.spec.node_dir(1)
    flip(directory / "wal" / "00000001.wal", batches(directory)[-1]["byte"] + 110)
    assert "made it durable" in run("verify", directory).stdout
    assert "CRC mismatch" in run("dump", directory).stdout
    assert run("dump", directory).returncode == 1
    end = recover(FS, f"{directory}/wal").end
    cluster.wait_for(lambda _: read_end(directory) > end)
    cluster.node.kill("n1")
    assert [run(verb, directory).returncode for verb in ("verify", "dump", "tail")] == [1, 1, 1]
    assert "its end is damaged" in run("repair", directory).stderr


# ---- memory ------------------------------------------------------------------------------


def append_frames(directory: Path, records) -> None:
    """Add frames to an unsealed log of one segment without the checks and fsyncs of `Log`."""
    found = recover(FS, str(directory))
    with (directory / "00000001.wal").open("r+b") as file:
        file.seek(found.end & 0xFFFF_FFFF)
        for sequence, record in enumerate(records, found.sequence):
            length, durable = 96 + len(record.body), 1 << 32 | file.tell()
            head = frame_head(found.uid, sequence, durable, length, record.header)
            file.write(head + record.body + padding_for(length))


@pytest.mark.parametrize(
    "record", [truncate_record(0, 4), batch(3, 1), batch(9)], ids=["cut", "copy", "gap"]
)
def test_a_sparse_recovery_refuses_what_a_full_one_refuses(tmp_path, record):
    log, _ = open_log(directory=tmp_path)
    log.append([batch(1, 2), batch(3, 2), batch(5, 2)])
    log.abort()
    append_frames(tmp_path, [record])
    with pytest.raises(CorruptLogError) as full:
        recover(FS, str(tmp_path))
    with pytest.raises(CorruptLogError, match=re.escape(str(full.value))):
        recover_sparsely(FS, str(tmp_path))


def test_a_sparse_recovery_accepts_copies_whose_originals_are_gone(tmp_path):
    log, _ = open_log(directory=tmp_path)
    log.append([batch(1, 2, group=4)])
    index = fill_segments(log, 1, 17)
    log.append_again([batch(1, 2, group=4)])
    log.release(0, index - 1, 1)
    log.abort()
    assert not (tmp_path / "00000001.wal").exists()
    assert recover_sparsely(FS, str(tmp_path)).end == recover(FS, str(tmp_path)).end


@pytest.mark.long(10)
@pytest.mark.parametrize("verb", ["verify", "dump"])
def test_memory_does_not_grow_with_the_log(tmp_path, verb):
    def peak(count: int) -> int:
        directory = tmp_path / str(count)
        open_log(directory=directory)[0].abort()
        append_frames(directory, (puts(1, index, "k" * 400) for index in range(1, count)))
        with (tmp_path / "out").open("w", encoding="utf-8") as out, redirect_stdout(out):
            tracemalloc.start()
            try:
                assert main(["wal", verb, str(directory)]) == 0
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    peak(10)  # imports
    assert peak(30_000) < peak(10_000) + (1 << 20)


@pytest.mark.parametrize(
    ("words", "logs", "walks"), [(["verify"], 1, 1), (["dump"], 1, 3), (["tail", "-n", "5"], 2, 1)]
)
def test_a_command_walks_a_log_no_more_often_than_it_must(
    tmp_path, monkeypatch, words, logs, walks
):
    count, directories = 600, [tmp_path / f"n{number}" for number in range(logs)]
    for directory in directories:
        open_log(directory=directory)[0].abort()
        append_frames(
            directory, (batch_record(0, 1, index, [bytes(7_200)]) for index in range(1, count + 1))
        )
    monkeypatch.setattr(reader, "decode_head", decode := Mock(wraps=reader.decode_head))
    with redirect_stdout(out := io.StringIO()):
        assert main(["wal", *words, *map(str, directories)]) == 0
    assert "intact" in out.getvalue() or f" {count} " in out.getvalue()
    assert walks <= decode.call_count / (logs * count) < walks + 0.3


def test_copies_of_a_cluster_that_have_diverged_in_one_term_are_told_apart(tmp_path):
    logs = [
        write(tmp_path / name, [puts(1, 1, "a")], [puts(1, 2, "x" * 99 + name)], released=(2, 1))
        for name in ("b", "c")
    ]
    result = run("dump", "--json", *logs)
    rows = json.loads(result.stdout)["entries"]
    assert [(row["index"], row["differs"], row["fate"]) for row in rows] == [
        (1, False, "committed"),
        (2, True, None),
        (2, True, None),
    ]
    assert "different histories" in result.stderr
