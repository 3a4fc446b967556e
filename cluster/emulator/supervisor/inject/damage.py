"""Damages the files of stopped nodes (`raftdeck file`), without losing anything.

Theory of operation. The supervisor stops the node, and renames its directory to `DATA/intact/nI`. It puts a
damaged copy in its place, and starts the node. The node must refuse these files. When the fault is over, the
intact directory returns. It also returns when the cluster stops or starts.

If the node accepts the damaged files, it votes and acknowledges writes with them. Then the intact directory is an
older copy and must never return, so it is renamed to `DATA/intact/nI.old`.

*Own files* are those that a real server or a user's program stores in its own format, unlike raftdeck's log. Such a
node may accept damaged own files, because it may repair them. `draws` are random numbers from the fault's seed.
"""

import contextlib
import os
import shutil
import stat
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from cluster.common.exits import CommandError, OperationFailedError, UsageError
from cluster.emulator.supervisor.inject.faults import Faults, Running
from cluster.emulator.supervisor.inject.own_files import (
    aims_at_own_files,
    check_unshared,
    chosen,
    matching,
)
from cluster.emulator.supervisor.operations import Operation, Operations, together
from node.faults.fields import FILES, JOURNAL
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
_WHOLE: Final = {"wipe": "is empty", "swap": "is the other node's", "rollback": "is an older copy"}
_FILES_NAMED_MAX: Final = 3


def damage_files(faults: Faults, fault: Running) -> Operation[None]:
    """Run a `file` fault: damage the nodes' files, wait until the fault is over, restore them, and start the nodes."""
    operations = faults.operations
    if fault.verb.word == "swap" and len(fault.nodes) != 2:
        raise UsageError("file swap needs two nodes, as in: raftdeck file swap n1,n2")
    operations.damaged.update(fault.nodes)
    failure: Exception | None = None
    try:
        yield from _damage_copies(operations, fault)
        # `--for` counts from now, when the damage is done.
        fault.last_from(time.monotonic_ns())
        yield from fault.hold()
    except Exception as error:  # it is raised again when the files are back
        failure = error
    for node in fault.nodes:
        yield from in_thread(put_back, operations.spec.node_dir(node))
    operations.damaged.difference_update(fault.nodes)
    yield from faults.revive(fault, faults.incarnations(fault))
    if failure is not None:
        raise failure


def _damage_copies(operations: Operations, fault: Running) -> Operation[None]:
    """Stop the nodes, replace each directory with a damaged copy, and try to start the nodes from these copies."""
    kind = fault.verb.word
    directories = [operations.spec.node_dir(node) for node in fault.nodes]
    # Before any node is stopped, check that each has files to damage. `matching` raises an error if it finds none.
    with_own_files = set()
    for node, directory in zip(fault.nodes, directories, strict=True):
        if aims_at_own_files(directory, fault.given):
            with_own_files.add(node)
            pattern = str(fault.given.get("files", "*"))
            yield from in_thread(matching, directory / FILES, pattern, fault.names(node))
        elif not read_end(directory):
            raise OperationFailedError(
                f"{fault.names(node)} has stored nothing yet; try again later"
            )
    is_emptied = kind == "wipe" and "files" not in fault.given
    yield from operations.stop_each(fault.nodes)
    sources = directories[::-1] if kind == "swap" else directories
    for directory, source in zip(directories, sources, strict=True):
        if is_emptied:
            _beside(directory, ".copy").mkdir(mode=0o700, parents=True)
        else:
            yield from in_thread(_copy, source, _beside(directory, ".copy"))
    if kind == "rollback":  # let the nodes run on, so that the copies become outdated
        yield from operations.on_each(operations.start, fault.nodes)
        yield from fault.pause(ROLLBACK_S)
        yield from operations.stop_each(fault.nodes)
    for node, directory in zip(fault.nodes, directories, strict=True):
        copy = _beside(directory, ".copy")
        draws = Stream(fault.seed, directory.name)
        # Without `--files`, the kinds in `_WHOLE` affect the whole directory, whatever it holds.
        if node in with_own_files and ("files" in fault.given or kind not in _WHOLE):
            description = yield from in_thread(_damage_own_files, fault, node, copy / FILES, draws)
        else:
            description = _damage(kind, copy, read_end(directory), draws)
        _install_copy(directory)
        fault.struck()
        fault.notes.append(f"{fault.names(node)}: {description}")
    yield from together([_try_start(operations, fault, node) for node in fault.nodes])
    fault.is_repairable = len(with_own_files) == len(fault.nodes)


