"""The two main sides of the replication benches: our cluster and the bare pipe, measured in the same way.

Both get the same plan from a separate client process and write to the same file system. CPU times come from
the kernel, and the counters of the nodes are read before and after. Before the other side begins, all nodes
have caught up, and have finished their snapshots.
"""

import contextlib
import json
import os
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Final

from cluster.bench.children import ANSWER_TIMEOUT_S, Child, ChildError, Resources
from cluster.bench.clusters import READY_TIMEOUT_S, launched
from cluster.bench.harness import Row, Say, by_turns, temporary
from cluster.bench.replication import bare_pipe
from cluster.bench.replication.bare_pipe import Plan, encode_plan
from cluster.bench.replication.driver import PacedPlan
from cluster.bench.report import median, rounded
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.readiness import caught_up_in_all_groups
from node.limits import KIB, MIB
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from node.system.counters import cpu_seconds, written_bytes
from wal import SyncPolicy

WRITE_SECONDS_MAX: Final = 300.0
"""Time for a load that ends after a number of bytes."""
WARM_STEPS_MAX: Final = 24
"""Segments that are written at most until a log reuses one."""
KEYS_MAX: Final = 10_000
STATE_BYTES: Final = 64 * MIB
OUTSTANDING_BYTES_MAX: Final = 250 * MIB
"""A client refuses operations beyond 256 MiB (`ClientConfig.pending_bytes_max`)."""


def size_text(size: int) -> str:
    """Return a number of bytes in the largest unit that divides it."""
    unit, name = next(x for x in ((MIB, "MiB"), (KIB, "KiB"), (1, "B")) if not size % x[0])
    return f"{size // unit:,} {name}"


