"""Advice on a valid setting reaches a Python program through the log and the result."""

import pytest

from cluster.testing.fixture import Deck


@pytest.mark.process
@pytest.mark.long(3, core=True)
def test_a_disk_size_and_a_region_without_nodes_are_logged_and_noted(home, caplog):
    deck = Deck(home / "runs")
    with deck.cluster(1, disk="20MB", regions="us", round_trips="1ms", client_region="office"):
        logged = [x.message for x in caplog.records if x.levelname == "WARNING"]
    for texts in (logged, deck.results[0].notes):
        assert [sum(fact in x for x in texts) for fact in ("20MB/s", "'office'")] == [1, 1]
