"""The declaration of a kind of node: what its nodes can do, and how to get its code.

A kind is a module with a `KIND`. raftdeck refuses whatever the kind does not declare, so a new fault, knob or setting
reaches a kind only when that kind adds it. Every command loads the declaration, so it must be fast to import. The
kind's code is behind `NodeKind.hooks`. docs/contributing/add-a-kind.md is the guide.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final, Literal

if TYPE_CHECKING:
    from cluster.emulator.hooks import Hooks

Feature = Literal[
    "clients", "messages", "elections", "groups", "wal", "keys", "write", "dlog", "sql"
]
"""What commands and screens can offer: raftdeck's clients, single messages, the explanation of elections, groups,
the files of the log, the keys of the map, one write from the dashboard, logs and topics, and SQL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Words:
    """What messages and screens call things."""

    nodes: str = "these nodes"
    """Completes "the workload is for ..."."""
    no_roles: str = "no status messages"
    """A headline while no node reports a role."""
    no_roles_short: str = "no status sent"
    """That headline for a narrow screen."""
    no_log: str = "no node reports its log"
    """Shown in place of the positions in the log."""
    no_leader: str = "raftdeck knows no leader, because no node reports a role"
    """Why a command that needs the leader cannot find it."""
    storage: str = "the directory `files` of the node"
    """Where a power cut reaches the data of a node with own files. Completes "nothing was written to ..."."""
    data_advice: str = (
        "Set the server's data directory in the recipe to {dir}, or to a path below it."
    )
    """What to do about data that is kept anywhere else."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class NodeKind:
    """What runs as the nodes of a cluster, and which faults, knobs, settings and features work with them."""

    name: str = ""
    """The name by which `cluster.emulator.kind.names.load_kind` finds it."""
    title: str
    """Completes "the nodes run ..."."""
    flag: str = ""
    """The option that names the program of this kind, such as "--bin". Empty if it needs none."""
    start_advice: str = "use another --name or --data"
    """What to do about a data directory of this kind if the user has asked for another."""
    nodes_max: int = 15
    words: Words = Words()
    with_client: NodeKind | None = None
    """The variant of this kind for a test in which a user's client sends the requests."""
    uses_client: bool = False
    """Whether this is such a variant."""

    module: str
    """The process of a node, for `python -m`. It takes the arguments of `node.process.main`, and answers on the admin channel."""
    preload: str = ""
    """The module that the forker imports once for all these processes. Empty: each starts a new Python."""
    load_hooks: Callable[[], Hooks]
    """Imports the kind's subclass of `Hooks`, and returns an instance."""

    verbs: frozenset[str] = frozenset()
    """The names of the verbs that work (`cluster.emulator.faults.table`). Every kind has those that only heal."""
    knobs: frozenset[str] = frozenset()
    """The names of the knobs that work (`cluster.emulator.knobs.table`)."""
    settings: frozenset[str] = frozenset()
    """The fields of `NodeSettings` that may differ from their defaults, besides `FREE_SETTINGS`."""
    scenario_keys: frozenset[str] = frozenset()
    """The keys of a scenario that work, among those that depend on the kind (`cluster.testing.chaos.scenario.script`)."""
    features: frozenset[Feature] = frozenset()
    needs_power_loss: frozenset[str] = frozenset({"disk-powercut", "disk-torn", "disk-lie"})
    """Those of its verbs that work only in power-loss mode."""

    # Why something that is not listed above does not work. Without a reason, the message is `not_offered`.
    refused_verbs: Mapping[str, str] = field(default_factory=dict)
    """By the name of a verb, or by its group."""
    refused_knobs: Mapping[str, str] = field(default_factory=dict)
    """By the name of a knob, or by its part."""
    refused_settings: Mapping[str, str] = field(default_factory=dict)
    refused_features: Mapping[Feature, str] = field(default_factory=dict)
    caveats: Mapping[str, str] = field(default_factory=dict)
    """How a verb that works differs from its help."""

    child: str = ""
    """If the process of a node is a wrapper: the word for what it runs, such as "server". Signals go to both."""
    counts_from_zero: bool = False
    """The nodes call each other n0, n1, and so on."""
    runs_raft: bool = False
    """There are Raft groups, so leaders are expected. Otherwise a node has a role only if it reports one."""
    needs_ports: bool = False
    """The nodes speak etcd's and Kafka's APIs only through gateways, which the supervisor starts."""
    exposes_timers: bool = False
    """raftdeck can read the election timer, hold it, and let it expire."""
    reports_log: bool = False
    """The status has the durable index and the terms of entries."""
    reports_latency: bool = False
    """The status has round trips and the lag of the event loop."""
    reports_replies: bool = False
    """The status counts the replies to clients. Screens show them while no node reports a role."""
    is_polled: bool = False
    """A wrapper polls the status through the node's own API, so only the metrics of that API are known."""
    logs_on_demand: bool = False
    """A node has a write-ahead log only after it has asked for one."""
    has_own_files: bool = False
    """A node keeps files of its own format in `files`, and its wrapper can trace them (`cluster.external.tracer.host_disk`)."""
    has_switch: bool = False
    """Each node has a network namespace of its own, behind the packet switch (`cluster.external.switch`)."""
    names_messages: bool = False
    """The nodes choose the types of their messages, so a filter is `type:NAME`."""
    step_timeout_s: float | None = None
    """How long a step of a scenario waits for its command, and for what it expects, if not the usual time."""

    @property
    def hooks(self) -> Hooks:
        """The code that the emulator calls for these nodes."""
        return self.load_hooks()

    def lacks(self, feature: Feature) -> str:
        """Return why a feature does not work with these nodes; "" if it does."""
        if feature in self.features:
            return ""
        return self.refused_features.get(feature) or self.not_offered

    def lacks_verb(self, name: str, group: str = "node") -> str:
        """Return why a verb does not work with these nodes; "" if it does."""
        if name in self.verbs:
            return ""
        return self.refused_verbs.get(name) or self.refused_verbs.get(group) or self.not_offered

    @property
    def needs_watcher(self) -> bool:
        """Whether disk faults reach these nodes only while a tracer intercepts their file operations."""
        # The tracer runs in power-loss mode, so such a kind needs that mode for all of these verbs.
        return self.needs_power_loss >= OF_WATCHED_DISKS

    @property
    def not_offered(self) -> str:
        """The reason for a refusal if the kind declares none."""
        return f"it is not available when the nodes run {self.title}"


