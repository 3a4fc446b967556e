"""The script format of raftdeck: a TOML file with a cluster, a workload, invariants and steps.

    title = "The leader dies"

    [[step]]
    at = 1
    say = "The others must elect a new leader."
    do = "node kill leader --for 2s"
    expect = "writes"

`do` is a command of `raftdeck`. docs/reference/chaos-tests.md explains every key. A file is checked completely before anything
runs. It runs no code but the Python file that `workload.kind` may name.
`cluster.chaos.play.player` plays the steps.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple, Self

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from cluster.chaos.scenario.kinds import NEMESES, OF_LINKS, LatencyDist, WorkloadName
from cluster.chaos.scenario.kinds import SECONDS_MAX as SECONDS_MAX  # noqa: PLC0414
from cluster.chaos.scenario.kinds import GuestKind as GuestKind  # noqa: PLC0414
from cluster.chaos.scenario.kinds import WorkloadKind as WorkloadKind  # noqa: PLC0414
from cluster.chaos.scenario.nemesis import draw_faults, sample_command
from cluster.chaos.workloads import CLIENT_WORKLOADS, GUEST_WORKLOADS, WORKLOADS, workloads_for
from cluster.chaos.workloads.catalog import CLIENT_API, located
from cluster.faults.actions import ACTIONS_BY_COMMAND, Action
from cluster.faults.guests import check_fits
from cluster.faults.options import OPTIONS, SELECTING, Options
from cluster.knobs.hardware import check_named_nodes, check_size, hardware_of, merged
from cluster.knobs.placement import size_of
from cluster.knobs.presets import texts_in
from cluster.knobs.steps import Tune, is_tune, parse_tune
from cluster.knobs.timers import answer_s, timer_warning
from cluster.system.declared import DECLARED
from cluster.system.documents import prepared
from cluster.system.exits import CommandError, Exit
from cluster.system.free_names import is_free_for_step, own_document
from cluster.system.kinds.names import load_code, load_kind, shipped_kinds
from cluster.system.kinds.protocol import OF_WATCHED_DISKS, NodeKind
from cluster.system.names import NUMBERED, NodeNames
from cluster.system.suggestions import as_choice, choices, did_you_mean
from cluster.system.text import TextError, read_toml
from cluster.view.conditions import parse_conditions
from cluster.view.expected_returns import RETURN_OF, parse_return
from cluster.view.logs import parse_logs
from cluster.view.selectors import SELECTORS, is_selector
from node.config import (
    APPEND_BATCHES_MAX,
    BROKER_SESSION_MS,
    ENGINES,
    GROUPS_MAX,
    GUESTS_MAX,
    NODES_MAX,
    TIMER_MS_MAX,
    Timers,
)
from node.faults import FOR_MS_MAX
from node.hardware.notation import NONE, texts_of
from wal import SyncPolicy
from wal.arguments import expand_home
from wal.common.quantities import is_unit
from wal.faults.draws import Stream

SCENARIOS: Final = Path(__file__).parent / "scenarios"
STAGES: Final = Path(__file__).parent / "stages"
"""The scenarios of the track "Write your own Raft". They need a user's program."""
OPTIONAL_STAGES: Final = ("raft-snapshots", "raft-retries", "raft-members")
"""`raftdeck test own-raft` does not run these."""
FILE_BYTES_MAX: Final = 1 << 20
EXPECTATIONS: Final = ("writes", "no writes", "strike")
"""What a step can expect, besides the conditions of `status --wait`."""
DIRECTED: Final = (
    "reads", "one leader", "no leader", "no new leader", "campaigns", "caught up", "compacted",
    "sessions", "sessions twice", "once", "same voters",
)  # fmt: skip
LEADER_NOT: Final = "leader not "
"""These too, with a user's Raft (`cluster.kinds.program.directed`). A selector follows `LEADER_NOT`."""
CHANGED: Final = ("added ", "removed ")
"""With a selector: the leader of a user's Raft commits that change of its members."""
_KEYS_OF_KINDS: Final = {
    "cluster": (
        "groups", "election_ms", "engine", "history_kib", "slow", "hold", "pre_vote", "append_batches", "realistic",
        "failover_ms", "election_ms_min", "election_ms_max", "latency_ms", "latency_dist",
    ),
    "workload": (
        "keys", "skew", "value_bytes", "input", "api", "timeout_s", "settle_s", "topology", "consistency_models",
        "key_count", "max_txn_length", "max_writes_per_key", "retries",
    ),
    "invariants": ("availability_min",),
}  # fmt: skip
"""By table, the keys that work only where a kind of node declares them."""
_OF_OWN_STORE: Final = frozenset(("keys", "skew", "value_bytes", "input", "api"))
"""With one of these keys, `lock` and `bank` are the workloads for raftdeck's own clients."""


