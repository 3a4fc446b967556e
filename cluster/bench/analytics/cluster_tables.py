"""The set-ups of tables 8.2 to 8.4, 8.6 and 8.8 of the DLog document, on this machine.

The first turn of each load is not counted, because its clients connect and find the sequencers in it.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count, cycle
from pathlib import Path
from typing import Final

import psutil

from cluster.bench.dlog.stage import TIMEOUT_S, VALUE, staged
from cluster.bench.harness import Row, Say, by_turns, medians_of, timed
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.percolator.client import Percolator
from cluster.client.dlog.producer import Producer, Receipt
from cluster.client.dlog.transactional import TransactionalProducer
from cluster.emulator.local import LocalCluster
from cluster.emulator.status import dlog
from node.dlog.copysets import Rule
from node.dlog.quorums import Replication
from node.dlog.records import Record
from wal.common.quantiles import quantile

PARTITIONS_PER_NODE: Final = 10
PRODUCERS: Final = 10
_BATCH: Final = 250
_LOG: Final = "partition"
"""The log for reads and transactions."""
_Turn = Callable[[float], Row]
"""Runs a load for some seconds."""


def tables(directory: Path, seconds: float, say: Say, rounds: int = 3) -> Iterator[Row]:
    """Yield the medians of each load. `per_s` counts records of 1 KiB, or transactions."""

    def measure(turns: Mapping[str, _Turn]) -> Iterator[Row]:
        sides = {who: partial(turn, seconds) for who, turn in turns.items()}
        by_turns(sides, 1)
        samples = by_turns(sides, rounds, say, lambda row: f"{row['per_s']:,.0f}/s")
        return ({"who": who, **medians_of(own)} for who, own in samples.items())

    for nodes in (5, 10):
        say(f"{nodes} nodes, {nodes * PARTITIONS_PER_NODE} partitions")
        with staged(directory, nodes) as (cluster, admin):
            rules: tuple[Rule, ...] = ("record", "partition") if nodes == 10 else ("record",)
            with ExitStack() as stack:
                who = f"write, {nodes} nodes, copyset per "
                yield from measure({who + x: _writes(cluster, admin, x, stack) for x in rules})
            if nodes == 10:
                yield from measure({"read": partial(_read, admin)})
                for who, load in _TRANSACTIONS.items():
                    with ExitStack() as stack:
                        yield from measure({who: load(admin, stack)})


def _writes(cluster: LocalCluster, admin: Admin, rule: Rule, stack: ExitStack) -> _Turn:
    """Create a log that is named after its rule. A turn also reports what one node uses."""
    nodes = cluster.spec.nodes
    partitions = range(nodes * PARTITIONS_PER_NODE)
    admin.create(rule, len(partitions), replication=Replication(3, 2, 1, rule))
    producer = stack.enter_context(Producer(admin.endpoints, rule, timeout=TIMEOUT_S))
    for partition in partitions:  # a short first turn would not reach them all
        producer.send(VALUE, partition=partition)
    producer.flush()
    order = cycle(partitions)

    def turn(seconds: float) -> Row:
        before = _used(cluster)
        taken_s, row = timed(_write, producer, order, seconds)
        *after, rss = _used(cluster)
        cpu_s, fsyncs, sent = (
            (b - a) / nodes / taken_s for a, b in zip(before[:3], after, strict=True)
        )
        return row | {
            "cpu_percent": 100 * cpu_s,
            "fsyncs_per_s": fsyncs,
            "gbit_per_s": 8e-9 * sent,
            "rss_mb": rss / nodes / 1e6,
        }

    return turn


def _used(cluster: LocalCluster) -> tuple[float, ...]:
    """Return the sums over all nodes: CPU seconds, fsyncs of the logs, bytes sent, and memory."""
    frame = cluster.wait_for(lambda x: len(dlog.reports(x)) == len(x.nodes), TIMEOUT_S)
    processes = [psutil.Process(part.process.pid) for part in frame.nodes]
    lanes = [x for part in frame.nodes if part.snapshot for x in part.snapshot.traffic.lanes]
    return (
        sum(sum(each.cpu_times()[:2]) for each in processes),
        sum(report.fsyncs for report in dlog.reports(frame).values()),
        sum(lane.bytes_out for lane in lanes if lane.lane != "admin"),
        sum(each.memory_info().rss for each in processes),
    )


def _row(done: int, taken_s: float, times: list[float]) -> Row:
    return {
        "per_s": done / taken_s,
        "p99_ms": quantile((1e3 * seconds for seconds in times), 0.99),
    }


def _write(producer: Producer, partitions: Iterator[int], seconds: float) -> Row:
    """Keep eight batches in flight. They go to the partitions in turn."""
    flying, times, began = deque[tuple[float, Receipt]](), list[float](), time.monotonic()
    while (is_sending := time.monotonic() < began + seconds or not times) or flying:
        while is_sending and len(flying) < 8:
            records = _BATCH * [Record(VALUE)]
            flying.append((time.monotonic(), producer.send_many(records, next(partitions))))
        sent_at, receipt = flying.popleft()
        receipt.result()
        times.append(time.monotonic() - sent_at)
    return _row(_BATCH * len(times), time.monotonic() - began, times)


def _read(admin: Admin, seconds: float) -> Row:
    """Read the whole log, repeatedly. Only the polls count, and not the start of a consumer."""
    done, times = 0, list[float]()
    while sum(times) < seconds or not times:
        with Consumer(admin.endpoints, _LOG, follow=False, timeout=TIMEOUT_S) as consumer:
            while not consumer.has_ended:
                taken_s, records = timed(lambda: len(consumer.poll()))
                done += records
                times.append(taken_s)
    return _row(done, sum(times), times)


def _log_transactions(admin: Admin, stack: ExitStack) -> _Turn:
    """Each of ten producers writes to two partitions in a transaction, as with Kafka."""

    def transact(producer: TransactionalProducer, number: int) -> None:
        with producer.transaction():
            for partition in (number, number + PRODUCERS):
                producer.send(_LOG, VALUE, partition=partition)

    start = partial(TransactionalProducer, admin.endpoints, expire_s=TIMEOUT_S, timeout=TIMEOUT_S)
    producers = (stack.enter_context(start(f"bench {number}")) for number in range(PRODUCERS))
    return partial(_in_threads, [partial(transact, x, n) for n, x in enumerate(producers)])


def _percolator_transactions(admin: Admin, stack: ExitStack) -> _Turn:
    """The document's method: ten coordinators with their own timestamps. Each transaction writes two new keys."""
    keys = count()

    def transact(store: Percolator) -> None:
        with store.transaction() as transaction:
            for _ in range(2):
                transaction.put(b"%d" % next(keys), VALUE)

    start = partial(Percolator, admin.endpoints, "snowflake", timeout=TIMEOUT_S)
    stores = (stack.enter_context(start()) for _ in range(PRODUCERS))
    return partial(_in_threads, [partial(transact, store) for store in stores])


def _in_threads(operations: Sequence[Callable[[], None]], seconds: float) -> Row:
    """Repeat each operation in a thread of its own, at least once."""
    began = time.monotonic()

    def repeat(operation: Callable[[], None]) -> list[float]:
        own = [timed(operation)[0]]
        while time.monotonic() < began + seconds:
            own.append(timed(operation)[0])
        return own

    with ThreadPoolExecutor(len(operations)) as pool:
        times = [each for own in pool.map(repeat, operations) for each in own]
    return _row(len(times), time.monotonic() - began, times)


_TRANSACTIONS: Final = {
    "transactions": _log_transactions,
    "Percolator transactions": _percolator_transactions,
}
