"""A fault that cannot end is named. A silent `heal` would look like an overloaded supervisor."""

import itertools
from functools import partial
from types import SimpleNamespace

import pytest

from cluster.common.exits import OperationFailedError
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.local import ACT_TIMEOUT_S
from cluster.emulator.supervisor.inject import faults


def test_heal_names_a_fault_that_does_not_end_before_its_caller_gives_up(monkeypatch):
    monkeypatch.setattr(faults, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    churn = SimpleNamespace(verb=ACTIONS_BY_NAME["churn"], nodes=(1,), ended_unix_ms=None)
    operations = SimpleNamespace(processes=[1], spec=SimpleNamespace(start_timeout_ms=180_000))
    owner = SimpleNamespace(operations=operations, _running={1: (churn, None)})
    owner._end = partial(faults.Faults._end, owner)
    healing = faults.Faults.heal(owner, ACTIONS_BY_NAME["heal"], (1,))
    with pytest.raises(OperationFailedError, match="node churn has not ended"):
        list(itertools.islice(healing, int(ACT_TIMEOUT_S) - 1))
