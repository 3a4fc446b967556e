"""The configuration of a node: a JSON file that the supervisor writes. `NodeSettings` declares the options.

    {"format": 1, "cluster_id": "0f…", "cluster_name": "deck", "node": 1, "voters": [1, 2, 3],
     "run_dir": "/run/user/1000/raftdeck/deck", "data_dir": "/home/…/deck/n1", "groups": 1,
     "heartbeat_ms": 50, "election_ms_min": 150, "election_ms_max": 300,
     "wal": {"segment_bytes": 67108864, "fill_step_bytes": 4194304, "prepare": "recycle", …},
     "compression": "none", "retain_bytes": 0, "retain_s": 0,
     "preferred_leader": 0, "power_loss": false,
     "recovery": "default", "seed": 1, "entry_options": {}}

Times are whole milliseconds, sizes are bytes. `data_dir` is the directory of this node (`…/n1`),
not that of the cluster. Unknown keys are refused, so that a misspelt setting is not silently
ignored.
"""

import json
from collections.abc import Mapping
from dataclasses import MISSING, Field, asdict, dataclass, field, fields
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, get_args, get_origin, override

from node.exits import NodeExit, StartError
from node.hardware import notation
from node.hardware.machines import Hardware
from node.limits import HISTORY_BYTES_MAX, LOG_QUEUE_BYTES_MIN, PARTITIONS_MAX
from node.setting_rules import (
    Between,
    InstanceOf,
    ListOf,
    Matches,
    NumberBetween,
    OneOf,
    first_problem,
    plain_type,
)
from node.system.channels import Channel, channel_endpoint
from wal.compression import CODECS
from wal.policy import RecoveryMode, SyncPolicy

CONFIG_FORMAT: Final = 1
NODES_MAX: Final = 15
"""15 processes of about 40 MB each fit on a desk."""
GUESTS_MAX: Final = 25
LATENCY_DISTS: Final = ("constant", "uniform", "exponential")
NODE_NUMBER_MAX: Final = 0xFFFF_FFFF
"""Numbers are never used again: a replaced node gets the next one."""
GROUPS_MAX: Final = 1024
CONFIG_BYTES_MAX: Final = 64 << 10
"""Enough for 15 voters, two paths of 4 KiB and 32 options of 1 KiB, several times."""
ENTRY_OPTIONS_MAX: Final = 32
TIMER_MS_MAX: Final = 60_000
SLOW_LATENCY_MS: Final = 500
SLOW_PACE: Final = 20
"""Turns the default timers into 1 s and 3 to 6 s. An election with PreVote takes four latencies."""
Tempo = Literal["fast", "patient", "slow"]
"""See `node.runtime.timers`."""
ELECTION_MS: Final = (150, 300)
ETCD_ELECTION_MS: Final = 1_000
"""etcd's `--election-timeout`. A member waits between one and two of them."""
BROKER_SESSION_MS: Final = 9_000
"""Kafka's `broker.session.timeout.ms`."""
OWN_BROKER_SESSION_MS: Final = 1_000
"""The session with `--no-realistic`."""
FAILOVER_MS_MIN: Final = 100
APPEND_BATCHES_MAX: Final = 16
"""See `CoreConfig.message_batches_max`."""
RETAIN_BYTES_MAX: Final = 1 << 40
RETAIN_S_MAX: Final = 10 * 366 * 86_400
"""Ten years."""

BADGER: Final = "badger"
"""The engine that needs Go, and runs in a child process of the node."""
DISK_ENGINES: Final = {
    "lmdb": ("btree", "LmdbEngine", "lmdb"),
    "rocksdb": ("lsm", "RocksEngine", "rocksdict"),
    "rocksdb-blob": ("lsm", "BlobEngine", "rocksdict"),
    "ledger": ("ledger", "LedgerEngine", "nacl"),
    BADGER: ("badger", "BadgerEngine", "msgspec"),
}
"""For each name: the module in `node.engines`, the class, and the Python library that it needs."""
ENGINES: Final = ("memory", *DISK_ENGINES)
ENGINES_WITHOUT_GO: Final = tuple(name for name in ENGINES if name != BADGER)
"""What a bench measures unless the user names engines."""
ENGINE_GROUPS_MAX: Final = 16
"""Each group has an engine of its own, and RocksDB takes up to 64 MB."""

EntryOption = str | int | float | bool

