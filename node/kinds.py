"""What each kind of node can do. Settings, the supervisor, the faults and the screens all ask this table.

Files and frames store only the flag `guests`. Their property `kind` turns it into one of these values.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class NodeKind:
    """The abilities of the nodes of one cluster."""

    title: str
    """Completes "the nodes run ..."."""
    start_advice: str
    """What to do about a data directory of this kind if the user has asked for another."""
    nodes_max: int
    counts_from_zero: bool
    """The nodes call each other n0, n1, and so on."""
    runs_program: bool
    """The process runs a user's program as its child, and the supervisor offers it services."""
    runs_raft: bool
    """There are Raft groups, so leaders are expected. Otherwise a node has a role only if it reports one."""
    serves_clients: bool
    """raftdeck's clients work: the replicated map, distributed logs and SQL."""
    exposes_timers: bool
    """raftdeck can read the election timer, hold it, and let it expire."""
    reports_log: bool
    """The status has the durable index and the terms of entries."""
    reports_latency: bool
    """The status has round trips and the lag of the event loop."""
    always_logs: bool
    """Every node writes a WAL. Otherwise only a node that uses the service `wal` does."""
    names_messages: bool
    """The nodes choose the types of their messages, so a filter is `type:NAME`."""
    refused_settings: Mapping[str, str]
    """The settings that must keep their defaults, with the reason."""
    refused_verbs: Mapping[str, str] = field(default_factory=dict)
    """Why a verb or a group of verbs cannot work (`cluster.faults.actions`)."""
    caveats: Mapping[str, str] = field(default_factory=dict)
    """How a verb differs from its help."""


BUILT_IN: Final = NodeKind(
    title="raftdeck's own Raft",
    start_advice="use another --name or --data for --bin",
    nodes_max=15,  # 15 processes of about 40 MB each fit on a desk
    counts_from_zero=False,
    runs_program=False,
    runs_raft=True,
    serves_clients=True,
    exposes_timers=True,
    reports_log=True,
    reports_latency=True,
    always_logs=True,
    names_messages=False,
    refused_settings={"latency_ms": "only for a program of your own; use: raftdeck net delay"},
)

FIXED_MEMBERS: Final = "a program learns its peers once, from init, so they cannot change"
_NO_TRANSFER: Final = (
    "raftdeck cannot ask a program to hand over its leadership; kill or isolate the leader"
)

GUEST: Final = NodeKind(
    title="a program of your own",
    start_advice="name it with --bin",
    nodes_max=25,
    counts_from_zero=True,
    runs_program=True,
    runs_raft=False,
    serves_clients=False,
    exposes_timers=False,
    reports_log=False,
    reports_latency=False,
    always_logs=False,
    names_messages=True,
    refused_settings=dict.fromkeys(
        ("etcd", "kafka", "archive", "telemetry", "tcp_port", "preferred_leader", "groups", "engine"),
        "only for raftdeck's own nodes, not with --bin",
    ),
    refused_verbs={
        **dict.fromkeys(("lead", "storm"), _NO_TRANSFER),
        **dict.fromkeys(("add", "remove", "replace", "churn"), FIXED_MEMBERS),
        "burst": "it writes to raftdeck's own map; raise the workload's --rate instead",
        "timeout": "raftdeck cannot reach the timers of a program; isolate the node instead",
        "file-snapshot": "the service wal has no snapshots",
        "clock": "a program reads the machine's clock; use node pause or node throttle",
        "client": "it strikes the ports of etcd and Kafka, which a program does not have",
    },
    caveats={"net-hold": "the timers of the program keep running"},
)  # fmt: skip
"""A user's program (`node.guest`)."""