def wipe(operations: Operations, node: int, *names: str) -> Operation[None]:
    """Remove the entries `names` from a stopped node's directory for good. Raises OSError.

    A copy without them replaces the directory, and the original is kept as `DATA/intact/nI.old`.
    """
    directory = operations.spec.node_dir(node)
    operations.damaged.add(node)
    try:
        yield from in_thread(_copy, directory, _beside(directory, ".copy"), *names)
        _install_copy(directory)
        yield from in_thread(_retire_intact, directory)
    finally:
        put_back(directory)  # restores the original only if a step above has failed
        operations.damaged.discard(node)


def _install_copy(directory: Path) -> None:
    """Set a node's directory aside as the intact one, and put the prepared copy in its place."""
    _move_output(directory, copy := _beside(directory, ".copy"))
    _rename(directory, _beside(directory))
    _rename(copy, directory)


def _retire_intact(directory: Path) -> None:
    """Rename the intact directory to `nI.old`, so that `put_back` never restores it."""
    shutil.rmtree(_beside(directory, ".old"), ignore_errors=True)
    _rename(_beside(directory), _beside(directory, ".old"))


def flip_own_files(fault: Running, node: int, root: Path) -> str:
    """Flip one bit in each chosen own file of a running node (`disk flip`). Return a description for the user."""
    if "segment" in fault.given:
        raise UsageError("--segment is for raftdeck's own log; choose the file with --files")
    name = fault.names(node)
    draws = Stream(fault.seed, "flip")
    texts = list[str]()
    sizes = chosen(root, fault.given, name)
    check_unshared(root.parent, sizes, name)
    for file, size in sizes.items():
        offset = int(fault.given.get("offset", draws.below(size)))
        bit = int(fault.given.get("bit", draws.below(8)))
        try:
            flip = flip_bit(OsFilesystem(), str(root / file), offset, bit)
        except (OSError, ValueError) as error:
            done = f"; before that, {_listed(texts)}" if texts else ""
            raise OperationFailedError(f"disk flip: {name}: {error}{done}") from None
        texts.append(f"byte {offset:,} of {file} was {flip.before:02x} and is {flip.after:02x}")
    return f"{name}: {_listed(texts)}"


def _try_start(operations: Operations, fault: Running, node: int) -> Operation[None]:
    """Start a node from damaged files, and note in the fault whether it refuses or accepts them."""
    try:
        yield from operations.start(node)
    except CommandError as error:
        reason, *output = str(error).splitlines()
        advice = f"; see: raftdeck logs {fault.names(node)}" if output else ""
        fault.notes.append(f"refused: {reason}{advice}")
        yield from operations.on_each(operations.kill, [node])  # it may hang instead of ending
        return
    # The node runs on the damaged files, so its intact directory is now outdated.
    _retire_intact(operations.spec.node_dir(node))
    fault.unnoticed = True
    fault.notes.append(f"{fault.names(node)} STARTED from these files, and keeps them")


def put_back(directory: Path) -> None:
    """Restore a stopped node's intact directory, if a fault has set it aside, and delete the copy. Raises OSError."""
    shutil.rmtree(_beside(directory, ".copy"), ignore_errors=True)
    intact = _beside(directory)
    if intact.exists():
        _move_output(directory, intact)
        shutil.rmtree(directory, ignore_errors=True)
        _rename(intact, directory)
    with contextlib.suppress(OSError):  # `DATA/intact` is missing, or not empty
        intact.parent.rmdir()


def _beside(directory: Path, suffix: str = "") -> Path:
    """Return where a node's directory is set aside: `DATA/intact/nI`, plus `suffix`."""
    return directory.parent / INTACT / f"{directory.name}{suffix}"


def _rename(source: Path, target: Path) -> None:
    """Rename durably: sync both parent directories afterwards."""
    source.rename(target)
    for path in (target, source):
        OsFilesystem().sync_dir(str(path.parent))


