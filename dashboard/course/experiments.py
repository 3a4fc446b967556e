"""The experiments that a lesson can name in `show`, because no single command does them.

An experiment gets the lab and the values of `using`, and yields the lines that the learner sees. Those about
one log are in `log_experiments.py`, those about messages in `raft_experiments.py`, and those about knobs in
`knob_experiments.py`.

The `Lab` has a lesson's directory and cluster. `lab.must` runs a raftdeck command that must succeed, and `lab.writer`
writes to the cluster in the background. A frame is the cluster's status at one moment. The paper is the throughput
paper, which compares independent write-ahead logs (WAL) with state machine replication (SMR), here Raft.
"""

import heapq
import inspect
import json
import random
import shutil
import statistics
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from itertools import pairwise, product
from pathlib import Path
from typing import Annotated, Any, Final, Literal, get_type_hints

import msgspec
from msgspec import Meta

from cluster.client.types import LEASE, LINEARIZABLE, ClientError
from cluster.common.exits import CommandError, Exit
from cluster.emulator.status.conditions import parse_conditions
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.hardware import HOSTS_FIGURES
from dashboard.course import (
    dlog_experiments,
    knob_experiments,
    log_experiments,
    own_raft,
    raft_experiments,
    write_experiments,
)
from dashboard.course.example_experiments import slow_write, spread
from dashboard.course.lab import PATIENCE_S, SOURCE, SOURCE_PATH, Lab
from node.dlog.ids import Snowflake, SparseCounter, document_id
from node.raft.types import NodeId
from node.system import cluster_time, features
from wal.common.installation import PACKAGES, PREFIX, ROOT

OUTAGE_S: Final = 5.0
"""The minimum time that `outage` waits for a write."""
OUTAGE_TIMEOUTS: Final = 16
"""It also waits this many times the shortest election timeout in force, which an overloaded node stretches."""
HOURS_PER_YEAR: Final = 8_766


def outage(lab: Lab, fault: str) -> Iterator[str]:
    """Run a command, and show how long the lab's writer had to wait."""
    # Wait for an acknowledged write, so that the fault hits a working cluster.
    lab.writer.wait(OUTAGE_S)
    frame = lab.cluster.frame()
    old_leader = frame.leader()
    timeouts_s = [node.snapshot.election_timeout_ns / 1e9 for node in frame.nodes if node.snapshot]
    wait_s = max(OUTAGE_S, OUTAGE_TIMEOUTS * max(timeouts_s, default=0))
    lab.writer.take_longest_s()  # forget the waits before the fault
    yield f"$ raftdeck {fault}"
    yield lab.must(fault).partition("\n")[0]
    if not lab.writer.wait(wait_s):
        yield f"writes have stopped: none was acknowledged in {wait_s:.0f} s"
        return
    yield f"writes continue; the slowest one took {lab.writer.take_longest_s() * 1000.0:,.0f} ms"
    new_leader = lab.wait_for(parse_conditions("leader=1")).leader()
    yield f"n{new_leader} {'still leads' if new_leader == old_leader else 'leads now'}"


def stopped_clock(lab: Lab) -> Iterator[str]:
    """Stop the leader's clock, cut it off, and read by its lease. Commands would be too slow for this."""
    cluster = lab.cluster
    with cluster.client() as client:
        lab.answer(client.put_nowait(b"colour", b"green", PATIENCE_S))
        # With a stopped clock, the leader's lease never expires. Both faults outlast the wait for a new leader.
        (old_leader,) = cluster.clock.drift("leader", speed=0, seconds=2 * PATIENCE_S).nodes
        client.get(b"colour", PATIENCE_S, mode=LEASE)  # only a lease read starts the lease
        cluster.net.isolate(old_leader, seconds=2 * PATIENCE_S)
        yield f"the colour is green; the clock of n{old_leader} is stopped, and n{old_leader} is cut off"
        lab.answer(client.put_nowait(b"colour", b"yellow", PATIENCE_S))
        yield "a new leader has acknowledged: the colour is yellow"
        for name, mode in (("by its lease", LEASE), ("after asking a majority", LINEARIZABLE)):
            try:
                item = client.get(b"colour", 1, mode=mode, node=NodeId(old_leader)).item
                yield f"n{old_leader} answers {name}: {item.value.decode() if item else '–'}"
            except ClientError:
                yield f"n{old_leader} answers {name}: nothing"


