"""The fixture `home` checks the answers of its clusters. Those of the fixture `raftdeck` keep their logs elsewhere."""

import pytest

from tests.support.homes import wrong_answers


@pytest.fixture
def raftdeck(raftdeck):
    yield raftdeck
    assert not [line for result in raftdeck.results for line in wrong_answers(result.directory)]
