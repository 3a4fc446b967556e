#!/usr/bin/env python3
"""The asymmetric partition: links that work in one direction only."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import Stage

with Stage.open(__doc__, nodes=5) as stage:
    stage.step(expect="healthy=all")

    stage.say("A follower goes deaf, and asks for votes. The others refuse: they have a leader.")
    stage.step(do="net deaf follower", expect=f"healthy={len(stage.cluster.frame().nodes) - 1}")
    stage.step(expect="writes")

    stage.say("It hears again. Compare the terms: PreVote has prevented a needless election.")
    stage.step(do="net heal all", expect="healthy=all")

    stage.say(
        "Now the leader goes deaf. Its heartbeats still arrive, so it must step down by itself."
    )
    stage.step(do="net deaf leader", name="old", expect="writes")
    stage.step(expect="leader not old")
    stage.step(do="faults")
