"""`ClusterSpec`: the settings of a cluster, stored as `CLUSTER.json` in its data directory.

    {"format": 8, "cluster_id": "0f…", "name": "deck", "nodes": 5, "groups": 1,
     "members": [1, 2, 3, 5, 6], "leaving": [], "last_node": 6,
     "heartbeat_ms": 50, "election_ms_min": 150, "election_ms_max": 300,
     "wal": {"segment_bytes": 67108864, "fill_step_bytes": 4194304, "prepare": "recycle", …},
     "compression": "none", "retain_bytes": 0, "retain_s": 0, "power_loss": false,
     "recovery": "default", "seed": 1, "recording_bytes": 67108864}

Cluster id, name, nodes and groups are fixed when the data directory is made, and only `tune` changes the engine.
The rest may change from one `up` to the next.

The *kind* of a cluster is what its nodes run: raftdeck's own Raft, a user's program (`guests`), or a real server.
A server is described by a *recipe*, which may divide the nodes into *parts*, such as an application and its etcd.

Versions 1 to 5 have the same fields, and version 6 adds `learners`. Up to version 6, `strict`, `realistic` and
`kafka_dead_brokers` are not read, because such a file does not tell a choice from a default.
"""

import json
import os
import re
import shlex
from dataclasses import KW_ONLY, asdict, dataclass, field, fields, replace
from pathlib import Path
from random import SystemRandom
from typing import Annotated, Any, Final

from cluster.common.exits import (
    CommandError,
    MissingExtraError,
    UnfitEnvironmentError,
    UnsupportedFaultError,
    UsageError,
)
from cluster.common.files.endpoints import APIS, HOST, SERVICE_PORTS, SERVICES, Api, Service
from cluster.common.files.paths import SPEC_FILE, check_name
from cluster.common.names import NUMBERED, NodeNames
from cluster.emulator.kind.declared import DeclaredFault
from cluster.emulator.kind.names import DEFAULT_KIND, kind_of
from cluster.emulator.kind.parts import Part, describe_sizes
from cluster.emulator.kind.protocol import FREE_SETTINGS, NodeKind
from node.config import (
    NODE_NUMBER_MAX,
    NODE_NUMBERS,
    ConfigError,
    NodeConfig,
    NodeSettings,
    decode_setting,
    policy_document,
)
from node.setting_rules import Between, InstanceOf, Matches, Rule, first_problem
from wal.arguments import expand_home
from wal.common import extras

KEEPERS_S: Final = 80.0
"""A node on Ray gets this much longer to start, because its keeper needs a new process of Ray. On a busy host that has
taken more than 30 s."""
HOSTS_FILE: Final = "hosts.json"
"""See `cluster.emulator.supervisor.hosts.placement`."""
SPEC_FORMAT: Final = 8
"""The version of the whole data directory. Every release checks it before it starts a node, so it must rise with
any stored format that an earlier release would misread (`tests/releases/test_mark.py`)."""
SPEC_BYTES_MAX: Final = 64 << 10
STOP_TIMEOUT_MS_MAX: Final = 60_000
RECORDING_BYTES_MAX: Final = 16 << 30

_IGNORED: Final = frozenset({"entry_module", "entry_paths", "entry_options", "has_had_learners"})
"""Earlier versions stored these. The module was run as a node, and is never run now."""
_UNREAD_UP_TO_FORMAT_6: Final = ("strict", "realistic", "kafka_dead_brokers")
"""Those formats do not tell whether the user chose these values."""
_MEMBERSHIP: Final = ("members", "leaving", "last_node", "last_voters", "learners")
"""The settings that the supervisor changes while the cluster runs."""
_FIXED: Final = ("cluster_id", "name", "nodes", "groups", "dlog_groups", "engine", "server")
"""The settings that must match those in an existing data directory."""
_PORT: Final = Between(0, 65_535)
_OWN_FILES: Final = frozenset({"LOCK", "supervisor.log", "supervisor.log.1"})
_ADDRESS = re.compile(r"(?:([A-Za-z0-9.-]{1,253}):)?([0-9]{1,9})")
_LEFTOVER = re.compile(r"\.CLUSTER\.json\.[0-9]+\.tmp")
"""A launcher that was killed while it wrote the first `CLUSTER.json` leaves this file."""


