"""The interface of a kind of node: what it can do, and where its code is.

A kind is a module with a `KIND`. Whatever it does not declare is refused, so a new fault, knob or setting reaches
a kind only when that kind adds it. The declaration is loaded by every command, and therefore names its code
instead of importing it. docs/contributing/add-a-kind.md is the guide.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from cluster import plugins
from wal.common.installation import PREFIX

Feature = Literal[
    "clients", "messages", "elections", "groups", "wal", "keys", "write", "dlog", "sql"
]
"""What commands and screens can offer: raftdeck's clients, single messages, the explanation of elections, groups,
the files of the log, the keys of the map, one write from the dashboard, logs and topics, and SQL."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Code:
    """Where the code of a kind is. Each name after `module` is "module:attribute"."""

    module: str = f"{PREFIX}node"
    """The process of a node, for `python -m`. It takes the arguments of `node.process.main`, and answers the admin lane."""
    preload: str = ""
    """The module that the forker loads for these processes. Empty: each starts a new Python."""
    find: str = ""
    """Gets the arguments of `NodeProgram.of_guest` or `of_server`, and returns the options of the program."""
    describe: str = ""
    """Gets a `NodeProgram`, and returns its `server`."""
    fit_spec: str = ""
    """Gets the `ClusterSpec` and the `NodeProgram` of a launch, and returns the spec that is stored."""
    await_ready: str = ""
    """Replaces the wait of `LocalCluster.wait_ready`. It gets the spec, a function for frames, the timeout, and
    how many nodes may be dead."""
    addresses: str = ""
    """Gets the spec and the arguments of `LocalCluster.server_endpoints`, and returns its result."""
    supervision: str = f"{PREFIX}cluster.emulator.supervisor.supervision:Supervision"
    """What the supervisor does for these nodes: a subclass of the default."""
    injector: str = f"{PREFIX}cluster.emulator.supervisor.inject.faults:Injector"
    """How faults reach these nodes: a subclass of the default."""
    load_target: str = ""
    """Gets a `LocalCluster`, and returns the `Target` of the knob `load`."""
    check_scenario: str = plugins.CHECK_COMMANDS
    """Gets a `Scenario` when it is loaded, and raises `UsageError` if these nodes cannot play it."""
    profile: str = ""
    """The `cluster.testing.chaos.profiles.Profile` with the transport and the judges. Empty: there are no tests."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Words:
    """What messages and screens call things."""

    nodes: str = "these nodes"
    """Completes "the workload is for ..."."""
    no_roles: str = "no status messages"
    """A headline while no node reports a role."""
    no_roles_short: str = "no status sent"
    no_log: str = "no node reports its log"
    no_leader: str = "raftdeck knows no leader, because no node reports a role"
    storage: str = "the directory `files` of the node"
    """Where a power cut reaches the data of a node with own files. Completes "nothing was written to ..."."""
    data_advice: str = (
        "Set the server's data directory in the recipe to {dir}, or to a path below it."
    )
    """What to do about data that is kept anywhere else."""


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class NodeKind:
    """The abilities of the nodes of one cluster."""

    name: str = ""
    """The name of its module (`cluster.emulator.kind.names`)."""
    title: str
    """Completes "the nodes run ..."."""
    flag: str = ""
    """The option that names the program of this kind, if it needs one."""
    start_advice: str = "use another --name or --data"
    """What to do about a data directory of this kind if the user has asked for another."""
    nodes_max: int = 15
    code: Code = Code()
    words: Words = Words()
    with_client: NodeKind | None = None
    """Replaces this kind in a test whose workload a user's client carries."""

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

    # The reason for refusing something else. Without one, the message only says that the kind lacks it.
    refused_verbs: Mapping[str, str] = field(default_factory=dict)
    """By the name of a verb, or by its group."""
    refused_knobs: Mapping[str, str] = field(default_factory=dict)
    """By the name of a knob, or by its part."""
    refused_settings: Mapping[str, str] = field(default_factory=dict)
    refused_features: Mapping[Feature, str] = field(default_factory=dict)
    caveats: Mapping[str, str] = field(default_factory=dict)
    """How a verb that works differs from its help."""

    child: str = ""
    """If the process of a node is only a host: the word for what it runs. Signals then strike both."""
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
    """A host asks for the status through the node's own API. Only the figures that it names are known."""
    logs_on_demand: bool = False
    """A node has a write-ahead log only after it has asked for one."""
    has_own_files: bool = False
    """A node keeps files of its own format in `files`, and its host can watch them (`cluster.external.tracer.host_disk`)."""
    has_switch: bool = False
    """Each node has a network namespace of its own, behind the packet switch (`cluster.external.switch`)."""
    names_messages: bool = False
    """The nodes choose the types of their messages, so a filter is `type:NAME`."""
    step_timeout_s: float | None = None
    """How long a step of a scenario waits for its command, and for what it expects, if not the usual time."""

    def lacks(self, feature: Feature) -> str:
        """Return why a feature does not work with these nodes; "" if it does."""
        if feature in self.features:
            return ""
        return self.refused_features.get(feature) or self.not_offered

    def lacks_verb(self, name: str, group: str = f"{PREFIX}node") -> str:
        """Return why a verb does not work with these nodes; "" if it does."""
        if name in self.verbs:
            return ""
        return self.refused_verbs.get(name) or self.refused_verbs.get(group) or self.not_offered

    @property
    def needs_watcher(self) -> bool:
        """Whether the disk faults reach these nodes only while their files are watched."""
        return self.needs_power_loss >= OF_WATCHED_DISKS

    @property
    def not_offered(self) -> str:
        """The reason for a refusal that has no better one."""
        return f"it is not available when the nodes run {self.title}"


def verbs_of(**groups: str) -> frozenset[str]:
    """Return the names of verbs: `verbs_of(node="kill", net="cut")` has "kill" and "net-cut"."""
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
"""The verbs that reach a node's own files only while its host watches them."""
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
