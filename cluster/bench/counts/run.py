"""`bench counts`: what a request costs in calls. Exact counts show a change of 2 %, which timings cannot.

nodes     a put, a batch, a read and an idle second, on three real nodes
etcd      a put through the leader's etcd gateway
kafka     a record through the leader's Kafka gateway
commands  the modules that `kv put` and `status` import
exact     the cases of `nodes` in the simulator (`exact.py`)

cProfile counts all threads. So does strace, in a separate pass.
On real processes, `follower` is the mean of both followers, and the counts include heartbeats, status reports and the
traces of sampled writes. The exact counts leave the last two out.
"""

import contextlib
import math
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, override

import psutil

from cluster.bench.children import ANSWER_TIMEOUT_S, ChildError, run_python
from cluster.bench.clusters import launched
from cluster.bench.counts.exact import BATCH, KEY, VALUE, exact_counts
from cluster.bench.counts.meters import (
    Calls,
    NotCountedError,
    Work,
    function_calls,
    hooked,
    repeat,
    system_calls,
)
from cluster.bench.dlog.stage import staged
from cluster.bench.harness import Bench, Needs, Results, Row, Say
from cluster.bench.page import Section, table
from cluster.bench.report import BenchReport
from cluster.client.api import Client
from cluster.common.exits import MissingExtraError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import require_extra
from cluster.emulator.status.frames import ClusterFrame
from node.limits import MIB
from node.status.metrics import GroupSnapshot

_METERS: Final = {"calls": (function_calls, math.inf), "system_calls": (system_calls, 50)}
"""By field: the meter, and its limit of requests. strace makes a request several times slower."""
_IDLE_S: Final = 3
_SETTLE_S: Final = 3
"""After this time without requests, the nodes doze."""
_WARM_S: Final = 1.5
"""The supervisor needs this time to adapt the sampling of write traces to a new rate of writes."""
_COMMANDS: Final = {"kv put": ("kv", "put", "key", "value"), "status": ("status",)}
_PRINT_MODULES: Final = "import sys; from raftdeck.__main__ import main; code = main(); print(*sys.modules); sys.exit(code)"


