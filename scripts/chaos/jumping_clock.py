#!/usr/bin/env python3
"""The clock that jumps: Raft does not trust clocks, but a lease does."""

from importlib.util import find_spec

if find_spec("_environment"):  # a copy of this script does not need it
    import _environment  # noqa: F401 - in a fresh clone, this sets up .venv

from raftdeck import LEASE, LINEARIZABLE, NodeId, Stage

with Stage.open(__doc__, nodes=5) as stage:
    stage.write(key="story/colour", value="red")
    stage.step(expect="healthy=all")

    stage.say("A follower's clock jumps a minute ahead. It times out, but the leader stays.")
    stage.step(do="clock jump follower --by 1m --for 1s", expect="writes")
    stage.step(expect="healthy=all")

    stage.say(
        "The colour is red. The leader's clock stops, so its lease never ends. We cut it off."
        " The other clocks stop until then, so that no election comes before the cut."
    )
    # Without a clock it sends no heartbeats, so the others must not time out before the cut.
    stage.step(do="clock drift followers --speed 0", name="rest")
    stage.step(do="clock drift leader --speed 0", name="old")
    (old,) = stage.result.nodes
    stage.step(do="kv get story/colour --mode lease")  # only a lease read acquires a lease
    stage.show(f"n{old} holds a lease now")
    stage.step(do="net isolate old")
    stage.step(do="clock heal rest", expect="writes")
    stage.step(expect="leader not old")

    stage.say("The new leader sets the colour to green. We read from the old one, by its lease.")
    stage.write(key="story/colour", value="green")
    stage.show(f'in Python: client.get(b"story/colour", mode=LEASE, node={old})')
    item = stage.client.get(b"story/colour", mode=LEASE, node=NodeId(old)).item
    stage.show(f"n{old} answers: {item and item.value.decode()}")

    stage.say("That was stale. A linearizable read needs no clock, and gives no wrong answer.")
    stage.show(f'in Python: client.get(b"story/colour", mode=LINEARIZABLE, node={old})')
    with stage.refused():
        stage.client.get(b"story/colour", 1, mode=LINEARIZABLE, node=NodeId(old))
