#!/usr/bin/env python3
"""Losing a leader: the others elect a new one, and no write is lost."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5) as stage:
    stage.say("The leader gets SIGKILL. Its connections break, so the others notice at once.")
    stage.step(do="node kill leader", expect="writes")
    stage.step(expect="leader=1")
    stage.explain()

    stage.say("The old leader starts again. It reads its log, sees a later term, and follows.")
    stage.step(do="node start down", expect="caughtup=all")

    stage.say("Now the leader is cut off instead. Only a timeout tells the others: that is slower.")
    stage.step(do="net isolate leader", name="old", expect="writes")
    stage.step(expect="leader not old")
    stage.explain()