@dataclass(frozen=True, slots=True)
class ClusterSpec(NodeSettings):
    """The settings of a cluster. Give all but `name`, `data_dir` and `nodes` by keyword.

    A wrong one raises `UsageError`. Most are also options of `raftdeck up`: docs/reference/settings.md.
    """

    name: str
    data_dir: Annotated[Path, InstanceOf(str, os.PathLike, description="a path")]
    """A string is accepted, too."""
    nodes: int = 3
    """How many nodes the cluster had at its beginning."""
    members: Annotated[tuple[int, ...], NODE_NUMBERS] = ()
    """The nodes that it has now, if they have changed. Only the supervisor writes this and the next two."""
    leaving: Annotated[tuple[int, ...], NODE_NUMBERS] = ()
    """Members that shall leave."""
    last_node: Annotated[int, Between(0, NODE_NUMBER_MAX)] = 0
    """The highest number that a node has had. Numbers are never used again."""
    cluster_id: str = field(default_factory=lambda: os.urandom(16).hex())
    stop_timeout_ms: Annotated[int, Between(1, STOP_TIMEOUT_MS_MAX)] = 5_000
    """Maximum time for a clean stop. Then the node is killed."""
    recording_bytes: Annotated[int, Between(0, RECORDING_BYTES_MAX)] = 64 << 20
    """Maximum size of the recording in the data directory (`cluster.emulator.recording.writer`); 0: none."""
    metrics: str = ""
    """Where the cluster serves metrics for Prometheus: "PORT" or "HOST:PORT"; "": nowhere."""
    on: str = ""
    """Where the nodes run: "ray" or "ray://HOST:PORT" (docs/how-to/hosts.md); "": on this machine."""
    is_scratch: bool = False
    """With `on`: whether the hosts delete the nodes' data when the cluster ends. For tests and benches."""
    _: KW_ONLY
    workload: Annotated[str, Matches(r"[a-z-]{0,32}", "the name of a workload")] = ""
    """With `guests`: the name of the workload that runs as long as the cluster; "": none."""
    workload_rate: Annotated[int, Between(1, 1_000_000)] = 10
    """Its operations per second. The default is slow enough to follow on the page of messages."""
    start_timeout_ms: Annotated[int, Between(1, 180_000)] = 30_000
    """With `server`: how long it may take to become ready. Its recipe sets this, and `stop_timeout_ms`."""
    parts: tuple[Part, ...] = ()
    """With `server`: the parts of the system. Its recipe sets this."""
    declared: tuple[DeclaredFault, ...] = ()
    """With `server`: the faults that its recipe declares."""
    last_voters: Annotated[tuple[int, ...], NODE_NUMBERS] = ()
    """The voters after the last complete change, with which a new group for logs begins. Empty: the first nodes.
    Only the supervisor writes this."""
    learners: Annotated[tuple[int, ...], NODE_NUMBERS] = ()
    """The members that get the log and do not vote. Only the supervisor writes this."""
    registry: bool = False
    """Whether the cluster serves Confluent's REST API for its schemas."""
    registry_port: Annotated[int, _PORT] = SERVICE_PORTS["registry"]
    """Its port on 127.0.0.1; 0: any free port."""
    flight: bool = False
    """Whether the cluster serves Arrow Flight for its logs and for queries."""
    flight_port: Annotated[int, _PORT] = SERVICE_PORTS["flight"]
    """Its port on 127.0.0.1; 0: any free port."""

    def __post_init__(self) -> None:
        """Check every field, and normalize a few, such as `data_dir`. The first wrong one raises `UsageError`."""
        if problem := first_problem(self):
            raise UsageError(problem)
        # Without `members`, as after a restore, the cluster has its first nodes, so earlier voters no longer apply.
        if not self.members:
            object.__setattr__(self, "last_voters", ())
        self._check_learners()
        check_name(self.name)
        _require("nodes", self.nodes, Between(1, self.kind.nodes_max))
        if self.metrics:
            _, metrics_port = self.metrics_address
            _require("metrics: port", metrics_port, _PORT)
        if self.on:
            self._prepare_for_hosts()
        object.__setattr__(self, "data_dir", _absolute_data_dir(self.data_dir))
        try:
            # `NodeConfig` checks how the nodes' settings combine. Any node number and run directory will do.
            self.node_config(1, Path("/"))
        except ConfigError as error:
            raise UsageError(str(error)) from None
        self._check_kind()
        self._check_services()

    def _prepare_for_hosts(self) -> None:
        """Check the settings for nodes on Ray (`on`), and choose a `tcp_port` if none is set: remote nodes need TCP."""
        if self.kind is not DEFAULT_KIND:
            raise UsageError(f"--on: {self.kind.title} runs only on this machine")
        check_on(self.on)
        if not self.tcp_port:
            # Ray's own ports are below 20,000, and Linux gives those from 32,768 to outgoing connections.
            object.__setattr__(self, "tcp_port", SystemRandom().randrange(20_000, 32_000))
        # A node's other channels use the ports that follow, so leave room below 65,535.
        _require("tcp_port", self.tcp_port, Between(1, 65_000))

    def _check_learners(self) -> None:
        """Raise `UsageError` unless every learner is a member, and at least one member votes."""
        if not self.learners:
            return
        if not all(node in self.members for node in self.learners) or not self.wanted_voters:
            raise UsageError(
                "learners: each must be a member, and one member must vote; to add a learner, use"
                " raftdeck node add --learner (in Python: add_nodes(learner=True))"
            )

    def _check_services(self) -> None:
        """Raise `UsageError` if these nodes cannot support the registry or Flight."""
        # Both services reach the nodes through raftdeck's clients, which other kinds of node do not serve.
        if self.services and self.kind.lacks("clients"):
            text = f"it needs raftdeck's own nodes, and this cluster runs {self.kind.title}"
            raise UsageError(f"{self.services[0]}: {text}")
        if self.flight and not self.dlog_groups:
            raise UsageError("dlog_groups: Flight needs at least one group for logs")

    def _check_kind(self) -> None:
        """Raise `UsageError` if a setting that this kind of node does not offer differs from its default."""
        kind = self.kind
        for name, default in NodeSettings().shared_settings().items():
            is_offered = name in kind.settings or name in FREE_SETTINGS
            if not is_offered and getattr(self, name) != default:
                raise UsageError(f"{name}: {kind.refused_settings.get(name, kind.not_offered)}")

    @property
    def kind(self) -> NodeKind:
        """What the nodes can do."""
        return kind_of(self)

    @property
    def node_ids(self) -> tuple[int, ...]:
        """Return the numbers of the present nodes."""
        return self.members or tuple(range(1, self.nodes + 1))

    @property
    def wanted_voters(self) -> tuple[int, ...]:
        """The nodes that vote when the present membership change is complete."""
        return tuple(
            node for node in self.node_ids if node not in self.leaving and node not in self.learners
        )

    @property
    def wanted_learners(self) -> tuple[int, ...]:
        """The learners that are not leaving."""
        return tuple(node for node in self.learners if node not in self.leaving)

    @property
    def apis(self) -> list[Api]:
        """The APIs of other systems that the cluster serves."""
        return [api for api in APIS if getattr(self, api)]

    @property
    def services(self) -> list[Service]:
        """What the cluster serves on one port each, whichever nodes are alive."""
        return [name for name in SERVICES if getattr(self, name)]

    @property
    def names(self) -> NodeNames:
        """The names of the nodes, for everything that people read. If the kind counts from zero, the last node is n0."""
        return NodeNames(self.nodes if self.kind.counts_from_zero else 0)

    @property
    def has_archiver(self) -> bool:
        """Whether the supervisor runs an archiver."""
        return self.archive or self.telemetry

    @property
    def metrics_address(self) -> tuple[str, int]:
        """Host and port of `metrics`. Port 0 is any free port."""
        found = _ADDRESS.fullmatch(self.metrics)
        if found is None:
            raise UsageError(f"metrics: {self.metrics!r} is not PORT or HOST:PORT")
        return found[1] or HOST, int(found[2])

    def require_local(self, what: str) -> None:
        """Raise an error unless the nodes have raftdeck's log files on this machine. `what` names the command.

        The error is `UnsupportedFaultError` for nodes without such files, and `UsageError` for nodes on other hosts.
        """
        if self.kind.lacks("wal"):
            ran = self.server or self.kind.title
            text = f"{what} needs the files of raftdeck's own nodes, and these ran {ran}"
            raise UnsupportedFaultError(f"{text}; use that server's own tools")
        if self.on:
            text = f"{what} needs the files of the nodes, and these are on the hosts of Ray; see docs/how-to/hosts.md"
            raise UsageError(text)

    def node_dir(self, node: int) -> Path:
        """Return a node's own data directory."""
        return self.data_dir / NUMBERED(node)

    def node_config(self, node: int, run_dir: Path) -> NodeConfig:
        """Return the configuration of node `node`, with its sockets in `run_dir`."""
        return NodeConfig(
            cluster_id=self.cluster_id,
            cluster_name=self.name,
            node=node,
            voters=tuple(range(1, self.nodes + 1)),
            run_dir=run_dir,
            data_dir=self.node_dir(node),
            **self.shared_settings(),
        )

    def to_json(self) -> str:
        """Return the content of `CLUSTER.json`. `data_dir` is left out, because it is the directory of that file."""
        document = asdict(self) | {"format": SPEC_FORMAT, "wal": policy_document(self.wal)}
        del document["data_dir"]
        return json.dumps(document, indent=2, sort_keys=True) + "\n"

    @classmethod
    def from_json(cls, text: str | bytes, data_dir: Path) -> ClusterSpec:
        """Decode the result of `to_json`, also from an earlier format. Invalid content raises a `CommandError`."""
        try:
            if len(text) > SPEC_BYTES_MAX:
                raise ValueError(f"more than {SPEC_BYTES_MAX} bytes")
            document = json.loads(text)
            version = document.pop("format")
            if type(version) is int and version > SPEC_FORMAT:
                raise UnfitEnvironmentError(
                    f"format {version} is newer than {SPEC_FORMAT}, the newest this version reads;"
                    " update raftdeck",
                )
            # These formats do not tell a choice from an old default, so those settings get the present defaults.
            if type(version) is int and version <= 6:
                document = {
                    name: value
                    for name, value in document.items()
                    if name not in _UNREAD_UP_TO_FORMAT_6
                }
            return cls(data_dir=data_dir, **_decode_fields(document))
        except ConfigError as error:
            raise UsageError(str(error)) from None
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise UsageError(f"not a cluster description: {error!r}") from None


