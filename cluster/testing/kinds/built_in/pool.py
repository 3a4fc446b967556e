"""One cluster for many tests: `Deck.cluster(shared=True)`.

A test borrows the cluster, and returns it healed and judged. The next test with the same settings gets it after it
has been emptied. In every doubt the cluster is stopped and a new one starts, which costs only time.
"""

import contextlib
import os
import shutil
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import override

from cluster.client.api import Client
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.groups import TENURES
from cluster.client.store import Store, with_prefix
from cluster.client.types import ClientError, Range
from cluster.common.closing import Closing
from cluster.common.exits import CommandError
from cluster.emulator.built_in import KIND
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.local import LocalCluster, run_gateway_task
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.emulator.status.dlog import reports
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.knobs import TUNED
from cluster.emulator.status.messages import MessageRecord
from cluster.external.proxy.client_rules import MARKER_KEY
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.inspector import RECOVERY_S
from cluster.testing.kinds.built_in.inspector import await_all
from node.kv.model import (
    Alarm,
    Compact,
    Delete,
    Put,
    ReadAccess,
    ReadSummary,
    RefusedError,
    Revoke,
    Select,
)
from node.kv.reserved import Scope
from node.system import cluster_time


def can_share(spec: ClusterSpec) -> bool:
    """Tell whether an emptied cluster can stand in for a new one of this kind."""
    return spec.kind is KIND and not (spec.hold or spec.has_archiver or spec.on)


class Borrowed(LocalCluster):
    """A connection to an emptied cluster. It leaves out the faults, events and messages of earlier tests."""

    def __init__(self, run_dir: Path) -> None:
        super().__init__(run_dir)
        self._since_ms = cluster_time.unix_ms()
        self._last_event = max((one.sequence for one in super().events()), default=0)
        self._last_fault = max((one.number for one in super().faults()), default=0)

    @override
    def events(self, since: int = 0) -> tuple[Event, ...]:
        """See `LocalCluster`."""
        return super().events(max(since, self._last_event))

    @override
    def faults(self, since: int = 0) -> tuple[FaultTruth, ...]:
        """See `LocalCluster`."""
        return tuple(one for one in super().faults(since) if one.number > self._last_fault)

    @override
    def messages(self, *, watch_s: float = 0) -> list[MessageRecord]:
        """See `LocalCluster`."""
        return [one for one in super().messages(watch_s=watch_s) if one.unix_ms >= self._since_ms]


@dataclass(frozen=True, slots=True)
class _Idle:
    cluster: LocalCluster
    settings: object
    damage: str
    """What the last test did that cannot be undone; empty if nothing."""


