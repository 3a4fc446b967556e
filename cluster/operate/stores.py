"""Checks what a cluster stores besides its Raft logs: snapshots, records, engines and the archive."""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

from cluster.common.exits import CommandError
from cluster.common.files.paths import FileLock, holder_of_data
from cluster.emulator.kind.engines import require_engine
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec, load_spec
from cluster.services.backup.own_keys import OwnKeys, chunks_of
from cluster.services.backup.raft_files import RaftFiles
from cluster.services.backup.record_files import read_store
from cluster.services.backup.segments import ArchiveFiles
from cluster.services.sql.catalog import DIRECTORY
from cluster.testing.check.finding import Finding, Verdict
from cluster.testing.check.fsck import REPLACE, node_directories
from node.config import DISK_ENGINES
from node.engines.verify import engine_damage
from node.exits import StartError
from node.storage.hold import hold_files
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal import OsFilesystem, Recovered, WalError
from wal.segment import LOCK_NAME
from wal.tools.survey import recovered

_ATTEMPTS: Final = 3
_DAMAGE: Final = (WalError, StartError, FileNotFoundError)
_REBUILD: Final = "start the node; it rebuilds the engine from its snapshot and log"
_COPY_BACK: Final = (
    "extract the file from a backup (a tar file); without one, raftdeck snapshot save and restore"
    " make a cluster with the other rows"
)


def check_stores(directory: Path, warn: Callable[[str], None]) -> list[Finding]:
    """Check the directory of a cluster or a node, which may be running.

    `warn` is told what is left out. Raises OSError, `CommandError`.
    """
    nodes = node_directories(directory)
    if not nodes:
        return []
    spec = load_spec(nodes[0].absolute().parent)
    if runs_without_syncs(directory):
        warn("syncs are off, so the files may lack acknowledged writes; these are not checked")
    findings = [finding for node in nodes for finding in _check_node(node.absolute(), spec, warn)]
    if spec and nodes != [directory] and (spec.archive or (directory / DIRECTORY).exists()):
        with hold_files(directory):
            findings.append(_check_archive(spec, nodes))
    return findings


def runs_without_syncs(directory: Path) -> bool:
    """Tell whether the cluster of a data directory, or of a node's directory, runs with syncs off."""
    nodes = node_directories(directory)
    if not nodes or holder_of_data(place := nodes[0].absolute().parent) is None:
        return False
    with (
        contextlib.suppress(CommandError),
        LocalCluster.attach(place) as cluster,
    ):  # it has just ended
        knobs = cluster.last_frame().knobs
        return knobs is not None and not knobs.is_durable
    return False


def _check_node(
    node: Path, spec: ClusterSpec | None, warn: Callable[[str], None]
) -> Iterator[Finding]:
    files = _raft_files(node)
    for store, read in (("snapshots", _read_snapshots), ("records", _read_records)):
        try:
            if summary := _repeated(partial(read, files)):
                yield Finding(f"{store} of {node.name}", Verdict.PASS, summary)
        except _DAMAGE as error:
            remedy = REPLACE.format(node.name)
            yield _judged(f"{store} of {node.name}", [str(error)], "", remedy)
    if spec and spec.engine in DISK_ENGINES:
        name = f"engine of {node.name}"
        if FileLock.is_held(node / "wal" / LOCK_NAME):
            warn(f"the {name} is not checked while its node runs; the node verifies what it reads")
        else:
            require_engine(spec.engine)
            yield _judged(name, engine_damage(spec.engine, node), "no damage found", _REBUILD)


def _repeated[T](read: Callable[[], T]) -> T:
    """A running node may replace a file while it is read. Real damage stays."""
    for _ in range(1, _ATTEMPTS):
        with contextlib.suppress(*_DAMAGE):
            return read()
    return read()


def _raft_files(node: Path) -> RaftFiles:
    """A damaged log counts as empty here. `cluster.testing.check.fsck` reports it."""
    fs, log = OsFilesystem(), Recovered(str(node / "wal"), {})
    with contextlib.suppress(*_DAMAGE):
        log = recovered(fs, log.directory)
    return RaftFiles(fs, node, log.identity, log)


def _read_snapshots(files: RaftFiles) -> str:
    names = (x.name.partition("-")[0] for x in files.node_dir.glob(f"{SNAPSHOT_DIRECTORY}/*.snap"))
    groups = {int(name) for name in names if name.isdecimal()}
    groups |= {group for group, log in files.log.groups.items() if log.released_index}
    for group in sorted(groups):
        files.end(group)
    return f"{len(groups)} group{('s' if len(groups) > 1 else '')}" if groups else ""


def _read_records(files: RaftFiles) -> str:
    found = read_store(files.fs, files.node_dir, files.owner)
    return f"{found.frames} frames in {len(found.segments)} segments" if found.frames else ""


def _check_archive(spec: ClusterSpec, nodes: list[Path]) -> Finding:
    try:
        archive = ArchiveFiles(spec, _repeated(partial(_latest_keys, nodes)), OsFilesystem())
    except _DAMAGE as error:
        return Finding("archive", Verdict.UNKNOWN, f"its list of files cannot be read: {error}")
    damage = [text for text in map(archive.damage, archive.listed) if text]
    return _judged("archive", damage, f"{len(archive.listed)} files", _COPY_BACK)


def _latest_keys(nodes: list[Path]) -> OwnKeys:
    readable: dict[tuple[int, int], RaftFiles] = {}
    for files in map(_raft_files, nodes):
        with contextlib.suppress(*_DAMAGE):  # that node's findings report it
            end = files.end(0)
            if end.index:
                readable[end.term, end.index] = files
    if not readable:
        raise WalError("no node has group 0")
    return OwnKeys(chunks_of(readable[max(readable)].machine(0).freeze()))


def _judged(name: str, damage: list[str], summary: str, remedy: str) -> Finding:
    if damage:
        return Finding(name, Verdict.FAIL, damage[0], [*damage[1:], f"remedy: {remedy}"])
    return Finding(name, Verdict.PASS, summary)
