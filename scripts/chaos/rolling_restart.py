#!/usr/bin/env python3
"""The rolling restart: every node restarts, and no client gets an error."""

from cluster.chaos.stage import FAULT_S, Stage

with Stage.open(__doc__) as stage:
    cluster = stage.cluster

    for part in cluster.frame().nodes:
        leads = cluster.frame().leader() == part.node
        stage.say(f"n{part.node} stops." + (" It leads, so it hands over first." if leads else ""))
        cluster.node.stop(part.node, seconds=FAULT_S)
        stage.write()
        cluster.node.start(part.node)
        stage.show(f"n{part.node} has started again")
        stage.wait("caughtup=all")  # without this, the next stop could take the quorum away
