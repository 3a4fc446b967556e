"""`bench replication`: compares our cluster with the bare pipe, with other products, and with itself.

Theory of operation. The sides of a comparison are started and warmed up once. Then they are measured by turns
(A B A B …), each while the others are idle. The result is the ratio of two medians, because the speed of the
machine and its other load affect both. The absolute figures are only information.

The bench has parts. `matrix` is every combination of nodes, value size and outstanding operations. Its turns
are short. The other parts have the limits, and their turns are longer.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final, override

from cluster.bench.clusters import READY_TIMEOUT_S, bench_spec
from cluster.bench.harness import LEAST_S, Bench, Needs, Results, Row, Say, temporary
from cluster.bench.peers.etcd import newest_etcd
from cluster.bench.peers.speed import EtcdSide, SyncObjSide, require_benchmark, require_peers
from cluster.bench.replication import full_card, writers
from cluster.bench.replication.contestants import STATE_BYTES, BareSide, Case, OurSide, take_turns
from cluster.bench.replication.hardware import (
    SETTINGS,
    hardware_ratios,
    install_clients,
    measure_setting,
)
from cluster.bench.replication.snapshot import measure_snapshot, snapshot_ratios
from cluster.bench.report import Ratio, judge, limit, median, quotient
from cluster.common.exits import UsageError
from cluster.common.text.suggestions import choices
from cluster.emulator.local import LocalCluster
from node.limits import KIB, LOG_STATES, LOG_STATES_SMALL, MIB

PARTS_ON_RAY: Final = ("goals", "matrix")
PARTS: Final = (*PARTS_ON_RAY, "written", "state", "start")
OURS: Final = "ours"
BARE: Final = "bare_pipe"
READS: Final = "our_reads"
SMALL: Final = Case.of(KIB, 1_000)
SINGLE: Final = Case.of(KIB, 1)
LARGE: Final = Case.of(MIB, 16)
GOAL_CASES: Final = {3: (SINGLE, SMALL, LARGE), 5: (SMALL, LARGE), 11: (SMALL, LARGE)}
WRITTEN: Final = Case(MIB, 16, 400)
STATE_VALUE_BYTES: Final = 16 * KIB
START_NODES: Final = 11

AT_LEAST: Final = {
    "vs_bare_pipe_ops_3": 0.70,
    "vs_bare_pipe_bytes_3": 0.70,
    "vs_bare_pipe_bytes_5": 0.70,
    "vs_bare_pipe_bytes_11": 0.70,
    "vs_bare_pipe_latency_3": 0.60,
    "reads_vs_writes_3": 2.0,
    "vs_etcd_ops_3": 10.0,
    "vs_pysyncobj_ops_3": 10.0,
    "writers_64_vs_bare_pipe_3": 0.4,
    "writers_64_vs_etcd_3": 1.7,
    "state_1GiB_vs_64MiB_ops": 0.7,
}
AT_MOST: Final = {"written_per_user_byte": 1.5, "first_put_s_11": 4.0}

NODE_BYTES: Final = 1_200 * MIB
"""Disk space of a node with a small state, with spare segments, two snapshots and the bare pipe's file."""


