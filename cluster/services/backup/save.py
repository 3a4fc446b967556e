"""Makes a backup of a running cluster from the snapshots of its nodes.

Theory of operation. A linearizable read tells the revision of every group. Everything that was acknowledged
before has at most this revision. Then the leader of each group is asked for a snapshot of what it has applied
by now, which is copied when the node has written it. A snapshot of a lower revision comes from a node that is
no longer the leader: it is not taken, and the new leader is asked.

So each group is saved as it was at one moment after the command began. The moments differ between groups.

The moment of group 0 also decides about the logs, because it has the catalog, the offsets of consumer groups,
the outcomes of transactions and the list of the archive. The order of the steps makes the rest agree with it:

1. Hold the files (`node.storage.hold`), so that nothing that is trimmed or compacted from now on disappears.
2. Read the states of the partitions. They begin at or before every offset that group 0 will need. While syncs
   are off, first commit a checkpoint in each partition: that brings its acknowledged records into the files.
3. Save the groups of keys.
4. Read the record files of all nodes, also of stopped ones. They end at or after every offset in group 0.
"""

import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import BinaryIO, Final, override

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError
from cluster.client.types import ClientError, Range
from cluster.common.closing import Closing
from cluster.common.exits import CommandError, UnavailableError
from cluster.common.files.output_files import check_output
from cluster.common.files.output_kinds import BACKUP
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import load_spec
from cluster.emulator.status.dlog import unlisted
from cluster.emulator.supervisor.control import AdminConnection
from cluster.services.backup.archive import GroupTotals, write_backup
from cluster.services.backup.gather import (
    PERCOLATOR_LOSS,
    Sources,
    gather,
    has_percolator_rows,
    partition_states,
)
from cluster.services.backup.logs import Logs, Loss, Show, show_nothing
from cluster.services.backup.own_keys import OwnKeys
from cluster.services.backup.raft_files import newest_file
from cluster.services.backup.record_files import RecordFiles
from node.dlog.catalog import Catalog
from node.dlog.epochs import PartitionState
from node.dlog.messages import WAIT_MS_MAX, Failed, Follow, Inspect, PartitionReport
from node.dlog.refusals import Problem
from node.kv.chunks import SnapshotTotals
from node.storage.hold import hold_files
from node.storage.snapshots import open_snapshot
from wal import LogIdentity, OsFilesystem, WalError
from wal.common.quantities import MS, SECOND

ASK_S: Final = 2.0
"""A healthy node answers in a ms."""
LOOK_S: Final = 0.02
_NOTHING_SAVED: Final = "; nothing was saved"


def save(
    cluster: LocalCluster,
    path: Path,
    timeout_s: float,
    *,
    fs: OsFilesystem | None = None,
    show: Show = show_nothing,
) -> list[GroupTotals]:
    """Write a backup to `path`. The cluster's files are read through `fs`.

    `UnavailableError` if no node answers, or writes a snapshot, for `timeout_s`.
    """
    cluster.spec.require_local("snapshot save")
    check_output(path, BACKUP)
    try:
        with hold_files(cluster.spec.data_dir), _Nodes(cluster, timeout_s, fs, show) as nodes:
            return write_backup(
                path, nodes.spec, nodes.snapshots(), logs=nodes.logs, fs=fs, show=show
            )
    except ClientError as error:
        raise UnavailableError(f"{error}{_NOTHING_SAVED}") from None
    except TimeoutError as error:
        text = f"{cluster.spec.data_dir}: {error.strerror}{_NOTHING_SAVED}"
        raise UnavailableError(text) from None


def _catalog(admin: Admin) -> Catalog:
    try:
        return admin.catalog()
    except LogError:  # it is overwritten; `gather` reports the records
        return Catalog()


