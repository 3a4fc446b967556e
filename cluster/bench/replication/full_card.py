"""The rows of `bench replication` in which a leader's NIC is full: elections, catching up, and a slow follower.

The goal of every row is no election. A node that catches up should get 0.8 of the capacity that new writes leave free,
and the clients half of C / (n - 1). Its time runs from its first contact until it has caught up. Beside a slow follower,
the clients should get 0.9 of C / 2.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from cluster.bench.children import ChildError, free_ports
from cluster.bench.harness import Row, Say
from cluster.bench.page import Columns, Section, table
from cluster.bench.replication.emulated import emulated, run_load
from cluster.bench.replication.hardware import SHARE_MIN
from cluster.bench.replication.senders import LEADER, SENDERS
from cluster.bench.replication.traffic import KEY_BYTES, Load, Traffic, operations_per_s
from cluster.bench.report import Ratio, judge, limit, quotient, rounded
from cluster.emulator.local import LocalCluster
from cluster.emulator.status.limits import capacity
from cluster.emulator.supervisor.control import AdminConnection
from node.hardware.notation import read_hardware
from node.limits import KIB
from node.storage.snapshots import SNAPSHOT_DIRECTORY

SECTION: Final = "full_card"
CARD: Final = "2MB/s"
PUTS: Final = Load(16 * KIB, 16)
FREE_SHARE_MIN: Final = 0.8
CATCH_UP_CLIENTS_MIN: Final = 0.5
_FILLERS: Final = {
    "puts of 16 KiB": (CARD, Load(16 * KIB, 32)),
    "gets of 64 KiB": (CARD, Load(64 * KIB, 16, reads=True, keys=4)),
    "incoming puts": (f"in:{CARD}", Load(64 * KIB, 16)),
    "puts of 512 KiB": (CARD, Load(512 * KIB, 2)),
}
_MISSED_PUTS: Final = 400
_LOOK_S: Final = 0.05
_CATCH_UP_S_MAX: Final = 120


class _Moment(NamedTuple):
    at_s: float
    acked: int


def _elections(directory: Path, seconds: float, say: Say, **settings: Any) -> Row:
    """Fill the NIC of seven nodes' leader in each way, for an equal part of the time."""
    nodes, seconds, notes = 7, seconds or 12, []
    with emulated(directory, nodes, nic=CARD, **settings) as cluster:
        first = term = _term(cluster)
        for name, (card, load) in _FILLERS.items():
            cluster.tune(nic=card)
            try:
                run = run_load(cluster, "native", load, seconds / len(_FILLERS))
            except ChildError as error:
                if _term(cluster) == term:
                    raise
                notes.append(f"{name}: {error}")
            else:
                say(
                    f"full-card, {name}: {operations_per_s(run.samples) * load.value_bytes / 1e6:.3g} MB/s"
                )
            before, term = term, _term(cluster)
            if term > before:
                causes = {x.lost_reason for part in cluster.frame().nodes if (x := part.group(0))}
                notes.append(
                    f"{name}: a leader was lost ({', '.join(sorted(filter(None, causes)))})"
                )
    return _row("full-card", nodes, seconds, term - first) | {"note": "; ".join(notes) or None}


def _slow_follower(directory: Path, seconds: float, say: Say, **settings: Any) -> Row:
    """One of two followers has a tenth of the NIC."""
    nodes, seconds = 3, seconds or 10
    with emulated(directory, nodes, nic=f"{CARD};n3=200kB/s", **settings) as cluster:
        run = run_load(cluster, "native", PUTS, seconds)
    share = operations_per_s(run.samples) * (nodes - 1) / _copies_per_s()
    say(f"slow-follower: the clients have {share:.2f} of the limit with equal followers")
    row = _row("slow-follower", nodes, seconds, run.elections)
    note = f"the computer did not keep up: {run.host_problem}" if run.host_problem else None
    return row | {"clients": rounded(share), "note": note}


def _catch_up(
    way: Literal["log", "snapshot", "new"],
    directory: Path,
    _seconds: float,
    say: Say,
    **settings: Any,
) -> Row:
    """The last node misses some puts, and then gets them while the load goes on."""
    node = 4 if way == "new" else 3
    with ThreadPoolExecutor(1) as pool, emulated(directory, 3, nic=CARD, **settings) as cluster:
        if way == "snapshot":
            cluster.tune(kept_bytes=64 * KIB)
        if way != "new":
            cluster.node.kill(f"n{node}")
        term = _term(cluster)
        with _writing(cluster) as acked:
            cluster.wait_for(lambda _: acked() >= _MISSED_PUTS, _CATCH_UP_S_MAX)
            history = _drop_log(cluster) if way == "snapshot" else 0
            start: Callable[[], object] = partial(cluster.node.start, f"n{node}")
            started = pool.submit(cluster.add_nodes if way == "new" else start)
            first, last, left = _watch(cluster, node, acked, started)
            started.result()
        elections = _term(cluster) - term
    seconds, copies = last.at_s - first.at_s, (last.acked - first.acked) * (node - 1)
    possible = seconds * _copies_per_s()
    of_free, clients = quotient(first.acked + history - left, possible - copies), copies / possible
    say(f"catch-up-{way}: {seconds:.1f} s, while the clients had {clients:.2f} of their limit")
    row = _row(f"catch-up-{way}", node, seconds, elections)
    return row | {"of_free": rounded(of_free), "clients": rounded(clients)}


