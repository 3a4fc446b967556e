#!/usr/bin/env python3
"""Losing the quorum: the cluster stops, rather than give a wrong answer."""

from cluster.chaos.stage import FAULT_S, Stage

with Stage.open(__doc__) as stage:
    cluster = stage.cluster

    stage.say("A minority dies. The rest is still a majority, so writes go on.")
    cluster.node.kill("minority", seconds=FAULT_S)
    stage.write()

    stage.say("One more node dies. No write can be stored on a majority now.")
    (last,) = cluster.node.kill("random", seconds=FAULT_S).nodes
    with stage.refused():
        stage.client.put(b"story/without a quorum", b"", timeout=1)
    stage.wait("leader=0")

    stage.say("Reads stop too: the missing nodes could be alive, and have newer values.")
    with stage.refused():
        stage.client.get(b"story/without a quorum", timeout=1)

    stage.say("One node returns, and that is enough.")
    cluster.node.start(last)
    stage.write()
