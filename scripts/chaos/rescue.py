#!/usr/bin/env python3
"""The rescue of a cluster: everything is down, and one disk is lost."""

from cluster.chaos.stage import FAULT_S, Stage
from cluster.view.tables import lost_quorum

with Stage.open(__doc__) as stage:
    cluster = stage.cluster

    stage.say("A bad night: one node loses all its files. It refuses to vote without its past.")
    wiped = cluster.file.wipe("follower", seconds=FAULT_S)
    stage.show(wiped.notes[-1])

    stage.say("Then all other nodes are killed.")
    others = cluster.node.kill("up", seconds=FAULT_S).nodes
    stage.wait("down=all")

    stage.say("First, look. raftdeck says what is missing.")
    stage.show(lost_quorum(cluster.frame()))

    stage.say("Second, get a quorum: start the nodes that have their data.")
    cluster.node.start(",".join(map(str, others)))
    stage.write()

    stage.say("Third, replace the lost node. (If a majority is lost: raftdeck recover --help.)")
    stage.show(*cluster.node.replace(*wiped.nodes).notes)
    stage.wait("caughtup=all")
