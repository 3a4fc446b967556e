#!/usr/bin/env python3
"""Losing a leader: the others elect a new one, and no write is lost."""

from cluster.chaos.stage import FAULT_S, Stage
from cluster.view.elections import explain

with Stage.open(__doc__) as stage:
    cluster = stage.cluster

    stage.say("The leader gets SIGKILL. Its connections break, so the others notice at once.")
    cluster.node.kill("leader", seconds=FAULT_S)
    stage.write()
    stage.wait("leader=1")
    stage.show(f"why: {explain(cluster.frame()).why}")

    stage.say("The old leader starts again. It reads its log, sees a later term, and follows.")
    cluster.node.start("down")
    stage.wait("caughtup=all")

    stage.say("Now the leader is cut off instead. Only a timeout tells the others: that is slower.")
    cluster.net.isolate("leader", seconds=FAULT_S)
    stage.write()
    stage.show(f"why: {explain(cluster.frame()).why}")
