"""What is left of a cluster that has lost most of its nodes, and a new cluster from it ("unsafe recovery").

Theory of operation. An entry is committed when most nodes have it. If only a minority is left, an entry that
clients know to be written may have been on the lost nodes alone. Nobody can find out, so Raft stops. A person
may decide to go on with what is left.

Of the nodes that are left, the one with the latest log has everything that any of them knows to be committed:
the log whose last entry has the highest term, and of these the longest (Raft §5.4.1). It is chosen for each
group. All of its log is taken, because its last entries may have been committed; they may also have been replaced
on the lost nodes (`KeptKeys`). Records come from all
nodes, also from the undamaged parts of damaged files.

The result is a new cluster, as after a restore (`cluster.services.backup.restore`). If the survivors only voted for
themselves in the old cluster, the lost nodes could come back, still be a majority of the old members, and elect
a second leader. With the new cluster's id, no node talks to them. The old directory is renamed and stays as it
was: what is lost may still be found there, or on the disks of the lost nodes.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from itertools import chain, count
from pathlib import Path
from typing import override

from cluster.common.closing import Closing
from cluster.common.exits import OperationFailedError, UnfitEnvironmentError, UsageError
from cluster.common.files.paths import DATA_LOCK_FILE, FileLock, Holder, holder_of_data, how_to_end
from cluster.common.files.set_aside import (
    ASIDE,
    REPLACES_FILE,
    has_run,
    recovered_path,
    undo_interrupted_recovery,
)
from cluster.emulator.kind.engines import require_engine
from cluster.emulator.spec import load_spec
from cluster.services.backup.archive import GroupState
from cluster.services.backup.gather import (
    PERCOLATOR_LOSS,
    Sources,
    gather,
    has_percolator_rows,
    partition_states,
)
from cluster.services.backup.logs import Logs, Loss, Show, show_nothing
from cluster.services.backup.own_keys import OwnKeys, chunks_of
from cluster.services.backup.raft_files import RaftFiles
from cluster.services.backup.record_files import RecordFiles
from cluster.services.backup.restore import new_cluster, restore_cluster
from node.config import DISK_ENGINES
from node.console import say
from node.dlog.epochs import PartitionState
from node.engines.directory import EngineDirectory
from node.exits import StartError
from node.identity import write_atomically
from node.kv.chunks import SnapshotTotals
from node.raft.quorum import is_quorum
from node.raft.types import LogStart, Membership, NodeId
from node.storage.guard import read_end
from node.storage.records import hard_state_of
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal import GroupLog, LogIdentity, LostLogError, OsFilesystem, Recovered, WalError
from wal.recovery import refuse_lost
from wal.tools.survey import recovered


@dataclass(frozen=True, slots=True)
class Survivor:
    """One node of the old cluster, and what can be read of it."""

    node: int
    log: Recovered | None
    """None: nothing can be used."""
    trouble: str = ""
    """Why the node could not start. With a log: what it has certainly lost."""
    ends: Mapping[int, LogStart] = field(default_factory=dict)
    """The last entry of each group that can be read."""
    written_unix_s: float = 0.0
    """When the log was last written. A start writes to it too, so its last entry may be much older."""

    def rank(self, group: int) -> tuple[int, int]:
        """Return a value that is higher for a later log (Raft §5.4.1)."""
        end = self.ends.get(group, LogStart())
        return end.term, end.index


@dataclass(frozen=True, slots=True)
class KeptKeys:
    """How far the keys of one group are recovered."""

    group: int
    revision: int
    unsure_from: int
    """The first revision that may differ from the acknowledged one.

    The commit index is not stored, so only a snapshot proves that no later leader has replaced an entry.
    """


class LostCluster(Closing):
    """A stopped cluster, which cannot start while this is open. `CommandError`: it runs, or has no data."""

    def __init__(self, data_dir: Path, fs: OsFilesystem | None = None) -> None:
        """Read everything that the nodes have. Changes none of their files."""
        undo_interrupted_recovery(data_dir)
        spec = load_spec(data_dir)
        if spec is None:
            raise UsageError(f"{data_dir}: no cluster here")
        spec.require_local("recover")
        self.spec = spec
        self._partition_groups = range(spec.groups, spec.groups + spec.dlog_groups)
        self._fs = fs or OsFilesystem()
        self._lock = FileLock(data_dir / DATA_LOCK_FILE)
        holder = holder_of_data(data_dir)
        own = Holder(os.getpid(), spec.name, "", "", str(data_dir))
        if holder is not None or not self._lock.acquire(own):
            raise UnfitEnvironmentError(
                f"{data_dir} is in use by {holder or 'another process'}; end it first:"
                f" {how_to_end(holder)}",
            )
        with ExitStack() as undo:
            undo.callback(self.close)
            self._files = RecordFiles(self._fs)
            self.nodes = tuple(self._look_at(node) for node in spec.node_ids)
            undo.pop_all()

    @override
    def close(self) -> None:
        """Let the cluster start again."""
        self._lock.release()

    @property
    def able(self) -> tuple[int, ...]:
        """The nodes that could start."""
        return tuple(each.node for each in self.nodes if not each.trouble)

    @property
    def has_quorum(self) -> bool:
        """Whether the nodes that could start can elect a leader in every group. Learners do not count."""
        able = [NodeId(node) for node in self.able]
        return all(is_quorum(self._membership(group), able) for group in range(self.spec.groups))

    def _membership(self, group: int) -> Membership:
        """Return the members of a group, as its latest log knows them."""
        survivor = self.latest(group)
        assert survivor.log is not None
        log = survivor.log.groups.get(group, GroupLog())
        snapshot = self._raft(survivor.node, survivor.log).snapshot(group)
        start = 0 if snapshot is None else snapshot.place.index
        for change in reversed(hard_state_of(log.term, log.vote, log.config).changes):
            if start < change.index <= survivor.ends[group].index:
                return change.membership
        if snapshot is not None and snapshot.membership is not None:
            return snapshot.membership
        return Membership(tuple(NodeId(node) for node in range(1, self.spec.nodes + 1)))

    def latest(self, group: int) -> Survivor:
        """Return the node with the latest log of a group. `CommandError` (failed) if no node has any."""
        left = [each for each in self.nodes if each.log is not None]
        if not left:
            raise OperationFailedError(f"{self.spec.data_dir}: no node has a log that can be read")
        return max(left, key=lambda each: each.rank(group))

    def recover(self, nodes: int, *, show: Show = show_nothing) -> Path:
        """Replace the cluster by a new one of `nodes` nodes. Return where the old data is now."""
        place = self.spec.data_dir
        made = recovered_path(place, self.spec.cluster_id)
        aside = _free_name(place.with_name(f"{place.name}.{ASIDE}"))
        if has_run(made):
            raise UnfitEnvironmentError(
                f"{made} is from an interrupted recovery, and has run since; rename or remove it first"
            )
        try:
            shutil.rmtree(made, ignore_errors=True)  # an interrupted recovery has left it
            restore_cluster(self, new_cluster(self.spec, self.spec.name, made, nodes), show=show)
            write_atomically(made / REPLACES_FILE, aside.name)
            place.rename(aside)
            made.rename(place)
        except BaseException as error:  # also Ctrl-C between the two
            if not place.exists():
                aside.rename(place)
            shutil.rmtree(made, ignore_errors=True)
            if isinstance(error, StartError):
                raise UnfitEnvironmentError(f"{error}; nothing was changed") from None
            if isinstance(error, OSError):
                text = f"{place}: cannot be renamed ({error.strerror}); nothing was changed"
                raise UnfitEnvironmentError(text) from None
            raise
        self._lock.path = aside / DATA_LOCK_FILE
        try:
            self._fs.sync_dir(str(place.parent))
            (place / REPLACES_FILE).unlink()  # only now can no cut undo the second rename
        except OSError as error:
            raise UnfitEnvironmentError(
                f"{place.parent}: cannot be synced ({error.strerror}), so a power cut may undo the"
                f" recovery; the new cluster is in {place}, and the old data in {aside}"
            ) from None
        return aside

    # ---- reading ---------------------------------------------------------------------------

    def _look_at(self, node: int) -> Survivor:
        """Read the log, the snapshots and the records of a node, and check them as a start does."""
        directory = self.spec.node_dir(node)
        self._files.add(directory, self._owner(node))
        wal = str(directory / "wal")
        files = [*directory.glob("wal/*.wal"), *directory.glob(f"{SNAPSHOT_DIRECTORY}/*.snap")]
        if not files:
            return Survivor(
                node, None, "no Raft log" if any(directory.glob("dlog/*.wal")) else "no data"
            )
        try:
            log = recovered(self._fs, wal) if self._fs.exists(wal) else Recovered(wal, {})
            if log.identity not in (self._owner(node), None):
                return Survivor(node, None, "the data of another node or cluster")
            groups = range(self.spec.groups)
            ends = {group: self._raft(node, log).end(group) for group in groups}
        except (WalError, OSError) as error:
            return Survivor(node, None, str(error))
        trouble = self._files.troubles.get(node, "")
        for group in self._partition_groups:
            try:
                ends[group] = self._raft(node, log).end(group)
            except (WalError, OSError) as error:  # its other groups can still be used
                trouble = str(error)
        try:
            refuse_lost(log, read_end(directory))
        except (LostLogError, StartError) as error:
            trouble = str(error)
        return Survivor(node, log, trouble, ends, max(file.stat().st_mtime for file in files))

    def _owner(self, node: int) -> LogIdentity:
        return LogIdentity(bytes.fromhex(self.spec.cluster_id), node)

    def _raft(self, node: int, log: Recovered) -> RaftFiles:
        return RaftFiles(self._fs, self.spec.node_dir(node), self._owner(node), log)

    @cached_property
    def own(self) -> OwnKeys:
        """The keys of the logs and the archive."""
        found = [OwnKeys(state.chunks) for state in self._states(range(1))]
        return found[0] if found else OwnKeys(None)

    @cached_property
    def logs(self) -> Logs:
        """What is left of the distributed logs and their archive."""
        spec, states = self.spec, dict[int, PartitionState]()
        for state in self._states(self._partition_groups):
            states |= partition_states(state.chunks)
        is_torn = spec.groups > 1 and any(has_percolator_rows(x.chunks) for x in self.states())
        sources = Sources(spec, states, self.own, self._files, live=False)
        return gather(
            sources, self._fs, [*self._lost_states(), *([PERCOLATOR_LOSS] if is_torn else [])]
        )

    @cached_property
    def keys(self) -> list[KeptKeys]:
        """What is left of each group of keys."""
        ends = {state.group: _revision(state.chunks) for state in self.states()}
        found = []
        for group in range(self.spec.groups):
            survivor = self.latest(group)
            assert survivor.log is not None
            snapshot = self._raft(survivor.node, survivor.log).snapshot(group)
            proven = 0 if snapshot is None else _revision(snapshot.chunks)
            found.append(KeptKeys(group, ends.get(group, 0), proven + 1))
        return found

    def _lost_states(self) -> Iterator[Loss]:
        groups = self._partition_groups
        for log in self.own.catalog.logs:
            for number, partition in enumerate(log.partitions):
                group = groups[partition.id % len(groups)]
                if group not in self.latest(group).ends:
                    text = (
                        f"log {log.name}, partition {number}: its state in Raft is damaged, so it is"
                        " rebuilt from the record files; trimmed records may reappear"
                    )
                    yield Loss("setting", text, log.name, number)

    def states(self) -> Iterator[GroupState]:
        """Yield the state of every group of keys."""
        return self._states(range(self.spec.groups))

    def _states(self, groups: range) -> Iterator[GroupState]:
        """Yield the state of each group after the last entry of its latest log."""
        for group in groups:
            survivor = self.latest(group)
            end = survivor.ends.get(group, LogStart())
            if end.index:  # otherwise the group has never had an entry, or is damaged
                with self._engine(group) as disk:
                    assert survivor.log is not None
                    machine = self._raft(survivor.node, survivor.log).machine(group, disk)
                    yield GroupState(group, end, chunks_of(machine.freeze()))

    @contextmanager
    def _engine(self, group: int) -> Iterator[EngineDirectory | None]:
        """Yield an empty engine of the cluster's kind: the state may be large, or be a ledger."""
        if self.spec.engine not in DISK_ENGINES or group >= self.spec.groups:
            yield None
            return
        require_engine(self.spec.engine)
        with tempfile.TemporaryDirectory(".tmp", ".", self.spec.data_dir) as directory:
            config = replace(self.spec.node_config(1, Path(directory)), data_dir=Path(directory))
            with closing(EngineDirectory(config, group, say)) as disk:
                yield disk


def _revision(chunks: Iterator[bytes]) -> int:
    return SnapshotTotals.of_chunk(next(chunks, b"")).revision


def _free_name(path: Path) -> Path:
    """Return `path`, or the first of `path`-2, `path`-3 … that does not exist."""
    names = (path.with_name(f"{path.name}-{number}") for number in count(2))
    return next(each for each in chain([path], names) if not each.exists())
