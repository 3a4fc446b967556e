#!/usr/bin/env python3
"""The rolling restart: every node restarts, and no client gets an error."""

import _environment  # noqa: F401 - continues in .venv
from raftdeck import Stage

with Stage.open(__doc__) as stage:
    for part in stage.cluster.frame().nodes:
        leads = stage.cluster.frame().leader() == part.node
        stage.say(f"n{part.node} stops." + (" It leads, so it hands over first." if leads else ""))
        stage.step(do=f"node stop n{part.node}", expect="writes")
        stage.step(do=f"node start n{part.node}")
        stage.show(f"n{part.node} has started again")
        stage.step(expect="caughtup=all")  # without this, the next stop could take the quorum away
