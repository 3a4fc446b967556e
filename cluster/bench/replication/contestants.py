"""The two main sides of the replication benches: our cluster and the bare pipe, measured in the same way.

Both get the same plan from a separate client process and write to the same file system. CPU times come from
the kernel, and the counters of the nodes are read before and after. Before the other side begins, all nodes
have caught up, and have finished their snapshots.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Final

import psutil

from cluster.bench.children import ANSWER_TIMEOUT_S, BarePipe, start_driver
from cluster.bench.replication.bare_pipe import Plan, encode_plan
from cluster.bench.replication.driver import PacedPlan
from cluster.bench.report import median
from cluster.bench.stage import cpu_seconds
from cluster.local import LocalCluster
from cluster.spec import ClusterSpec
from cluster.system.closing import Closing
from cluster.view.frames import ClusterFrame
from node.limits import KIB, MIB
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal import SyncPolicy

READY_TIMEOUT_S: Final = 120.0
WRITE_SECONDS_MAX: Final = 300.0
"""Time for a load that ends after a number of bytes."""
WARM_STEPS_MAX: Final = 24
"""Segments that are written at most until a log reuses one."""
KEYS_MAX: Final = 10_000
STATE_BYTES: Final = 64 * MIB
OUTSTANDING_BYTES_MAX: Final = 250 * MIB
"""A client refuses operations beyond 256 MiB (`ClientConfig.pending_bytes_max`)."""

Say = Callable[[str], None]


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
    samples: dict[str, list[Sample]] = {name: [] for name in sides}
    for _ in range(rounds):
        for name, turn in sides.items():
            samples[name].append(turn())
    row = {name: medians(taken) for name, taken in samples.items()}
    speeds = ", ".join(f"{name} {side['ops_per_s']:,.0f}" for name, side in row.items())
    say(f"{head['section']}, {head['nodes']} nodes, {head['case']}: {speeds} ops/s")
    troubles = dict.fromkeys(x.trouble for taken in samples.values() for x in taken if x.trouble)
    return {**head, "rounds": rounds, **row, "note": "; ".join(troubles) or None}


def medians(samples: Sequence[Sample]) -> dict[str, Any]:
    """Return the median of each figure, and the speed of each round."""
    values: dict[str, Any] = {}
    for name in (spec.name for spec in fields(Sample) if spec.name != "trouble"):
        middle = median(getattr(sample, name) for sample in samples)
        values[name] = None if middle is None else round(middle, 4)
    return values | {"ops_per_s_rounds": [round(sample.ops_per_s, 1) for sample in samples]}


def _usage(nodes: Sequence[int], client: int) -> Counter[str]:
    """Return CPU time (ns) and written bytes so far. `nodes` are process ids, the leader's first."""
    return Counter(
        leader=_cpu_ns(nodes[0]),
        followers=sum(map(_cpu_ns, nodes[1:])),
        client=_cpu_ns(client),
        written=sum(psutil.Process(pid).io_counters().write_chars for pid in nodes),
    )


def _cpu_ns(pid: int) -> int:
    return round(cpu_seconds(pid) * 1e9)


def _sample(seen: Mapping[str, Any], used: Counter[str], nodes: int) -> Sample:
    """Return a sample from what the client has `seen`, and from how the counters grew."""
    seconds = max(1e-9, seen["seconds"])
    percent = 1e-7 / seconds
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
        written_per_user_byte=used["written"] / nodes / max(1, seen["bytes"]),
        messages_per_op=used["messages"] / max(1, seen["acked"]) or None,
        cpu_leader=used["leader"] * percent,
        cpu_follower=used["followers"] * percent / (nodes - 1) if nodes > 1 else None,
        cpu_client=used["client"] * percent,
        trouble="; ".join(troubles),
    )


def bench_spec(nodes: int, directory: Path, on: str = "") -> ClusterSpec:
    """Return a cluster with the default settings, whose data is below `directory`, or `on` the hosts of Ray."""
    name = f"bench-{os.getpid()}-{directory.name}"
    return ClusterSpec(
        name=name, data_dir=directory / "data", nodes=nodes, on=on, is_scratch=bool(on)
    )


class OurSide(Closing):
    """A `LocalCluster` and the process that drives its client."""

    def __init__(
        self, nodes: int, directory: Path, wal: SyncPolicy | None = None, on: str = ""
    ) -> None:
        directory.mkdir(parents=True)
        self._spec = replace(bench_spec(nodes, directory, on), wal=wal or SyncPolicy())
        self._filled = Case(0, 0, 0)
        with contextlib.ExitStack() as stack:
            stack.callback(shutil.rmtree, directory, ignore_errors=True)
            self.cluster = stack.enter_context(LocalCluster.launch(self._spec))
            self.cluster.wait_ready(READY_TIMEOUT_S)
            self._driver = start_driver(self.cluster, directory / "driver.err")
            stack.callback(self._driver.end)
            self._driver.hear()
            self._stack = stack.pop_all()

    def close(self) -> None:
        """End its processes."""
        self._stack.close()

    def warm(self) -> None:
        """Write until every log overwrites old segments, as the bare pipe does from its start."""
        case = Case(MIB, 16, 1)
        for _ in range(WARM_STEPS_MAX):
            self.write(case, self._spec.wal.segment_bytes)
            if all(x.snapshot and x.snapshot.wal.recycled for x in self.cluster.frame().nodes):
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
        if self._spec.on:  # the kernels that count for these processes are elsewhere
            counted = _counters(frame)
            seen = self._drive(case, seconds, **options)
            sample = _sample(seen, _counters(self._wait_idle()) - counted, len(pids))
            unknown = ("written_per_user_byte", "cpu_leader", "cpu_follower", "cpu_client")
            return replace(sample, **dict.fromkeys(unknown))  # type: ignore[arg-type]  # each may be None
        before = _counters(frame) + _usage(pids, self._driver.pid)
        seen = self._drive(case, seconds, **options)
        after = _counters(self._wait_idle()) + _usage(pids, self._driver.pid)
        return _sample(seen, after - before, len(pids))

    def _drive(self, case: Case, seconds: float, **options: Any) -> dict[str, Any]:
        plan = PacedPlan.of(case.plan(seconds), **options)
        return self._driver.ask(encode_plan(plan), seconds + ANSWER_TIMEOUT_S)

    def _wait_idle(self) -> ClusterFrame:
        def is_idle(frame: ClusterFrame) -> bool:
            unfinished = self._spec.data_dir.glob(f"*/{SNAPSHOT_DIRECTORY}/*.snap.tmp")
            return len(frame.caught_up()) == self._spec.nodes and not any(unfinished)

        return self.cluster.wait_for(is_idle, READY_TIMEOUT_S, "nodes lag behind")


def _counters(frame: ClusterFrame) -> Counter[str]:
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


class BareSide(Closing):
    """A `BarePipe`, measured in the same way."""

    def __init__(self, nodes: int, directory: Path) -> None:
        self._pipe = BarePipe(nodes, directory)

    def close(self) -> None:
        """End its processes."""
        self._pipe.close()

    def measure(self, case: Case, seconds: float) -> Sample:
        """Drive a case for about `seconds`."""
        before = self._counters()
        seen = self._pipe.run(case.plan(seconds))
        return _sample(seen, self._counters() - before, len(self._pipe.node_pids))

    def _counters(self) -> Counter[str]:
        pipe = self._pipe
        nodes = [Counter(node) for node in pipe.counters()]
        return sum(nodes, _usage(pipe.node_pids, pipe.client_pid))
