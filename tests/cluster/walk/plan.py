"""Which steps a seed takes.

Each walk uses only a few features (swarm testing). A fault that needs four particular steps in order is
then likely in some walks, where a choice among all steps would make it unlikely in every walk.
"""

from collections.abc import Callable
from random import Random
from typing import NamedTuple

from tests.cluster.walk import (
    checks,
    engine_steps,
    key_steps,
    knob_steps,
    laptop_steps,
    log_steps,
    node_steps,
    power_steps,
    sql_steps,
    trouble_steps,
)
from tests.cluster.walk import disaster_steps as disasters
from tests.cluster.walk.log_steps import all_logs, archivable_logs, compacted_logs, plain_logs

ENGINES = ("memory",) * 5 + ("lmdb", "lmdb", "rocksdb", "rocksdb-blob", "ledger")
BADGER_SEEDS = range(900_000, 901_000)
"""Only these walks use the engine `badger`, so that the others need no Go."""
SERVICES = {
    "etcd": ("--etcd", "--etcd-port", 0),
    "kafka": ("--kafka", "--kafka-port", 0, "--no-realistic"),
    "archive": ("--archive",),
    "sql": ("--archive", "--flight", "--flight-port", 0, "--registry", "--registry-port", 0),
}


class Step(NamedTuple):
    take: Callable
    """Gets the desk and a `Random`. It changes the cluster and the model alike."""
    weight: float
    feature: str | None = None
    is_possible: Callable = lambda _: True


def compare_with_model(desk, _rng):
    checks.check_all(desk)


def has_three_nodes(desk):
    return len(desk.members) >= 3


def has_engine_files(desk):
    return has_three_nodes(desk) and desk.knobs["engine"] != "memory"


def has_logs_on_three_nodes(desk):
    """Each node then has a copy of every record."""
    return len(desk.members) == 3 and all_logs(desk)


def has_lasting_logs(desk):
    return any(not x.expires and not x.archiver_trims for x in all_logs(desk))


def needs_view(desk):
    return sql_steps.viewable_logs(desk) and not sql_steps.viewed_logs(desk)


def is_unsynced(desk):
    return bool(desk.model.durable)


POWER = "power"
"""Most walks have this feature, because any step can meet a write that is not durable."""

ENGINE_CHANGES = "engines"
"""Every fourth seed has it."""

SQL = "sql"
"""Views, Flight and the schema registry. Every fifth seed has it."""

HARDWARE = "hardware"
"""Every sixth seed has it, and begins with it."""

LEARNERS = "learners"
"""Every seventh seed has it."""

LAPTOP = "laptop"
"""Every ninth seed has it."""

STEPS = (
    Step(compare_with_model, 1),
    Step(key_steps.put_keys, 2),
    Step(key_steps.delete_keys, 1),
    Step(key_steps.write_backlog, 1),
    Step(node_steps.restart, 2),
    Step(log_steps.create_log, 1, None, lambda x: has_three_nodes(x) and len(all_logs(x)) < 3),
    Step(log_steps.create_log, 20, None, lambda x: has_three_nodes(x) and not all_logs(x)),
    Step(log_steps.produce, 4, None, all_logs),
    Step(key_steps.grant_or_revoke_lease, 2, "leases"),
    Step(key_steps.clear_keys_through_etcd, 2, "etcd"),
    Step(log_steps.toggle_retention, 3, "kafka", plain_logs),
    Step(log_steps.toggle_retention, 3, "retention", plain_logs),
    Step(log_steps.trim_log, 2, "housekeeping", plain_logs),
    Step(log_steps.seal_log, 1, "housekeeping", all_logs),
    Step(log_steps.compact_log, 2, "housekeeping", compacted_logs),
    Step(log_steps.remove_log, 1, "housekeeping", all_logs),
    Step(log_steps.commit_transaction, 2, "transactions", all_logs),
    Step(log_steps.abort_transaction, 1, "transactions", all_logs),
    Step(log_steps.abandon_transaction, 2, "transactions", all_logs),
    Step(log_steps.consume_in_group, 3, "groups", all_logs),
    Step(log_steps.archive_log, 2, "archive", archivable_logs),
    Step(sql_steps.create_view, 2, SQL, sql_steps.viewable_logs),
    Step(sql_steps.create_view, 20, SQL, needs_view),
    Step(sql_steps.remove_view, 0.5, SQL, sql_steps.viewed_logs),
    Step(sql_steps.produce_avro, 2, SQL, all_logs),
    Step(sql_steps.disturb_archiver, 2, SQL, sql_steps.viewed_logs),
    Step(sql_steps.touch_own_logs, 1, SQL, sql_steps.viewed_logs),
    Step(node_steps.take_node_away, 2, "outages", has_three_nodes),
    Step(node_steps.resize, 3, "members"),
    Step(node_steps.replace_nodes, 2, "members"),
    Step(node_steps.try_learner, 4, LEARNERS),
    Step(laptop_steps.set_clock, 3, LAPTOP),
    Step(laptop_steps.suspend, 2, LAPTOP),
    Step(laptop_steps.clean_run_directory, 2, LAPTOP),
    Step(disasters.save_backup, 2, "backups"),
    Step(disasters.restore_backup, 2, "backups", lambda x: x.backup),
    Step(disasters.recover_from_lost_majority, 1.5, "recovery"),
    Step(disasters.recover_from_outdated_node, 1.5, "recovery", has_logs_on_three_nodes),
    Step(disasters.damage_log_file, 1, "damage", has_three_nodes),
    Step(disasters.damage_engine_file, 2, "damage", has_engine_files),
    Step(disasters.fill_disk, 1, "full-disk", has_three_nodes),
    Step(knob_steps.turn_knobs, 2, "knobs"),
    Step(knob_steps.stop_a_sweep, 0.5, "knobs"),
    Step(knob_steps.load_records, 0.5, "knobs"),
    Step(knob_steps.roll_out_policy, 1, "knobs"),
    Step(knob_steps.try_extreme_knobs, 1.5, "knobs"),
    Step(knob_steps.change_hardware, 2, HARDWARE),
    Step(engine_steps.change_engine, 4, ENGINE_CHANGES),
    Step(trouble_steps.repeat_obstructed_command, 2, "faults"),
    Step(trouble_steps.write_while_healthy, 2, "faults", all_logs),
    Step(trouble_steps.touch_own_keys, 1, "carelessness", all_logs),
    Step(trouble_steps.lose_catalog, 1, "carelessness", has_lasting_logs),
    Step(knob_steps.switch_syncs_off, 12, POWER, lambda x: not is_unsynced(x)),
    Step(knob_steps.switch_syncs_on, 1.5, POWER, is_unsynced),
    Step(power_steps.cut_some_or_all, 2, POWER),
)
FEATURES = tuple(
    dict.fromkeys(
        x.feature
        for x in STEPS
        if x.feature not in (None, POWER, ENGINE_CHANGES, SQL, HARDWARE, LEARNERS, LAPTOP)
    )
)

