"""The selectors that only the supervisor can refuse."""

from types import SimpleNamespace

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor.dispatch import Dispatcher


@pytest.mark.parametrize("selector", ["coordinator:a", "n2, Coordinator:a"])
def test_a_cluster_without_kafka_has_no_coordinator(selector, tmp_path):
    supervisor = SimpleNamespace(operations=SimpleNamespace(spec=ClusterSpec("deck", tmp_path)))
    request = SimpleNamespace(action="kill", selector=selector, options={})
    with pytest.raises(UsageError, match="--kafka"):
        next(Dispatcher.act(supervisor, request))