def check_on(on: object) -> None:
    """Raise `UsageError` unless this is a value for `--on`."""
    if not isinstance(on, str) or not re.fullmatch(r"ray(://[\w.-]+:[0-9]{1,5})?", on):
        text = f"--on {on!r}: use `ray`, or `ray://HOST:10001` for the port of Ray's client server"
        raise UsageError(text)


def require_extra(extra: str, module: str | None = None) -> None:
    """Raise `MissingExtraError` unless an optional extra of the package (or its `module`) is installed."""
    try:
        extras.require(extra, module)
    except extras.ExtraError as error:
        raise MissingExtraError(str(error)) from None


def require_kafka_client(purpose: str) -> None:
    """Raise `MissingExtraError` unless this installation itself has the extra `kafka`, which `purpose` needs.

    A running Kafka cluster does not prove that, because its gateways may use another installation.
    """
    try:
        extras.require("kafka", "kafka")
    except extras.ExtraError as error:
        raise MissingExtraError(
            f"{error.problem}; {purpose} needs the extra in this environment, because only"
            " the gateways can use a separate installation; run it from an installation that has"
            f" the extra, or {error.remedy}"
        ) from None


def require_codec(compression: str) -> None:
    """Raise `MissingExtraError` if the library for this value of the setting `compression` is not installed."""
    if compression == "lz4":
        require_extra("compression", "lz4")
    elif compression == "zstd":
        from wal.compression import Codec, MissingCodecError, require

        try:
            require(Codec.ZSTD)
        except MissingCodecError as error:
            raise MissingExtraError(str(error)) from None


