"""What each kind of node can do. Settings, the supervisor, the faults and the screens all ask this table.

Files and frames store only `guests` and `server`. Their property `kind` turns them into one of these values.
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
    runs_server: bool = False
    """The process runs a real server from a recipe, behind a proxy."""
    flag: str = ""
    """The option that chooses this kind."""


BUILT_IN: Final = NodeKind(
    title="raftdeck's own Raft",
    start_advice="use another --name or --data for --bin or --server",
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
    flag="--bin",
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

NO_MESSAGES: Final = "raftdeck sees the connections of a real server, but not its messages"
NO_ROLES: Final = "raftdeck knows no leader, because the recipe has no [role] or no node runs"
_OWN_SETTINGS: Final = (
    "archive", "telemetry", "tcp_port", "preferred_leader", "groups", "dlog_groups", "engine", "heartbeat_ms",
    "election_ms_min", "election_ms_max", "slow", "hold", "pre_vote", "append_batches", "wal", "compression",
    "retain_bytes", "retain_s", "history_bytes", "kafka_dead_brokers", "failover_ms", "power_loss", "recovery",
)  # fmt: skip
_OF_MESSAGES: Final = (
    "loss", "duplicate", "replay", "reorder", "corrupt", "hold", "release", "deliver", "drop", "copy",
)  # fmt: skip
_OF_REQUESTS: Final = (
    "fail", "fail-after", "lose-reply", "end-watch", "compact", "expire-lease", "expire-token", "rebalance",
    "move-leader", "expire-transaction",
)  # fmt: skip

SERVER: Final = NodeKind(
    title="a real server",
    start_advice="name it with --server",
    flag="--server",
    nodes_max=15,
    counts_from_zero=False,
    runs_program=False,
    runs_server=True,
    runs_raft=False,
    serves_clients=False,
    exposes_timers=False,
    reports_log=False,
    reports_latency=False,
    always_logs=False,
    names_messages=False,
    refused_settings={
        **dict.fromkeys(_OWN_SETTINGS, "only for raftdeck's own nodes; give a real server its own flags after --, or --property"),
        **BUILT_IN.refused_settings,
        "guests": "a cluster runs either --bin or --server",
    },
    refused_verbs={
        **dict.fromkeys(("lead", "storm"), "raftdeck cannot ask a server to hand over its leadership; stop or isolate the leader"),
        **dict.fromkeys(("add", "remove", "replace", "churn"), "a recipe names the members once, so they cannot change"),
        "burst": "it writes to raftdeck's own map",
        "timeout": "raftdeck cannot reach the timers of a server; isolate the node instead",
        **dict.fromkeys(("descriptors", "memory"), "raftdeck cannot prove from outside that the limit has hit the server"),
        "disk": "raftdeck cannot reach the disk of a server from outside; use node kill or node pause",
        "file": "raftdeck does not know the files of a server",
        "clock": "a server reads the machine's clock; use node pause or node throttle",
        **{f"net-{word}": "the proxy sees streams of bytes, not single messages" for word in _OF_MESSAGES},
        **{f"client-{word}": "the proxy sees connections, not single requests" for word in _OF_REQUESTS},
    },
)  # fmt: skip
"""A real server (`cluster.kinds.server.host`)."""
