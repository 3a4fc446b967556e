"""Steps that stop, start, add and remove nodes."""

import shutil

from tests.cluster.walk import checks, key_steps, power_steps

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


def restart(desk, rng):
    if rng.random() < 0.3:
        key_steps.write_backlog(desk, rng)
    if rng.random() < 0.5:
        power_steps.cut_power(desk, desk.members)
    else:
        checks.stop_and_check_files(desk)
        desk.up(*some_settings(rng))
    if rng.random() < 0.5:  # otherwise the next step meets nodes that still replay their logs
        checks.check_all(desk)


def take_node_away(desk, rng):
    desk.settle()
    desk.absent = rng.choice(desk.members)
    desk.call(*rng.choice(OUTAGES), desk.absent, "--for", "3000s")


def change_members(desk, words, count, leaving=None):
    """Run a command that leads to `count` members. The disks of those that leave are destroyed."""
    desk.call(*words)
    before, desk.members = desk.members, sorted(x.node for x in desk.cluster.frame().nodes)
    left = [x for x in before if x not in desk.members]
    is_right = len(desk.members) == count and leaving in (None, left)
    assert is_right, f"the members were {before}, and are {desk.members}"
    checks.check_no_traceback(desk)
    for node in left:
        shutil.rmtree(desk.data / f"n{node}")


def replace(desk, nodes):
    words = "node", "replace", ",".join(map(str, nodes))
    change_members(desk, words, len(desk.members), nodes)


def resize(desk, rng):
    """Keep two to four nodes: fewer than a record has copies, as many, and more."""
    desk.settle()
    count = len(desk.members) + (1 if len(desk.members) < rng.choice([3, 3, 4]) else -1)
    if rng.random() < 0.3:
        change_members(desk, ("tune", "--nodes", count), count)
    elif count > len(desk.members):
        change_members(desk, ("node", "add", 1), count, [])
    else:
        node = rng.choice(desk.members)
        change_members(desk, ("node", "remove", node), count, [node])


def replace_nodes(desk, rng):
    desk.settle()
    count = rng.choice([1, 2, len(desk.members), len(desk.members)])
    replace(desk, sorted(rng.sample(desk.members, count)))


def try_learner(desk, rng):
    """A learner joins, meets other steps, and is then promoted or removed."""
    desk.settle()
    voters = list(desk.members)
    change_members(desk, ("node", "add", "--learner"), len(voters) + 1, [])
    key_steps.put_keys(desk, rng)
    if rng.random() < 0.5:
        restart(desk, rng)
        desk.settle()
    if rng.random() < 0.3:
        replace(desk, desk.members[-1:])
    checks.check_all(desk)
    frame, learner = desk.cluster.frame(), desk.members[-1]
    assert (list(frame.voters()), frame.learners()) == (voters, (learner,))
    if len(voters) < 4 and rng.random() < 0.5:
        change_members(desk, ("node", "promote", learner), len(voters) + 1, [])
    else:
        change_members(desk, ("node", "remove", learner), len(voters), [learner])