class ClusterPool(Closing):
    """Keeps at most one idle cluster, with its data below `directory`. Any thread may use it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._idle: _Idle | None = None
        self._lock, self._pid = threading.Lock(), os.getpid()

    @contextlib.contextmanager
    def lend(
        self, spec: ClusterSpec, settings: object, evidence: Evidence
    ) -> Iterator[LocalCluster]:
        """Yield an empty cluster: the idle one if it had equal `settings`, or a new one for `spec`.

        The story of `evidence` says which. After an error, the cluster stops, and its data moves to `spec.data_dir`.
        """
        __tracebackhide__ = True
        cluster = self._take(settings, evidence)
        connect = LocalCluster if cluster is None else Borrowed
        if cluster is None:
            cluster = LocalCluster.launch(replace(spec, data_dir=self._directory / spec.name))
        try:
            with connect(cluster.run_dir) as borrowed:
                yield borrowed
        except BaseException:
            _stop(cluster, keep_in=spec.data_dir)
            raise
        if other := self._swap(_Idle(cluster, settings, _lasting_fault(evidence))):
            _stop(other.cluster)

    @override
    def close(self) -> None:
        """Stop the idle cluster. The next test gets a new one. In a forked child, do nothing."""
        if os.getpid() == self._pid and (idle := self._swap(None)):
            _stop(idle.cluster)

    def _swap(self, new: _Idle | None) -> _Idle | None:
        with self._lock:
            old, self._idle = self._idle, new
        return old

    def _take(self, settings: object, evidence: Evidence) -> LocalCluster | None:
        if (idle := self._swap(None)) is None:
            return None
        obstacle = "it had other settings" if idle.settings != settings else idle.damage
        try:
            obstacle = obstacle or _obstacle(idle.cluster) or _empty(idle.cluster)
        except (CommandError, ClientError, RefusedError) as error:
            obstacle = f"it could not be emptied: {error}"
        except BaseException:
            _stop(idle.cluster)
            raise
        if obstacle:
            _stop(idle.cluster)
            evidence.story.append((0.0, f"The shared cluster was replaced, because {obstacle}."))
            return None
        evidence.story.append((0.0, "The cluster of an earlier test was emptied."))
        return idle.cluster


def _stop(cluster: LocalCluster, keep_in: Path | None = None) -> None:
    with contextlib.closing(cluster), contextlib.suppress(CommandError):  # it has ended already
        cluster.down()
    if keep_in is None:
        shutil.rmtree(cluster.spec.data_dir, ignore_errors=True)
    elif cluster.spec.data_dir.exists():
        shutil.move(cluster.spec.data_dir, keep_in)


def _lasting_fault(evidence: Evidence) -> str:
    """Name a fault whose traces may outlast its end: in members, files or clocks."""
    for fault in evidence.faults.values():
        verb = ACTIONS_BY_NAME[fault.action]
        if verb.asks or verb.group in ("clock", "file"):
            return f"a test used `{verb.command}`"
    return ""


def _obstacle(cluster: LocalCluster) -> str:
    """Say why a cluster must not serve another test; empty if it may."""
    spec, frame = cluster.spec, cluster.frame()
    if load_spec(spec.data_dir) != spec:
        return "its members had changed"
    if any(event.kind == TUNED for event in cluster.events()):
        return "a test changed its knobs"
    if frame.faults or not all(part.process.state.alive for part in frame.nodes):
        return "it was disturbed between two tests"
    if spec.apis:
        # Such a client would connect again, and create topics or keys. A new cluster has other ports.
        number = cluster.client.reset("all").fault
        if any(fault.strikes for fault in cluster.faults() if fault.number == number):
            return "a client of an earlier test was still connected"
    return ""


def _empty(cluster: LocalCluster) -> str:
    """Remove all that clients have stored. Return what went wrong; empty if nothing did."""
    with Admin(cluster.endpoints(), RECOVERY_S) as admin, cluster.client() as client:
        store = Store(admin.map, scope=Scope.INTERNAL)
        if store.do(ReadAccess()).access is not None:
            return "a test created users or roles of etcd"
        # A broker that has been away would get no roles in the next test.
        sessions = cluster.spec.kafka and cluster.wait_ready(RECOVERY_S).brokers
        was_away = sessions and sessions.absences
        if was_away or store.do(Select(*with_prefix(TENURES), count_only=True)).count:
            run_gateway_task(cluster, "reset")  # coordinators also keep their groups in memory
            cluster.wait_ready(RECOVERY_S)
        if logs := admin.logs():
            for log in logs:
                admin.allowing_reserved().remove(log.name)
            await_all(cluster)  # a node must read the removals before the catalog is deleted
            cluster.wait_for(lambda x: not any(y.total for y in reports(x).values()), RECOVERY_S)
        _empty_map(store, client.allowing_reserved())
        await_all(cluster)
        if client.range(Range(limit=1)).items or store.do(ReadSummary(leases=True)).leases:
            return "a client of an earlier test was still writing"
    return ""


def _empty_map(store: Store, client: Client) -> None:
    """`store` reaches group 0, which has the leases and the history. `client` reaches all groups."""
    summary = store.do(ReadSummary(leases=True))
    for alarm in summary.alarms:
        store.do(Alarm(alarm.member, alarm.kind, raised=False))
    for lease in summary.leases:
        with contextlib.suppress(RefusedError):  # it has just expired
            store.do(Revoke(lease))
    store.do(Delete(*with_prefix(b"")))
    for deletion in [client.delete_nowait(item.key) for item in client.scan(Range())]:
        deletion.result()
    summary = store.do(ReadSummary())
    if summary.revision > summary.oldest:
        # A compaction keeps the events of its own revision, so that must not delete a key of the test.
        store.do(Put(MARKER_KEY))
        store.do(Compact(store.do(Delete(MARKER_KEY)).revision))
