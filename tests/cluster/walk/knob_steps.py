"""Steps that turn the knobs of `raftdeck tune`."""

import json
from copy import copy

from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.status.readiness import spare_nodes
from node.config import Timers
from tests.cluster.walk import checks, key_steps, log_steps, power_steps
from tests.cluster.walk.model import Log

EVERYDAY = {
    "batch": (0, 1, 10),
    "wait_ms": (0, 1, 5),
    "commit_delay_ms": (0, 10, 100),
    "sync_ms": (0, 1, 5),
    "compression": ("none", "lz4", "zstd"),
    "load": (False, True),
}
EXTREME = {
    "sync": ("naive", "naive", "group"),
    "batch": (0, 1, 1_000_000),
    "wait_ms": (0, 0, 0, 45, 140),
    "sync_ms": (0, 30, 100, 100, 145),
}
"""Some of these combinations are refused. The others must work."""
OF_RAFT = {
    "kept_bytes": (4 << 10, 1 << 20, 256 << 20),
    "read_percent": (0, 50, 90),
    "read_mode": ("lease", *KNOBS["read_mode"].steps),
}
TIMERS = [
    dict(zip(("heartbeat_ms", "election_ms_min", "election_ms_max", "stretch"), row, strict=True))
    for row in ((20, 80, 200, True), (50, 150, 300, True), (200, 1_000, 2_000, False))
]
"""Only long timeouts go without stretching, because the walk must pass on a busy machine."""
HARDWARE = {
    "disk": ("none", "20MB/s,2000iops,1ms", "10MB/s"),
    "nic": ("none", "100Mbit/s", "out:5MB/s,in:20MB/s"),
    "regions": ("none", "us,eu", "us,eu,asia", "us,eu,asia"),
}
POLICIES = ("natural", "io=direct", "sync=fsync", "driver=inline")
OF_WRITERS = ("arrivals", "client_batching", "load_regions")
LOAD = {"rate": 30, "writers": 2}
USAGE_ERROR = 2


def words_for(changes):
    def word(name, value):
        if isinstance(value, bool):
            return "on" if value else "off"
        return "unlimited" if (name, value) == ("batch", 0) else value

    return [x for name, value in changes.items() for x in (flag(name), word(name, value))]


def flag(name):
    return "--" + name.replace("_", "-")


def tune(desk, changes, *options):
    """While a node is away, the command may fail. It is then repeated with all nodes."""
    words = "tune", *words_for(changes), *options
    if not desk.absent:
        desk.insist(*words, has_timeout=False)
    elif not desk.succeeds(*words):
        desk.settle()
        desk.call(*words)
    desk.knobs |= changes
    if desk.knobs["sync"] == "off":
        desk.model.stop_syncing()
    else:
        desk.model.note_sync()


def switch_syncs_off(desk, _rng):
    tune(desk, {"sync": "off"}, "--unsafe")


def switch_syncs_on(desk, rng):
    tune(desk, {"sync": rng.choice(["group", "group", "naive"])})


def turn_knobs(desk, rng):
    changes = {name: rng.choice(EVERYDAY[name]) for name in rng.sample(list(EVERYDAY), 2)}
    if "driver=inline" in desk.knobs["wal"]:  # that driver cannot wait
        changes.pop("wait_ms", None)
    own = copy(rng)  # so the later choices of a seed stay the same
    changes |= {name: own.choice(values) for name, values in OF_RAFT.items()} | own.choice(TIMERS)
    checks.check_answers(desk)  # a new mode counts from 0
    writers = copy(own)
    tune(desk, changes | LOAD | {name: writers.choice(KNOBS[name].steps) for name in OF_WRITERS})
    if changes["read_mode"] == "lease" and not desk.absent and len(desk.members) >= 3:
        change_timers_under_leases(desk, own)
    if "batch" in changes and "kafka" not in desk.plan.features:  # Kafka has no slow motion
        tune(desk, {"slow": True})
        tune(desk, {"slow": False})


def change_timers_under_leases(desk, rng):
    """Lease reads go on while the timers change and the leader is replaced. No answer may be stale."""

    def await_reads():
        goal = 10 + (load.reads if (load := desk.cluster.frame().load) else 0)
        desk.cluster.wait_for(lambda x: not x.knobs.load or (x.load and x.load.reads >= goal), 120)

    before = {name: desk.knobs[name] for name in ("load", "read_percent")}
    tune(desk, {"load": True, "read_percent": 50})
    await_reads()
    tune(desk, rng.choice([x for x in TIMERS if not x.items() <= desk.knobs.items()]))
    leader = desk.cluster.wait_for("leader=1,healthy=all", 120).leader()
    desk.call("node", "pause", leader)
    await_reads()
    desk.call("node", "resume", leader)
    await_reads()
    checks.check_answers(desk)
    tune(desk, before)