@dataclass(frozen=True, slots=True)
class ReplicationBench(Bench):
    """What is measured, how often and how long, and where the files are (removed at the end)."""

    name = "replication"
    directory: Path
    parts: tuple[str, ...] = PARTS
    nodes: tuple[int, ...] = (1, 3, 5, 7, 9, 11)
    value_bytes: tuple[int, ...] = (100, KIB, 16 * KIB, MIB)
    outstanding: tuple[int, ...] = (1, 64, 1_000)
    rounds: int = 5
    seconds: float = 2.0
    """Of one turn. In the matrix it is an eighth of this, and in `written` 30 times this."""
    state_bytes: int = 1_024 * MIB
    on: str = ""
    rows: tuple[str, ...] = field(default=(), kw_only=True)
    """The rows of the part `hardware`; default: all."""
    duration: float = field(default=0, kw_only=True)
    """The seconds for which each of them is measured; default: its own."""
    writer_nodes: tuple[int, ...] = field(default=writers.NODES, kw_only=True)
    writer_counts: tuple[int, ...] = field(default=writers.WRITERS, kw_only=True)

    def cases(self, nodes: int) -> list[tuple[Case, str]]:
        """Return what is compared with the bare pipe, each case with its part. Small values come first."""
        matrix = {Case.of(size, width) for size in self.value_bytes for width in self.outstanding}
        found = [(case, "matrix") for case in matrix]
        found += [(case, "goals") for case in GOAL_CASES.get(nodes, (SMALL,))]
        return sorted(each for each in found if each[1] in self.parts)

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        if "peers" in self.parts:
            require_peers()
            if "writers" in self.parts:
                require_benchmark()
        if self.on and not set(self.parts) <= set(PARTS_ON_RAY):
            raise UsageError("with --on, there are only the parts goals and matrix")
        for name in self.rows:
            if name not in HARDWARE_ROWS:
                raise UsageError(f"--row: there is no row {name!r}{choices(name, HARDWARE_ROWS)}")
        states = {"written": WRITTEN.keys * MIB, "state": self.state_bytes}
        state = max(states.get(part, 0) for part in self.parts)
        nodes = max(filter(self.cases, self.nodes), default=0)
        nodes = max(nodes, 2 * max(self.writer_nodes) * ("writers" in self.parts))
        largest = max(nodes * NODE_BYTES, 3 * (NODE_BYTES + (LOG_STATES + 4) * state))
        has_servers = "peers" in self.parts
        if "hardware" in self.parts:
            install_clients(self.rows or SETTINGS)
            has_servers |= newest_etcd() is not None
        return Needs(largest, linux=True, has_servers=has_servers)

    @override
    def measure(self, say: Say) -> Results:
        """Run the parts."""
        rows: list[Row] = []
        for nodes in filter(self.cases, self.nodes):
            rows += _beside_bare_pipe(self, nodes, say)
        rows += [run(self, say) for part, run in _OTHER_PARTS.items() if part in self.parts]
        if "writers" in self.parts:
            for nodes in self.writer_nodes:
                turns, with_etcd = (self.rounds, self.seconds), "peers" in self.parts
                rows += writers.rows(
                    self.directory, nodes, self.writer_counts, turns, say, with_etcd=with_etcd
                )
        if "hardware" in self.parts:
            for name in dict.fromkeys(self.rows or HARDWARE_ROWS):
                rows.append(HARDWARE_ROWS[name](self.directory, self.duration, say))
        return Results(rows, [ratio for row in rows for ratio in ratios_of(row)])


def head_of(section: str, nodes: int, case: Case) -> Row:
    """Return what a row says about its load. `batch` is the number of operations in a request."""
    return {
        "section": section,
        "nodes": nodes,
        "case": case.name,
        "value_bytes": case.value_bytes,
        "outstanding": case.outstanding,
        "batch": case.plan(0).bulk,
    }


