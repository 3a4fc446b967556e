"""Frames and recipes of systems with parts."""

import sys
from dataclasses import replace

from cluster.emulator.kind.parts import Part
from node.status.server import ServerSnapshot
from tests.support.frames import frame_of, node_frame
from tests.support.servers import TOY, toy_recipe

STORE = Part(name="etcd", nodes=(1, 2, 3), serves_clients=False, has_roles=True, api="etcd")
APP = Part(name="app", nodes=(4, 5, 6), has_roles=True, overlap_s=2)
SHARDS = Part(name="", nodes=(1, 2, 3, 4), has_roles=True, leaders=2)

SYSTEM = f"""
[parts.store]
recipe = "toy.toml"
nodes = 2

[parts.app]
nodes = 3
after = "store"
program = "{sys.executable}"
ports = ["http"]

[[parts.app.file]]
path = "role"
text = "worker {{index}}"

[[parts.app.file]]
path = "role"
text = "boss"
on = "first"

[[parts.app.run]]
command = "{{program}} -IS '{TOY}' {{host}} {{listen.http}} {{parts.store.client}} {{args}}"

[parts.app.role]
send = "role\\n"
leader = "boss"
overlap_s = 0.5
"""


def system_recipe(directory, old="", new="", top=""):
    """Write two toys as `store`, and three as `app`, with one replacement. Return the path."""
    toy_recipe(directory, more="overlap_s = 60\n")
    assert old in SYSTEM
    path = directory / "system.toml"
    path.write_text(top + SYSTEM.replace(old, new, 1))
    return path


def server_node(node, role="follower", state="running", *, term=0, commit=0, **server):
    """One node of a real server. It knows its term and its commit index only if they are given."""
    part = node_frame(
        node, state, role, leader=node if role == "leader" else 0, term=term,
        commit=commit, applied=commit, last=commit, voters=(1, 2, 3, 4, 5, 6),
    )  # fmt: skip
    if part.snapshot is None:
        return part
    known = tuple(name for name, value in (("term", term), ("commit", commit)) if value)
    told = ServerSnapshot(**{"ready": True, "has_roles": True, "known": known, **server})
    return replace(part, snapshot=replace(part.snapshot, server=told))


def system_frame(*changed, parts=(STORE, APP)):
    """n2 leads etcd in term 7, and n5 leads the application, except for the `changed` nodes."""
    nodes = {
        x: server_node(x, "leader" if x == 2 else "follower", term=7, commit=90)
        for x in STORE.nodes
    }
    nodes |= {x: server_node(x, "leader" if x == 5 else "follower", commit=4) for x in APP.nodes}
    nodes |= {part.node: part for part in changed}
    return replace(frame_of(*nodes.values()), server="system", parts=parts)


def sharded_frame(*leaders):
    nodes = (server_node(x, "leader" if x in leaders else "follower") for x in SHARDS.nodes)
    return replace(frame_of(*nodes), server="shards", parts=(SHARDS,))
