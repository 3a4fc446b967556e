#!/usr/bin/env python3
"""The asymmetric partition: links that work in one direction only."""

from cluster.chaos.stage import FAULT_S, Stage

with Stage.open(__doc__) as stage:
    cluster = stage.cluster

    stage.say("A follower goes deaf, and asks for votes. The others refuse: they have a leader.")
    stage.wait("healthy=all")
    cluster.net.deaf("follower", seconds=FAULT_S)
    stage.wait(f"healthy={len(cluster.frame().nodes) - 1}")
    stage.write()

    stage.say("It hears again. Compare the terms: PreVote has prevented a needless election.")
    cluster.net.heal("all")
    stage.wait("healthy=all")

    stage.say(
        "Now the leader goes deaf. Its heartbeats still arrive, so it must give up by itself."
    )
    cluster.net.deaf("leader", seconds=FAULT_S)
    stage.write()
    stage.wait("leader=1")
    stage.show(cluster.faults()[-1])
