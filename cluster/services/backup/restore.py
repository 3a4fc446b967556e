"""Makes the data directory of a new cluster from the state of every group.

Theory of operation. Each node gets a snapshot file for each group, and no log. That is what a node has that
died just after it had fetched a snapshot, so the normal start accepts it, and begins the log behind the
snapshot. Three things are new:

* The cluster's id. Nodes of the old cluster, and clients that know only that one, are refused.
* The membership: nodes 1 to n vote. So nobody needs the old nodes.
* The term of the groups of keys: it begins at 1. No vote of the old cluster counts here.

Records get all their copies at once, on copysets of the new nodes (`cluster.services.backup.adapt`).

The index goes on from the old log, because sessions without a nonce are named by it (`node.kv.ids`).

The directory is made beside its place, as `.NAME.PID.tmp`, and renamed when it is complete and durable.
"""

import secrets
import shutil
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import replace
from pathlib import Path

from cluster.common.exits import UnfitEnvironmentError, UsageError
from cluster.common.files.output_files import temporary_name
from cluster.common.files.paths import SPEC_FILE
from cluster.emulator.knobs.hardware import renumbered
from cluster.emulator.spec import ClusterSpec
from cluster.services.backup.adapt import Adaptation
from cluster.services.backup.archive import GroupState, Source
from cluster.services.backup.logs import Logs, Loss, Show, show_nothing
from cluster.services.backup.record_files import write_store
from cluster.services.sql.catalog import DIRECTORY
from node.config import NODES_MAX, OWNER
from node.identity import IDENTITY_FILE, Identity, encode_identity, write_atomically
from node.raft.types import GroupId, LogStart, Membership, NodeId, Term
from node.storage.snapshots import SNAPSHOT_DIRECTORY, Done, SnapshotStore, SnapshotWriter
from wal import LogIdentity, OsFilesystem, SegmentIO, WalError
from wal.common.system.sync import sync, sync_path
from wal.operations import Operation

FIRST_TERM = Term(1)


class _AtOnce:
    """An `OperationRunner` that performs everything before it returns."""

    def __init__(self, io: SegmentIO) -> None:
        self._io = io
        self.close = io.close

    def run(self, operations: Sequence[Operation], done: Done | None) -> None:
        failure = None
        try:
            for operation in operations:
                self._io.perform(operation)
        except OSError as error:
            failure = error
        if done is not None:
            done(failure)


def new_cluster(old: ClusterSpec, name: str, data_dir: Path, nodes: int) -> ClusterSpec:
    """Return the settings of a cluster that gets the state of `old`. Its id and its nodes are new.

    It has `nodes` voters. The learners of `old` get the next numbers, as far as `NODES_MAX` allows.
    """
    kept = old.wanted_learners[: NODES_MAX - nodes] if 0 < nodes < NODES_MAX else ()
    members = tuple(range(1, nodes + len(kept) + 1)) if kept else ()
    return replace(
        old,
        # A file from somebody else must not open a port to the network, or to other users.
        metrics="",
        open_to=OWNER,
        name=name,
        data_dir=data_dir,
        nodes=nodes,
        cluster_id=secrets.token_hex(16),
        members=members,
        learners=members[nodes:],
        last_voters=(),
        leaving=(),
        last_node=0,
        preferred_leader=0,
        **renumbered(old, nodes, kept),
    )


def losses_of(source: Source, spec: ClusterSpec) -> list[Loss]:
    """Return what `restore_cluster` does not keep."""
    return (
        source.logs.manifest.losses + Adaptation(source.spec, spec, source.own, source.logs).losses
    )


def restore_cluster(source: Source, spec: ClusterSpec, *, show: Show = show_nothing) -> None:
    """Create the data directory of a new cluster with all data of `source`.

    The directory must not exist, or be empty. After an error, nothing is left.
    """
    show("writing the keys")
    with _new_directory(spec) as directory:
        own, logs = source.own, source.logs
        adapted = Adaptation(source.spec, spec, own, logs)
        for state in source.states():
            chunks = own.changed(state.chunks, {} if state.group else adapted.changes)
            _write_group(spec, directory, replace(state, chunks=chunks))
        for state in adapted.partition_groups():
            _write_group(spec, directory, state)
        if logs.manifest.batches:
            for node in spec.wanted_voters:
                owner = LogIdentity(bytes.fromhex(spec.cluster_id), node)
                batches = logs.shown_batches(show, f"writing the records of n{node}")
                write_store(directory / f"n{node}", owner, adapted.batches_of(node, batches))
        if logs.manifest.files:
            show("writing the archive")
            _write_archive(directory / DIRECTORY, logs)


def _write_archive(directory: Path, logs: Logs) -> None:
    directory.mkdir()
    for segment in logs.manifest.files:
        with (directory / segment.file).open("wb") as file:
            file.writelines(logs.content(segment))
            file.flush()
            sync(file.fileno())
    sync_path(directory)


@contextmanager
def _new_directory(spec: ClusterSpec) -> Iterator[Path]:
    place = spec.data_dir
    temporary = temporary_name(place)
    try:
        if place.exists() and (not place.is_dir() or any(place.iterdir())):
            raise UsageError(f"{place} exists and is not empty; choose another --name or --data")
        OsFilesystem().mkdirs(str(place.parent))
        temporary.mkdir(mode=0o700)
        for node in spec.node_ids:
            OsFilesystem().mkdirs(str(temporary / f"n{node}"))
        yield temporary
        for node in spec.node_ids:
            identity = encode_identity(Identity(spec.cluster_id, node))
            write_atomically(temporary / f"n{node}" / IDENTITY_FILE, identity)
        write_atomically(temporary / SPEC_FILE, spec.to_json())
        temporary.rename(place)
        OsFilesystem().sync_dir(str(place.parent))
    except OSError as error:
        raise UnfitEnvironmentError(f"{place}: {error.strerror}; nothing was restored") from None
    except WalError as error:
        raise UnfitEnvironmentError(f"{place}: {error}; nothing was restored") from None
    finally:
        shutil.rmtree(temporary, ignore_errors=True)


def _write_group(spec: ClusterSpec, data_dir: Path, state: GroupState) -> None:
    """Write the snapshot of a group for every node. The state is read once."""
    voters, learners = (tuple(map(NodeId, x)) for x in (spec.wanted_voters, spec.learners))
    membership = Membership(voters, permanent_learners=learners)
    place = LogStart(state.place.index, FIRST_TERM) if state.group < spec.groups else state.place
    fs = OsFilesystem()
    with ExitStack() as opened:
        writers: list[SnapshotWriter] = []
        for node in membership.members:
            directory = str(data_dir / f"n{node}" / SNAPSHOT_DIRECTORY)
            fs.mkdirs(directory)
            runner = opened.enter_context(closing(_AtOnce(SegmentIO(fs, directory))))
            owner = LogIdentity(bytes.fromhex(spec.cluster_id), node)
            store = SnapshotStore(fs, directory, owner, runner, lambda: None)
            writers.append(store.begin(GroupId(state.group), place, membership))
        for chunk in state.chunks:
            for writer in writers:
                writer.write(chunk)
            if any(writer.failed for writer in writers):
                break  # the disk is full; `finish` tells
        for writer in writers:
            writer.finish()
            assert writer.done is not None, "everything is done at once"
            if writer.done.error is not None:
                raise writer.done.error