OWNER: Final = "owner"
EVERYBODY: Final = "all"
"""The values of `open_to` that name no users."""

NODE_NUMBER: Final = Between(1, NODE_NUMBER_MAX)
NODE_NUMBERS: Final = ListOf(NODE_NUMBER, "node numbers")
_TIMER_MS: Final = Between(1, TIMER_MS_MAX)
_FIRST_PEER_PORT: Final = Between(0, 65_535 - 2)
"""A node also uses the next two ports."""
_FIRST_GATEWAY_PORT: Final = Between(0, 65_535 - NODES_MAX)
"""The port of n1. The other nodes take the following ones."""
_USERS: Final = Matches(
    r"[^\s,:]{1,64}(,[^\s,:]{1,64}){0,255}", "`owner`, `all`, or users such as alice,1001"
)
_CLUSTER_NAME: Final = Matches(
    r"[a-z0-9][a-z0-9_-]{0,31}", "valid; use at most 32 of a-z, 0-9, '-' and '_'"
)


class ConfigError(StartError):
    """The configuration cannot be used (exit code 64), or its format is too new (exit code 76)."""

    def __init__(self, text: str, exit_code: NodeExit = NodeExit.USAGE) -> None:
        super().__init__(exit_code, text)


class Timers(NamedTuple):
    """Raft's timers as they run."""

    heartbeat_ms: int
    election_ms_min: int
    election_ms_max: int

    def slowed(self) -> Timers:
        """Return the timers in slow motion."""
        return Timers(*(ms * SLOW_PACE for ms in self))

    def bridge_to(self, other: Timers) -> Timers:
        """Return timers for the change from these to `other`: the shorter heartbeat interval and the longer timeouts.

        While the nodes change one by one, these cause no needless election, whichever timers a peer has.
        """
        return Timers(
            min(self.heartbeat_ms, other.heartbeat_ms),
            max(self.election_ms_min, other.election_ms_min),
            max(self.election_ms_max, other.election_ms_max),
        )


