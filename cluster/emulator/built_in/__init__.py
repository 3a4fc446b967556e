"""raftdeck's own nodes (`node.process.main`): what they can do, their faults, and their load."""

from dataclasses import fields
from typing import TYPE_CHECKING, Final, get_args

from cluster.emulator.kind.protocol import (
    OF_HARDWARE,
    OF_LINKS,
    OF_PROCESSES,
    Feature,
    NodeKind,
    Words,
    verbs_of,
)
from node.config import NODES_MAX, NodeSettings
from wal.common.installation import PREFIX

if TYPE_CHECKING:
    from cluster.emulator.hooks import Hooks


def _load_hooks() -> Hooks:
    from cluster.emulator.built_in.hooks import BuiltInHooks

    return BuiltInHooks()


KIND: Final = NodeKind(
    name="built_in",
    title="raftdeck's own Raft",
    start_advice="use another --name or --data for --bin or --server",
    nodes_max=NODES_MAX,
    module=f"{PREFIX}node",
    preload=f"{PREFIX}node.process.main",
    load_hooks=_load_hooks,
    words=Words(nodes="raftdeck's own nodes"),
    verbs=OF_PROCESSES
    | OF_LINKS
    | verbs_of(
        node="add remove replace promote churn lead storm burst timeout descriptors memory",
        disk="slow stall fail full short flip torn powercut at lie show",
        net="jam delay jitter bandwidth"
        " loss duplicate replay reorder corrupt hold release deliver drop copy step",
        clock="jump drift strobe",
        file="wipe rollback swap truncate hole misdirect flip snapshot",
        client="cut reset hang delay bandwidth fail fail-after fail-part apply-late lose-reply before pause"
        " stale-read end-watch compact expire-lease expire-token rebalance evict move-coordinator move-leader"
        " expire-transaction crash stop race",
    ),
    knobs=OF_HARDWARE
    | frozenset(
        {
            "load",
            "rate",
            "writers",
            "value_bytes",
            "sync",
            "batch",
            "wait_ms",
            "commit_delay_ms",
            "sync_ms",
            "compression",
            "nodes",
            "power_loss",
            "wal",
            "slow",
            "kept_bytes",
            "leader_region",
            "read_percent",
            "read_mode",
            "arrivals",
            "client_batching",
            "load_regions",
            "heartbeat_ms",
            "election_ms_min",
            "election_ms_max",
            "stretch",
            "load_type",
            "partitions",
            "write_quorum",
            "copysets",
            "coordinator",
            "engine",
        }
    ),
    settings=frozenset(setting.name for setting in fields(NodeSettings)) - {"latency_ms"},
    scenario_keys=frozenset(
        {
            "election_ms",
            "election_ms_min",
            "election_ms_max",
            "groups",
            "engine",
            "history_kib",
            "slow",
            "hold",
            "pre_vote",
            "append_batches",
            "realistic",
            "failover_ms",
            "keys",
            "skew",
            "value_bytes",
            "input",
            "api",
        }
    ),
    features=frozenset(get_args(Feature)),
    refused_verbs={"fault": "only the recipe of a real server (--server) declares faults"},
    refused_settings={"latency_ms": "only for a program of your own; use: raftdeck net delay"},
    runs_raft=True,
    needs_ports=True,
    exposes_timers=True,
    reports_log=True,
    reports_latency=True,
)
