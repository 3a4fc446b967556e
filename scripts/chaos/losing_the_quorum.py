#!/usr/bin/env python3
"""Losing the quorum: the cluster stops, rather than give a wrong answer."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5) as stage:
    stage.say("A minority dies. The rest is still a majority, so writes go on.")
    stage.step(do="node kill minority", expect="writes")

    stage.say("One more node dies. No write can be stored on a majority now.")
    stage.step(do="node kill random", name="last", expect="no writes")
    stage.step(expect="leader=0")

    stage.say("Reads stop too: the missing nodes could be alive, and have newer values.")
    with stage.refused():
        stage.step(do="kv get story/colour --timeout 1")

    stage.say("One node returns, and that is enough.")
    stage.step(do="node start last", expect="writes")
    stage.step(expect="leader=1")
