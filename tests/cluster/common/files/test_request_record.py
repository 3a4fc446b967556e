"""The record of requests, between the gateways and a test."""

from cluster.common.files import requests
from cluster.common.files.requests import OK, RequestRecord, RequestWriter
from wal.common.system.clock import monotonic_ns


def test_the_requests_of_all_gateways_come_in_order_with_their_last_outcome(tmp_path):
    one, two = RequestWriter(tmp_path, 1), RequestWriter(tmp_path, 2)
    assert not one.is_on
    record = RequestRecord(tmp_path, monotonic_ns())
    first = one.begin(5000, "Put", [(b"a\xff\n", b"b")], "write")
    two.begin(5001, "Status", (), "local")
    one.end(first, OK)
    one.end(first, "reply lost", 3)
    put, status = record.read()
    assert (put.title, put.connection, put.outcome, put.fault) == (
        r"Put a\xff\n",
        5000,
        "reply lost",
        3,
    )
    assert 0 < put.began_s < put.ended_s
    assert (status.node, status.ended_s, status.outcome) == (2, None, "no reply")
    record.stop()
    assert not two.is_on
    assert RequestRecord(tmp_path, 0).read() == []


def test_a_full_record_says_when_it_was_cut_and_can_be_extended(tmp_path, monkeypatch):
    monkeypatch.setattr(requests, "RECORD_BYTES", 1_000)
    writer, record = RequestWriter(tmp_path, 1), RequestRecord(tmp_path, monotonic_ns())
    while writer.is_on:
        began_s = writer.begin(1, "Put", [(bytes(10_000), b"z")], "write")
    writer.end(began_s, OK)
    *_, last = record.read()
    assert last.is_ok
    assert len(last.ranges[0][0]) == requests.KEY_BYTES_MAX
    (cut_s,) = record.cuts
    assert last.began_s <= cut_s <= last.ended_s
    record.extend()
    assert writer.is_on
