#!/usr/bin/env python3
"""The rolling restart: every node restarts, and no client gets an error."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5) as stage:
    for part in stage.cluster.frame().nodes:
        leads = stage.cluster.frame().leader() == part.node
        stage.say(f"n{part.node} stops." + (" It leads, so it hands over first." if leads else ""))
        stage.step(do=f"node stop n{part.node}", expect="writes")
        stage.step(do=f"node start n{part.node}")
        stage.show(f"n{part.node} has started again")
        stage.step(expect="caughtup=all")  # without this, the next stop could take the quorum away