@dataclass(frozen=True, slots=True)
class CountsBench(Bench):
    """A count on real nodes is the mean of `requests`. The report lists the `top` names of each count."""

    name = "counts"
    directory: Path
    parts: Sequence[str] = ("nodes", "etcd", "kafka", "commands", "exact")
    requests: int = 300
    top: int = 0

    @override
    def needs(self) -> Needs:
        """See `Bench`."""
        return Needs(3 * 256 * MIB)

    @override
    def measure(self, say: Say) -> Results:
        """No figure has a goal. A count that is unknown is None, and the row's `note` says why."""
        parts = {
            "nodes": self._nodes,
            "etcd": self._etcd,
            "kafka": self._kafka,
            "commands": self._commands,
            "exact": self._exact,
        }
        rows: list[Row] = []
        for part in dict.fromkeys(self.parts):
            say(f"counting: {part}")
            try:
                rows += parts[part]()
            except MissingExtraError as error:
                rows.append(_unknown(part, "port") | {"note": str(error)})
        return Results(rows, [])

    def _nodes(self) -> Iterator[Row]:
        with (
            hooked(self.directory),
            launched(self.directory) as cluster,
            Client(cluster.endpoints(), ANSWER_TIMEOUT_S) as client,
        ):
            for case, work, times in (
                ("put", partial(client.put, KEY, VALUE), self.requests),
                ("batch", partial(client.put_many, BATCH), max(1, self.requests // 10)),
                ("read", partial(client.get, KEY), self.requests),
            ):
                _warm_up(work)
                yield from self._count(_Roles(cluster), case, work, times)
            roles = _Roles(cluster)
            time.sleep(_SETTLE_S)
            yield from self._count(roles, "idle second", partial(time.sleep, 1), _IDLE_S)

    def _etcd(self) -> list[Row]:
        require_extra("etcd", "aetcd")
        import grpc
        from aetcd.rpc import rpc_pb2, rpc_pb2_grpc

        with hooked(self.directory), launched(self.directory, etcd=True, etcd_port=0) as cluster:
            roles = _Roles(cluster, cluster.api_endpoints("etcd"))
            request = rpc_pb2.PutRequest(key=KEY, value=VALUE)
            try:
                with grpc.insecure_channel(roles.address) as channel:
                    put = partial(rpc_pb2_grpc.KVStub(channel).Put, request, ANSWER_TIMEOUT_S)
                    _warm_up(put)
                    return self._count(roles, "etcd", put, self.requests)
            except grpc.RpcError as error:
                raise ChildError(f"a put through the etcd gateway failed: {error}") from None

    def _kafka(self) -> list[Row]:
        require_extra("kafka", "kafka")
        from kafka import KafkaProducer
        from kafka.errors import KafkaError

        def produce() -> None:
            producer.send(topic, VALUE).get(ANSWER_TIMEOUT_S)

        # With a preferred leader, one node leads both the map and the partition.
        stage = staged(self.directory, 3, kafka=True, kafka_port=0, preferred_leader=1)
        with hooked(self.directory), stage as (cluster, admin):
            topic, servers = admin.create("counted").name, cluster.kafka_bootstrap()
            admin.offsets(topic)  # it waits for the sequencer
            cluster.wait_for(_is_led_by_one, ANSWER_TIMEOUT_S, "n1 does not lead")
            try:
                producer = KafkaProducer(bootstrap_servers=servers, acks="all", linger_ms=0)
                with contextlib.closing(producer):
                    _warm_up(produce)
                    roles = _Roles(cluster, cluster.api_endpoints("kafka"))
                    return self._count(roles, "kafka", produce, self.requests)
            except KafkaError as error:
                raise ChildError(f"a write through the Kafka gateway failed: {error}") from None

    def _commands(self) -> Iterator[Row]:
        with launched(self.directory) as cluster:
            for case, words in _COMMANDS.items():
                printed = run_python("-c", _PRINT_MODULES, *words, "--cluster", cluster.spec.name)
                packages = Counter(x.partition(".")[0] for x in printed.splitlines()[-1].split())
                yield {"section": "commands", "case": case} | self._mean("modules", packages, 1)

    def _exact(self) -> Iterator[Row]:
        for count in exact_counts():
            yield (
                {"section": "exact", "case": count.case, "who": count.who}
                | self._mean("calls", count.functions | count.others, count.times)
                | {"functions": sum(count.functions.values()) / count.times}
            )

    def _count(self, roles: _Roles, case: str, work: Work, times: int) -> list[Row]:
        """Do the work once for each meter, so that one meter does not slow down the other's processes."""
        rows = {who: _unknown(case, who) for who in roles.pids}
        pids = [pid for own in roles.pids.values() for pid in own]
        for name, (meter, times_max) in _METERS.items():
            done = int(min(times, times_max))
            try:
                counted = meter(self.directory, pids, partial(repeat, work, done))
            except NotCountedError as error:
                rows = {who: row | {"note": str(error)} for who, row in rows.items()}
                continue
            for who, own in roles.pids.items():
                calls = sum((Counter(counted[pid]) for pid in own), Counter[str]())
                rows[who] |= self._mean(name, calls, done * len(own))
        if roles.have_changed():
            note = {"note": "an election disturbed the count; stop the machine's other work"}
            return [_unknown(case, who) | note for who in roles.pids]
        return list(rows.values())

    def _mean(self, name: str, calls: Calls, times: int) -> Row:
        row: Row = {name: round(sum(calls.values()) / times, 2)}
        if top := Counter(calls).most_common(self.top):
            row[f"top_{name}"] = {what: round(count / times, 2) for what, count in top}
        return row


class _Roles:
    """The processes to count: the leader, the followers, and the leader's gateway among `addresses`.

    If a meter slowed down only one follower, that one would fall behind and handle several requests at once.
    """

    def __init__(self, cluster: LocalCluster, addresses: Mapping[int, str] | None = None) -> None:
        frame = cluster.wait_ready(ANSWER_TIMEOUT_S)
        leader = frame.leader()
        assert leader is not None
        self._cluster, self._terms = cluster, _terms(frame)
        pids = {part.node: part.process.pid for part in frame.nodes if part.process.pid}
        self.pids = {"leader": [pids.pop(leader)], "follower": list(pids.values())}
        self.address = addresses[leader] if addresses else ""
        if self.address:
            self.pids["port"] = [_listener(cluster, int(self.address.rpartition(":")[2]))]

    def have_changed(self) -> bool:
        return _terms(self._cluster.frame()) != self._terms


def _warm_up(work: Work) -> None:
    work()  # the first request also connects
    end = time.monotonic() + _WARM_S
    while time.monotonic() < end:
        work()


def _groups(frame: ClusterFrame) -> Iterator[GroupSnapshot]:
    return (group for part in frame.nodes if part.snapshot for group in part.snapshot.groups)


def _terms(frame: ClusterFrame) -> set[tuple[int, int]]:
    return {(group.group, group.term) for group in _groups(frame)}


def _is_led_by_one(frame: ClusterFrame) -> bool:
    return {group.leader for group in _groups(frame)} == {1}


def _listener(cluster: LocalCluster, port: int) -> int:
    for child in psutil.Process(cluster.supervisor_pid).children():
        sockets = child.net_connections("tcp")
        if any(x.status == psutil.CONN_LISTEN and x.laddr.port == port for x in sockets):
            return child.pid
    raise ChildError(f"no process of the cluster listens on port {port}")


def _unknown(case: str, who: str) -> Row:
    return {"section": "processes", "case": case, "who": who, **dict.fromkeys(_METERS)}


def sections(report: BenchReport) -> Iterator[Section]:
    """Yield the tables of a report."""
    rows, keys = report.section("processes"), {"CASE": "case", "WHO": "who", "CALLS": "calls"}
    text = (
        f"Means per request, sent one at a time with values of 1 KiB. A batch has {len(BATCH)} puts; etcd and kafka are"
        " one write through that gateway. Other work on the machine changes these counts."
    )
    notes = dict.fromkeys(f"Unknown (–): {row['note']}" for row in rows if "note" in row)
    yield from table("Real processes", rows, keys | {"SYSTEM CALLS": "system_calls"}, text, *notes)
    columns = {"CASE": "case", "MODULES": "modules"}
    yield from table("Imported modules", report.section("commands"), columns)
    text = (
        "Calls in the packages node and wal, for one request or second. FUNCTIONS leaves out built-ins,"
        " comprehensions, lambdas and generators, so it is the same with every version of Python."
    )
    columns = keys | {"FUNCTIONS": "functions"}
    yield from table("Exact counts in the simulator", report.section("exact"), columns, text)
    for row in report.rows:
        for name in (*_METERS, "modules"):
            if top := row.get(f"top_{name}"):
                title = ", ".join(row[key] for key in ("section", "case", "who") if key in row)
                cells = [(count, what) for what, count in top.items()]
                yield Section(title, (), (name.upper().replace("_", " "), "NAME"), cells)
