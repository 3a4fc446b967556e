"""Ctrl-C in the midst of a load: it ends, and says what it measured, wherever the signal came."""

import os
import signal

import pytest

from cluster.client.future import ClientFuture
from cluster.emulator.load.plan import LoadPlan
from cluster.emulator.load.run import Interrupted, Load
from cluster.emulator.load.workload import synthetic
from node.kv.outcomes import Outcome
from tests.cluster.fake_client import FakeClient

OUTSTANDING = 4


class Interrupting(FakeClient):
    """Answers at once; a signal comes while the `at`-th put is being submitted."""

    def __init__(self, at: int, number: signal.Signals, times: int = 1) -> None:
        super().__init__()
        self._at = at
        self._number = number
        self._times = times

    def put_nowait(self, key: bytes, value: bytes, timeout_s: float) -> ClientFuture[Outcome]:
        if len(self.bulks) == self._at - 1:
            for _ in range(self._times):
                os.kill(os.getpid(), self._number)
        return super().put_nowait(key, value, timeout_s)


def load(client: FakeClient) -> Load:
    plan = LoadPlan(synthetic(10, 10), operations=100, outstanding=OUTSTANDING)
    return Load(client, plan)  # type: ignore[arg-type]  # what it needs of a client


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_while_something_is_submitted_ends_the_load_with_its_report(
    number: signal.Signals,
) -> None:
    before = signal.getsignal(number)
    with pytest.raises(Interrupted) as caught:
        load(Interrupting(3, number)).run()
    assert (caught.value.report.operations, caught.value.report.acked) == (3, 3)
    assert signal.getsignal(number) is before


def test_a_second_interrupt_ends_it_at_once() -> None:
    with pytest.raises(KeyboardInterrupt) as caught:
        load(Interrupting(3, signal.SIGINT, times=2)).run()
    assert not isinstance(caught.value, Interrupted)
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_an_ignored_interrupt_stays_ignored() -> None:
    before = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        assert load(Interrupting(3, signal.SIGINT)).run().acked == 100
    finally:
        signal.signal(signal.SIGINT, before)
