"""A cut-off member of the real etcd keeps its clients, so that a test can see its stale reads."""

import json
from base64 import b64decode, b64encode
from urllib.request import urlopen

import pytest

from cluster.testing.fixture import Deck

pytestmark = [pytest.mark.process, pytest.mark.long(10, core=True)]


def call(address, verb, timeout=20, **fields):
    body = json.dumps(fields, default=lambda raw: b64encode(raw).decode())
    with urlopen(f"http://{address}/v3/kv/{verb}", body.encode(), timeout) as answer:
        return [b64decode(item["value"]) for item in json.load(answer).get("kvs", [])]


def test_a_serializable_read_returns_an_overwritten_value(home, pinned_etcd):
    deck = Deck(out=home / "runs")
    with deck.etcd(3, real=True) as cluster:
        members, old = cluster.etcd_endpoints(), cluster.wait_ready().leader()
        call(members[old], "put", key=b"owner", value=b"old")

        cluster.net.isolate(f"n{old}", seconds=120)
        new = cluster.wait_for(lambda frame: frame.leader() not in (None, old), 60).leader()
        call(members[new], "put", key=b"owner", value=b"new")

        assert call(members[new], "range", key=b"owner") == [b"new"]
        assert call(members[old], "range", key=b"owner", serializable=True) == [b"old"]
        with pytest.raises(OSError):  # noqa: PT011 - a timeout, or an error of etcd
            call(members[old], "range", key=b"owner", timeout=1)
    assert [result.verdict for result in deck.results] == ["pass"]