@contextlib.contextmanager
def _writing(cluster: LocalCluster) -> Iterator[Callable[[], int]]:
    """Write new keys, so that a snapshot has all values of the log. Give a function that counts the answers."""

    def acked() -> int:
        if running.done():
            running.result()
        traffic.check()
        return len(traffic.samples)

    with ThreadPoolExecutor(1) as pool, SENDERS["native"](cluster, PUTS) as send:
        traffic = Traffic(send, replace(PUTS, keys=10**KEY_BYTES))
        running = pool.submit(traffic.run)
        try:
            yield acked
        finally:
            traffic.stop()


def _drop_log(cluster: LocalCluster) -> float:
    """Let the leader replace its log by a snapshot. Return by how many puts its history of events makes it larger."""
    with contextlib.closing(AdminConnection(cluster.run_dir, LEADER)) as control:
        control.request("snapshot", {"group": 0, "again": True}, _CATCH_UP_S_MAX)
    cluster.wait_for(
        lambda x: bool((state := x.node(LEADER).group(0)) and state.start > _MISSED_PUTS // 2),
        _CATCH_UP_S_MAX,
        "the leader keeps its log",
    )
    path = max((cluster.spec.node_dir(LEADER) / SNAPSHOT_DIRECTORY).glob("*.snap"))
    index = int(path.stem.rpartition("-")[2])
    return path.stat().st_size / (KEY_BYTES + PUTS.value_bytes) - index


def _watch(
    cluster: LocalCluster, node: int, acked: Callable[[], int], started: Future[Any]
) -> tuple[_Moment, _Moment, int]:
    """Return the last look before a node knew its leader, the first after it had caught up, and its lag then."""
    first = _Moment(began_s := time.monotonic(), acked())
    has_begun = False
    with LocalCluster(cluster.run_dir) as own:
        while time.monotonic() < began_s + _CATCH_UP_S_MAX:
            if started.done():
                started.result()
            now = _Moment(time.monotonic(), acked())
            states = {x.node: x.group(0) for x in own.frame().nodes}
            its, leader = states.get(node), states[LEADER]
            has_begun = has_begun or bool(its and its.leader)
            if not has_begun:
                first = now
            elif its and leader and (lag := leader.commit - its.durable) <= PUTS.callers:
                return first, _Moment(time.monotonic(), acked()), max(0, lag)
            time.sleep(_LOOK_S)
    raise ChildError(f"n{node} has not caught up within {_CATCH_UP_S_MAX} s")


def _term(cluster: LocalCluster) -> int:
    return max((x.term for part in cluster.frame().nodes if (x := part.group(0))), default=0)


def _copies_per_s() -> float:
    return capacity(read_hardware(nic=CARD), LEADER, "sent") / (KEY_BYTES + PUTS.value_bytes)


def _row(case: str, nodes: int, seconds: float, elections: int) -> Row:
    return {
        "section": SECTION,
        "case": case,
        "nodes": nodes,
        "seconds": rounded(seconds),
        "elections": elections,
        "clients": None,
        "of_free": None,
        "note": None,
    }


def _over_tcp(name: str, directory: Path, seconds: float, say: Say) -> Row:
    """There a leader knows only what its pacers measure, as on a real network."""
    return _LOCAL[name](directory, seconds, say, tcp_port=free_ports(1)[0]) | {
        "case": f"{name}-tcp"
    }


_LOCAL: Final[Mapping[str, Callable[..., Row]]] = {
    "full-card": _elections,
    "catch-up-log": partial(_catch_up, "log"),
    "catch-up-snapshot": partial(_catch_up, "snapshot"),
    "catch-up-new": partial(_catch_up, "new"),
    "slow-follower": _slow_follower,
}
ROWS: Final[Mapping[str, Callable[..., Row]]] = {
    **_LOCAL,
    **{f"{name}-tcp": partial(_over_tcp, name) for name in _LOCAL},
}


def ratios(row: Mapping[str, Any]) -> Iterator[Ratio]:
    """Yield the goals of a row."""
    name, is_late = row["case"].replace("-", "_"), bool(row["note"])
    yield limit(f"{name}_elections", row["elections"], 0)
    if row["of_free"] is not None:
        yield judge(f"{name}_of_free", row["of_free"], FREE_SHARE_MIN)
        yield judge(f"{name}_clients", row["clients"], CATCH_UP_CLIENTS_MIN)
    elif row["clients"] is not None:
        yield judge(f"{name}_clients", row["clients"], SHARE_MIN, disturbed=is_late)


def sections(rows: Sequence[Mapping[str, Any]]) -> list[Section]:
    """Return their table."""
    columns: Columns = {
        "CASE": "case",
        "NODES": "nodes",
        "SECONDS": "seconds",
        "ELECTIONS": "elections",
        "CLIENTS": "clients",
        "OF FREE": "of_free",
    }
    text = (
        "CLIENTS is their share of C / (n - 1). OF FREE is the bytes of log and snapshot that a node has made up, as a share of"
        " the capacity that the copies of new writes left free."
    )
    notes = (f"{x['case']}: {x['note']}." for x in rows if x["note"])
    return table(f"Behind a saturated emulated NIC of {CARD}", rows, columns, text, *notes)
