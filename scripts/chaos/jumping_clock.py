#!/usr/bin/env python3
"""The clock that jumps: Raft does not trust clocks, but a lease does."""

from cluster.chaos.stage import FAULT_S, Stage
from cluster.client.types import LEASE, LINEARIZABLE
from node.raft.types import NodeId

with Stage.open(__doc__) as stage:
    cluster = stage.cluster
    stage.client.put(b"story/colour", b"red")

    stage.say("A follower's clock jumps a minute ahead. Its timeout is over, but the leader stays.")
    stage.wait("healthy=all")
    cluster.clock.jump("follower", by="1m", seconds=1)
    stage.write()
    stage.wait("healthy=all")

    stage.say(
        "The colour is red. The leader's clock stops, so its lease never ends. We cut it off."
    )
    (old,) = cluster.clock.drift("leader", speed=0, seconds=FAULT_S).nodes
    stage.client.get(b"story/colour")
    cluster.net.isolate(old, seconds=FAULT_S)
    stage.write()

    stage.say("The new leader sets the colour to green. We read from the old one, by its lease.")
    stage.client.put(b"story/colour", b"green")
    item = stage.client.get(b"story/colour", mode=LEASE, node=NodeId(old)).item
    stage.show(f"n{old} answers: {item and item.value.decode()}")

    stage.say("That was stale. A linearizable read needs no clock, and gives no wrong answer.")
    with stage.refused():
        stage.client.get(b"story/colour", 1, mode=LINEARIZABLE, node=NodeId(old))
