"""Under pytest, the fixture supplies the `Deck`. A script makes its own, as in the last lines."""

from pathlib import Path

from raftdeck import Deck


def test_an_order_survives_its_leader(raftdeck: Deck) -> None:
    """The end of the block heals the cluster, checks it and writes a report."""
    with raftdeck.cluster(3) as cluster, cluster.client() as client:
        client.put(b"order/1", b"pizza")
        cluster.node.kill("leader")
        assert client.get(b"order/1").item is not None


if __name__ == "__main__":
    deck = Deck(Path("reports"))
    test_an_order_survives_its_leader(deck)
    print(deck.results[0].verdict)  # pass
