"""The replicas are read one after another, so a write in between must not decide the verdict."""

import itertools

import pytest

from cluster.testing.fixture import Deck, VerdictError
from cluster.testing.kinds.built_in import inspector

pytestmark = [pytest.mark.process, pytest.mark.long(10)]


def write_before_reads(monkeypatch, numbers):
    """Let a write happen before each read of a replica whose number, from 0 on, is in `numbers`."""
    read, count = inspector.read_replica, itertools.count()

    def read_after_a_write(client, *arguments):
        if (number := next(count)) in numbers:
            client.put(b"late", b"%d" % number)
        return read(client, *arguments)

    monkeypatch.setattr(inspector, "read_replica", read_after_a_write)


def test_one_late_write_repeats_the_comparison(tmp_path, monkeypatch):
    """The cluster writes by itself when a lease, a group's member or a transaction expires."""
    write_before_reads(monkeypatch, {1})
    with (deck := Deck(tmp_path)).cluster(3):
        pass
    (found,) = (one for one in deck.results[0].evidence.found if one.judge == "replica equality")
    assert found.reason.startswith("3 replicas are equal")


def test_writes_without_an_end_make_the_comparison_unknown(tmp_path, monkeypatch):
    write_before_reads(monkeypatch, range(1_000))
    refusal = pytest.raises(VerdictError, match="unknown: a client is still writing")
    with refusal, Deck(tmp_path).cluster(3):
        pass
