#!/usr/bin/env python3
"""The lying disk: it reports data as safe, and a power cut shows that it was not."""

import time
from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5, power_loss=True) as stage:
    stage.say("A follower's disk answers every fsync at once, and stores nothing. All looks well.")
    stage.step(do="disk lie follower", name="liar")
    (liar,) = stage.result.nodes
    for _ in range(3):
        stage.step(expect="writes")
    stage.step(expect="caughtup=all")
    time.sleep(1.5)  # an idle node notes within a second where its log ends
    stage.step(do="faults")

    stage.say("Its power fails. Entries that it has acknowledged are gone.")
    stage.step(do="disk powercut liar")
    stage.show(*stage.result.notes)

    stage.say("The node has noted elsewhere how long its log was. So it refuses to start.")
    stage.show(f"$ raftdeck node start n{liar}")
    with stage.refused():
        stage.cluster.node.start(stage.result.nodes)  # not a step, which would be retried

    stage.say("A new node takes its place. The honest disks have everything.")
    stage.step(do="node replace liar")
    stage.show(*stage.result.notes)
    stage.step(expect="writes")
    stage.step(expect="caughtup=all")