def elections(lab: Lab, rounds: Annotated[int, Meta(ge=1, le=100)]) -> Iterator[str]:
    """Freeze the leader again and again. Count the terms in which nobody won."""
    results = [_election(lab) for _ in range(rounds)]
    failed_terms = [terms for terms, _ in results]
    times = [seconds for _, seconds in results]
    yield "terms without a winner, for each election: " + " ".join(map(str, failed_terms))
    split_votes = sum(terms > 0 for terms in failed_terms)
    yield f"{split_votes} of {rounds} elections had a split vote"
    yield f"without a leader: median {statistics.median(times):.2f} s, longest {max(times):.2f} s"


def _election(lab: Lab) -> tuple[int, float]:
    """Pause the leader until another node leads. Return the number of terms without a winner, and the seconds."""
    cluster = lab.cluster
    old_leader, old_term = _leadership(lab.wait_for(parse_conditions("leader=1,healthy=all")))
    cluster.node.pause(old_leader, seconds=2 * PATIENCE_S)
    began = time.monotonic()
    frame = lab.wait_for(lambda now: now.leader() not in (None, old_leader))
    seconds = time.monotonic() - began
    cluster.node.resume(old_leader)
    _, new_term = _leadership(frame)
    return new_term - old_term - 1, seconds  # the terms between the two leaders had no winner


def _leadership(frame: ClusterFrame) -> tuple[int, int]:
    """Return the leader and its term."""
    leader = frame.leader()
    assert leader is not None
    state = frame.node(leader).group(0)  # its state in the first Raft group
    assert state is not None
    return leader, state.term


def disk_failures(
    _lab: Lab,
    disks: Annotated[int, Meta(ge=1, le=1_000_000)],
    life_years: Annotated[float, Meta(ge=0.1, le=1_000)],
) -> Iterator[str]:
    """Draw a random life for each disk, replace those that fail, and count the failures of a year."""
    rng = random.Random()
    failures_per_hour = 1 / (life_years * HOURS_PER_YEAR)
    # A sorted list is a min-heap. The loop replaces the disk that fails next by a new one with its own lifetime.
    failure_times_h = sorted(rng.expovariate(failures_per_hour) for _ in range(disks))
    failures = 0
    while failure_times_h[0] < HOURS_PER_YEAR:
        heapq.heapreplace(failure_times_h, failure_times_h[0] + rng.expovariate(failures_per_hour))
        failures += 1
    yield f"one simulated year: {failures:,} of {disks:,} disks failed and were replaced"
    if failures:
        yield f"simulated: a failure every {HOURS_PER_YEAR / failures:,.1f} hours"
    yield f"Little's law: W / L = {1 / failures_per_hour:,.0f} hours / {disks:,} = {1 / failures_per_hour / disks:,.1f} hours"


def logs_and_cluster(lab: Lab, *, machines: Literal["host", "emulated"] = "host") -> Iterator[str]:
    """Run the bench of the throughput paper, and show a short table."""
    # `refusal` returns a reason if this system lacks the feature.
    if machines == "emulated" and features.refusal("benches that read the kernel's counters"):
        yield "This bench emulates machines only on Linux. Here, all nodes share this computer's disk."
        machines = "host"
    yield from _paper_on_host(lab) if machines == "host" else _paper_emulated(lab)


