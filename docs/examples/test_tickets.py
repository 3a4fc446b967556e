"""A small application, and a test that breaks it. Run it with: pytest docs/examples/test_tickets.py."""

import pytest
from raftdeck import LINEARIZABLE, LOCAL, ClientError


class Door:
    """Admits the holder of a ticket. It asks the node that is nearest to it."""

    def __init__(self, client, node, mode):
        self.client, self.node, self.mode = client, node, mode

    def admits(self, ticket):
        """Tell whether the ticket is valid. In doubt, the door stays closed."""
        try:
            return self.client.get(ticket, 2, node=self.node, mode=self.mode).item is not None
        except ClientError:
            return False


@pytest.mark.parametrize("mode", [LOCAL, LINEARIZABLE], ids=["fast", "careful"])
def test_a_refunded_ticket_opens_no_door(raftdeck, mode):
    """The fast door fails, on purpose: it believes a node that is cut off."""
    with raftdeck.cluster(3) as cluster, cluster.client() as client:
        client.put(b"ticket 7", b"paid")
        (old_leader,) = cluster.net.isolate("leader", seconds=60).nodes
        client.delete(b"ticket 7", timeout=30)  # the other two nodes elect a leader, and refund it
        assert not Door(client, old_leader, mode).admits(b"ticket 7")
