"""A cluster of nodes that a test turns by hand."""

import pytest

from tests.node.rig import Cluster


@pytest.fixture
def three() -> Cluster:
    """Three nodes; 1 leads, and everything is applied everywhere."""
    cluster = Cluster(3)
    cluster.elect(1)
    return cluster