def _paper_on_host(lab: Lab) -> Iterator[str]:
    """Run the paper's bench on this machine's disk, and yield a table of throughputs: independent logs and Raft."""
    line = "bench smr-vs-wal --nodes 3,5 --rounds 3 --seconds 0.2"
    yield f"$ raftdeck {line}"
    rows = [
        row
        for row in json.loads(lab.must(f"{line} --json"))["rows"]
        if row["section"] == "measured"
    ]
    yield "MB/s of payload     entry  logs, added up  Raft, one by one  Raft, groups"
    for row in sorted(rows, key=lambda row: row["value_bytes"]):
        logs, single, grouped = (row[name]["mb_per_s"] for name in ("logs", "per_entry", "grouped"))
        size = f"{row['value_bytes']:,} B"
        yield f"{row['nodes']} nodes   {size:>15}  {logs:>14,.1f}  {single:>16,.3f}  {grouped:>12,.1f}"
    largest = max(rows, key=lambda row: (row["value_bytes"], row["nodes"]))
    logs = largest["logs"]["mb_per_s"]
    grouped = largest["grouped"]["mb_per_s"]
    yield f"last row: the logs are {logs / grouped:.1f} times as fast as Raft with groups"
    # Raft writes each entry once per node, and all nodes share this disk.
    yield f"the disk gets {logs:,.0f} MB/s from the logs, and {grouped * largest['nodes']:,.0f} MB/s from Raft"


def _paper_emulated(lab: Lab) -> Iterator[str]:
    """Run the paper's bench on emulated machines, and yield a table for saturated NICs and saturated disks."""
    line = "bench smr-vs-wal --emulated --quick"
    yield f"$ raftdeck {line}"
    # The bench may exit with "unknown" if this computer was too slow. Its rows are still shown, with a warning.
    rows = json.loads(lab.must(f"{line} --json", also=Exit.UNKNOWN))["rows"]
    # The table needs only the sections "cards" (saturated NICs) and "disks".
    rows = [row for row in rows if row["section"] != "fitted"]
    # A row has no rate if this computer slowed down too many rounds. Then take the fastest of these late rounds.
    kb_per_s = {
        (row["section"], row["nodes"], row["system"]): 1e3
        * (row["mb_per_s"] or max(row["late_rounds"]))
        for row in rows
    }
    yield "kB/s, emulated        logs, added up    Raft"
    for bottleneck, nodes in product(("cards", "disks"), (3, 5)):
        logs = kb_per_s[bottleneck, nodes, "WAL"]
        raft = kb_per_s[bottleneck, nodes, "SMR"]
        label = f"busy {'NICs' if bottleneck == 'cards' else bottleneck}, {nodes} nodes"
        yield f"{label:<22}{logs:>14,.0f}  {raft:>6,.0f}"
    factor = kb_per_s["disks", 5, "WAL"] / kb_per_s["disks", 5, "SMR"]
    yield f"last row: the logs are {factor:.1f} times as fast as Raft"
    if not all(row["mb_per_s"] for row in rows):
        yield HOSTS_FIGURES  # the warning that this computer limits the results


def ids(
    lab: Lab,
    generator: Literal["document", "durable time"],
    back_ms: Annotated[int, Meta(ge=0, le=1_000)],
) -> Iterator[str]:
    """Make 4,096 ids in each of 10 ms. Restart with a clock that is behind, and do that again."""
    directory = lab.place()  # a new directory, in which the counter survives the restart
    issued: list[int] = []
    now_ms = cluster_time.unix_ms()
    for _ in range(2):  # before and after the restart
        with closing(SparseCounter(directory)) as counter:
            snowflake = Snowflake(1, counter, lambda: now_ms)  # noqa: B023  # it must see the clock move
            for _ in range(10):
                now_ms += 1
                for _ in range(4_096):
                    if generator == "document":
                        issued.append(document_id(1, counter, now_ms))
                    else:
                        issued.append(snowflake.take().start)
        now_ms -= back_ms
    duplicates = sum(count > 1 for count in Counter(issued).values())
    decreases = sum(later < earlier for earlier, later in pairwise(issued))
    yield f"{len(issued):,} ids were made, and {duplicates:,} of them twice"
    yield f"ids that are smaller than the one before: {decreases:,}"


