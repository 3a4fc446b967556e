"""The fixture `home` checks the answers of its clusters. Those of the fixture `raftdeck` keep their logs elsewhere."""

import pytest

from tests.support.homes import wrong_answers


@pytest.fixture
def raftdeck(raftdeck):
    yield raftdeck
    assert not [line for result in raftdeck.results for line in wrong_answers(result.directory)]


@pytest.fixture
def admin(shared):
    """`shared` is the cluster and the admin that a module has launched."""
    return shared[1]


@pytest.fixture
def servers(shared):
    return shared[0].kafka_bootstrap()
