"""Which records and transactions are kept when Raft's state and the record files are from different moments."""

import msgspec
import pytest

from cluster.client.dlog.changes import divided
from cluster.client.dlog.transactions import State
from cluster.emulator.spec import ClusterSpec
from cluster.services.backup.gather import Sources, gather, has_percolator_rows
from cluster.services.backup.own_keys import TRANSACTIONS, OwnKeys, chunks_of
from cluster.services.backup.record_files import RecordFiles, write_store
from node.dlog.catalog import CATALOG_KEY, Catalog, LogSpec
from node.dlog.epochs import Checkpoint, PartitionState
from node.dlog.producers import Producers
from node.dlog.quorums import Replication
from node.dlog.records import Batch, Head, Origin, Record, Totals, pack
from node.kv.machine import KeyValueMachine
from wal import LogIdentity, OsFilesystem
from wal.checksum import crc32c

PAYLOAD = bytes(pack([Record(b"value")]))
PLAIN, DATA, COMMIT = Origin(), Origin(7, 1, 0, 5), Origin(7, transaction=5, marker="commit")
ENDED = State("bank", number=5, outcome="commit")
ENDING = State("bank", number=5, outcome="commit", phase="ending", partitions=(0, 1))


def batch(offset, origin=PLAIN, *, partition=0, epoch=1, released=None):
    place = partition, epoch, offset, 1, (1, 2, 3), offset if released is None else released
    return Batch(Head(*place, Totals(), origin, len(PAYLOAD), crc32c(PAYLOAD)), PAYLOAD)


def snapshot(keys):
    machine = KeyValueMachine()
    for key, value in keys.items():
        machine.state.put(key, value, 1)
    return chunks_of(machine.freeze())


@pytest.fixture
def gathered(tmp_path):
    def gathered(batches, state=None, *, live, proven=0, copies=None):
        """A live cluster has three intact nodes; otherwise two are lost."""
        log = LogSpec("log", replication=copies or Replication())
        keys = {CATALOG_KEY: Catalog((divided(log, 2, 0),)).encode()}
        states = {0: PartitionState(checkpoint=Checkpoint(proven))}
        keys[TRANSACTIONS + b"7"] = msgspec.json.encode(state or State())
        spec, files = ClusterSpec("deck", tmp_path), RecordFiles(OsFilesystem())
        for node in spec.node_ids:
            owner = LogIdentity(bytes(16), node)
            if live or node == 1:
                write_store(spec.node_dir(node), owner, batches)
            files.add(spec.node_dir(node), owner)
        return gather(Sources(spec, states, OwnKeys(snapshot(keys)), files, live), OsFilesystem())

    return gathered


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("state", "second", "live", "markers", "told"),
    [
        (ENDED, [DATA, COMMIT], False, ["commit", "commit"], "may be incomplete"),
        (ENDING, [DATA], True, ["commit", "commit"], ""),
        (State("bank", number=5, phase="open"), [DATA], True, ["abort", "abort"], "open"),
        (State("bank", number=4), [], True, ["abort"], ""),
        (State("bank", number=4), [DATA, COMMIT], False, ["abort", "abort"], "decisions"),
        (ENDED, [DATA], False, ["abort", "abort"], "transaction 5 of bank"),
        (ENDING, [], False, ["abort"], "transaction 5 of bank"),
    ],
)
def test_a_transaction_has_one_outcome_in_all_partitions(
    gathered, state, second, *, live, markers, told
):
    others = (batch(offset, origin, partition=1) for offset, origin in enumerate(second))
    logs = gathered([batch(0, DATA), batch(1, COMMIT), *others], state, live=live)
    assert [x.head.origin.marker for x in logs.batches() if x.head.origin.marker] == markers
    texts = " ".join(loss.text for loss in logs.manifest.losses)
    assert told in texts if told else not texts


def test_a_later_epoch_replaces_the_unreleased_end_of_an_earlier_one(gathered):
    logs = gathered([batch(0), batch(1), batch(2, released=1), batch(1, epoch=3)], live=True)
    assert [(x.head.epoch, x.head.offset) for x in logs.batches()] == [(1, 0), (3, 1)]
    epochs = logs.manifest.partitions[0].epochs
    assert [(x.number, x.start, x.end) for x in epochs] == [(1, 0, 1), (3, 1, 2)]


@pytest.mark.parametrize(("released", "offsets", "lost"), [(1, [0], []), (2, [0, 2], [(1, 2)])])
def test_a_hole_ends_a_partition_unless_it_was_released(gathered, released, offsets, lost):
    logs = gathered([batch(0), batch(2, released=released)], live=False)
    assert [x.head.offset for x in logs.batches()] == offsets
    assert [(x.start, x.end) for x in logs.manifest.losses if x.kind == "records"] == lost


def test_a_producer_that_retries_after_a_restore_writes_no_duplicate(gathered):
    state = gathered([batch(0), batch(1, Origin(9))], live=True).manifest.partitions[0]
    assert Producers(state.checkpoint.producers).duplicate(Origin(9), 1) == 1


@pytest.mark.parametrize(
    ("batches", "proven", "start", "doubt"),
    [
        ([batch(0), batch(1)], 2, 2, "had any"),
        ([batch(0), batch(1)], 1, 1, "offsets 1 to 1 are in the new cluster, but may hold other"),
        (
            [batch(0), batch(1), batch(2, epoch=2)],
            1,
            1,
            "offsets 1 to 2 are in the new cluster, but may hold other",
        ),
    ],
)
def test_recovery_vouches_only_for_the_offsets_below_a_checkpoint(
    gathered, batches, proven, start, doubt
):
    logs = gathered(batches, live=False, proven=proven)
    [tail] = [x for x in logs.manifest.losses if x.partition == 0]
    assert (tail.kind, tail.start, doubt in tail.text) == ("tail", start, True)
    assert f"from offset {start} on" in tail.text
    assert len(list(logs.batches())) == len(batches)


def test_a_survivor_of_every_write_quorum_may_still_lack_unsynced_records(gathered):
    logs = gathered([batch(0)], live=False, proven=1, copies=Replication(3, 3))
    [tail] = [x for x in logs.manifest.losses if x.partition == 0]
    assert (tail.start, "syncs off" in tail.text) == (1, True)


@pytest.mark.parametrize("live", [False, True])
def test_records_of_a_log_that_the_catalog_lacks_are_reported(gathered, live):
    losses = gathered([batch(0, partition=44)], live=live).manifest.losses
    assert ["id 44" in loss.text for loss in losses if loss.kind == "records"] == [True]


def test_only_percolator_rows_written_during_a_backup_are_in_doubt():
    keys = {b"/percolator/central/key": b"{}"}
    assert [has_percolator_rows(snapshot(keys), after) for after in (0, 1)] == [True, False]
