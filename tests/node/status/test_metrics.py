import json
import random
from dataclasses import fields, is_dataclass, replace

import msgpack
import msgspec
import pytest

from node.dlog.status import DlogSnapshot
from node.status.disk import DiskSnapshot
from node.status.metrics import (
    CATALOGUE,
    CompressionSnapshot,
    GroupSnapshot,
    LaneSnapshot,
    LinkSnapshot,
    MapSnapshot,
    NodeSnapshot,
    PeerSnapshot,
    TrafficSnapshot,
    WalSnapshot,
    WritesSnapshot,
    samples,
)
from tests.support.node_status import SNAPSHOT
from wal.common.quantiles import QuantileWindow, quantile

SECTIONS = {
    "node": NodeSnapshot,
    "group": GroupSnapshot,
    "peer": PeerSnapshot,
    "link": LinkSnapshot,
    "wal": WalSnapshot,
    "lane": LaneSnapshot,
    "traffic": TrafficSnapshot,
    "writes": WritesSnapshot,
    "disk": DiskSnapshot,
    "map": MapSnapshot,
    "compression": CompressionSnapshot,
}
NOT_METRICS = {
    ("node", "snapshot_problem"), ("node", "is_inferred"), ("node", "pre_vote"), ("node", "return_report"),
    ("node", "hardware"), ("node", "node"), ("node", "pid"), ("group", "group"), ("group", "role"), ("peer", "node"),
    ("group", "lost_reason"), ("peer", "state"), ("lane", "lane"), ("link", "node"),
    ("compression", "codec"), ("wal", "policy"), ("wal", "sync_delay_us"),
    ("wal", "first_entry"), ("wal", "last_entry"),
    ("map", "engine"), ("disk", "doubt"), ("disk", "outside"), ("disk", "sync_latency_us"), ("group", "contents"),
}  # fmt: skip


def test_a_snapshot_survives_msgpack_and_json():
    packed = msgpack.unpackb(msgpack.packb(SNAPSHOT.encode()))
    assert msgspec.convert(packed, NodeSnapshot) == SNAPSHOT
    assert msgspec.convert(json.loads(json.dumps(SNAPSHOT.encode())), NodeSnapshot) == SNAPSHOT


def test_every_number_in_a_snapshot_is_declared_and_every_declaration_has_its_number():
    declared = {(spec.section, spec.field) for spec in CATALOGUE}
    present = {
        (section, spec.name)
        for section, kind in SECTIONS.items()
        for spec in fields(kind)
        if spec.name
        not in (
            "groups",
            "peers",
            "lag",
            "lags",
            "wal",
            "traffic",
            "lanes",
            "links",
            "compression",
            "map",
            "dlog",
            "server",
            "writes",
            "disk",
            "strikes",
        )
        and spec.type != tuple[int, ...]
    }
    assert all(is_dataclass(kind) for kind in SECTIONS.values())
    of_records = {("dlog", name) for name in ("fsyncs", "written_records", "written_bytes")}
    assert declared == present - NOT_METRICS | of_records
    assert len({spec.name for spec in CATALOGUE}) == len(CATALOGUE) == len(declared)


def test_names_end_in_their_unit():
    units = (
        "_total",
        "_ns",
        "_bytes",
        "_index",
        "_node",
        "_count",
        "_bool",
        "_term",
        "_incarnation",
    )
    for spec in CATALOGUE:
        assert spec.name.endswith(units), spec.name
        assert (spec.kind == "counter") == spec.name.endswith("_total"), spec.name
        assert spec.help.endswith("."), spec.name


def test_samples_carry_the_labels_that_were_declared():
    seen = list(samples(replace(SNAPSHOT, dlog=DlogSnapshot())))
    absent = {spec.name for spec in CATALOGUE} - {spec.name for spec, _, _ in seen}
    assert "raft_led_at_ns" in absent  # it is -1
    by_name = {spec.name: spec for spec in CATALOGUE}
    assert all(by_name[name].unknown is not None for name in absent)
    for spec, labels, _ in seen:
        assert tuple(labels) == spec.labels
    values = {spec.name: value for spec, _, value in seen}
    assert values["wal_fsyncs_total"] == 4
    assert values["raft_peer_match_index"] == 19


@pytest.mark.parametrize(
    "edit",
    [
        lambda d: d.pop("incarnation"),
        lambda d: d.update(node="1"),
        lambda d: d.update(node=True),
        lambda d: d.update(groups={}),
        lambda d: d.update(groups=[7]),
        lambda d: d["groups"][0].pop("term"),
        lambda d: d["groups"][0].update(log=[1, "2"]),
        lambda d: d.update(links=[{}]),
        lambda d: d["groups"][0].update(peers=[{"node": 2}]),
        lambda d: d.update(wal=None),
        lambda d: d["wal"].update(disk_full=1),
        lambda d: d["traffic"].update(lanes=[{}]),
    ],
)
def test_a_malformed_snapshot_is_refused(edit):
    document = msgpack.unpackb(msgpack.packb(SNAPSHOT.encode()))
    edit(document)
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert(document, NodeSnapshot)


def test_neighbouring_versions_understand_each_other():
    document = SNAPSHOT.encode() | {"of_tomorrow": {"a": 1}}
    assert msgspec.convert(document, NodeSnapshot) == SNAPSHOT
    del document["loop_lag_p99_ns"]
    assert msgspec.convert(document, NodeSnapshot) == replace(SNAPSHOT, loop_lag_p99_ns=0)


def test_a_window_knows_the_exact_quantiles_of_its_last_values():
    rng = random.Random(5)
    window = QuantileWindow(50)
    assert window.quantile(0.5) == 0
    values = [rng.randrange(20) for _ in range(500)]
    for count, value in enumerate(values, start=1):
        window.add(value)
        recent = sorted(values[max(0, count - 50) : count])
        for fraction in (0.0, 0.5, 0.99, 1.0):
            expected = quantile(recent, fraction)
            assert window.quantile(fraction) == expected
