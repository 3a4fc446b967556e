"""A port answers as the pinned etcd does, apart from the differences that the manual lists."""

from dataclasses import replace

import pytest

from node.config import ENGINES
from tests.cluster.services.comparison.etcd.system import EPISODES, KNOWN, SYSTEM
from tests.cluster.services.comparison.frame import compare
from tests.cluster.services.comparison.manual import assert_manual_lists_known


def test_the_manual_lists_the_known_differences():
    assert_manual_lists_known(SYSTEM)


@pytest.mark.process
@pytest.mark.long(30, core=["keys", "limits", "alarms"])
@pytest.mark.parametrize("name", EPISODES)
def test_an_episode_shows_exactly_the_known_differences(name, home, pinned_etcd):
    outcome = compare(SYSTEM, name, 1, home)
    assert outcome.agrees, str(outcome)
    assert set(outcome.known) == {row for row in KNOWN if row.label.startswith(f"^{name}:")}


@pytest.mark.process
@pytest.mark.long(30)
@pytest.mark.parametrize("engine", [x for x in ENGINES if x != "memory"])
@pytest.mark.parametrize("name", ["keys", "limits", "watches"])
def test_every_engine_gives_the_answers_of_etcd(name, engine, home, pinned_etcd):
    episodes = {name: replace(EPISODES[name], port_settings={"engine": engine})}
    outcome = compare(replace(SYSTEM, episodes=episodes), name, 1, home)
    assert outcome.agrees, str(outcome)
