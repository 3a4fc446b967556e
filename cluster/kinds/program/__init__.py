"""A user's program as a node (`--bin`).

`host` is the wrapper that runs as the node's process. The protocol, which the simulator shares, is in
`cluster.external.maelstrom`.
"""

from dataclasses import fields
from typing import TYPE_CHECKING, Final

from cluster.emulator.kind.protocol import (
    FREE_SETTINGS,
    OF_HARDWARE,
    OF_LINKS,
    OF_OWN_FILES,
    OF_PROCESSES,
    OF_WATCHED_DISKS,
    NodeKind,
    Words,
    verbs_of,
)
from node.config import GUESTS_MAX, NodeSettings

if TYPE_CHECKING:
    from cluster.emulator.hooks import Hooks

FIXED_MEMBERS: Final = "a program learns its peers once, from init, so they cannot change"
_NO_TRANSFER: Final = (
    "raftdeck cannot ask a program to hand over its leadership; kill or isolate the leader"
)
_TITLE: Final = "a program of your own"
_SETTINGS: Final = OF_HARDWARE - {"hardware"} | frozenset(
    {
        "guests",
        "latency_ms",
        "latency_dist",
        "hold",
        "wal",
        "power_loss",
        "recovery",
        # These have no effect, but earlier releases accepted and stored them.
        "dlog_groups",
        "heartbeat_ms",
        "election_ms_min",
        "election_ms_max",
        "slow",
        "pre_vote",
        "append_batches",
        "compression",
        "retain_bytes",
        "retain_s",
        "history_bytes",
        "etcd_port",
        "kafka_port",
        "kafka_partitions",
        "kafka_dead_brokers",
        "strict",
        "realistic",
        "failover_ms",
    }
)


def _load_hooks() -> Hooks:
    from cluster.kinds.program.hooks import ProgramHooks

    return ProgramHooks()


KIND: Final = NodeKind(
    name="program",
    title=_TITLE,
    flag="--bin",
    start_advice="name it with --bin",
    nodes_max=GUESTS_MAX,
    module=__name__,
    preload=f"{__name__}.host",
    load_hooks=_load_hooks,
    words=Words(
        storage="$RAFTDECK_NODE_DIR or the service wal",
        data_advice="Let the program keep its files in $RAFTDECK_NODE_DIR.",
        nodes="your own node (--bin)",
        no_log="a node reports its log in a status message",
        no_leader="no node has sent a status message, and the messages show no election, so raftdeck knows no leader (docs/reference/node-protocol.md)",
    ),
    verbs=OF_PROCESSES
    | OF_LINKS
    | OF_WATCHED_DISKS
    | OF_OWN_FILES
    | verbs_of(
        node="descriptors memory",
        net="jam delay jitter bandwidth"
        " loss duplicate replay reorder corrupt hold release deliver drop copy",
    ),
    knobs=OF_HARDWARE | frozenset({"sync_ms", "power_loss"}),
    settings=_SETTINGS,
    scenario_keys=frozenset(
        {
            "latency_ms",
            "latency_dist",
            "timeout_s",
            "settle_s",
            "topology",
            "consistency_models",
            "key_count",
            "max_txn_length",
            "max_writes_per_key",
            "retries",
            "availability_min",
            "every_node_serves",
        }
    ),
    features=frozenset({"messages", "wal"}),
    refused_verbs={
        "fault": "only the recipe of a real server (--server) declares faults",
        **dict.fromkeys(("lead", "storm"), _NO_TRANSFER),
        **dict.fromkeys(("add", "remove", "replace", "promote", "churn"), FIXED_MEMBERS),
        "burst": "it writes to raftdeck's own map; raise the workload's --rate instead",
        "net-step": "raftdeck cannot reach the timers of a program; use: raftdeck net deliver all --count 0",
        "timeout": "raftdeck cannot reach the timers of a program; isolate the node instead",
        "file-snapshot": "the service wal has no snapshots; for a file of your own, use file flip --files PATTERN",
        "clock": "a program reads the machine's clock; use node pause or node throttle",
        "client": "this fault affects the etcd and Kafka gateways, which a program does not have",
    },
    refused_knobs={
        "pace": "raftdeck cannot reach the timers of a program; start it with --slow, which delays its messages",
        "load": "a program of your own gets its load from --workload",
        "log": f"it needs raftdeck's own nodes, and these run {_TITLE}",
        "members": FIXED_MEMBERS,
    },
    refused_settings=dict.fromkeys(
        {setting.name for setting in fields(NodeSettings)} - _SETTINGS - FREE_SETTINGS,
        "only for raftdeck's own nodes, not with --bin",
    ),
    refused_features={
        "clients": "to send it requests, start it with --workload",
        "elections": "raftdeck cannot explain your program's elections; see: raftdeck messages",
        "groups": "a program has no groups",
        "keys": "raftdeck cannot read the keys of a program",
        "write": "the dashboard cannot write to a program; up --bin -w WORKLOAD sends it requests",
        "dlog": "the distributed log needs raftdeck's own nodes, not a program",
        "sql": "SQL needs raftdeck's own nodes, not a program",
    },
    caveats={"net-hold": "the timers of the program keep running"},
    child="program",
    counts_from_zero=True,
    has_own_files=True,
    reports_replies=True,
    logs_on_demand=True,
    names_messages=True,
)
