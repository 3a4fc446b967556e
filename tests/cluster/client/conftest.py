"""Fake nodes and a client of them. A module that needs real nodes has its own fixtures of these names."""

import threading
from collections.abc import Iterator

import pytest

from cluster.client.api import Client
from tests.cluster.fake_cluster import GENEROUS_S, FakeCluster, running


@pytest.fixture
def cluster() -> Iterator[FakeCluster]:
    with running() as fake:
        yield fake


@pytest.fixture
def no_thread_is_left():
    before = set(threading.enumerate())
    yield
    left = [thread for thread in threading.enumerate() if thread not in before]
    assert left == []


@pytest.fixture
def client(cluster) -> Iterator[Client]:
    with Client(cluster.endpoints, GENEROUS_S) as client:
        yield client