def _setting(default: Any, help: str, metavar: str = "") -> Any:
    """Declare a setting that is also an option of `raftdeck up`, with its default and its help text."""
    return field(default=default, metadata={"help": help, "metavar": metavar})


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """The options of a cluster that every node must know. Each is declared only here.

    `ClusterSpec` and `NodeConfig` inherit these fields. The options of `raftdeck up`, the
    environment variables, the settings file and `raftdeck config show` are made from them.
    The annotation of a field states its valid values (`node.setting_rules`).
    """

    groups: Annotated[int, Between(1, GROUPS_MAX)] = _setting(
        1, "Number of Raft groups that share the keys.", "N"
    )
    dlog_groups: Annotated[int, Between(0, GROUPS_MAX)] = _setting(
        16, "Additional Raft groups for the partitions of logs. They start when needed.", "N"
    )
    heartbeat_ms: Annotated[int, _TIMER_MS] = _setting(50, "Heartbeat interval.", "MS")
    election_ms_min: Annotated[int, _TIMER_MS] = _setting(
        ELECTION_MS[0], "Shortest election timeout; with --etcd, 1000 unless you give one.", "MS"
    )
    election_ms_max: Annotated[int, _TIMER_MS] = _setting(
        ELECTION_MS[1], "Longest election timeout; with --etcd, 2000 unless you give one.", "MS"
    )
    keeps_timers: bool = False
    """Whether the election timeouts count although they are the defaults, which otherwise follow the hardware and `etcd`."""
    slow: bool = _setting(
        False,
        "Run at a pace that people can follow: messages take 0.5 s, timers are 20 times as long, and only timers start elections.",
    )
    hold: bool = _setting(False, "Begin with `net hold all`, before the first election.")
    pre_vote: bool = _setting(
        True,
        "Nodes run a PreVote round before they campaign, and do not vote while they hear from a"
        " leader.",
    )
    append_batches: Annotated[int, Between(1, APPEND_BATCHES_MAX)] = _setting(
        APPEND_BATCHES_MAX, "Maximum number of batches in one Append.", "N"
    )
    wal: Annotated[SyncPolicy, InstanceOf(SyncPolicy, description="a SyncPolicy")] = field(
        default_factory=SyncPolicy
    )
    """How each node writes and syncs its log."""
    compression: Annotated[str, OneOf(tuple(CODECS))] = _setting(
        "none", "Compression of new batches. Old batches stay as they are."
    )
    retain_bytes: Annotated[int, Between(0, RETAIN_BYTES_MAX)] = _setting(
        0,
        "Keep this many bytes of log before the snapshots, for all groups of a node together. 0: up to one segment.",
        "BYTES",
    )
    preferred_leader: Annotated[int, Between(0, NODE_NUMBER_MAX)] = _setting(
        0,
        "Node that leads whenever it is ready. After `node lead`, and in partitions of logs, it waits until the cluster is idle. 0: no preference.",
        "N",
    )
    retain_s: Annotated[int, Between(0, RETAIN_S_MAX)] = _setting(
        0,
        "Keep log entries for S seconds, but at most 1 GiB for all groups of a node together.",
        "S",
    )
    tcp_port: Annotated[int, _FIRST_PEER_PORT] = _setting(
        0,
        "Nodes talk to each other over TCP with CURVE, on this port and the next two. 0: no TCP. With --on, see docs/how-to/hosts.md.",
        "PORT",
    )
    open_to: Annotated[str, _USERS] = _setting(
        OWNER,
        "Who may use the cluster's ports besides you and root: names or ids of users, separated by commas, or `all`. `owner`: nobody else.",
        "USERS",
    )
    engine: Annotated[str, OneOf(ENGINES)] = _setting(
        "memory", "Where a node keeps the keys (docs/explanation/engines.md)."
    )
    history_bytes: Annotated[int, Between(0, HISTORY_BYTES_MAX)] = _setting(
        0,
        "Keep this much history for watches and past revisions. 0: 4 MiB, or 64 MiB with --etcd (at the default segment size).",
        "BYTES",
    )
    etcd: bool = False
    """Whether the cluster serves etcd's API (`cluster.services.etcd`)."""
    etcd_port: Annotated[int, _FIRST_GATEWAY_PORT] = _setting(
        2379, "With --etcd: the port of n1; the others follow. 0: any free ports.", "PORT"
    )
    kafka: bool = False
    """Whether the cluster serves Kafka's API (`cluster.services.kafka`)."""
    kafka_port: Annotated[int, _FIRST_GATEWAY_PORT] = _setting(
        9092, "With --kafka: the port of n1; the others follow. 0: any free ports.", "PORT"
    )
    kafka_partitions: Annotated[int, Between(1, PARTITIONS_MAX)] = _setting(
        1, "With --kafka: the partitions of a topic that is created without a number.", "N"
    )
    kafka_dead_brokers: Annotated[str, OneOf(("listed", "omitted"))] = _setting(
        "omitted",
        "With --kafka: whether Metadata omits dead, frozen and cut-off brokers, as Kafka does. `listed` hides a hang of librdkafka.",
    )
    strict: bool = _setting(
        True,
        "With --etcd or --kafka: enforce the real server's limits on the size of requests.",
    )
    realistic: bool = _setting(
        True,
        "With --etcd or --kafka: use the real server's timers. Otherwise raftdeck's own short ones apply.",
    )
    failover_ms: Annotated[int, Between(FAILOVER_MS_MIN, BROKER_SESSION_MS, unset=0)] = _setting(
        0,
        "With --etcd or --kafka: shorten etcd's election timeout (1 s) and Kafka's broker session (9 s) to this. 0: do not.",
        "MS",
    )
    archive: bool = False
    telemetry: bool = False
    """Whether the cluster has an archiver, and whether that also writes telemetry (`cluster.services.sql`)."""
    power_loss: bool = False
    """Whether unsynced data stays in the memory of the process, so that a power cut can be simulated
    (`wal.faults.power_loss`).
    """
    recovery: RecoveryMode = _setting(  # noqa: RUF009 - it returns a field
        "default", "What a node does at its start if its log has a torn tail."
    )
    seed: Annotated[int, Between(0, (1 << 64) - 1)] = 1
    guests: bool = False
    """Whether the nodes run a user's program. The program itself is never a setting."""
    latency_ms: Annotated[float, NumberBetween(0, TIMER_MS_MAX)] = 0
    latency_dist: Annotated[str, OneOf(LATENCY_DISTS)] = "constant"
    """With `guests`: the mean time of a message between nodes or services, and one of `LATENCY_DISTS`."""
    server: Annotated[str, Matches(r"[\w.-]{0,32}", "the name of a server")] = ""
    """The name of the real server that the nodes run. It is only a label: the recipe is never a setting."""
    kind_name: str = ""
    """The name of a kind of node that does not come with raftdeck (docs/contributing/add-a-kind.md)."""
    disk: str = _setting(
        "",
        "Each node's emulated disk: rate, operations and sync time, as in 10MB/s,500iops,2ms.",
        "DISK",
    )
    nic: str = _setting("", "Each node's emulated NIC, as in 2MB/s or 100Mbit/s.", "RATE")
    regions: str = _setting("", "Where the nodes are, as in us:2,eu:2,asia:1.", "REGIONS")
    round_trips: str = _setting(
        "",
        "Round trips between regions, as in us:eu=80ms. Those of us, us-west, eu and asia are known.",
        "TIMES",
    )
    client_region: str = _setting(
        "", "Where the load and other clients are, if not in the first region.", "REGION"
    )

    @property
    def hardware(self) -> Hardware:
        """The emulated machines of all nodes."""
        return notation.read_hardware(**notation.texts_of(self))

    @property
    def elects_as_etcd(self) -> bool:
        """Whether only a timeout reveals that the leader of the keys has died."""
        return self.etcd and not self.server

    @property
    def timers(self) -> Timers:
        """The timers with which the cluster begins."""
        return self.timers_at(slow=self.slow)

    def timers_at(self, *, slow: bool) -> Timers:
        """Return Raft's timers at the normal or the slow pace.

        A cluster that serves etcd's API uses etcd's election timeouts, as adjusted by `realistic` and
        `failover_ms`. That does not apply if the user has chosen the timeouts, or if slow motion applies:
        `slow` is the pace that is asked for, and `self.slow` is the pace at which the cluster began.
        """
        has_own_timeouts = (self.election_ms_min, self.election_ms_max) != ELECTION_MS
        is_chosen = slow or self.slow or self.keeps_timers or has_own_timeouts
        if self.elects_as_etcd and not is_chosen:
            usual_ms = ETCD_ELECTION_MS if self.realistic else self.election_ms_min
            timeout_ms = min(self.failover_ms or usual_ms, ETCD_ELECTION_MS)
            # As in etcd, a node waits between one and two timeouts. At least three heartbeats must fit into one.
            return Timers(min(self.heartbeat_ms, timeout_ms // 3), timeout_ms, 2 * timeout_ms)
        timers = Timers(self.heartbeat_ms, self.election_ms_min, self.election_ms_max)
        return timers.slowed() if slow else timers

    @property
    def broker_session_ms(self) -> int:
        """How long a silent Kafka broker keeps its roles; 0 if the cluster has no Kafka gateway."""
        usual_ms = BROKER_SESSION_MS if self.realistic else OWN_BROKER_SESSION_MS
        return (self.failover_ms or usual_ms) if self.kafka and not self.server else 0

    def relaxed_settings(self) -> list[str]:
        """Return the options that make this cluster's gateways more forgiving than the real server."""
        # A cluster of real servers has no gateways, and neither has one without etcd's or Kafka's API.
        if self.server or not (self.etcd or self.kafka):
            return []
        given = {
            "--no-realistic": not self.realistic,
            "--no-strict": not self.strict,
            f"--failover-ms {self.failover_ms}": self.failover_ms,
            "--kafka-dead-brokers listed": self.kafka and self.kafka_dead_brokers == "listed",
        }
        return [option for option, is_given in given.items() if is_given]

    def idle_settings(self) -> list[str]:
        """Return a warning for each setting that has no effect."""
        if not (self.etcd or self.kafka):
            given = {
                "--no-strict": not self.strict,
                "--no-realistic": not self.realistic,
                "--failover-ms": self.failover_ms,
            }
            options = [option for option, is_given in given.items() if is_given]
            return [f"{option} has no effect without --etcd or --kafka" for option in options]
        # `failover_ms` has an effect if it sets Kafka's session, or has become the election timeout.
        timeout_ms = self.timers.election_ms_min
        if self.kafka or self.failover_ms in (0, timeout_ms):
            return []
        return [f"--failover-ms has no effect: the election timeout stays {timeout_ms} ms"]

    def check(self) -> None:
        """Check every field. Raises `ConfigError` for the first wrong one."""
        if problem := first_problem(self):
            raise ConfigError(problem)
        _check_timer_order(Timers(self.heartbeat_ms, self.election_ms_min, self.election_ms_max))
        _check_log_policy(self.wal, self._shortest_timeout_ms())
        try:
            notation.read_hardware(**notation.texts_of(self))
        except ValueError as error:
            raise ConfigError(str(error)) from None
        self._check_combinations()

    def _check_combinations(self) -> None:
        """Raise `ConfigError` if settings that are valid alone contradict each other."""
        if self.slow and self.kafka:
            raise ConfigError(
                "slow: at this pace Kafka's requests time out; use --no-kafka and raftdeck dlog"
            )
        if (self.kafka or self.archive or self.telemetry) and not self.dlog_groups:
            raise ConfigError(
                "dlog_groups: Kafka, archive and telemetry need at least one group for logs"
            )
        if self.engine in DISK_ENGINES and self.groups > ENGINE_GROUPS_MAX:
            raise ConfigError(f"groups: an engine on disk allows at most {ENGINE_GROUPS_MAX}")
        if self.etcd and self.groups > 1:
            raise ConfigError("groups: etcd has one revision for all keys, so it needs one group")

    def _shortest_timeout_ms(self) -> int:
        """Return the shortest election timeout with which the node may run, at any pace."""
        return min(self.election_ms_min, self.timers.election_ms_min)

    @property
    def nodes_max(self) -> int:
        """The largest number of nodes."""
        return GUESTS_MAX if self.guests else NODES_MAX

    @property
    def pace(self) -> int:
        """The factor by which the heartbeat interval and the election timeouts are multiplied."""
        return SLOW_PACE if self.slow else 1

    @property
    def history_bytes_max(self) -> int:
        """The most bytes of key history to keep for watches and reads of past revisions.

        The default is one segment with etcd's API, and otherwise a sixteenth of one. A cluster with several groups
        keeps no history, because the groups have no common revision.
        """
        default = min(HISTORY_BYTES_MAX, self.wal.segment_bytes // (1 if self.etcd else 16))
        return (self.history_bytes or default) if self.groups == 1 else 0

    def shared_settings(self) -> dict[str, Any]:
        """Return the fields of this class by name."""
        return {setting.name: getattr(self, setting.name) for setting in fields(NodeSettings)}


@dataclass(frozen=True, slots=True)
class NodeConfig(NodeSettings):
    """Everything that a node must know before it opens a file or a socket."""

    cluster_id: Annotated[str, Matches(r"[0-9a-f]{32}", "32 hexadecimal digits")]
    """32 hexadecimal digits: 16 random bytes from the creation of the cluster."""
    cluster_name: Annotated[str, _CLUSTER_NAME]
    node: Annotated[int, NODE_NUMBER]
    voters: tuple[int, ...]
    """The first voters of the cluster, also for a node that joins later. The log has all changes."""
    run_dir: Path
    data_dir: Path
    entry_options: Mapping[str, EntryOption] = field(default_factory=dict)
    """Arguments for a program that replaces `python -m node`, such as the wrapper of a user's program or of a server."""
    sync_delay_us: Annotated[int, Between(0, 1000 * TIMER_MS_MAX)] = field(default=0, kw_only=True)
    """Added to every sync of the logs and snapshots, as on a slower disk."""
    tempo: Annotated[str, OneOf(get_args(Tempo), unset="")] = field(default="", kw_only=True)
    """The `Tempo` to which the knob `slow` has changed the node; empty: as `slow` says."""
    tuned_timers: Annotated[
        tuple[int, ...], ListOf(_TIMER_MS, f"timers from 1 to {TIMER_MS_MAX} ms")
    ] = field(default=(), kw_only=True)
    """The `Timers` that knobs have set; empty: none. The first ones stay in their fields, because leases depend on them."""
    exact_timeouts: bool = field(default=False, kw_only=True)
    """Whether the knob `stretch` is off."""
    kept_bytes: Annotated[int, Between(0, RETAIN_BYTES_MAX)] = field(default=0, kw_only=True)
    """The knob of this name; 0: its default."""
    leader_nodes: Annotated[tuple[int, ...], NODE_NUMBERS] = field(default=(), kw_only=True)
    """The nodes that the knob `leader_region` names."""

    def __post_init__(self) -> None:
        """Check every field. Raises `ConfigError` for the first wrong one."""
        check_members(self.voters, self.nodes_max)
        if self.tuned_timers and len(self.tuned_timers) != len(Timers._fields):
            raise ConfigError(f"tuned_timers: expected {', '.join(Timers._fields)}")
        self.check()
        # The supervisor sends these two as lists.
        object.__setattr__(self, "tuned_timers", tuple(self.tuned_timers))
        object.__setattr__(self, "leader_nodes", tuple(self.leader_nodes))
        if self.tuned_timers:
            _check_timer_order(Timers(*self.tuned_timers))
        for name, path in (("run_dir", self.run_dir), ("data_dir", self.data_dir)):
            if not path.is_absolute():
                raise ConfigError(f"{name}: {str(path)!r} must be an absolute path")
        _check_options(self.entry_options)

    @override
    def _shortest_timeout_ms(self) -> int:
        """Return the minimum election timeout, from the timers that were set at run time if there are any."""
        if self.tuned_timers:
            return Timers(*self.tuned_timers).election_ms_min
        return NodeSettings._shortest_timeout_ms(self)

    @property
    def cluster_id_bytes(self) -> bytes:
        """The cluster id as 16 bytes, as in frames and segments."""
        return bytes.fromhex(self.cluster_id)

    @property
    def wal_dir(self) -> Path:
        """The directory of the node's log."""
        return self.data_dir / "wal"

    def endpoint(self, channel: Channel, node: int | None = None) -> str:
        """Return the endpoint of a channel of `node` (default: this node)."""
        return channel_endpoint(self.run_dir, self.node if node is None else node, channel)

    def to_json(self) -> str:
        """Return the content of the file. `from_json` reads it back."""
        document = asdict(self) | {
            "format": CONFIG_FORMAT,
            "run_dir": str(self.run_dir),
            "data_dir": str(self.data_dir),
            "entry_options": dict(self.entry_options),
        }
        return json.dumps(document, indent=2, sort_keys=True) + "\n"

    @classmethod
    def from_json(cls, text: str | bytes) -> NodeConfig:
        """Decode and check a document. Raises `ConfigError`."""
        if len(text) > CONFIG_BYTES_MAX:
            raise ConfigError(f"the document exceeds {CONFIG_BYTES_MAX} bytes")
        try:
            document = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise ConfigError(f"not JSON: {error}") from None
        if not isinstance(document, dict):
            raise ConfigError("expected a JSON object")
        _check_format(document.pop("format", None))
        return cls(**_decode_fields(document))

    @classmethod
    def load(cls, path: Path) -> NodeConfig:
        """Read a configuration file. Raises `ConfigError`, which names the file."""
        try:
            with path.open("rb") as file:
                # One byte more than the limit lets `from_json` notice a file that is too large.
                text = file.read(CONFIG_BYTES_MAX + 1)
        except OSError as error:
            raise ConfigError(f"{path}: {error.strerror}") from None
        try:
            return cls.from_json(text)
        except ConfigError as error:
            raise ConfigError(f"{path}: {error}", error.exit_code) from None


def _check_format(version: object) -> None:
    """Raise `ConfigError` unless `version` is a format of the configuration file that this release can read."""
    if type(version) is not int or version < 1:
        raise ConfigError(f"format: expected {CONFIG_FORMAT}, got {version!r}")
    if version > CONFIG_FORMAT:
        raise ConfigError(
            f"format {version} is newer than {CONFIG_FORMAT}, the newest this version reads;"
            " update raftdeck",
            NodeExit.OTHER_FORMAT,
        )


def _decode_fields(document: dict[str, Any]) -> dict[str, Any]:
    """Turn a JSON object into the arguments of `NodeConfig`. Refuse unknown and missing keys."""
    declared = {setting.name: setting for setting in fields(NodeConfig)}
    if unknown := sorted(document.keys() - declared.keys()):
        raise ConfigError(f"unknown key {unknown[0]!r}; choose from: {', '.join(sorted(declared))}")
    for name, setting in sorted(declared.items()):
        is_required = setting.default is MISSING and setting.default_factory is MISSING
        if is_required and name not in document:
            raise ConfigError(f"missing key {name!r}")
    return {name: decode_setting(declared[name], value) for name, value in document.items()}


def decode_setting(setting: Field[Any], value: object) -> object:
    """Convert a JSON value to the declared type of a setting, if JSON lacks that type. Raises `ConfigError`.

    The constructor of the settings checks the converted value.
    """
    declared = plain_type(setting)
    if declared is Path:
        return Path(_require_json_type(setting.name, value, str, "a string"))
    if declared is SyncPolicy:
        return policy_from(_require_json_type(setting.name, value, dict, "an object"))
    if get_origin(declared) is tuple:
        return tuple(_require_json_type(setting.name, value, list, "a list"))
    if get_origin(declared) is Mapping:
        return _require_json_type(setting.name, value, dict, "an object")
    return value


def _require_json_type[T](name: str, value: object, expected: type[T], description: str) -> T:
    """Return the value of the key `name` if it has the expected type. Otherwise raise `ConfigError`."""
    if not isinstance(value, expected):
        raise ConfigError(f"{name}: {value!r:.40} has the wrong type; expected {description}")
    return value


def user_ids(open_to: str) -> dict[str, int | None]:
    """Return the id of each user that a value of `open_to` names; None if this machine has no such user."""
    import pwd

    def id_of(word: str) -> int | None:
        try:
            return pwd.getpwnam(word).pw_uid
        except KeyError, ValueError:
            return int(word) if word.isdecimal() else None

    if open_to in (OWNER, EVERYBODY):
        return {}
    return {user: id_of(user) for user in open_to.split(",")}


def policy_document(policy: SyncPolicy) -> dict[str, Any]:
    """Encode a log policy for JSON. The commit delay's fields are optional in the format, and left out at their defaults."""
    document = asdict(policy)
    for name in ("commit_delay_us", "commit_siblings"):
        if document[name] == getattr(SyncPolicy(), name):
            del document[name]
    return document


def policy_from(document: Mapping[str, Any]) -> SyncPolicy:
    """Decode a log policy from JSON. Raises `ConfigError`."""
    defaults = asdict(SyncPolicy())
    for name, value in document.items():
        if name not in defaults:
            raise ConfigError(
                f"unknown key 'wal.{name}'; choose from: {', '.join(sorted(defaults))}"
            )
        if type(value) is not type(defaults[name]):
            raise ConfigError(f"wal.{name}: {value!r} has the wrong type")
    try:
        return SyncPolicy(**document)
    except ValueError as error:
        raise ConfigError(f"wal: {error}") from None


def check_members(voters: tuple[int, ...], most: int = NODES_MAX) -> None:
    """Raise ConfigError unless these can be the voters of a group."""
    if not 1 <= len(voters) <= most:
        raise ConfigError(f"voters: expected 1 to {most} voters, got {len(voters)}")
    for voter in voters:
        if problem := NODE_NUMBER.problem(voter):
            raise ConfigError(f"voters: {problem}")
    if len(set(voters)) != len(voters):
        raise ConfigError(f"voters: {list(voters)} names a node twice")


def _check_timer_order(timers: Timers) -> None:
    """Raise `ConfigError` unless heartbeat < minimum timeout <= maximum timeout."""
    if not timers.heartbeat_ms < timers.election_ms_min <= timers.election_ms_max:
        raise ConfigError(
            "timers: expected heartbeat_ms < election_ms_min <= election_ms_max, got"
            f" {timers.heartbeat_ms}, {timers.election_ms_min}, {timers.election_ms_max}"
        )


def _check_log_policy(policy: SyncPolicy, election_ms_min: int) -> None:
    """Raise `ConfigError` if the log's queue is too small, or if its wait before a sync would make elections fail."""
    if policy.queue_bytes_max < LOG_QUEUE_BYTES_MIN:
        raise ConfigError(
            f"wal.queue_bytes_max: {policy.queue_bytes_max} is too small for the data that can wait"
            f" for the disk; the minimum is {LOG_QUEUE_BYTES_MIN} (see node/limits.py)"
        )
    if policy.gather_us >= election_ms_min * 1000:
        raise ConfigError(
            f"wal.gather_us: {policy.gather_us} µs would delay every vote, so that elections fail;"
            f" choose less than election_ms_min ({election_ms_min} ms)"
        )


def _check_options(options: Mapping[str, EntryOption]) -> None:
    """Raise `ConfigError` if there are too many `entry_options`, or a value is not a string, number or bool."""
    if len(options) > ENTRY_OPTIONS_MAX:
        raise ConfigError(
            f"entry_options: expected at most {ENTRY_OPTIONS_MAX} options, got {len(options)}"
        )
    for name, value in options.items():
        # The values come from JSON, so the declared type must not be trusted. A bool is an int.
        plain: object = value
        if not isinstance(plain, str | int | float):
            raise ConfigError(f"entry_options: {name!r} must map a name to a plain value")
