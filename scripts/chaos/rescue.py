#!/usr/bin/env python3
"""The rescue of a cluster: everything is down, and one disk is lost."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5) as stage:
    stage.say("One node loses all its files. It refuses to start without its votes and its log.")
    stage.step(do="file wipe follower", name="wiped")
    stage.show(stage.result.notes[-1])

    stage.say("Then all other nodes are killed.")
    stage.step(do="node kill up", name="others", expect="down=all")

    stage.say("First, ask raftdeck what is missing.")
    stage.explain()

    stage.say("Second, get a quorum: start the nodes that have their data.")
    stage.step(do="node start others", expect="writes")

    stage.say("Third, replace the lost node. (If a majority is lost: raftdeck recover --help.)")
    stage.step(do="node replace wiped")
    stage.show(*stage.result.notes)
    stage.step(expect="caughtup=all")
