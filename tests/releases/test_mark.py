"""The version in `CLUSTER.json` keeps earlier releases away from data that they would misread."""

import json
import struct
from importlib import import_module
from itertools import product
from typing import get_args

import pytest

from cluster.common.exits import UnfitEnvironmentError
from cluster.emulator.spec import SPEC_FORMAT, load_spec, prepare_data_dir
from cluster.services.backup.archive import Backup
from cluster.services.backup.restore import new_cluster, restore_cluster
from node.dlog import epochs, producers, quorums, records
from node.kv.commands import Opcode, decode
from node.kv.model import Write
from node.kv.records import Record
from tests.releases.history import RELEASES, since, unpack

VERSIONS = (
    "wal.frame:VERSION wal.segment:FORMAT node.identity:IDENTITY_FORMAT node.storage.snapshots:FORMAT"
    " node.storage.guard:FORMAT node.engines.protocol:FORMAT node.dlog.catalog:FORMAT"
    " node.dlog.directory:FORMAT node.dlog.epochs:FORMAT"
)
LOG_VALUES = (
    records.Record, records.Head, records.Origin, records.Totals, epochs.Epoch, epochs.Checkpoint,
    producers.ProducerState, producers.Written, producers.Open, quorums.Placement,
)  # fmt: skip
STORED = {
    2: {
        "versions": [2, 1, 1, 4, 1, 1, 1, 1, 2],
        "flags of each opcode": [4, 2, 1, 1, 2, 0, 1, 256, 1],
        "requests": "Select:10 Put:6 Delete:3 Txn:3 Compact:1 Grant:2 Revoke:1 KeepAlive:1 TimeToLive:2 Alarm:3",
        "state": "Item:6 Page:2 Lease:3 Attached:0 SavedSession:6 Head:11",
        "logs": "Record:5 Head:10 Origin:5 Totals:3 Epoch:6 Checkpoint:4 ProducerState:5 Written:3 Open:3",
    }
}
"""What nodes store under each `SPEC_FORMAT`. Never change the row of a release."""
STORED[3] = STORED[2] | {part: f"{STORED[2][part]} Access:2" for part in ("requests", "state")}
STORED[3]["logs"] = STORED[2]["logs"].replace("Head:10", "Head:11")
STORED[4] = STORED[3] | {"flags of each opcode": [4, 2, 1, 1, 2, 0, 1, 256, 4]}
STORED[5] = STORED[4] | {"logs": f"{STORED[4]['logs']} Placement:3"}
STORED[6] = STORED[5]
STORED[7] = STORED[6] | {"logs": STORED[6]["logs"].replace("Totals:3", "Totals:4")}
STORED[8] = STORED[7] | {"single writes": [Opcode.PUT, Opcode.DELETE]}


def decodable_flags(opcode):
    found = set()
    shapes = product(range(256), (0, 1), (0, 1), (0, 1), (0, 1, 16))
    for flags, key_len, expect_len, stamp, rest in shapes:
        entry = struct.pack("<BBHIQQQ", opcode, flags, key_len, expect_len, stamp, stamp, stamp)
        if decode(entry + bytes(rest), 0, len(entry) + rest):
            found.add(flags)
    return len(found)


def stored_formats():
    def fields(kinds):
        return " ".join(f"{kind.__name__}:{len(kind.__struct_fields__)}" for kind in kinds)

    places = (place.split(":") for place in VERSIONS.split())
    return {
        "versions": [getattr(import_module(module), name) for module, name in places],
        "flags of each opcode": [decodable_flags(opcode) for opcode in Opcode],
        "single writes": [
            opcode
            for opcode in Opcode
            if decode(struct.pack("<BBHIQQQc", opcode, 0, 1, 0, 7 << 60, 1, 0, b"k"), 0, 33)
        ],
        "requests": fields(get_args(Write)),
        "state": fields(get_args(Record)),
        "logs": fields(LOG_VALUES),
    }


def version_of(data):
    return json.loads((data / "CLUSTER.json").read_text())["format"]


def test_no_stored_format_changes_without_the_version_of_the_directory():
    assert stored_formats() == STORED[SPEC_FORMAT], "raise SPEC_FORMAT, and add a row to STORED"


@pytest.mark.parametrize("release", RELEASES)
def test_a_start_marks_the_directory_although_no_setting_changes(release, tmp_path):
    data = unpack(release, tmp_path) / "memory"
    spec = load_spec(data)
    before = version_of(data)
    prepare_data_dir(spec)
    if release in since("7f3f2408"):
        assert before >= 7
    else:
        assert before == 5 if release in since("aaf4771") else before < 5
    assert version_of(data) == SPEC_FORMAT
    assert load_spec(data) == spec
    assert (spec.realistic, spec.strict, spec.kafka_dead_brokers) == (True, True, "omitted")


def test_a_directory_that_cannot_be_marked_is_refused(tmp_path, heeds_permissions):
    data = unpack("a8dceb0", tmp_path) / "memory"
    data.chmod(0o500)
    with pytest.raises(UnfitEnvironmentError, match="no node starts until it is written"):
        prepare_data_dir(load_spec(data))
    data.chmod(0o700)


def test_a_directory_that_is_restored_from_an_old_backup_is_marked(tmp_path):
    backup = Backup(unpack("a8dceb0", tmp_path) / "ledger.backup")
    restore_cluster(backup, new_cluster(backup.spec, "new", tmp_path / "new", 1))
    assert 1 < version_of(tmp_path / "new") == SPEC_FORMAT
