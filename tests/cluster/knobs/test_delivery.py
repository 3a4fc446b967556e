"""What `tune` says about a node that does not take a change."""

from unittest.mock import Mock

import pytest

from cluster.spec import ClusterSpec
from cluster.supervisor import tuning
from cluster.system.exits import OperationFailedError, UnavailableError, UnfitEnvironmentError


@pytest.mark.parametrize(
    ("answer", "kind", "text"),
    [
        (OperationFailedError("n1: tune: lz4 is missing"), OperationFailedError, "n1: tune: lz4"),
        (UnfitEnvironmentError("n1 does not answer"), UnavailableError, "no answer from n1"),
    ],
)
def test_a_refusal_is_told_apart_from_silence(tmp_path, monkeypatch, answer, kind, text):
    monkeypatch.setattr(tuning, "time", clock := Mock(monotonic=lambda: 0))
    operations = Mock(spec=["observer", "events"], processes={1: Mock()})
    operations.spec, operations.asked = ClusterSpec("one", tmp_path, 1), Mock(side_effect=answer)
    knobs = tuning.Tuning(operations, Mock(wanted=[1]), tmp_path, Mock())
    next(change := knobs.tune({"options": {"sync_ms": 1}}))
    knobs.step()
    clock.monotonic = lambda: tuning.DELIVERY_TIMEOUT_S + 1
    with pytest.raises(kind, match=text):
        next(change)