def copy_source(lab: Lab) -> Iterator[str]:
    """Copy raftdeck into the lab. All later commands of the lesson run this copy."""
    for package in PACKAGES:
        shutil.copytree(ROOT / package, lab.directory / SOURCE / package, dirs_exist_ok=True)
    # In a wheel, the packages are inside a parent package (`PREFIX`). Copy the parent's own modules too, and
    # make the copy importable under the parent's name with a symbolic link.
    if PREFIX and not (link := lab.directory / SOURCE_PATH / ROOT.name).exists():
        for path in ROOT.glob("*.py"):
            shutil.copy(path, lab.directory / SOURCE)
        link.parent.mkdir()
        link.symlink_to(Path("..", SOURCE))
    yield f"raftdeck was copied to {lab.directory / SOURCE}"


def edit(
    lab: Lab,
    file: Annotated[str, Meta(pattern=r"^[^\x00]+$")],
    old: Annotated[str, Meta(min_length=1)],
    new: str,
) -> Iterator[str]:
    """Replace a text in a file of the lab."""
    path = (lab.directory / file).resolve()
    if not path.is_relative_to(lab.directory.resolve()):
        raise CommandError(Exit.USAGE, f"edit: {file} is outside of the lesson's directory")
    content = path.read_bytes()
    if old.encode() not in content:
        raise CommandError(Exit.FAILED, f"edit: {file} does not have the text {old!r}")
    path.write_bytes(content.replace(old.encode(), new.encode(), 1))
    yield from (f"{file}:", f"- {old}", f"+ {new}")


def plant(
    lab: Lab,
    old: Annotated[str, Meta(min_length=1)],
    new: str,
    node: Literal["reference", "full"] = "reference",
) -> Iterator[str]:
    """Put a new copy of the reference Raft node, or of the full one, into the lab, with one text replaced."""
    # `own_raft.copy` does not overwrite, so first remove the copy that an earlier step has edited.
    (lab.directory / own_raft.FILES[node]).unlink(missing_ok=True)
    yield from edit(lab, own_raft.copy(node, lab.directory).name, old, new)


def reference(
    _lab: Lab, methods: list[str], node: Literal["reference", "full"] = "reference"
) -> Iterator[str]:
    """Show methods of the reference Raft node, or of the full one."""
    for name in methods:
        yield from (*own_raft.excerpt(name, node), "")


Experiment = Callable[..., Iterator[str]]
_WITH_CLUSTER: Final[tuple[Experiment, ...]] = (
    outage,
    stopped_clock,
    elections,
    *knob_experiments.EXPERIMENTS,
    *dlog_experiments.EXPERIMENTS,
    *raft_experiments.EXPERIMENTS,
    *write_experiments.EXPERIMENTS,
)
_OTHERS: Final[tuple[Experiment, ...]] = (
    disk_failures,
    logs_and_cluster,
    ids,
    copy_source,
    edit,
    plant,
    reference,
    slow_write,
    spread,
)
EXPERIMENTS: Final[Mapping[str, Experiment]] = {
    experiment.__name__: experiment
    for experiment in (*log_experiments.EXPERIMENTS, *_WITH_CLUSTER, *_OTHERS)
}


def check_call(name: str, using: Mapping[str, Any], *, has_cluster: bool) -> None:
    """Check that a step's `show` names an experiment, and that `using` fits its parameters. Raises ValueError."""
    experiment = EXPERIMENTS.get(name)
    if experiment is None:
        raise ValueError(f"show: choose from: {', '.join(EXPERIMENTS)}")
    if experiment in _WITH_CLUSTER and not has_cluster:
        raise ValueError(f"{name} needs a table [cluster]")
    types = get_type_hints(experiment, include_extras=True)
    try:
        inspect.signature(experiment).bind(None, **using)  # None stands for the lab
        for key, value in using.items():
            msgspec.convert(value, types[key])
    except (TypeError, msgspec.ValidationError) as error:
        takes = ", ".join(key for key in types if key not in ("lab", "_lab", "return")) or "nothing"
        raise ValueError(f"using: {error}; {name} takes: {takes}") from None
    if experiment is raft_experiments.scenario:
        raft_experiments.part_of(**using)  # raises if the scenario or its part does not exist


def call(name: str, lab: Lab, using: Mapping[str, Any]) -> Iterator[str]:
    """Run an experiment and return its lines. `check_call` has already validated `name` and `using`."""
    return EXPERIMENTS[name](lab, **using)