def load_spec(data_dir: Path) -> ClusterSpec | None:
    """Read a data directory's `CLUSTER.json`; None if there is none. Errors name the file."""
    path = data_dir / SPEC_FILE
    try:
        with path.open("rb") as file:
            # One byte more lets `from_json` detect a file that is too large.
            text = file.read(SPEC_BYTES_MAX + 1)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise UnfitEnvironmentError(f"{path}: {error.strerror}") from None
    try:
        return ClusterSpec.from_json(text, data_dir)
    except CommandError as error:
        raise CommandError(error.exit_code, f"{path}: {error}") from None


def prepare_data_dir(spec: ClusterSpec) -> ClusterSpec:
    """Write `CLUSTER.json` into a new data directory, or check that the directory belongs to this cluster.

    The caller holds the directory's lock. A directory with other content raises `UsageError`, and is not changed.
    Returns `spec` with the stored membership, which may have changed since the caller read the file.

    Call this before a node starts: it stores `SPEC_FORMAT`, so that earlier releases refuse the node's newer files.
    """
    stored = load_spec(spec.data_dir)
    if stored is None:
        _check_empty(spec.data_dir)
    else:
        _check_same_nodes(stored, spec)
        _check_fixed_settings(stored, spec)
        spec = replace(spec, **{name: getattr(stored, name) for name in _MEMBERSHIP})
    try:
        _store(spec, stored)
    except OSError as error:
        raise UnfitEnvironmentError(
            f"{spec.data_dir / SPEC_FILE}: {error.strerror}; no node starts until it is written;"
            " check the directory's owner, mode and free space",
        ) from None
    return spec


