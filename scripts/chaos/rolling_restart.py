#!/usr/bin/env python3
"""The rolling restart: every node restarts, and no client gets an error."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5) as stage:
    for part in stage.cluster.frame().nodes:
        leads = stage.cluster.frame().leader() == part.node
        how = "It leads, so it hands over first." if leads else "The others are still a majority."
        stage.say(f"n{part.node} restarts. {how}")
        stage.step(do=f"node stop n{part.node}", expect="writes")
        # Without this wait, the next stop could take the quorum away.
        stage.step(do=f"node start n{part.node}", expect="caughtup=all")

    stage.say("One command does all of this: raftdeck node restart all --rolling")