def _move_output(source: Path, target: Path) -> None:
    """Move the files with the node's output (`node.log*`) from one directory to the other."""
    for path in source.glob(_OUTPUT):
        path.replace(target / path.name)


def _copy(source: Path, target: Path, *without: str) -> None:
    """Copy a node's directory, except its output, the tracer's journal, sockets, pipes, and the entries `without`."""

    def left_out(directory: str, names: list[str]) -> list[str]:
        """Return the entries of one directory that `copytree` must skip."""
        copyable_types = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)
        skipped = [
            name
            for name in names
            if stat.S_IFMT(Path(directory, name).lstat().st_mode) not in copyable_types
        ]
        if Path(directory) == source:
            skipped += [JOURNAL, *without, *(path.name for path in source.glob(_OUTPUT))]
        return skipped

    shutil.copytree(source, target, symlinks=True, ignore=left_out)


def _damage_own_files(fault: Running, node: int, root: Path, draws: Stream) -> str:
    """Damage or remove the chosen own files in the copy at `root`. Return a description for the user."""
    kind = fault.verb.word
    name = fault.names(node)
    if kind == "wipe":
        files = matching(root, str(fault.given["files"]), name)
        for file in files:
            (root / file).unlink()
        return _listed([f"{file} is removed" for file in files])
    sizes = chosen(root, fault.given, name)
    return _listed(
        [_damage_file(kind, root / file, file, size, draws) for file, size in sizes.items()]
    )


def _listed(texts: list[str]) -> str:
    """Join the first few texts with commas, and say how many more there are."""
    more = len(texts) - _FILES_NAMED_MAX
    return ", ".join(texts[:_FILES_NAMED_MAX] + ([f"and {more:,} more"] if more > 0 else []))


def _damage(kind: str, directory: Path, end: int, draws: Stream) -> str:
    """Damage the last log segment, or the last snapshot, in a copy. Return a description for the user.

    `end` is the position up to which the log is durable.
    """
    if kind in _WHOLE:  # the way in which `_damage_copies` made the copy is already the damage
        return f"its directory {_WHOLE[kind]}"
    path = directory / "wal" / segment_name(number_of_position(end))
    size = offset_of_position(end)
    if kind == "snapshot":
        snapshots = sorted((directory / SNAPSHOT_DIRECTORY).glob("*.snap"))
        if not snapshots:
            raise OperationFailedError(f"{directory.stem} has no snapshot yet; write more data")
        path = snapshots[-1]
        size = snapshots[-1].stat().st_size
    return _damage_file(kind, path, path.name, size, draws)


def _damage_file(kind: str, path: Path, name: str, size: int, draws: Stream) -> str:
    """Damage a file at a random offset in the second quarter of its first `size` bytes. Return a description."""
    path.chmod(path.stat().st_mode | stat.S_IWUSR)
    offset = draws.between(size // 4, size // 2)
    length = min(_SECTOR, size // 4 or 1)
    if kind in ("flip", "snapshot"):
        flip_bit(OsFilesystem(), str(path), offset, draws.below(8))
        return f"one bit of byte {offset:,} of {name} is flipped"
    if kind == "truncate":
        os.truncate(path, offset)
        return f"{name} ends at byte {offset:,} of {size:,}"
    with path.open("r+b") as file:
        # A misdirected write repeats the file's first bytes, and a hole is zeros. If the chosen place already
        # holds these bytes, search backwards for a place where they change something.
        content = file.read(length) if kind == "misdirect" else bytes(length)
        while os.pread(file.fileno(), length, offset) == content and offset > 0:
            offset = max(0, offset - length)
        if os.pread(file.fileno(), length, offset) == content:
            raise OperationFailedError(f"file {kind} would not change {name}; use file flip")
        os.pwrite(file.fileno(), content, offset)
    return f"{length} bytes at byte {offset:,} of {name} are overwritten"


def in_thread(work: Callable[..., Any], *arguments: object) -> Operation:
    """Do work on large files without blocking the supervisor. Return its result."""
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(work, *arguments)
        while not future.done():
            yield
        return future.result()
