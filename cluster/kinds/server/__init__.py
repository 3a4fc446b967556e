"""A real server as a node (`--server`): its recipe and its ports. `host` runs it behind a proxy.

If the recipe has parts, each host runs only its own. Hosts wait for each other through empty files in the run
directory. A host's workers poll the server's status, and find out who calls. With `--network packets`, each host moves
into a network namespace that it gets from the switch. A data directory never names the user's client.
"""

from dataclasses import fields, replace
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
from node.config import NODES_MAX, NodeSettings

if TYPE_CHECKING:
    from cluster.emulator.hooks import Hooks

NO_MESSAGES: Final = "raftdeck sees the connections of a real server, but not its messages"
NO_ROLES: Final = "raftdeck knows no leader, because the recipe has no [role] or no node runs"
SERVER_TIMEOUT_S: Final = 90.0
"""For a step of a scenario. A restart of Kafka takes a new JVM, the end of a session, and perhaps an election."""
_FIXED_MEMBERS: Final = (
    "a recipe names the members once; to change them, declare a fault in it (node fault)"
)
_ONLY_STREAMS: Final = "the proxy sees streams of bytes, not single messages"
OF_PACKETS: Final = verbs_of(net="loss duplicate replay reorder corrupt")
"""The verbs that only the kind `packets` has."""
_TITLE: Final = "a real server"
_SETTINGS: Final = OF_HARDWARE - {"hardware"} | frozenset(
    {
        "server",
        "etcd",
        "etcd_port",
        "kafka",
        "kafka_port",
        "kafka_partitions",
        "strict",
        "realistic",
        "latency_dist",
        "power_loss",
    }
)


def _load_hooks() -> Hooks:
    from cluster.kinds.server.hooks import ServerHooks

    return ServerHooks()


_ALONE: Final = NodeKind(
    name="server",
    title=_TITLE,
    flag="--server",
    start_advice="name it with --server",
    nodes_max=NODES_MAX,
    module=f"{__name__}.host",
    preload=f"{__name__}.host.host",
    load_hooks=_load_hooks,
    words=Words(
        nodes=_TITLE,
        no_roles="roles unknown",
        no_roles_short="roles unknown",
        no_log="no server reports a commit index",
        no_leader=NO_ROLES,
    ),
    verbs=OF_PROCESSES
    | OF_LINKS
    | OF_WATCHED_DISKS
    | OF_OWN_FILES
    | verbs_of(
        node="fault",
        net="jam delay jitter bandwidth",
        client="cut reset hang delay bandwidth",
    ),
    knobs=OF_HARDWARE
    | frozenset({"load", "rate", "arrivals", "writers", "value_bytes", "sync_ms", "power_loss"}),
    settings=_SETTINGS,
    # `fitting` leaves out those of the cluster, and says so.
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
    features=frozenset({"dlog"}),
    needs_power_loss=OF_WATCHED_DISKS,
    refused_verbs={
        **dict.fromkeys(
            ("lead", "storm"),
            "raftdeck cannot ask a server to hand over its leadership; stop or isolate the leader",
        ),
        **dict.fromkeys(("add", "remove", "replace", "promote", "churn"), _FIXED_MEMBERS),
        "burst": "it writes to raftdeck's own map",
        "timeout": "raftdeck cannot reach the timers of a server; isolate the node instead",
        **dict.fromkeys(
            ("descriptors", "memory"),
            "raftdeck cannot prove from outside that the limit has affected the server",
        ),
        "file-snapshot": "raftdeck does not know which file is a snapshot; use file flip --files PATTERN",
        "clock": "a server reads the machine's clock; use node pause or node throttle, or declare a fault with libfaketime in its recipe",
        **dict.fromkeys(verbs_of(net="hold release deliver drop copy step"), _ONLY_STREAMS),
        **dict.fromkeys(OF_PACKETS, f"{_ONLY_STREAMS}; use --network packets"),
        **dict.fromkeys(
            verbs_of(
                client="fail fail-after fail-part apply-late lose-reply before pause crash stop race stale-read end-watch compact expire-lease expire-token rebalance evict move-coordinator move-leader expire-transaction"
            ),
            "raftdeck sees connections, not single requests",
        ),
    },
    refused_knobs={
        "pace": "raftdeck cannot reach the timers of a server; use: raftdeck net delay",
        "load": "only the load of raftdeck's own nodes has it",
        "log": f"it needs raftdeck's own nodes, and these run {_TITLE}",
        "members": _FIXED_MEMBERS,
    },
    refused_settings={
        **dict.fromkeys(
            {setting.name for setting in fields(NodeSettings)} - _SETTINGS - FREE_SETTINGS,
            "only for raftdeck's own nodes; give a real server its own flags after --, or --property",
        ),
        "latency_ms": "only for a program of your own; use: raftdeck net delay",
        "guests": "a cluster runs either --bin or --server",
    },
    refused_features={
        **dict.fromkeys(("messages", "write"), NO_MESSAGES),
        "clients": "use the server's own client, with the addresses from: raftdeck endpoints",
        "elections": "raftdeck cannot explain a real server's elections; see: raftdeck logs",
        "groups": "a real server has no groups",
        "wal": "raftdeck cannot read the log files of a real server",
        "keys": "use the server's own client to read its keys",
        "sql": "SQL needs raftdeck's own nodes, not a real server",
    },
    is_polled=True,
    child="server",
    step_timeout_s=SERVER_TIMEOUT_S,
    has_own_files=True,
)
_WITH_CLIENT: Final = replace(
    _ALONE,
    uses_client=True,
    words=replace(_ALONE.words, nodes="your own client"),
    scenario_keys=_ALONE.scenario_keys - {"keys", "skew", "value_bytes", "input", "api"}
    | {
        "timeout_s",
        "settle_s",
        "topology",
        "consistency_models",
        "key_count",
        "max_txn_length",
        "max_writes_per_key",
        "redelivery_s",
        "availability_min",
        "every_node_serves",
    },
)
KIND: Final = replace(_ALONE, with_client=_WITH_CLIENT)