class _Nodes(Closing):
    """Asks the nodes of a cluster for their snapshots, and reads their records."""

    def __init__(
        self,
        cluster: LocalCluster,
        timeout_s: float,
        fs: OsFilesystem | None,
        show: Show,
    ) -> None:
        self._show = show
        self.spec = load_spec(cluster.spec.data_dir) or cluster.spec
        self._fs = fs or OsFilesystem()
        self._states: dict[int, PartitionState] = {}
        self._own = OwnKeys(None)
        self._losses: set[Loss] = set()
        self._cluster = cluster
        self._timeout_s = timeout_s
        self._deadline = time.monotonic() + timeout_s
        self._frame = cluster.frame()
        self._is_syncing = self._frame.knobs is None or self._frame.knobs.is_durable
        self._unlisted = unlisted(self._frame)
        self._controls: dict[int, AdminConnection] = {}

    @override
    def close(self) -> None:
        """Disconnect."""
        for control in self._controls.values():
            control.close()

    def snapshots(self) -> Iterator[tuple[str, BinaryIO]]:
        """Do steps 2 and 3. Yield the name and the open file of a snapshot for each group of keys."""
        with self._cluster.client() as client:
            revisions = client.range(Range(limit=1), self._timeout_s).revisions
        with Admin(self._cluster.endpoints(), self._timeout_s) as admin:
            for group, partitions in self._partitions(admin).items():
                self._states |= self._retried(group, partial(self._states_of, admin, partitions))
        for group, revision in enumerate(revisions):
            yield self._retried(group, partial(self._snapshot, revision))

    def logs(self) -> Logs:
        """Do step 4."""
        spec, files = self.spec, RecordFiles(self._fs)
        for node in sorted({*spec.node_ids, *(load_spec(spec.data_dir) or spec).node_ids}):
            self._show(f"reading the records of n{node}")
            files.add(spec.node_dir(node), LogIdentity(bytes.fromhex(spec.cluster_id), node))
        self._show("reading the archive")
        later = files.copies.keys() - self._own.catalog.partition_ids - self._unlisted
        if later:
            with Admin(self._cluster.endpoints(), self._timeout_s) as admin:
                later &= _catalog(admin).partition_ids
        sources = Sources(spec, self._states, self._own, files, live=True, later=later)
        return gather(sources, self._fs, self._losses)

    def _partitions(self, admin: Admin) -> dict[int, list[int]]:
        """Return the ids of the partitions by their groups."""
        groups = defaultdict[int, list[int]](list)
        for partition in (x.id for log in _catalog(admin).logs for x in log.partitions):
            groups[self.spec.groups + partition % self.spec.dlog_groups].append(partition)
        return groups

    def _retried[T](self, group: int, attempt: Callable[[int], T]) -> T:
        """Repeat a step for a group. Its leader may end, or replace its snapshot."""
        self._deadline = time.monotonic() + self._timeout_s
        while True:
            try:
                return attempt(group)
            except (CommandError, WalError, FileNotFoundError) as error:
                why = str(error).removesuffix(_NOTHING_SAVED)
                reports = (part.snapshot for part in self._frame.nodes)
                if any(report and report.wal.disk_full for report in reports):
                    why += "; the disk is full: free space for a snapshot, or stop the cluster and copy its directory"
                self._wait(f"group {group} cannot be saved: {why}")
                self._frame = self._cluster.frame()

    def _states_of(
        self, admin: Admin, partitions: Sequence[int], group: int
    ) -> dict[int, PartitionState]:
        """Take a snapshot on the sequencer: unlike a mere leader, it has applied all earlier terms."""
        run, router = admin.session.run, admin.session.router
        wait_ms = min(WAIT_MS_MAX, int(1000 * self._timeout_s))
        if not self._is_syncing:
            self._sync_records(admin, partitions, wait_ms)
        for partition in partitions:
            reply = run(router.ask, Inspect(partition), time.monotonic_ns() + SECOND, wait_ms * MS)
            node = reply.now.sequencer if isinstance(reply, PartitionReport) else 0
            if isinstance(reply, PartitionReport) and reply.now.phase in ("active", "ended"):
                confirm = Follow(partition, wait_ms=wait_ms, confirm=True)
                reply = run(router.ask, confirm, time.monotonic_ns(), wait_ms * MS)
            if not isinstance(reply, Failed):
                return partition_states(self._chunks(self._taken(node, group)))
            if reply.problem is not Problem.REMOVED:
                raise UnavailableError(str(reply))
        return {}

    def _sync_records(self, admin: Admin, partitions: Sequence[int], wait_ms: int) -> None:
        """Commit a checkpoint in each partition. Its sequencer first makes the records durable (`node.dlog.syncs`)."""
        router = admin.session.router
        asked = (Follow(partition, wait_ms=wait_ms, confirm=True) for partition in partitions)
        asks = [router.ask(request, time.monotonic_ns(), wait_ms * MS) for request in asked]
        for reply in admin.session.run(router.loop.gather, asks):
            if isinstance(reply, Failed) and reply.problem is not Problem.REMOVED:
                raise UnavailableError(
                    f"syncs are off, and a partition cannot sync its records ({reply});"
                    " start or heal its nodes, or run: raftdeck tune --sync group"
                )

    def _snapshot(self, revision: int, group: int) -> tuple[str, BinaryIO]:
        """Return the name and the open file of a new snapshot that has at least `revision`."""
        leader = self._frame.leader(group)
        if leader is None:
            raise UnavailableError("it has no leader")
        path = self._taken(leader, group)
        self._show(f"copying the keys of group {group}")
        with ExitStack() as undo:  # open all readers now, because the node may replace the file
            file = undo.enter_context(path.open("rb"))
            totals, keys, rows = (self._chunks(path) for _ in range(3))
            if SnapshotTotals.of_chunk(next(totals, b"")).revision < revision:
                raise UnavailableError(f"n{leader} no longer leads")
            if group == 0:
                self._own = OwnKeys(keys)
            if self.spec.groups > 1 and has_percolator_rows(rows, revision):
                self._losses.add(PERCOLATOR_LOSS)
            undo.pop_all()
        return path.name, file

    def _chunks(self, path: Path) -> Iterator[bytes]:
        return open_snapshot(self._fs.open_read(str(path)), str(path))[1].chunks

    def _taken(self, node: int, group: int) -> Path:
        """Let a node write a snapshot of all that it has applied. Return the file."""
        control = self._controls.get(node)
        if control is None:
            control = self._controls[node] = AdminConnection(self._cluster.run_dir, node)
        answer = control.request("snapshot", {"group": group}, ASK_S)
        index = answer["applied"]
        failures, problem = self._failures(node)
        tolerated = failures + (not problem)  # a single failure may be a short lack of space
        while answer["snapshot"] < index:
            self._show(f"n{node} {problem or f'writes a snapshot of group {group}'}")
            if answer["writing"]:  # a large state takes minutes
                self._deadline = time.monotonic() + self._timeout_s
            else:
                failures, problem = self._failures(node)
                if problem and failures > tolerated:
                    self._deadline = 0.0  # no further attempt
                    raise UnavailableError(f"n{node} {problem}")
            self._wait(f"n{node} does not finish its snapshot of group {group}; see: raftdeck logs")
            answer = control.request("snapshot", {"group": group, "index": index}, ASK_S)
        return newest_file(self._cluster.spec.node_dir(node), group)

    def _failures(self, node: int) -> tuple[int, str]:
        """Return how many snapshots of a node have failed, and the cause while it lasts."""
        self._frame = self._cluster.frame()
        report = next((x.snapshot for x in self._frame.nodes if x.node == node), None)
        return (report.snapshots_failed, report.snapshot_problem) if report else (0, "")

    def _wait(self, complaint: str) -> None:
        if time.monotonic() > self._deadline:
            raise UnavailableError(complaint + _NOTHING_SAVED)
        time.sleep(LOOK_S)