def _check_empty(data_dir: Path) -> None:
    """Raise `UsageError` if a directory without `CLUSTER.json` has files that raftdeck did not make."""
    for name in sorted(path.name for path in data_dir.iterdir()):
        if name not in _OWN_FILES and not _LEFTOVER.fullmatch(name):
            raise UsageError(
                f"data directory {data_dir}: holds {name!r} and no {SPEC_FILE};"
                " give --data an empty directory, or one that raftdeck made",
            )


def _check_same_nodes(stored: ClusterSpec, spec: ClusterSpec) -> None:
    """Raise `UsageError` if the stored cluster's nodes ran in another place, or had another kind or other parts."""
    directory = f"data directory {spec.data_dir}"
    if stored.on and not spec.on:
        raise UsageError(f"{directory}: its nodes are on the hosts of Ray; add --on {stored.on}")
    if spec.on and not stored.on:
        raise UsageError(f"{directory}: its nodes are on this machine; leave out --on")
    if stored.kind is not spec.kind:
        raise UsageError(
            f"{directory}: its nodes ran {stored.kind.title}; {stored.kind.start_advice}"
        )
    if stored.server == spec.server:  # `_check_fixed_settings` reports a different server
        _check_same_parts(stored, spec)


def _check_fixed_settings(stored: ClusterSpec, spec: ClusterSpec) -> None:
    """Raise `UsageError` if `spec` changes a setting that the data directory has fixed."""
    for name in _FIXED:
        stored_value = getattr(stored, name)
        wanted_value = getattr(spec, name)
        if stored_value == wanted_value:
            continue
        advice = (
            f"continue with {name} = {stored_value}, or use another directory, or remove this"
            f" cluster with: raftdeck rm {shlex.quote(str(spec.data_dir))}"
        )
        if name == "engine":
            advice = f"start it without --engine, then run: raftdeck tune --engine {spec.engine}; or {advice}"
        raise UsageError(
            f"data directory {spec.data_dir}: holds a cluster with {name} = {stored_value}, not"
            f" {wanted_value}; {advice}"
        )


