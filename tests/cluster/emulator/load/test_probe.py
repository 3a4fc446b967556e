"""The probe's times and its read-back, without a cluster."""

import contextlib
import queue
from types import SimpleNamespace

import pytest

from cluster.client.types import IndefiniteError
from cluster.emulator.load import probe as module
from cluster.emulator.load.probe import KeyProbe, Probe

WAIT_S = 30


class Stepped:
    """A probe whose attempts succeed or fail one by one, as the test says."""

    def __init__(self):
        self._asked, self._answers = queue.Queue(), queue.Queue()
        self._is_over = False
        self.probe = Probe(self._put, pause_s=0)
        self.number = self._asked.get(timeout=WAIT_S)

    def _put(self, number):
        self._asked.put(number)
        return not self._is_over and self._answers.get()

    def answer(self, *, acked):
        """End the present attempt, and wait for the next one."""
        self._answers.put(acked)
        self.number = self._asked.get(timeout=WAIT_S)

    def close(self):
        self._is_over = True
        self._answers.put(False)
        self.probe.close()


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=1.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(module, "time", clock)
    return clock


@pytest.fixture
def stepped(clock):
    with contextlib.closing(Stepped()) as stepped:
        yield stepped


def test_a_failed_write_is_repeated_and_its_attempts_are_one_gap(clock, stepped):
    numbers = []
    for clock.now, acked in ((2.0, True), (3.0, False), (7.0, True), (8.0, True)):
        numbers.append(stepped.number)
        stepped.answer(acked=acked)
    probe = stepped.probe
    assert (numbers, probe.acked) == ([0, 1, 1, 2], 3)
    assert [probe.first_after(moment) for moment in (0.0, 2.0, 7.5)] == [2.0, 7.0, 8.0]
    assert probe.longest_gap(2.5, 8.0) == (2.0, 7.0)
    assert probe.longest_gap(7.0, 8.0) == (7.0, 8.0)
    assert (probe.take_longest_s(), probe.take_longest_s()) == (5.0, 0.0)


def test_a_write_that_began_before_a_fault_does_not_prove_recovery(clock, stepped):
    clock.now = 3.0
    stepped.answer(acked=True)
    assert stepped.probe.wait_for_ack_after(2.0, 0) is None
    clock.now = 4.0
    stepped.answer(acked=True)
    assert stepped.probe.wait_for_ack_after(2.0, 0) == 4.0


def test_only_the_times_of_recent_writes_are_kept(clock, stepped, monkeypatch):
    monkeypatch.setattr(module, "KEPT_MIN", 2)
    for clock.now in (2.0, 3.0, 4.0, 5.0):
        stepped.answer(acked=True)
    assert (stepped.probe.acked, stepped.probe.first_after(0.0)) == (4, 4.0)


def test_nobody_waits_for_a_closed_probe(stepped):
    stepped.close()
    assert not stepped.probe.wait_for_acks(1, 3_600)
    with pytest.raises(TimeoutError, match="no write was acknowledged"):
        stepped.probe.first_after(0.0)


def test_a_missing_key_and_an_old_value_count_as_lost(monkeypatch):
    monkeypatch.setattr(module, "KEYS", 3)
    stored = {}

    def put(key, value, _timeout_s):
        if int(value) == 5:
            raise IndefiniteError("no answer")
        stored[key] = SimpleNamespace(value=value)

    client = SimpleNamespace(put=put, get=lambda key, _: SimpleNamespace(item=stored.get(key)))
    with KeyProbe(client) as probe:
        assert probe.wait_for_acks(5, WAIT_S)
    assert probe.count_lost() == (0, 3)
    del stored[b"writer/0"]
    stored[b"writer/1"].value = b"1"
    assert probe.count_lost() == (2, 3)
