#!/usr/bin/env python3
"""Frozen is not dead: a leader sleeps, is replaced, and wakes up with old state."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import LINEARIZABLE, NodeId, Stage

with Stage.open(__doc__, nodes=5) as stage:
    stage.write(key="story/colour", value="red")

    stage.say("The colour is red. The leader gets SIGSTOP, like a long garbage collection.")
    stage.step(do="node pause leader", name="old", expect="writes")
    (old,) = stage.result.nodes
    stage.step(expect="leader not old")

    stage.say("The new leader sets the colour to green. The old one wakes up, and hears nobody.")
    stage.write(key="story/colour", value="green")
    stage.step(do="net isolate old")
    stage.step(do="node resume old")

    stage.say("We ask the old leader. It may answer only if a majority confirms that it leads.")
    stage.show(f'in Python: client.get(b"story/colour", mode=LINEARIZABLE, node={old})')
    with stage.refused():
        stage.client.get(b"story/colour", 1, mode=LINEARIZABLE, node=NodeId(old))

    stage.say("The network heals. The old leader follows the new one.")
    stage.step(do="net heal all", expect="caughtup=all")
