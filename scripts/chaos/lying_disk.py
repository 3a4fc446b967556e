#!/usr/bin/env python3
"""The lying disk: it reports that data is safe, and a power cut shows that it was not."""

import time

from cluster.chaos.stage import FAULT_S, Stage

with Stage.open(__doc__, power_loss=True) as stage:
    cluster = stage.cluster

    stage.say("A follower's disk answers every fsync at once, and stores nothing. All looks well.")
    (liar,) = cluster.disk.lie("follower", seconds=FAULT_S).nodes
    for _ in range(3):
        stage.write()
    stage.wait("caughtup=all")
    time.sleep(1.5)  # an idle node notes within a second where its log ends
    stage.show(cluster.faults()[-1])

    stage.say("Its power fails. Entries that it has acknowledged are gone.")
    stage.show(*cluster.disk.powercut(liar).notes)

    stage.say("The node has noted elsewhere how long its log was. So it refuses to start.")
    with stage.refused():
        cluster.node.start(liar)

    stage.say("A new node takes its place. The honest disks have everything.")
    stage.show(*cluster.node.replace(liar).notes)
    stage.write()