def verbs_of(**groups: str) -> frozenset[str]:
    """Return the full names of verbs, given as space-separated words by group.

    `verbs_of(node="kill stop", net="cut")` has "kill", "stop" and "net-cut": the group "node" has no prefix.
    """
    return frozenset(
        word if group == "node" else f"{group}-{word}"
        for group, words in groups.items()
        for word in words.split()
    )


OF_PROCESSES: Final = verbs_of(node="kill stop start restart pause resume throttle crashloop")
"""The verbs that need only signals."""
OF_LINKS: Final = verbs_of(
    net="isolate partition cut mute deaf bridge ring swizzle flap",
)
"""The verbs that only list the links to cut. A node that obeys the rule for a cut has them all."""
OF_WATCHED_DISKS: Final = verbs_of(disk="slow stall fail full short torn powercut at lie")
"""The verbs that reach a node's own files only while its wrapper traces them."""
OF_OWN_FILES: Final = verbs_of(
    disk="flip show", file="wipe rollback swap truncate hole misdirect flip"
)
"""The other verbs for such files. They work on every system."""
OF_HARDWARE: Final = frozenset(
    {"hardware", "disk", "nic", "regions", "round_trips", "client_region"}
)
"""The knobs, settings and keys of scenarios that describe emulated machines."""
FREE_SETTINGS: Final = frozenset({"seed", "kind_name", "keeps_timers", "open_to"})
"""The settings that every kind has."""