ElectionMs = Annotated[int, Meta(ge=30, le=5_000)]
TimeoutMs = Annotated[int, Meta(ge=3, le=TIMER_MS_MAX)]
SegmentKib = Annotated[int, Meta(ge=64, le=1 << 20, multiple_of=4)]
HistoryKib = Annotated[int, Meta(ge=0, le=1 << 19)]


class _Table(Struct, frozen=True, forbid_unknown_fields=True):
    """A part of the file. A misspelt key is an error."""


class ScenarioCluster(_Table, frozen=True):
    """`[cluster]`. With fewer nodes than `nodes_min`, the steps would take the quorum away."""

    nodes: Annotated[int, Meta(ge=1, le=GUESTS_MAX)] = 5
    nodes_min: Annotated[int, Meta(ge=1, le=NODES_MAX)] = 1
    groups: Annotated[int, Meta(ge=1, le=GROUPS_MAX)] = 1
    election_ms: ElectionMs = 150
    segment_kib: SegmentKib = 1_024
    """Small, so that a short run has new segments and snapshots."""
    engine: str = "memory"
    history_kib: HistoryKib = 0
    """0: the default of a node."""
    slow: bool = False
    hold: bool = False
    """The workload of a cluster that begins held runs after the steps, so that they decide every entry."""
    pre_vote: bool = True
    append_batches: Annotated[int, Meta(ge=1, le=APPEND_BATCHES_MAX)] = APPEND_BATCHES_MAX
    latency_ms: Annotated[int, Meta(ge=0, le=60_000)] = 0
    """The mean delay of a message between a user's nodes."""
    latency_dist: LatencyDist = "constant"
    realistic: bool = False
    failover_ms: Annotated[int, Meta(ge=0, le=BROKER_SESSION_MS)] = 0
    """Both are as for `raftdeck up`, and need `workload.api`."""
    server: str = ""
    """The name of the real server of a run. It is only a label: `--server` chooses the program."""
    kind: str = ""
    """The name of a kind of node that does not come with raftdeck."""
    election_ms_min: TimeoutMs | None = None
    """Without it, `election_ms` is the shortest election timeout."""
    election_ms_max: TimeoutMs | None = None
    """Without it, the longest timeout is twice the shortest."""
    power_loss: bool = False
    """True: power-loss mode is on even if no step needs it."""
    hardware: str = ""
    disk: str = ""
    nic: str = ""
    regions: str = ""
    round_trips: str = ""
    client_region: str = ""
    """These six are as for `raftdeck up`."""

    def on_hardware(self, given: Mapping[str, Any], folder: Path = Path()) -> Self:
        """Return it with the figures of its preset or file, and with `given` on top. Raises `UsageError`."""
        own = texts_in(self.hardware or NONE, folder)
        own = merged(own, {name: text for name, text in texts_of(self).items() if text})
        return replace(self, hardware="", **merged(own, given))

    @property
    def timers(self) -> Timers:
        """The heartbeat and the range of the election timeout."""
        low = self.election_ms_min or self.election_ms
        return Timers(min(50, low // 3), low, self.election_ms_max or min(2 * low, TIMER_MS_MAX))

    @property
    def has_own_timeouts(self) -> bool:
        """Whether the election timeouts are chosen, and so do not follow the hardware."""
        return bool(self.election_ms_min) or self.timers != ScenarioCluster().timers

    def settings(self) -> dict[str, Any]:
        """Return the fields of `ClusterSpec` that the keys choose for each node. A lesson uses this too."""
        same = (
            "latency_ms", "latency_dist", "groups", "engine", "slow", "realistic", "failover_ms", "hold",
            "pre_vote", "append_batches", "power_loss",
        )  # fmt: skip
        size = self.segment_kib << 10
        return {
            **{key: getattr(self, key) for key in same},
            **self.timers._asdict(),
            **{name: text for name, text in texts_of(self.on_hardware({})).items() if text},
            "history_bytes": self.history_kib << 10,
            "wal": SyncPolicy(segment_bytes=size, fill_step_bytes=min(size, 256 << 10)),
        }

    def check(self, name: str) -> None:
        """Check the cluster of the scenario or lesson `name`. Raises `CommandError` (usage)."""
        if self.nodes < self.nodes_min:
            raise _wrong(f"{name} needs at least {self.nodes_min} nodes")
        if self.engine not in ENGINES:
            raise _wrong(
                f"cluster.engine: there is no {self.engine!r}{choices(self.engine, ENGINES)}"
            )
        texts = texts_of(self.on_hardware({}))
        check_size(texts["regions"], self.nodes)
        check_named_nodes(texts, self.nodes)
        _, low, high = self.timers
        if high < low:
            raise _wrong(
                f"cluster.election_ms_max = {high} is below the shortest timeout, {low} ms;"
                " raise it, or lower election_ms_min"
            )


class Traffic(_Table, frozen=True):
    """`[workload]`. `rate` is operations per second in an open loop; 0 is a closed loop.

    A user's nodes get no requests at rate 0, as in Maelstrom. The keys from `timeout_s` on are for them.
    """

    kind: WorkloadName = "register"
    rate: Annotated[float, Meta(ge=0, le=1e6)] = 200
    concurrency: Annotated[int, Meta(ge=1, le=256)] = 8
    keys: Annotated[int, Meta(ge=1, le=100_000)] = 5
    skew: Annotated[float, Meta(ge=0, le=10)] = 0
    """The exponent of Zipf's law; 0: all keys are used equally."""
    value_bytes: Annotated[
        tuple[Annotated[int, Meta(ge=0, le=1 << 20)], ...], Meta(min_length=1)
    ] = (100,)
    input: str = ""
    """The directory or file of the kind `files`; empty: Python's standard library."""
    api: Literal["raftdeck", "etcd", "kafka", "client"] = "raftdeck"
    """With "etcd" or "kafka", the clients use the ports of that API, so the faults of clients hit them.

    "client" chooses the lock, queue or bank of a user's client. `--client` sets it.
    """
    timeout_s: Annotated[float, Meta(gt=0, le=600)] | None = None
    """Of a request. Without it, the workload decides."""
    settle_s: Annotated[float, Meta(ge=0, le=600)] = 10
    """Time between the end of the faults and the final reads."""
    topology: str = "grid"
    consistency_models: tuple[str, ...] = ("strict-serializable",)
    key_count: Annotated[int, Meta(ge=1)] | None = None
    max_txn_length: Annotated[int, Meta(ge=1)] = 4
    max_writes_per_key: Annotated[int, Meta(ge=1)] = 16
    retries: bool = False
    """Whether the clients of lin-kv send requests again, which must then take effect once."""


class Invariants(_Table, frozen=True):
    """`[invariants]`: limits that are judged in addition to what every run must hold."""

    elections_max: Annotated[int, Meta(ge=0)] | None = None
    gap_s_max: Annotated[float, Meta(ge=0, le=SECONDS_MAX)] | None = None
    memory_mb_max: Annotated[int, Meta(ge=0)] | None = None
    descriptors_max: Annotated[int, Meta(ge=0)] | None = None
    availability_min: Annotated[float, Meta(ge=0, le=1)] | None = None
    """The share of the operations that a user's nodes must serve."""


class Nemesis(_Table, frozen=True):
    """`[nemesis]`: kinds of faults that begin and end at random (`cluster.chaos.scenario.nemesis`)."""

    faults: tuple[str, ...] = ()
    """Those of `NEMESES`, and faults that a recipe declares."""
    interval_s: Annotated[float, Meta(ge=0.1, le=SECONDS_MAX)] = 10
    on: str = ""
    """A selector for the nodes that the faults strike, in place of drawn ones."""
    peer: str = ""
    """A selector for the other ends of the links that they strike, in place of all nodes."""

    def step(self, shape: type[Step], at: float, line: str) -> Step:
        """Return the step for a drawn command, with `on` and `peer` in place of its nodes."""
        if self.on or self.peer:
            line = line.replace("net ring all", "net partition n1")
            group, word, selector, *rest = line.split()
            if self.peer and group == "net":  # with a peer, a partition would have three sides
                word, rest = word.replace("partition", "cut"), [*rest, "--peer", self.peer]
            line = " ".join([group, word, self.on or selector, *rest])
        return (Step if self.on else shape)(at=at, do=line, optional=True)


class Step(_Table, frozen=True):
    """`[[step]]`. Without `at` (seconds), it follows the step before at once."""

    at: Annotated[float, Meta(ge=0, le=SECONDS_MAX)] = 0
    title: str = ""
    say: str = ""
    do: str = ""
    name: str = ""
    """Later steps can select the nodes of this one by this word."""
    expect: str = ""
    optional: bool = False
    """Whether other faults may keep this one from striking."""
    send: str = ""
    """Requests for a user's nodes, after `do`: "write 3 to leader" or "read to n2". "stop" ends the workload."""
    hint: str = ""
    """Advice that is shown if this step fails."""

    @property
    def fault(self) -> str:
        """`do`, unless that turns knobs."""
        return "" if is_tune(self.do) else self.do

    @property
    def is_directed(self) -> bool:
        """Whether only a `cluster.kinds.program.directed.DirectedPlayer` can play it."""
        return (
            bool(self.send)
            or self.expect in DIRECTED
            or self.expect.startswith((LEADER_NOT, *CHANGED))
        )


class AimedStep(Step, frozen=True):
    """A drawn fault that strikes the leader, if one is known at its time."""


class Scenario(_Table, frozen=True):
    """A whole file. `mix` has commands with weights, from which a seed draws further steps."""

    title: str
    name: str = ""
    source: str = ""
    seconds: Annotated[float, Meta(ge=1, le=SECONDS_MAX)] = 8
    cluster: ScenarioCluster = ScenarioCluster()
    workload: Traffic = Traffic()
    invariants: Invariants = Invariants()
    step: tuple[Step, ...] = ()
    mix: dict[str, Annotated[int, Meta(ge=1, le=1_000)]] = {}
    nemesis: Nemesis = Nemesis()
    hint: str = ""
    """Advice that is shown if the verdict is not `pass`."""
    changes: str = ""
    """What raftdeck has changed or left out for a way to run it. It is shown with the verdict."""
    stage: bool = False
    """Whether it is an exercise for a user's Raft: its commands are not printed, and a failure names the rule."""

    @property
    def kind(self) -> NodeKind:
        """The kind of node that its workload is for. Every other difference follows from this choice."""
        usual = "program" if self.has_guests else "server" if self.cluster.server else "built_in"
        kind = load_kind(self.cluster.kind or usual)
        has_client = self.workload.kind in GUEST_WORKLOADS or self.workload.api == CLIENT_API
        return kind.with_client if kind.with_client and has_client else kind

    @property
    def has_guests(self) -> bool:
        """Whether its workload is for a user's own nodes."""
        return self.workload.kind in GUEST_WORKLOADS and not self.cluster.server

    @property
    def commands(self) -> list[str]:
        """The commands of all steps and of the mix."""
        return [*(step.do for step in self.step if step.do), *self.mix]

    @property
    def faults(self) -> list[str]:
        """The commands that do not turn knobs."""
        return [line for line in self.commands if not is_tune(line)]

    @property
    def tunes(self) -> list[Tune]:
        """The commands that turn knobs."""
        return [parse_tune(line) for line in self.commands if is_tune(line)]

    @property
    def needs_power_loss(self) -> bool:
        """Whether the nodes must keep unsynced data in memory, so that a fault can take it."""
        verbs = (parse_command(line).verb for line in self.faults)
        needed = self.kind.needs_power_loss | {"disk-at", "disk-fail"}
        is_named = "powercut" in self.nemesis.faults or any(x.name in needed for x in verbs)
        return (
            self.cluster.power_loss or is_named or (self.kind.needs_watcher and self.needs_watching)
        )

    @property
    def answer_s(self) -> float:
        """What its slowest hardware adds to a request. Timeouts, leases and judges must allow for it."""
        shapes = [self.cluster.on_hardware({})]
        for tune in self.tunes:
            with suppress(CommandError):  # only the running cluster can resolve a selector
                shapes.append(shapes[-1].on_hardware(tune.changes))
        return max(answer_s(hardware_of(shape)) for shape in shapes)

    @property
    def needs_watching(self) -> bool:
        """Whether a fault or a knob must reach the own files of a server or program."""
        return self.kind.has_own_files and (
            "powercut" in self.nemesis.faults
            or any(parse_command(line).verb.name in OF_WATCHED_DISKS for line in self.faults)
            or any(
                x.changes.get(key) for x in self.tunes for key in ("sync_ms", "disk", "hardware")
            )
            or bool(self.cluster.on_hardware({}).disk)
        )

    def for_kind(self, name: str) -> Scenario:
        """Return the scenario with another `cluster.kind`."""
        return replace(self, cluster=replace(self.cluster, kind=name))

    def noting(self, *changes: str) -> Scenario:
        """Return the scenario with further `changes`. Those that it has already are not repeated."""
        new = [text for text in changes if f"; {text}; " not in f"; {self.changes}; "]
        return replace(self, changes="; ".join(filter(None, [self.changes, *new])))

    def chosen(self, table: str, *, without: Collection[str] = ()) -> dict[str, str]:
        """Return the keys of a table that differ from their defaults, each with a text: `cluster.engine = "lmdb"`."""
        given = getattr(self, table)
        return {
            key: f"{table}.{key} = {msgspec.json.encode(value).decode()}"
            for key in given.__struct_fields__
            if key not in without and (value := getattr(given, key)) != getattr(type(given)(), key)
        }

    def lasting(self, seconds: float) -> Scenario:
        """Return the scenario for another length. Every `at` and `--for` of a step is stretched."""
        factor = seconds / self.seconds
        steps = [
            replace(step, at=min(seconds, step.at * factor), do=_stretched(step.do, factor))
            for step in self.step
        ]
        return replace(self, seconds=seconds, step=tuple(steps))

    def steps_of(self, seed: int, *, names: NodeNames = NUMBERED) -> list[Step]:
        """Return the steps of a run. A mix begins a fault about every second, so that some overlap."""
        steps: list[Step] = []
        for step in self.step:
            steps.append(replace(step, at=step.at or (steps[-1].at if steps else 0)))
        weighted = [line for line, weight in self.mix.items() for _ in range(weight)]
        draws, at = Stream(seed, "mix"), 0.5
        while weighted and at < self.seconds - 0.4:
            if not is_tune(line := draws.pick(weighted)):
                verb, selector, options = parse_command(line)
                lasts = {"for_ms": draws.between(5, 20) * 100} if "for_ms" in verb.options else {}
                line = verb.line(selector, {**lasts, **options})
            steps.append(Step(at=at, do=line, optional=True))
            at += draws.between(4, 18) / 10
        times = {"interval_s": self.nemesis.interval_s, "seconds": self.seconds}
        for kind in dict.fromkeys(self.nemesis.faults):
            nodes = self.cluster.nodes
            faults = draw_faults(kind, nodes, seed, names=names, target=self.kind, **times)
            shapes = cycle((AimedStep, AimedStep, Step))
            steps += [self.nemesis.step(next(shapes), at, line) for at, line in faults]
        return sorted(steps, key=lambda step: step.at)


class Command(NamedTuple):
    """What a step does."""

    verb: Action
    selector: str
    options: Options


def parse_command(line: str) -> Command:
    """Read a line such as "net delay leader --by 50ms". Raises `CommandError` (usage)."""
    words = _words(line)
    command = " ".join(words[:2])
    verb = ACTIONS_BY_COMMAND.get(command)
    if verb is None:
        raise _wrong(f"there is no command {command!r}{_command_choices(words)}")
    if len(words) < 3 or words[2].startswith("-"):
        raise _wrong(f"{command} needs a selector, as in: {verb.example.removeprefix('raftdeck ')}")
    given = dict(zip(verb.arguments, words[3:], strict=False))
    rest = words[3 + len(given) :]
    if command == "net partition" and rest and not rest[0].startswith("-"):
        rest.insert(0, "--peer")
    flags = {OPTIONS[name].flag: name for name in verb.options}
    for typed, value in zip(rest[::2], [*rest[1::2], ""], strict=False):
        flag = "--for" if typed in ("--seconds", "--duration") else typed
        if flag not in flags:
            has = f"{', '.join(flags) or 'none'}{did_you_mean(flag.lstrip('-'), flags)}"
            raise _wrong(f"{command} has no option {typed}; it has: {has}")
        given[flags[flag]] = value
    return Command(verb, words[2], verb.checked(given))


def parse_send(line: str) -> tuple[str, int, str]:
    """Return the kind, the count and the selector of a step's `send`. Raises `CommandError` (usage)."""
    if line == "stop":
        return line, 0, "all"
    if change := re.fullmatch(r"(add|remove) \S+ to (\S+)", line):
        return change[1], 1, change[2]
    found = re.fullmatch(r"(read|write)(?:(?<=write) ([1-9][0-9]?))? to (\S+)", line)
    if found is None:
        raise _wrong(
            'send: write it as "read to leader" or "write 3 to n2", with at most 99 writes, as "remove n1 to leader", or as "stop"'
        )
    return found[1], int(found[2] or 1), found[3]


def _words(line: str) -> list[str]:
    """Split a command. The value of an option stays one word with its unit, as in `--for "5 s"`."""
    words: list[str] = []
    for word in (
        re.sub(r"[=\"']", " ", re.sub(r",\s+", ",", line)).removeprefix("raftdeck ").split()
    ):
        if (
            len(words) > 3
            and words[-2].startswith("--")
            and words[-1][-1].isdigit()
            and is_unit(word)
        ):
            words[-1] += word
        else:
            words.append(word)
    return words


def _command_choices(words: list[str]) -> str:
    """Return the nearest command, and the verbs of its group or else the groups."""
    first = words[0] if words else ""
    actions = ACTIONS_BY_COMMAND.values()
    verbs = [action.word for action in actions if action.group == first]
    same = [action.command for action in actions if action.word == first]
    near = did_you_mean(same[0] if same else " ".join(words[:2]), ACTIONS_BY_COMMAND)
    if verbs:
        return f"{near}; {first} has: {', '.join(verbs)}"
    return (
        f"{near}; a command begins with: {', '.join(dict.fromkeys(a.group for a in actions))}, tune"
    )


def names() -> list[str]:
    """Return the names of the scenarios that come with raftdeck."""
    return sorted(path.stem for path in SCENARIOS.glob("*.toml"))


def stages() -> list[str]:
    """Return the names of the required stages for a user's own Raft."""
    return sorted(path.stem for path in STAGES.glob("*.toml") if path.stem not in OPTIONAL_STAGES)


def load(where: str | Path, *, server: str = "") -> Scenario:
    """Read and check a scenario, by its name or its path. Raises `CommandError` (usage).

    With the name of a `server`, a workload for a user's nodes is read as one for a user's client.
    """
    path = SCENARIOS / f"{where}.toml" if where in names() else Path(expand_home(where))
    path = STAGES / f"{where}.toml" if where in (*stages(), *OPTIONAL_STAGES) else path
    path = own_document(where) or path
    if not path.is_file():
        hint = did_you_mean(str(where), [*names(), *stages(), *OPTIONAL_STAGES])
        raise _wrong(f"{where}: no such scenario or file{hint}; see: raftdeck test --list")
    try:
        document = {"name": path.stem} | read_toml(path, limit=FILE_BYTES_MAX)
        ignored = _remove_writer(document.get("cluster"))
        scenario = msgspec.convert(prepared(document, Scenario), Scenario).noting(*ignored)
        kind = located(as_choice(scenario.workload.kind, WORKLOADS), path.parent)
        shape = replace(scenario.cluster, engine=as_choice(scenario.cluster.engine, ENGINES))
        shape = shape.on_hardware({}, path.parent)
        if "nodes" not in document.get("cluster", ()):
            shape = replace(shape, nodes=size_of(shape.regions) or shape.nodes)
        scenario = replace(scenario, cluster=shape, workload=replace(scenario.workload, kind=kind))
        kinds = tuple(as_choice(kind, NEMESES) for kind in scenario.nemesis.faults)
        scenario = replace(scenario, nemesis=replace(scenario.nemesis, faults=kinds))
        is_for_client = server and kind in CLIENT_WORKLOADS and path.parent != SCENARIOS
        if is_for_client and _OF_OWN_STORE.isdisjoint(scenario.chosen("workload")):
            scenario = replace(scenario, workload=replace(scenario.workload, api=CLIENT_API))
        if server and (scenario.has_guests or scenario.workload.api == CLIENT_API):
            scenario = replace(scenario, cluster=replace(scenario.cluster, server=server))
        if scenario.has_guests and "concurrency" not in document["workload"]:
            traffic = replace(scenario.workload, concurrency=scenario.cluster.nodes)
            scenario = replace(scenario, workload=traffic)
        check(scenario)
    except TextError:
        raise  # it names the file itself
    except (OSError, ValueError, RecursionError, msgspec.ValidationError, CommandError) as error:
        why = re.sub(r"step\[(\d+)\]\.?", lambda found: f"step {int(found[1]) + 1} ", str(error))
        raise _wrong(
            f"{path}: {why.replace('`$.', '`').replace(' `', ' ').replace('`', '')}"
        ) from None
    return scenario


def _remove_writer(table: object) -> list[str]:
    """Take a lesson's key `writer` out of a `[cluster]`, and return the note about it."""
    writer = table.pop("writer", True) if isinstance(table, dict) else True
    if not isinstance(writer, bool):
        raise _wrong(f"cluster.writer: expected true or false, got {writer!r}")
    return [] if writer else ["cluster.writer = false is ignored: [workload] sets the clients"]


def is_shipped(scenario: Scenario) -> bool:
    """Tell whether a scenario comes with raftdeck, and is unchanged."""
    return scenario.name in names() and scenario == load(scenario.name)


def as_toml(scenario: Scenario) -> str:
    """Return a file for a scenario, with every setting. A value in JSON is also one in TOML."""
    lines = []
    tables: list[tuple[str, Any]] = [("", scenario)]
    tables += [
        (f"[{name}]", getattr(scenario, name))
        for name in ("cluster", "workload", "invariants", "mix")
    ]
    tables += [("[nemesis]", scenario.nemesis)] if scenario.nemesis.faults else []
    foreign = {"step"}.union(*_KEYS_OF_KINDS.values()) - scenario.kind.scenario_keys
    foreign |= set() if scenario.stage else {"stage"}
    for head, table in (*tables, *(("[[step]]", step) for step in scenario.step)):
        lines += ["", head]
        for key, value in msgspec.to_builtins(table).items():
            if value not in (None, "") and not isinstance(value, dict) and key not in foreign:
                name = key if key.isidentifier() else msgspec.json.encode(key).decode()
                lines.append(f"{name} = {msgspec.json.encode(value).decode()}")
    return "\n".join(lines).strip() + "\n"


def check(scenario: Scenario) -> None:
    """Check what the types cannot say. Raises `CommandError` (usage)."""
    shape, workload = scenario.cluster, scenario.workload
    _check_workload_name(workload, shape.server)
    _check_kind_of_nodes(scenario)
    _check_nemesis(scenario)
    shape.check(scenario.name)
    _check_workload(workload, shape.groups)
    known: list[str] = []
    latest = 0.0
    for number, step in enumerate(scenario.step, 1):
        try:
            if 0 < step.at < latest or step.at > scenario.seconds:
                raise _wrong(f"at = {step.at:g} is not between {latest:g} and {scenario.seconds:g}")
            if shape.hold and step.expect.endswith("writes"):
                raise _wrong("with cluster.hold, the workload begins after the steps; expect logs")
            is_in_frames = step.expect.startswith(LEADER_NOT) and not (
                step.send or scenario.has_guests
            )
            if (
                step.is_directed
                and not is_in_frames
                and not (workload.kind == "lin-kv" and scenario.has_guests)
            ):
                raise _wrong(f"{step.send or step.expect!r} needs the workload lin-kv, with --bin")
            check_step(step, known)
        except CommandError as error:
            raise _wrong(f"step {number}: {error}") from None
        latest = max(latest, step.at)
        known += [step.name] if step.name else []
    for line in scenario.mix:
        try:
            check_step(Step(do=line), ())
        except CommandError as error:
            raise _wrong(f"mix {line!r}: {error}") from None
    if further := scenario.kind.code.check_scenario:
        load_code(further)(scenario)


def _check_workload_name(traffic: Traffic, server: str) -> None:
    kind, known = traffic.kind, workloads_for(traffic.api)
    is_served = server if traffic.api == CLIENT_API else kind in known
    if kind in CLIENT_WORKLOADS and not is_served:
        raise _wrong(f"the workload {kind} needs --server and --client")
    if kind not in known:
        raise _wrong(
            f"workload.kind: there is no {kind!r}{choices(kind, sorted(known))}, or a .py file"
        )


def _check_nemesis(scenario: Scenario) -> None:
    for kind in scenario.nemesis.faults:
        if not re.fullmatch(r"[\w-]{1,32}", kind) or kind.startswith("-"):
            raise _wrong(f"nemesis.faults: there is no {kind!r}{choices(kind, NEMESES)}")
        if kind in OF_LINKS and scenario.cluster.nodes < 2:
            raise _wrong(f"the nemesis {kind} needs at least 2 nodes")
    for key, text in (("on", scenario.nemesis.on), ("peer", scenario.nemesis.peer)):
        if text and not scenario.nemesis.faults:
            raise _wrong(f"nemesis.{key} needs kinds of faults; name them with --nemesis")
        _check_selectors([text] if text else [], ())


def _check_workload(traffic: Traffic, groups: int) -> None:
    workload = workloads_for(traffic.api)[traffic.kind]
    if traffic.retries and traffic.kind != "lin-kv":
        raise _wrong(f"the clients of {traffic.kind} cannot retry; use the workload lin-kv")
    if workload.needs_one_group and groups > 1:
        raise _wrong(f"the workload {traffic.kind} reads several keys at once; it needs one group")
    if workload.needs_few_keys and not 2 <= traffic.keys <= 100:
        raise _wrong(f"the workload {traffic.kind} needs 2 to 100 keys")
    if traffic.api not in workload.apis or (traffic.api == "etcd" and groups > 1):
        able = ", ".join(name for name, other in WORKLOADS.items() if traffic.api in other.apis)
        needs = f"one group, and one of: {able}" if traffic.api == "etcd" else f'the kind "{able}"'
        raise _wrong(f'workload.api = "{traffic.api}" needs {needs}')


def _check_kind_of_nodes(scenario: Scenario) -> None:
    """Refuse the settings and faults that the scenario's nodes would ignore."""
    kind, workload = scenario.kind, scenario.workload.kind
    if scenario.stage and not (workload == "lin-kv" and scenario.has_guests):
        raise _wrong("stage = true needs the workload lin-kv, with --bin")
    for table, keys in _KEYS_OF_KINDS.items():
        chosen = scenario.chosen(
            table, without=["api"] if scenario.workload.api == CLIENT_API else []
        )
        if key := next((x for x in keys if x in chosen and x not in kind.scenario_keys), None):
            needs = next(x.words.nodes for x in shipped_kinds() if key in x.scenario_keys)
            raise _wrong(
                f"{table}.{key} is for {needs}, but the workload {workload} is for {kind.words.nodes}"
            )
    if scenario.cluster.power_loss and "power_loss" not in kind.settings:
        raise _wrong(f"cluster.power_loss: {kind.words.nodes} have no such mode; remove the key")
    if scenario.cluster.nodes > kind.nodes_max:
        largest = max(shipped_kinds(), key=lambda x: x.nodes_max).words.nodes
        raise _wrong(f"cluster.nodes must be <= {kind.nodes_max}; only {largest} can have more")


def check_commands(scenario: Scenario) -> None:
    """Refuse the faults and knobs that the scenario's kind of node lacks. Raises `UsageError`."""
    for line in filter(is_tune, scenario.commands):
        parse_tune(line, scenario.kind)
    drawn = (sample_command(kind, scenario.kind) for kind in scenario.nemesis.faults)
    for line in (*scenario.faults, *drawn):
        verb, _, options = parse_command(line)
        if verb.name != DECLARED:  # only the plan knows the recipe (`cluster.chaos.plan.declared`)
            check_fits(verb, options, scenario.kind)


def warnings(scenario: Scenario) -> list[str]:
    """Return what is allowed but probably not meant: timers that cannot work, and faults that last longer than the scenario."""
    found, at, shape = [], 0.0, scenario.cluster.on_hardware({})
    if shape.has_own_timeouts and (why := timer_warning(shape.timers, hardware_of(shape))):
        found.append(f"{scenario.name}: {why}")
    for number, step in enumerate(scenario.step, 1):
        at = step.at or at
        for_ms = parse_command(step.do).options.get("for_ms", 0) if step.fault else 0
        if (ends := at + int(for_ms) / 1000) > scenario.seconds + 0.001:  # --for is rounded to ms
            found.append(
                f"{scenario.name}: step {number}: the fault would last until {ends:g} s, but the"
                f" scenario ends at {scenario.seconds:g} s; shorten --for, or raise seconds"
            )
    return found


def check_step(step: Step, known: Collection[str]) -> None:
    """Check one step. `known` are the names of earlier steps. Raises `CommandError` (usage)."""
    selectors = [parse_send(step.send)[2]] if step.send else []
    if step.expect.startswith(LEADER_NOT):
        selectors.append(step.expect.removeprefix(LEADER_NOT))
    if step.send.startswith(("add ", "remove ")):
        selectors.append(step.send.split()[1])
    if step.expect.startswith(RETURN_OF):
        selectors.append(parse_return(step.expect).selector)
    if step.expect.startswith(CHANGED):
        selectors.append(step.expect.partition(" ")[2])
    _check_selectors(selectors, [*known, step.name] if step.name else known)  # these follow `do`
    if is_tune(step.do):
        parse_tune(step.do)
    elif step.do:
        _, selector, options = parse_command(step.do)
        peers = [str(options[name]) for name in SELECTING if name in options]
        _check_selectors([selector, *peers], known)
    if step.name:
        _check_name(step)
    if step.expect.startswith("logs "):
        parse_logs(step.expect)
    elif "=" in step.expect:
        parse_conditions(step.expect)
    elif step.expect not in ("", *EXPECTATIONS, *DIRECTED) and not step.expect.startswith(
        (LEADER_NOT, RETURN_OF, *CHANGED)
    ):
        near = did_you_mean(
            step.expect, [*EXPECTATIONS, *DIRECTED, "healthy=all", "leader=1", "caughtup=all"]
        )
        valid = f"{', '.join(EXPECTATIONS)}, or a condition such as healthy=all"
        raise _wrong(f"expect: there is no {step.expect!r}{near}; choose from: {valid}")


def _check_selectors(selectors: list[str], known: Collection[str]) -> None:
    for term in (term for selector in selectors for term in re.split(",-?", selector)):
        if term not in known and not is_selector(term):
            valid = choices(term, [*known, "n3", *list(SELECTORS)[1:]])
            valid += f"; for a part of a recipe, write {term}:all" if term.isidentifier() else ""
            raise _wrong(f"{term!r} is not a selector, and no earlier step has this name{valid}")


def _check_name(step: Step) -> None:
    if is_tune(step.do):
        problem = "tune selects no nodes to name; for a heading, use title"
    elif not step.do:
        problem = "only a step with `do` has nodes to name; for a heading, use title"
    elif not is_free_for_step(step.name):
        problem = (
            f"this name is already a selector; choose another word, such as 'the_{step.name}'."
            f" The selectors are: {', '.join(SELECTORS)}"
        )
    elif not step.name.isidentifier():
        problem = (
            "later steps use it as a selector, so it must be one word; for a heading, use title"
        )
    else:
        return
    raise _wrong(f"name = {step.name!r}: {problem}")


def _stretched(line: str, factor: float) -> str:
    if not line or is_tune(line) or "for_ms" not in parse_command(line).options:
        return line
    verb, selector, options = parse_command(line)
    for_ms = min(FOR_MS_MAX, max(1, round(int(options["for_ms"]) * factor)))
    return verb.line(selector, {**options, "for_ms": for_ms})


def _wrong(text: str) -> CommandError:
    return CommandError(Exit.USAGE, text)