def change_hardware(desk, rng):
    """Other machines, under whatever else goes on. They stay through restarts, new members and restores."""
    desk.settle()
    changes = {name: rng.choice(values) for name, values in HARDWARE.items()}
    if rng.random() < 0.3:
        changes["disk"] += f";n{rng.choice(sorted(desk.members))}=5MB/s,3ms"
    if changes["regions"] != "none":
        changes["round_trips"] = rng.choice(["2ms", "20ms"])
    shown = json.loads(desk.call("tune", *words_for(changes), "--json"))["knobs"]
    desk.knobs |= {name: shown[name] for name in (*OF_HARDWARE, *Timers._fields)}
    assert (shown["disk"] or "none", shown["nic"] or "none") == (changes["disk"], changes["nic"])
    checks.check_knobs(desk)
    if len(desk.members) >= 3 and not desk.model.durable:
        lose_what_may_fail(desk, copy(rng))
        place_leader(desk, copy(rng))


def lose_what_may_fail(desk, rng):
    """One follower's disk falls behind. Without the nodes that may fail, a write must still succeed in time."""
    leader, disk = desk.cluster.wait_for("leader=all,healthy=all", 120).leader(), desk.knobs["disk"]
    slow = rng.choice([node for node in desk.members if node != leader])
    timers = words_for({name: desk.knobs[name] for name in Timers._fields})
    desk.call("tune", "--disk", f"n{slow}={rng.choice(['30kB/s', '3MB/s'])}", *timers)
    key_steps.put(desk, [(b"lag", rng.randbytes(100_000)) for _ in range(12)])
    timeout_s = desk.knobs["election_ms_max"] / 1000
    limit_s = max(2, desk.knobs["election_ms_min"] / 1000)
    noticed_ms = desk.cluster.frame().unix_ms + 2000 * limit_s
    frame = desk.cluster.wait_for(lambda x: x.unix_ms > noticed_ms, 120)
    spare = max(0, min(spare_nodes(frame, group) for group in range(frame.groups)))
    victims = rng.sample([node for node in desk.members if node != slow], spare)
    for node in victims:
        desk.call("node", "kill", node)
    with desk.client() as client:
        client.put(b"lag", b"served", timeout=20 * timeout_s + 5 + limit_s)
    desk.model.write([(b"lag", b"served")])
    for text in ("none", disk or "none"):
        desk.call("tune", "--disk", text, *timers)
    for node in victims:
        desk.call("node", "start", node)


def place_leader(desk, rng):
    """The preference outlasts a rolling restart."""
    node = rng.choice(desk.members)
    tune(desk, {"leader_region": f"n{node}"})
    desk.call("node", "restart", "all", "--rolling")
    desk.cluster.wait_for(lambda x: x.leader() == node, 120)
    tune(desk, {"leader_region": ""})


def stop_a_sweep(desk, rng):
    """The knobs must be as before, whenever a sweep is stopped."""
    desk.settle()
    tune(desk, LOAD)
    name = rng.choice(["batch", "sync_ms", "compression"])
    desk.cluster.start_sweep(name, EVERYDAY[name])
    turns = rng.randrange(2)
    desk.cluster.wait_for(lambda x: len(x.sweep.turns) >= turns or x.sweep.problem, 120)
    desk.call("tune", "--sweep", "stop")
    checks.check_knobs(desk)


def load_records(desk, rng):
    """The load writes records for a moment. Its log must go when it returns to keys."""
    desk.settle()
    if len(desk.members) < 3:
        return
    layout = {
        "partitions": rng.choice([1, 3]),
        "write_quorum": rng.randint(1, 3),
        "copysets": rng.choice(KNOBS["copysets"].steps),
        "coordinator": len(desk.members) > 3 and rng.random() < 0.5,
    }
    tune(desk, LOAD | layout | {"load": True, "load_type": "records"})
    goal = desk.cluster.frame().load.acked + 5
    desk.cluster.wait_for(lambda x: x.load.acked >= goal or not x.knobs.load, 120)
    tune(desk, {"load_type": "keys"})


def roll_out_policy(desk, rng):
    """Change what needs a rolling restart. Its stops are clean, so they lose nothing."""
    desk.settle()
    changes = {"wal": rng.choice(POLICIES)}
    if changes["wal"] == "driver=inline":
        changes["wait_ms"] = 0
    if "full-disk" not in desk.plan.features:
        changes["power_loss"] = rng.random() < 0.8
    desk.call("tune", *words_for(changes | {"sync": desk.knobs["sync"]}), "--restart")
    desk.knobs = json.loads(desk.call("tune", "--json"))["knobs"] | {"sync": desk.knobs["sync"]}
    assert desk.knobs["power_loss"] == changes.get("power_loss", False)


def try_extreme_knobs(desk, rng):
    """Settings that `tune` accepts must work, also after all nodes have restarted. A refusal changes nothing."""
    desk.settle()
    changes = {name: rng.choice(values) for name, values in EXTREME.items()}
    before = {name: desk.knobs[name] for name in changes}
    tune(desk, {"load": False})
    if "wide" not in desk.model.logs and len(desk.members) >= 3 and rng.random() < 0.5:
        log_steps.create(desk, Log("wide", partitions=16))  # each group has its own elections
    if not desk.call("tune", *words_for(changes), codes=(0, USAGE_ERROR)):
        checks.check_knobs(desk)
        return
    desk.knobs |= changes
    desk.model.note_sync()
    power_steps.cut_power(desk, desk.members)
    key_steps.put(desk, [(b"tuned", rng.randbytes(8))])
    for log in log_steps.all_logs(desk):
        log_steps.send(desk, log, log_steps.new_records(rng)[:1])
    checks.check_knobs(desk)
    tune(desk, before, "--unsafe")