def _beside_bare_pipe(bench: ReplicationBench, nodes: int, say: Say) -> Iterator[Row]:
    cases = bench.cases(nodes)
    say(f"{nodes} nodes: starting and warming up for {len(cases)} cases")
    with (
        OurSide(nodes, bench.directory / f"ours-{nodes}", on=bench.on) as ours,
        BareSide(nodes, bench.directory / f"bare-{nodes}") as bare,
    ):
        ours.warm()
        for case, part in cases:
            seconds = bench.seconds / (8 if part == "matrix" else 1)
            ours.fill(case)
            bare.measure(case, seconds / 4)
            sides = {
                OURS: partial(ours.measure, case, seconds),
                BARE: partial(bare.measure, case, seconds),
            }
            if (case, part) == (LARGE, "goals"):  # each turn has one snapshot, as in `_state`
                period = LOG_STATES_SMALL * STATE_BYTES
                ours.write(case, period * 3 // 2)
                sides[OURS] = partial(ours.write, case, period)
            if part == "matrix" or case == SMALL:
                reading_s = max(seconds / 2, LEAST_S if seconds >= LEAST_S else 0)
                sides[READS] = partial(ours.measure, case, reading_s, reads=True)
            yield take_turns(head_of(part, nodes, case), sides, bench.rounds, say)


def _peers(bench: ReplicationBench, say: Say) -> Row:
    """Compare with etcd and PySyncObj. Their clients have no bulks, so ours uses one future per put."""
    say("peers: starting etcd and PySyncObj")
    with (
        OurSide(3, bench.directory / "ours") as ours,
        EtcdSide(bench.directory / "etcd") as etcd,
        SyncObjSide(bench.directory / "pysyncobj") as syncobj,
    ):
        ours.warm()
        ours.fill(SMALL)
        sides = {
            OURS: partial(ours.measure, SMALL, bench.seconds, singly=True),
            "etcd": partial(etcd.measure, bench.seconds),
            "pysyncobj": partial(syncobj.measure, SMALL, bench.seconds),
        }
        versions = {"etcd": etcd.version, "pysyncobj": syncobj.version}
        head = head_of("peers", 3, SMALL) | {"batch": 1, "versions": versions}
        return take_turns(head, sides, bench.rounds, say)


def _written(bench: ReplicationBench, say: Say) -> Row:
    """Count what a new cluster writes to its files. A count needs neither rounds nor a yardstick."""
    seconds = 30 * bench.seconds
    say(f"written: loading a new cluster for {seconds:g} s")
    with OurSide(3, bench.directory / "written") as ours:
        sides = {OURS: partial(ours.measure, WRITTEN, seconds)}
        return take_turns(head_of("written", 3, WRITTEN), sides, 1, say)


def _state(bench: ReplicationBench, say: Say) -> Row:
    """Compare a large with a small state.

    A turn on the large one writes the log between two snapshots, and has one in its first half. With
    shorter turns, the median would be a turn without a snapshot.
    """
    large, small = (
        Case(STATE_VALUE_BYTES, 1_000, size // STATE_VALUE_BYTES)
        for size in (bench.state_bytes, STATE_BYTES)
    )
    period = LOG_STATES * bench.state_bytes
    say(f"state: filling; then each round writes {period / 1e9:.1f} GB, which takes minutes in all")
    with (
        OurSide(3, bench.directory / "large") as big,
        OurSide(3, bench.directory / "small") as little,
    ):
        little.warm()
        little.fill(small)
        big.fill(large)
        big.write(large, period * 3 // 4 - bench.state_bytes)
        sides = {
            "large_state": partial(big.write, large, period),
            "small_state": partial(little.write, small, period // 2),
        }
        return take_turns(head_of("state", 3, large), sides, bench.rounds, say)


def _start(bench: ReplicationBench, say: Say) -> Row:
    """Measure the time from the launch of a new cluster to its first acknowledged put."""
    directory, times = bench.directory / "start", []
    for _ in range(bench.rounds):
        with temporary(directory), contextlib.ExitStack() as stack:
            began = time.monotonic()
            cluster = stack.enter_context(LocalCluster.launch(bench_spec(START_NODES, directory)))
            stack.enter_context(cluster.client()).put(b"key", b"value", READY_TIMEOUT_S)
            times.append(round(time.monotonic() - began, 3))
    say(f"start, {START_NODES} nodes: {median(times):.2f} s")
    return {"section": "start", "nodes": START_NODES, "seconds_rounds": times, "note": None}


_OTHER_PARTS: Final[Mapping[str, Callable[[ReplicationBench, Say], Row]]] = {
    "peers": _peers,
    "written": _written,
    "state": _state,
    "start": _start,
}
HARDWARE_ROWS: Final[Mapping[str, Callable[[Path, float, Say], Row]]] = {
    **{name: partial(measure_setting, name) for name in SETTINGS},
    **full_card.ROWS,
    "disk-snapshot": measure_snapshot,
}
"""Each takes a directory, and its seconds or 0."""
_OWN_RATIOS: Final[Mapping[str, Callable[[Mapping[str, Any]], Iterator[Ratio]]]] = {
    "hardware": hardware_ratios,
    full_card.SECTION: full_card.ratios,
    "snapshot": snapshot_ratios,
}
"""By the section of a row."""


def ratios_of(row: Mapping[str, Any]) -> Iterator[Ratio]:
    """Yield the ratios of a row, each compared with its limit."""
    if row["section"] in _OWN_RATIOS:
        yield from _OWN_RATIOS[row["section"]](row)
    for name, value in _figures(row).items():
        if name in AT_MOST:
            yield limit(name, value, AT_MOST[name], disturbed=bool(row["note"]))
        else:
            yield judge(name, value, AT_LEAST.get(name), disturbed=bool(row["note"]))


def _figures(row: Mapping[str, Any]) -> dict[str, float | None]:
    def over(side: str, other: str, figure: str = "ops_per_s") -> float | None:
        return quotient(row[side][figure], row[other][figure])

    nodes, found = row["nodes"], {}
    match row["section"]:
        case "goals" if row["case"] == SINGLE.name:
            found[f"vs_bare_pipe_latency_{nodes}"] = over(BARE, OURS, "p50_ms")
        case "goals" if row["case"] == LARGE.name:
            found[f"vs_bare_pipe_bytes_{nodes}"] = over(OURS, BARE)
            found[f"bare_pipe_MB_per_s_{nodes}"] = row[BARE]["mb_per_s"]
        case "goals":
            found[f"vs_bare_pipe_ops_{nodes}"] = over(OURS, BARE)
            found[f"reads_vs_writes_{nodes}"] = over(READS, OURS)
            found[f"bare_pipe_ops_per_s_{nodes}"] = row[BARE]["ops_per_s"]
        case "peers":
            found = {f"vs_{peer}_ops_{nodes}": over(OURS, peer) for peer in row["versions"]}
        case "writers":
            name, others = f"writers_{row['outstanding']}", (BARE, *row["versions"])
            found = {f"{name}_vs_{other}_{nodes}": over(OURS, other) for other in others}
        case "written":
            found["written_per_user_byte"] = row[OURS]["written_per_user_byte"]
        case "state":
            found["state_1GiB_vs_64MiB_ops"] = over("large_state", "small_state")
        case "start":
            found[f"first_put_s_{nodes}"] = median(row["seconds_rounds"])
    return found
