"""The fixture `home` checks the answers of its clusters. Those of the fixture `raftdeck` keep their logs elsewhere."""

import contextlib

import pytest

from cluster.common.files.early_acks import EarlyAcks
from tests.cluster.services.kafka.desk import Desk
from tests.support.homes import wrong_answers


@pytest.fixture
def raftdeck(raftdeck):
    yield raftdeck
    assert not [line for result in raftdeck.results for line in wrong_answers(result.directory)]


@pytest.fixture
def desk(tmp_path):
    with contextlib.closing(EarlyAcks(tmp_path, 1)) as acks:
        yield Desk(acks)


@pytest.fixture
def admin(shared):
    """`shared` is the cluster and the admin that a module has launched."""
    return shared[1]


@pytest.fixture
def servers(shared):
    return shared[0].kafka_bootstrap()