@dataclass(frozen=True, slots=True, order=True)
class Case:
    """A load in a closed loop."""

    value_bytes: int
    outstanding: int
    keys: int

    @classmethod
    def of(cls, value_bytes: int, outstanding: int) -> Case:
        """Return a case with a small state, and with no more outstanding than a client can hold."""
        outstanding = min(outstanding, OUTSTANDING_BYTES_MAX // value_bytes)
        return cls(value_bytes, outstanding, min(KEYS_MAX, STATE_BYTES // value_bytes))

    @property
    def name(self) -> str:
        """As in "1 KiB x 1,000"."""
        return f"{size_text(self.value_bytes)} x {self.outstanding:,}"

    def plan(self, seconds: float) -> Plan:
        """Return the plan of one measurement: 4 requests in flight, or 16 if 4 cannot hold the load."""
        requests = 4 if self.outstanding * self.value_bytes <= 4 * MIB else 16
        return Plan(seconds, self.outstanding, self.value_bytes, self.keys, requests)


@dataclass(frozen=True, slots=True)
class Sample:
    """One measurement of one side. CPU in percent of one core. None: this side does not tell."""

    ops_per_s: float
    mb_per_s: float
    p50_ms: float | None = None
    p99_ms: float | None = None
    entries_per_fsync: float | None = None
    fsyncs_per_s: float | None = None
    """Per node."""
    wal_mb_per_s: float | None = None
    """Per node."""
    written_per_user_byte: float | None = None
    """Per node: all that it wrote to files (log, zeros, snapshots), over keys and values."""
    messages_per_op: float | None = None
    """Frames between the nodes."""
    cpu_leader: float | None = None
    cpu_follower: float | None = None
    """The mean of the followers."""
    cpu_client: float | None = None
    trouble: str = ""
    """Elections and errors. They can only have lowered the speed."""


Turn = Callable[[], Sample]
"""Measures one side once. On return, that side is idle."""


def take_turns(
    head: Mapping[str, Any], sides: Mapping[str, Turn], rounds: int, say: Say
) -> dict[str, Any]:
    """Measure the sides in turns (A B A B …). Return a row: `head`, the medians of each, `rounds` and `note`."""
    samples = by_turns(sides, rounds)
    row = {name: medians(taken) for name, taken in samples.items()}
    speeds = ", ".join(f"{name} {side['ops_per_s']:,.0f}" for name, side in row.items())
    say(f"{head['section']}, {head['nodes']} nodes, {head['case']}: {speeds} ops/s")
    troubles = dict.fromkeys(x.trouble for taken in samples.values() for x in taken if x.trouble)
    return {**head, "rounds": rounds, **row, "note": "; ".join(troubles) or None}


def medians(samples: Sequence[Sample]) -> Row:
    """Return the median of each figure, and the speed of each round."""
    names = (spec.name for spec in fields(Sample) if spec.name != "trouble")
    values = {name: rounded(median(getattr(x, name) for x in samples)) for name in names}
    return values | {"ops_per_s_rounds": [round(sample.ops_per_s, 1) for sample in samples]}


def usage_of(nodes: Sequence[int], client: int) -> Counter[str]:
    """Return CPU time (ns) and written bytes so far. `nodes` are process ids, the leader's first."""
    return Counter(
        leader=_cpu_ns(nodes[0]),
        followers=sum(map(_cpu_ns, nodes[1:])),
        client=_cpu_ns(client),
        written=sum(map(written_bytes, nodes)),
    )


def _cpu_ns(pid: int) -> int:
    return round(cpu_seconds(pid) * 1e9)


def sample_of(seen: Mapping[str, Any], used: Counter[str], nodes: int) -> Sample:
    """Return a sample from what the client has `seen`, and from how the counters grew."""
    seconds = max(1e-9, seen["seconds"])
    percent = 1e-7 / seconds
    written = used["written"] / nodes / max(1, seen["bytes"])
    is_counted = used["written"] or not used["bytes_written"]
    troubles = ["an election"] if used["term"] else []
    troubles += [f"{seen['errors']} failed: {seen['error']}"] if seen.get("errors") else []
    return Sample(
        ops_per_s=seen["acked"] / seconds,
        mb_per_s=seen["bytes"] / seconds / 1e6,
        p50_ms=seen["p50_ms"],
        p99_ms=seen["p99_ms"],
        entries_per_fsync=used["entries"] / used["fsyncs"] if used["fsyncs"] else None,
        fsyncs_per_s=used["fsyncs"] / nodes / seconds,
        wal_mb_per_s=used["bytes_written"] / nodes / seconds / 1e6,
        written_per_user_byte=written if is_counted else None,
        messages_per_op=used["messages"] / max(1, seen["acked"]) or None,
        cpu_leader=used["leader"] * percent,
        cpu_follower=used["followers"] * percent / (nodes - 1) if nodes > 1 else None,
        cpu_client=used["client"] * percent,
        trouble="; ".join(troubles),
    )


class LoadedCluster(Resources):
    """A cluster and the process that loads it (`driver`). Their files are in `directory` until `close`."""

    def __init__(
        self, nodes: int, directory: Path, wal: SyncPolicy | None = None, on: str = ""
    ) -> None:
        with contextlib.ExitStack() as stack:
            enter = stack.enter_context
            enter(temporary(directory))
            self.cluster = enter(launched(directory, nodes, on=on, wal=wal or SyncPolicy()))
            endpoints = self.cluster.endpoints()
            config = {
                "parent": os.getpid(),
                "cluster_id": endpoints.cluster_id.hex(),
                "nodes": dict(endpoints.nodes),
            }
            command = ["-m", f"{__package__}.driver", json.dumps(config)]
            self._driver = enter(Child("the bench's client", command, directory / "driver.err"))
            self._driver.hear()
            self._stack = stack.pop_all()

    def _recycles(self) -> bool:
        return all(x.snapshot and x.snapshot.wal.recycled for x in self.cluster.frame().nodes)


class OurSide(LoadedCluster):
    """Our cluster as one side of a comparison."""

    _filled = Case(0, 0, 0)

    def warm(self) -> None:
        """Write until every log overwrites old segments, as the bare pipe does from its start."""
        case = Case(MIB, 16, 1)
        for _ in range(WARM_STEPS_MAX):
            self.write(case, self.cluster.spec.wal.segment_bytes)
            if self._recycles():
                return

    def fill(self, case: Case) -> None:
        """Give all keys of a case their values, and empty the other keys."""
        old, self._filled = self._filled, case
        if old.keys > case.keys:
            self._drive(Case(0, 1_000, old.keys), WRITE_SECONDS_MAX, operations=old.keys)
        if (old.keys, old.value_bytes) != (case.keys, case.value_bytes):
            wide = replace(Case.of(case.value_bytes, 1_000), keys=case.keys)
            self.write(wide, case.keys * case.value_bytes)

    def write(self, case: Case, value_bytes: int) -> Sample:
        """Measure until the values add up to `value_bytes`."""
        return self.measure(case, WRITE_SECONDS_MAX, operations=value_bytes // case.value_bytes)

    def measure(self, case: Case, seconds: float, **options: Any) -> Sample:
        """Drive a case for about `seconds`. `options` are further fields of `PacedPlan`."""
        frame = self._wait_idle()
        parts = sorted(frame.nodes, key=lambda part: part.node != frame.leader())
        pids = [part.process.pid for part in parts if part.process.pid is not None]
        if self.cluster.spec.on:  # the kernels that count for these processes are elsewhere
            counted = counters_of(frame)
            seen = self._drive(case, seconds, **options)
            sample = sample_of(seen, counters_of(self._wait_idle()) - counted, len(pids))
            unknown = ("written_per_user_byte", "cpu_leader", "cpu_follower", "cpu_client")
            return replace(sample, **dict.fromkeys(unknown))  # type: ignore[arg-type]  # each may be None
        before = counters_of(frame) + usage_of(pids, self._driver.pid)
        seen = self._drive(case, seconds, **options)
        after = counters_of(self._wait_idle()) + usage_of(pids, self._driver.pid)
        return sample_of(seen, after - before, len(pids))

    def _drive(self, case: Case, seconds: float, **options: Any) -> dict[str, Any]:
        plan = PacedPlan.of(case.plan(seconds), **options)
        return self._driver.ask(encode_plan(plan), seconds + ANSWER_TIMEOUT_S)

    def _wait_idle(self) -> ClusterFrame:
        def is_idle(frame: ClusterFrame) -> bool:
            unfinished = self.cluster.spec.data_dir.glob(f"*/{SNAPSHOT_DIRECTORY}/*.snap.tmp")
            return len(caught_up_in_all_groups(frame)) == self.cluster.spec.nodes and not any(
                unfinished
            )

        return self.cluster.wait_for(is_idle, READY_TIMEOUT_S, "nodes lag behind")


def counters_of(frame: ClusterFrame) -> Counter[str]:
    """Return sums over all nodes."""
    sums: Counter[str] = Counter()
    for node in (part.snapshot for part in frame.nodes if part.snapshot is not None):
        sums.update(
            fsyncs=node.wal.fsyncs,
            entries=node.wal.entries,
            bytes_written=node.wal.bytes_written,
            messages=sum(x.frames_out for x in node.traffic.lanes if x.lane in ("control", "data")),
            term=node.groups[0].term,
        )
    return sums


class BareSide(Resources):
    """The processes of one bare pipe, measured in the same way. Its files are in `directory` until `close`."""

    def __init__(self, nodes: int, directory: Path) -> None:
        def start(role: str) -> Child:
            command = [bare_pipe.__file__, role, json.dumps(config)]
            name, errors = f"bare pipe, {role}", directory / f"{role}.err"
            return Child(
                name, command, errors, environment=os.environ, new_session=role == "leader"
            )

        with contextlib.ExitStack() as stack:
            config = {
                # Sockets need a short path.
                "directory": stack.enter_context(tempfile.TemporaryDirectory(prefix="bare-")),
                "data": str(stack.enter_context(temporary(directory))),
                "nodes": nodes,
                "node": 1,
                "parent": os.getpid(),
            }
            self._leader = stack.enter_context(start("leader"))
            self._pids: list[int] = self._leader.hear()["pids"]
            self._client = stack.enter_context(start("client"))
            self._leader.hear()
            self._stack = stack.pop_all()

    def measure(self, case: Case, seconds: float, requests: int = 0) -> Sample:
        """Drive a case for about `seconds`, with so many `requests` in flight; 0: as the case plans."""
        before, plan = self._counters(), case.plan(seconds)
        plan = replace(plan, requests=requests or plan.requests)
        seen = self._client.ask(encode_plan(plan), seconds + ANSWER_TIMEOUT_S)
        return sample_of(seen, self._counters() - before, len(self._pids))

    def _counters(self) -> Counter[str]:
        """Return the sums over all nodes, when all have applied the same."""
        deadline = time.monotonic() + ANSWER_TIMEOUT_S
        while True:
            found = [Counter[str](node) for node in self._leader.ask("counters")["nodes"]]
            if len({(each["applied"], each["keys"], each["entries"]) for each in found}) == 1:
                return sum(found, usage_of(self._pids, self._client.pid))
            if time.monotonic() > deadline:
                raise ChildError(f"bare pipe: the nodes differ: {found}")
            time.sleep(bare_pipe.ANNOUNCE_MS / 1e3)
