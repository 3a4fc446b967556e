"""Makes the data directory of a new cluster from the state of every group.

Theory of operation. Each node gets a snapshot file for each group, and no log. That is what a node has that
died just after it had fetched a snapshot, so the normal start accepts it, and begins the log behind the
snapshot. Three things are new:

* The cluster's id. Nodes of the old cluster, and clients that know only that one, are refused.
* The membership: nodes 1 to n vote. So nobody needs the old nodes.
* The term: it begins at 1. No vote of the old cluster counts here.

The index goes on from the old log, because sessions without a nonce are named by it (`node.kv.ids`).

The directory is made beside its place, as `.NAME.PID.tmp`, and renamed when it is complete and durable.
"""

from __future__ import annotations

import os
import secrets
import shutil
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from cluster.operate.backup.archive import GroupState
from cluster.spec import ClusterSpec
from cluster.system.exits import UnfitEnvironmentError, UsageError
from cluster.system.paths import SPEC_FILE
from node.identity import IDENTITY_FILE, Identity, encode_identity, write_atomically
from node.raft.types import GroupId, LogStart, Membership, NodeId, Term
from node.storage.snapshots import SNAPSHOT_DIRECTORY, Done, SnapshotStore, SnapshotWriter
from wal import LogIdentity, OsFilesystem, SegmentIO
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
    """Return the settings of a cluster that gets the state of `old`. Its id and its nodes are new."""
    return replace(
        old,
        metrics="",  # a file from somebody else must not open a port to the network
        name=name,
        data_dir=data_dir,
        nodes=nodes,
        cluster_id=secrets.token_hex(16),
        members=(),
        leaving=(),
        last_node=0,
        preferred_leader=0,
    )


def create_cluster(spec: ClusterSpec, states: Iterable[GroupState]) -> None:
    """Create the data directory of a new cluster, with these states. It must not exist, or be empty.

    After an error or an interruption, nothing is left.
    """
    place = spec.data_dir
    temporary = place.with_name(f".{place.name}.{os.getpid()}.tmp")
    try:
        if place.exists() and (not place.is_dir() or any(place.iterdir())):
            raise UsageError(f"{place} exists and is not empty; choose another --name or --data")
        temporary.mkdir(parents=True, mode=0o700)
        for state in states:
            _write_group(spec, temporary, state)
        for node in spec.node_ids:
            identity = encode_identity(Identity(spec.cluster_id, node))
            write_atomically(temporary / f"n{node}" / IDENTITY_FILE, identity)
        write_atomically(temporary / SPEC_FILE, spec.to_json())
        temporary.rename(place)
        OsFilesystem().sync_dir(str(place.parent))
    except OSError as error:
        raise UnfitEnvironmentError(f"{place}: {error.strerror}; nothing was restored") from None
    finally:
        shutil.rmtree(temporary, ignore_errors=True)


def _write_group(spec: ClusterSpec, data_dir: Path, state: GroupState) -> None:
    """Write the snapshot of a group for every node. The state is read once."""
    voters = tuple(NodeId(node) for node in spec.node_ids)
    place = LogStart(state.place.index, FIRST_TERM)
    fs = OsFilesystem()
    with ExitStack() as opened:
        writers: list[SnapshotWriter] = []
        for node in voters:
            directory = str(data_dir / f"n{node}" / SNAPSHOT_DIRECTORY)
            fs.mkdirs(directory)
            runner = opened.enter_context(closing(_AtOnce(SegmentIO(fs, directory))))
            owner = LogIdentity(bytes.fromhex(spec.cluster_id), node)
            store = SnapshotStore(fs, directory, owner, runner, lambda: None)
            writers.append(store.begin(GroupId(state.group), place, Membership(voters)))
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
