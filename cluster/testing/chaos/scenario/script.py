"""The script format of raftdeck: a TOML file with a cluster, a workload, invariants and steps.

    title = "The leader dies"

    [[step]]
    at = 1
    say = "The others must elect a new leader."
    do = "node kill leader --for 2s"
    expect = "writes"

`do` is a command of `raftdeck`. Loading turns it into a value (`commands`), and `expect` and `send` too (`expectations`).
docs/reference/chaos-tests.md explains every key. A file is checked completely before anything
runs. It runs no code but the Python file that `workload.kind` may name.
`cluster.testing.chaos.play.player` plays the steps.
"""

import math
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from itertools import cycle
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from cluster.common.exits import CommandError, UsageError
from cluster.common.names import NUMBERED, NodeNames
from cluster.common.scenario_terms import SECONDS_MAX, LatencyDist
from cluster.common.text.command_line import Command
from cluster.common.text.suggestions import choices
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.kind.names import load_kind
from cluster.emulator.kind.protocol import OF_WATCHED_DISKS, NodeKind
from cluster.emulator.knobs.hardware import check_named_nodes, check_size, hardware_of, merged
from cluster.emulator.knobs.joining import Joining
from cluster.emulator.knobs.presets import texts_in
from cluster.emulator.knobs.steps import Tune
from cluster.emulator.knobs.timers import answer_s
from cluster.emulator.status.expectation import Expectation
from cluster.testing.chaos.scenario.commands import Fault
from cluster.testing.chaos.scenario.expectations import Directed, LeaderNot, Send, VotersChanged
from cluster.testing.chaos.scenario.kinds import WorkloadName
from cluster.testing.chaos.scenario.moments import Moment
from cluster.testing.chaos.scenario.nemesis import draw_faults
from cluster.testing.chaos.workloads import GUEST_WORKLOADS
from cluster.testing.chaos.workloads.catalog import CLIENT_API
from node.config import (
    APPEND_BATCHES_MAX,
    BROKER_SESSION_MS,
    ELECTION_MS,
    ENGINES,
    GROUPS_MAX,
    GUESTS_MAX,
    NODES_MAX,
    TIMER_MS_MAX,
    Timers,
)
from node.hardware.notation import NONE, texts_of
from wal import SyncPolicy
from wal.faults.draws import Stream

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
    election_ms: ElectionMs | None = None
    """Without it and the two ends below, the timeouts follow the hardware and the API."""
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
    realistic: bool = True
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
        low = self.election_ms_min or self.election_ms or ELECTION_MS[0]
        return Timers(min(50, low // 3), low, self.election_ms_max or min(2 * low, TIMER_MS_MAX))

    @property
    def has_own_timeouts(self) -> bool:
        """Whether the election timeouts are chosen, and so follow neither the hardware nor the API."""
        if self.hardware or any(
            texts_of(self).values()
        ):  # stored runs name the default `election_ms`
            return bool(self.election_ms_min) or self.timers != ScenarioCluster().timers
        return bool(self.election_ms or self.election_ms_min or self.election_ms_max)

    def settings(self) -> dict[str, Any]:
        """Return the fields of `ClusterSpec` that the keys choose for each node. A lesson uses this too."""
        same = (
            "latency_ms",
            "latency_dist",
            "groups",
            "engine",
            "slow",
            "realistic",
            "failover_ms",
            "hold",
            "pre_vote",
            "append_batches",
            "power_loss",
        )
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
            raise UsageError(f"{name} needs at least {self.nodes_min} nodes")
        if self.engine not in ENGINES:
            raise UsageError(
                f"cluster.engine: there is no {self.engine!r}{choices(self.engine, ENGINES)}"
            )
        texts = texts_of(self.on_hardware({}))
        check_size(texts["regions"], self.nodes)
        check_named_nodes(texts, self.nodes)
        _, low, high = self.timers
        if high < low:
            raise UsageError(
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
    """With "etcd" or "kafka", the clients use the gateways of that API, so the faults of clients hit them.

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
    redelivery_s: Annotated[float, Meta(ge=0, le=600)] | None = None
    """Within this time, a queue promises to deliver a value again whose consumer has ended."""
    expensive_percent: Annotated[int, Meta(ge=0, le=100)] = 0
    """On etcd's API, a write that is slow to apply is under way for at most this share of the time."""
    roaming: bool = False
    """The clients of a real etcd ask all members, and each moves to the next one every second."""


class Invariants(_Table, frozen=True):
    """`[invariants]`: limits that are judged in addition to what every run must hold."""

    elections_max: Annotated[int, Meta(ge=0)] | None = None
    gap_s_max: Annotated[float, Meta(ge=0, le=SECONDS_MAX)] | None = None
    memory_mb_max: Annotated[int, Meta(ge=0)] | None = None
    descriptors_max: Annotated[int, Meta(ge=0)] | None = None
    availability_min: Annotated[float, Meta(ge=0, le=1)] | None = None
    """The share of the operations that a user's nodes must serve."""
    every_node_serves: bool | None = None
    """Whether as many of a user's nodes must serve after the faults as before. Otherwise fewer give a warning."""


class Nemesis(_Table, frozen=True):
    """`[nemesis]`: kinds of faults that begin and end at random (`cluster.testing.chaos.scenario.nemesis`)."""

    faults: tuple[str, ...] = ()
    """Those of `NEMESES`, and faults that a recipe declares."""
    interval_s: Annotated[float, Meta(ge=0.1, le=SECONDS_MAX)] = 10
    on: str = ""
    """A selector for the nodes that the faults strike, in place of drawn ones."""
    peer: str = ""
    """A selector for the other ends of the links that they strike, in place of all nodes."""

    def step(self, shape: type[Step], at: float, fault: Fault) -> Step:
        """Return the step for a drawn fault, with `on` and `peer` in place of its nodes."""
        if (self.on or self.peer) and fault.verb.name == "net-ring":
            fault = Fault(ACTIONS_BY_NAME["net-partition"], "n1", fault.options)
        if self.peer and fault.verb.name == "net-partition":  # it would have three sides
            fault = Fault(ACTIONS_BY_NAME["net-cut"], fault.selector, fault.options)
        if self.peer and fault.verb.group == "net":
            fault = fault.with_options(peer=self.peer)
        if self.on:
            return Step(at=at, do=fault.at(self.on), optional=True)
        return shape(at=at, do=fault, optional=True)


class Step(_Table, frozen=True):
    """`[[step]]`. Without `at` (seconds), it follows the step before at once."""

    at: Annotated[float, Meta(ge=0, le=SECONDS_MAX)] = 0
    title: str = ""
    say: str = ""
    do: Command | None = None
    name: str = ""
    """Later steps can select the nodes of this one by this word."""
    expect: Expectation | None = None
    optional: bool = False
    """Whether other faults may keep this one from striking."""
    send: Send | None = None
    """Requests for a user's nodes, after `do`: "write 3 to leader" or "read to n2". "stop" ends the workload."""
    hint: str = ""
    """Advice that is shown if this step fails."""
    when: Moment | None = None
    """A moment that the step waits for after `at`, such as "n2 starts"."""
    seed: Annotated[int, Meta(ge=0)] | None = None
    """For the choices of `do`. Without it, they follow from the seed of the run and the number of the step."""
    within_s: Annotated[float, Meta(gt=0, le=600)] | None = None
    """How long the step waits for its moment, its command or its expectation. Without it, the kind of cluster decides."""

    @property
    def fault(self) -> Fault | None:
        """`do`, unless that turns knobs, adds nodes or only shows the cluster."""
        return self.do if isinstance(self.do, Fault) else None

    @property
    def for_ms(self) -> int:
        """The `--for` of its fault; 0 if there is none."""
        return self.fault.for_ms if self.fault else 0

    @property
    def is_directed(self) -> bool:
        """Whether only a `cluster.testing.kinds.program.directed.DirectedPlayer` can play it."""
        return bool(self.send) or isinstance(self.expect, Directed | LeaderNot | VotersChanged)

    def stretched(self, factor: float) -> Self:
        """Return it with a `--for` that is longer by a factor."""
        return replace(self, do=self.fault.stretched(factor)) if self.fault else self


class AimedStep(Step, frozen=True):
    """A drawn fault that strikes the leader, if one is known at its time."""


class TimedStep(Step, frozen=True):
    """A drawn fault whose moment has just come. `waiting` is the step that waits for that moment in another run."""

    waiting: Step = Step()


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
    mix: dict[Command, Annotated[int, Meta(ge=1, le=1_000)]] = {}
    nemesis: Nemesis = Nemesis()
    hint: str = ""
    """Advice that is shown if the verdict is not `pass`."""
    changes: str = ""
    """What raftdeck has changed or left out for a way to run it. It is shown with the verdict."""
    stage: bool = False
    """Whether it is an exercise for a user's Raft: its commands are not printed, and a failure names the rule."""
    is_built_in: bool = False
    """Whether it was loaded from raftdeck's own scenarios. No file can set it, so a user's copy is the user's."""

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
    def commands(self) -> list[Command]:
        """The commands of all steps and of the mix."""
        return [*(step.do for step in self.step if step.do), *self.mix]

    @property
    def faults(self) -> list[Fault]:
        """The commands with a verb of the fault table."""
        return [one for one in self.commands if isinstance(one, Fault)]

    @property
    def adds_nodes(self) -> bool:
        """Whether it has the command `node add`."""
        return any(isinstance(one, Joining) for one in self.commands)

    @property
    def tunes(self) -> list[Tune]:
        """The commands that turn knobs."""
        return [one for one in self.commands if isinstance(one, Tune)]

    @property
    def needs_power_loss(self) -> bool:
        """Whether the nodes must keep unsynced data in memory, so that a fault can take it."""
        verbs = (fault.verb for fault in self.faults)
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
            or any(fault.verb.name in OF_WATCHED_DISKS for fault in self.faults)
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
            replace(step.stretched(factor), at=min(seconds, step.at * factor)) for step in self.step
        ]
        return replace(self, seconds=seconds, step=tuple(steps))

    def with_only(self, steps: Iterable[Step]) -> Scenario:
        """Return the scenario with these steps and no drawn ones. It gets longer if their faults need that."""
        ordered, at, seconds = [], 0.0, self.seconds
        for step in steps:
            at = min(max(at, round(step.at, 3)), SECONDS_MAX)
            if (end_s := round(at + step.for_ms / 1000, 3)) > seconds and (
                step.optional or at > seconds
            ):
                seconds = min(math.ceil(end_s), SECONDS_MAX)
            ordered.append(replace(step, at=at))
        return replace(self, seconds=seconds, step=tuple(ordered), mix={}, nemesis=Nemesis())

    def steps_of(self, seed: int, *, names: NodeNames = NUMBERED) -> list[Step]:
        """Return the steps of a run. A mix begins a fault about every second, so that some overlap."""
        steps: list[Step] = []
        for step in self.step:
            steps.append(replace(step, at=step.at or (steps[-1].at if steps else 0)))
        weighted = [command for command, weight in self.mix.items() for _ in range(weight)]
        draws, at = Stream(seed, "mix"), 0.5
        while weighted and at < self.seconds - 0.4:
            command = draws.pick(weighted)
            if isinstance(command, Fault) and "for_ms" in command.verb.options:
                drawn_ms = draws.between(5, 20) * 100
                command = Fault(
                    command.verb, command.selector, {"for_ms": drawn_ms, **command.options}
                )
            steps.append(Step(at=at, do=command, optional=True))
            at += draws.between(4, 18) / 10
        times = {"interval_s": self.nemesis.interval_s, "seconds": self.seconds}
        for kind in dict.fromkeys(self.nemesis.faults):
            nodes = self.cluster.nodes
            faults = draw_faults(kind, nodes, seed, names=names, target=self.kind, **times)
            shapes = cycle((AimedStep, AimedStep, Step))
            steps += [self.nemesis.step(next(shapes), at, fault) for at, fault in faults]
        return sorted(steps, key=lambda step: step.at)