def _check_same_parts(stored: ClusterSpec, spec: ClusterSpec) -> None:
    """Raise `UsageError` if the recipe's parts have changed: a node must never start on the files of another part."""
    stored_sizes = describe_sizes(stored.parts)
    wanted_sizes = describe_sizes(spec.parts)
    if stored_sizes != wanted_sizes:
        raise UsageError(
            f"data directory {spec.data_dir}: holds a cluster with {stored_sizes or 'no parts'}, but the"
            f" recipe has {wanted_sizes or 'no parts'}; choose another --name or --data, or remove this"
            f" cluster with: raftdeck rm {shlex.quote(str(spec.data_dir))}"
        )


def _store(spec: ClusterSpec, stored: ClusterSpec | None) -> None:
    """Write `CLUSTER.json`, but only if it has changed, so that a cluster can start on a full disk."""
    from node.identity import write_atomically

    # A recipe's operator actions, such as a compaction, are not stored: each start reads them from the recipe.
    spec = replace(spec, declared=tuple(fault for fault in spec.declared if not fault.is_action))
    path = spec.data_dir / SPEC_FILE
    if stored != spec or json.loads(path.read_bytes())["format"] != SPEC_FORMAT:
        write_atomically(path, spec.to_json())
    # A new cluster on Ray gets an empty placement file, so that a missing one later always means that it was lost.
    if stored is None and spec.on:
        write_atomically(spec.data_dir / HOSTS_FILE, "{}\n")


def _decode_fields(document: dict[str, Any]) -> dict[str, Any]:
    """Turn the JSON object of `CLUSTER.json` into the arguments of `ClusterSpec`. Refuse unknown keys."""
    settings = {setting.name: setting for setting in fields(ClusterSpec)}
    del settings["data_dir"]
    if unknown := sorted(document.keys() - settings.keys() - _IGNORED):
        raise UsageError(f"unknown key {unknown[0]!r}")
    arguments: dict[str, Any] = {}
    for name, value in document.items():
        if name in ("parts", "declared"):
            import msgspec  # slow to load

            arguments[name] = msgspec.convert(value, settings[name].type)
        elif name not in _IGNORED:
            arguments[name] = decode_setting(settings[name], value)
    # A file without `dlog_groups` is from a release that did not tell those groups of membership
    # changes. If the members have changed, such groups would start with the wrong voters.
    if arguments.get("members"):
        arguments.setdefault("dlog_groups", 0)
    return arguments


def _absolute_data_dir(given: Path) -> Path:
    """Return the data directory as other processes need it: absolute, and encodable as JSON. Raises `UsageError`."""
    data_dir = Path(expand_home(given)).absolute()
    try:
        str(data_dir).encode()
    except UnicodeEncodeError:
        raise UsageError(
            f"data directory {str(data_dir)!r}: the path contains bytes that are not"
            " valid text; use another directory"
        ) from None
    return data_dir


def _require(name: str, value: object, rule: Rule) -> None:
    """Raise `UsageError` unless a value follows a rule that depends on other settings."""
    if problem := rule.problem(value):
        raise UsageError(f"{name}: {problem}")
