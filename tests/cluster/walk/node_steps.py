"""Steps that stop, start, add and remove nodes."""

import shutil

from tests.cluster.walk import checks, key_steps

SETTINGS = {
    "--compression": ("none", "lz4", "zstd"),
    "--segment-bytes": ("4MiB", "64MiB", "64MiB"),
    "--prepare": ("recycle", "fallocate", "append"),
    "--history-bytes": (0, "64KiB"),
    "--append-batches": (1, 16),
}
OUTAGES = (("node", "kill"), ("node", "stop"), ("node", "pause"), ("net", "isolate"))


def some_settings(rng):
    names = [name for name in SETTINGS if rng.random() < 0.25]
    return [word for name in names for word in (name, rng.choice(SETTINGS[name]))]


def kill_and_start_all(desk):
    desk.call("node", "heal", "all")
    desk.call("node", "kill", "up")
    desk.call("node", "start", "all")
    desk.absent = None


def restart(desk, rng):
    if rng.random() < 0.3:
        key_steps.write_backlog(desk, rng)
    if rng.random() < 0.5:
        kill_and_start_all(desk)
    else:
        desk.down()
        desk.up(*some_settings(rng))
    if rng.random() < 0.5:  # otherwise the next step meets nodes that still replay their logs
        checks.check_all(desk)


def take_node_away(desk, rng):
    desk.settle()
    desk.absent = rng.choice(desk.members)
    desk.call(*rng.choice(OUTAGES), desk.absent, "--for", "3000s")


def change_members(desk, verb, node=None):
    """Run `node add`, `node remove` or `node replace`."""
    desk.call("node", verb, node or 1)
    staying = [x for x in desk.members if x != node]
    desk.members = sorted(part.node for part in desk.cluster.frame().nodes)
    old = desk.members if verb == "remove" else desk.members[:-1]
    assert old == staying, f"after `node {verb}`, the members are {desk.members}"
    if node:
        checks.check_no_traceback(desk)
        shutil.rmtree(desk.data / f"n{node}")


def resize(desk, rng):
    """Keep two to four nodes: fewer than a record has copies, as many, and more."""
    desk.settle()
    if len(desk.members) < rng.choice([3, 3, 4]):
        change_members(desk, "add")
    else:
        change_members(desk, "remove", rng.choice(desk.members))


def replace_node(desk, rng):
    desk.settle()
    change_members(desk, "replace", rng.choice(desk.members))
