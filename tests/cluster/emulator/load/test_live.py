"""The cluster's own load against a store whose answers the test gives."""

import queue
import threading
from concurrent.futures import Future

import pytest

from cluster.client.types import DefiniteError, IndefiniteError
from cluster.emulator.load import window
from cluster.emulator.load.live import LiveLoad
from cluster.emulator.load.puts import sink_of
from cluster.emulator.status.knobs import Knobs
from node.kv.outcomes import Outcome
from tests.support.waiting import until


class Store:
    def __init__(self):
        self.puts = queue.SimpleQueue()

    def put_nowait(self, key, value, timeout):
        self.puts.put((value, future := Future()))
        return future

    def read(self, keys):
        return [None] * len(keys)

    def answer(self):
        value, future = self.puts.get(timeout=60)
        future.set_result(Outcome(0, 1))
        return value

    def answer_until_the_end(self):
        """Answer the pending puts until the thread of the load has ended."""

        def has_ended():
            while not self.puts.empty():
                self.answer()
            return all(thread.name != "load" for thread in threading.enumerate())

        until(has_ended)


def test_a_change_of_the_load_does_not_wait_for_a_thousand_naive_writes(monkeypatch):
    monkeypatch.setattr(window, "AHEAD_S", 1e9)
    load = LiveLoad(store := Store())
    load.steer(Knobs(load=True, sync="naive", writers=1_000, value_bytes=16), 0)
    store.answer()
    load.steer(Knobs(load=True, sync="naive", writers=1, value_bytes=32), 0)
    sizes = [len(store.answer()) for _ in range(20)]
    load.close()
    assert sizes[-1] == 32
    assert not load.take()[0].problem
    store.answer_until_the_end()


@pytest.mark.parametrize("is_on", [False, True])
def test_the_thread_of_a_closed_load_ends(is_on):
    load = LiveLoad(store := Store())
    load.steer(Knobs(load=is_on), 0)
    if is_on:
        store.answer()
    load.close()
    store.answer_until_the_end()


def test_the_window_keeps_the_order_and_grows_with_the_answers(monkeypatch):
    now = [0.0]
    monkeypatch.setattr(window, "time", type("Clock", (), {"monotonic": lambda: now[0]}))
    limited = window.SendWindow(sink_of(store := Store()), 2)
    answers = []
    for number in range(50):
        limited.put_each([(b"k", bytes([number]), number)], 1, answers.extend)
    assert [store.answer()[0] for _ in range(9)] == list(range(9))
    assert store.puts.qsize() == 2
    now[0] = window.AHEAD_S
    store.answer()
    assert store.puts.qsize() == 12
    assert [tag for tag, _ in answers] == list(range(10))


def test_after_a_failed_put_the_unsent_ones_fail_definitely():
    limited = window.SendWindow(sink_of(store := Store()), 1)
    answers = {}
    for tag in ("acked", "sent", "unsent"):
        limited.put_each([(b"k", b"v", tag)], 1, answers.update)
    store.answer()
    store.puts.get()[1].set_exception(IndefiniteError("no answer"))
    assert isinstance(answers["sent"], IndefiniteError)
    assert isinstance(answers["unsent"], DefiniteError)
    assert "no answer" in str(answers["unsent"])
    assert store.puts.empty()
