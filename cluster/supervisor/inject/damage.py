"""Damages the files of stopped nodes (`raftdeck file`), without losing anything.

Theory of operation. The supervisor stops the node, and renames its directory to `DATA/intact/nI`. It puts a
damaged copy in its place, and starts the node. The node must refuse these files. When the fault is over, the
intact directory returns. It also returns when the cluster stops or starts.

If the node accepts the damaged files, it makes new promises with them. Then the intact directory is an older
copy and must never return, so it is renamed to `DATA/intact/nI.old`.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from cluster.supervisor.inject.faults import Faults, Running
from cluster.supervisor.operations import Operation, Operations, together
from cluster.system.exits import CommandError, OperationFailedError, UsageError
from node.storage.guard import read_end
from node.storage.snapshots import SNAPSHOT_DIRECTORY
from wal import OsFilesystem
from wal.faults.draws import Stream
from wal.faults.filesystem import flip_bit
from wal.segment import number_of_position, offset_of_position, segment_name

INTACT: Final = "intact"
ROLLBACK_S: Final = 0.3
"""How long a node runs after the copy was made to which it is rolled back."""
_SECTOR: Final = 512
_OUTPUT: Final = "node.log*"
"""The node's output stays where people look for it."""


def damage_files(faults: Faults, fault: Running) -> Operation:
    """The procedure of a fault of files."""
    operations = faults.operations
    if fault.verb.word == "swap" and len(fault.nodes) != 2:
        raise UsageError("file swap needs two nodes, as in: raftdeck file swap n1,n2")
    operations.damaged.update(fault.nodes)
    failure: Exception | None = None
    try:
        yield from _strike(operations, fault)
        fault.last_from(time.monotonic_ns())
        yield from fault.hold()
    except Exception as error:  # it is raised again when the files are back
        failure = error
    for node in fault.nodes:
        yield from _in_thread(put_back, operations.spec.node_dir(node))
    operations.damaged.difference_update(fault.nodes)
    yield from faults.revive(fault, faults.lives(fault))
    if failure is not None:
        raise failure


def _strike(operations: Operations, fault: Running) -> Operation:
    kind = fault.verb.word
    directories = [operations.spec.node_dir(node) for node in fault.nodes]
    if new := [node for node in fault.nodes if not read_end(operations.spec.node_dir(node))]:
        raise OperationFailedError(f"{fault.names(new[0])} has stored nothing yet; try again later")
    yield from operations.on_each("stop", fault.nodes)
    sources = directories[::-1] if kind == "swap" else directories
    for directory, source in zip(directories, sources, strict=True):
        yield from _in_thread(_copy, source, _beside(directory, ".copy"), kind)
    if kind == "rollback":
        yield from operations.on_each("start", fault.nodes)
        yield from fault.pause(ROLLBACK_S)
        yield from operations.on_each("stop", fault.nodes)
    for node, directory in zip(fault.nodes, directories, strict=True):
        copy = _beside(directory, ".copy")
        what = _damage(kind, copy, read_end(directory), Stream(fault.seed, directory.name))
        _move_output(directory, copy)
        _rename(directory, _beside(directory))
        _rename(copy, directory)
        fault.struck()
        fault.notes.append(f"{fault.names(node)}: {what}")
    yield from together([_try_start(operations, fault, node) for node in fault.nodes])


def _try_start(operations: Operations, fault: Running, node: int) -> Operation:
    try:
        yield from operations.start(node)
    except CommandError as error:
        fault.notes.append(f"refused: {error}")
        yield from operations.on_each("kill", [node])  # it may hang instead of ending
        return
    directory = operations.spec.node_dir(node)
    shutil.rmtree(_beside(directory, ".old"), ignore_errors=True)
    _rename(_beside(directory), _beside(directory, ".old"))
    fault.unnoticed = True
    fault.notes.append(f"{fault.names(node)} STARTED from these files, and keeps them")


def put_back(directory: Path) -> None:
    """Give a stopped node its intact directory, if that was set aside. Raises OSError."""
    shutil.rmtree(_beside(directory, ".copy"), ignore_errors=True)
    intact = _beside(directory)
    if intact.exists():
        _move_output(directory, intact)
        shutil.rmtree(directory, ignore_errors=True)
        _rename(intact, directory)
    with contextlib.suppress(OSError):  # it is not there, or another node needs it
        intact.parent.rmdir()


def _beside(directory: Path, suffix: str = "") -> Path:
    return directory.parent / INTACT / f"{directory.name}{suffix}"


def _rename(source: Path, target: Path) -> None:
    source.rename(target)
    for path in (target, source):
        OsFilesystem().sync_dir(str(path.parent))


def _move_output(source: Path, target: Path) -> None:
    for path in source.glob(_OUTPUT):
        path.replace(target / path.name)


def _copy(source: Path, target: Path, kind: str) -> None:
    shutil.copytree(
        source, target, ignore=shutil.ignore_patterns("*" if kind == "wipe" else _OUTPUT)
    )


def _damage(kind: str, directory: Path, end: int, draws: Stream) -> str:
    """Damage a copy whose log ends at the position `end`. Say what was done."""
    whole = {"wipe": "is empty", "swap": "is the other node's", "rollback": "is an older copy"}
    if kind in whole:
        return f"its directory {whole[kind]}"
    path, size = directory / "wal" / segment_name(number_of_position(end)), offset_of_position(end)
    if kind == "snapshot":
        snapshots = sorted((directory / SNAPSHOT_DIRECTORY).glob("*.snap"))
        if not snapshots:
            raise OperationFailedError(f"{directory.stem} has no snapshot yet; write more data")
        path, size = snapshots[-1], snapshots[-1].stat().st_size
    offset, length = draws.between(size // 4, size // 2), min(_SECTOR, size // 4)
    if kind in ("flip", "snapshot"):
        flip_bit(OsFilesystem(), str(path), offset, draws.below(8))
        return f"one bit of byte {offset:,} of {path.name} is flipped"
    if kind == "truncate":
        os.truncate(path, offset)
        return f"{path.name} ends at byte {offset:,} of {size:,}"
    with path.open("r+b") as file:
        content = file.read(length) if kind == "misdirect" else bytes(length)
        while os.pread(file.fileno(), length, offset) == content and offset > 0:
            offset = max(0, offset - length)  # a value may consist of zeros
        os.pwrite(file.fileno(), content, offset)
    return f"{length} bytes at byte {offset:,} of {path.name} are overwritten"


def _in_thread(work: Callable[..., None], *arguments: object) -> Operation:
    """Do work on large files without blocking the supervisor."""
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(work, *arguments)
        while not future.done():
            yield
        future.result()