METADATA_STEPS = (log_steps.toggle_retention, log_steps.archive_log, node_steps.resize)
"""Traffic often follows these, so that a replay stays for some time in the state that they left."""
EXPOSED_STEPS = (
    *(node_steps.resize, node_steps.replace_nodes, knob_steps.switch_syncs_on),
    engine_steps.change_engine,
    *(sql_steps.create_view, sql_steps.produce_avro),
    *(log_steps.consume_in_group, log_steps.commit_transaction, log_steps.archive_log),
    *(log_steps.trim_log, log_steps.compact_log, log_steps.seal_log, log_steps.remove_log),
)
"""These rely on other copies or on another log. A power cut often follows, before anything syncs by chance."""
AFTER_WRITES = (*EXPOSED_STEPS, power_steps.cut_some_or_all, disasters.save_backup)
"""With syncs off, these mostly meet fresh writes."""


class Plan:
    def __init__(self, seed):
        self.seed, rng = seed, Random(seed)
        self.features = sorted(rng.sample(FEATURES, rng.choice([2, 3, 4, 6, 9])))
        if rng.random() < 0.6:  # power-loss mode only emulates the allocation of space
            self.features = [*(x for x in self.features if x != "full-disk"), POWER]
        if seed % 4 == 3:
            self.features.append(ENGINE_CHANGES)
        if seed % 5 == 3:
            self.features.append(SQL)
        if seed % 6 == 1:
            self.features.append(HARDWARE)
        if seed % 7 == 0:
            self.features.append(LEARNERS)
        if seed % 9 == 2:
            self.features.append(LAPTOP)
        self.engine = rng.choice(ENGINES)
        if seed in BADGER_SEEDS:
            self.engine = "badger"
        self.services = [word for x in self.features for word in SERVICES.get(x, ())]
        needs_one_group = self.engine == "ledger" or {"etcd", "leases"} & {*self.features}
        self.options = [
            *("--engine", self.engine),
            *("--groups", 1 if needs_one_group else rng.choice([1, 1, 1, 3])),
            *("--dlog-groups", rng.choice([1, 3, 16])),
            *node_steps.some_settings(rng),
        ]
        if POWER in self.features or ("full-disk" not in self.features and rng.random() < 0.3):
            self.options.append("--power-loss")

    def __str__(self):
        return f"seed {self.seed} ({self.engine}; {', '.join(self.features)})"

    def steps(self, desk):
        """Yield steps without end. The choice depends on the seed and the model, so on what a cut has left."""
        rng = Random(f"steps of {self.seed}")
        enabled = [x for x in STEPS if x.feature is None or x.feature in self.features]
        if HARDWARE in self.features:
            yield knob_steps.change_hardware
        while True:
            possible = [x for x in enabled if x.is_possible(desk)]
            (step,) = rng.choices(possible, [x.weight for x in possible])
            if is_unsynced(desk) and step.take in AFTER_WRITES and rng.random() < 0.7:
                yield from (key_steps.put_keys, log_steps.produce)
            yield step.take
            if POWER in self.features and step.take in EXPOSED_STEPS and rng.random() < 0.7:
                yield power_steps.cut_some_or_all
            if step.take in METADATA_STEPS:
                traffic = (log_steps.produce, key_steps.write_backlog)
                yield from [take for take in traffic if rng.random() < 0.5]
