"""A port answers as the pinned Kafka does, apart from the differences that the manual lists."""

import pytest

from tests.cluster.services.comparison.frame import compare
from tests.cluster.services.comparison.kafka.system import EPISODES, SYSTEM
from tests.cluster.services.comparison.manual import assert_manual_lists_known


def test_the_manual_lists_the_known_differences():
    assert_manual_lists_known(SYSTEM)


@pytest.mark.process
@pytest.mark.long(300)
@pytest.mark.parametrize("name", EPISODES)
def test_an_episode_shows_only_known_differences(name, home, pinned_kafka):
    outcome = compare(SYSTEM, name, 1, home)
    assert outcome.agrees, str(outcome)
