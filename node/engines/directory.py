"""Opens the engine of a group, and decides whether its files can be trusted (docs/contributing/adr/0021).

An engine is not synced while the node runs: the log and the snapshots hold everything. If the process is
killed, the kernel still has all that the engine wrote. After a power cut, its files may be in any state.
The file `engine/GROUP.state` tells these cases apart:

    closed      the engine was synced and closed
    BOOT ID     the engine was opened during this boot of the machine
    (other)     the files are removed, and the node rebuilds the engine from its snapshot and its log

A node in power-loss mode does not write the boot id, so every kill is a power cut for its engine. The same
holds on a system without a boot id. On macOS, a library's own sync may leave data in the drive's cache; the
full sync of the state file flushes that cache before the file says `closed`.

A full disk is no error here. The engine keeps its batches in memory (`overflow`), and a state that cannot be
written only means that the next start rebuilds the engine.

In `engine/GROUP/`, the file `OWNER` names the cluster and the group. `ENGINE` names the engine; without that file,
it is the engine of `CLUSTER.json`.

An *engine* is the key-value store that holds the state machine of one Raft group. The engine `ledger` is special:
it keeps a signed history, and verifies all of it when it opens.
"""

import contextlib
import errno
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Final

from node.config import DISK_ENGINES, NodeConfig
from node.engines.checksums import ChecksummedEngine
from node.engines.ledger import LedgerEngine
from node.engines.overflow import OverflowEngine, has_space, is_disk_full
from node.engines.protocol import FORMAT, Engine, EngineError
from node.formats import FORMAT_FILE, has_known_format, mark_format
from node.identity import write_atomically
from node.system.machine import boot_id
from wal.arguments import as_path
from wal.common.system.sync import sync

ENGINE_DIRECTORY: Final = "engine"
"""In the data directory of a node. It has a directory for each group."""
DAMAGED: Final = ".damaged"
"""The suffix of a damaged ledger. It is evidence, so it stays beside the rebuilt one."""
SHRINK_BYTES_MAX: Final = 32 << 20
"""The largest state that `shrink` rewrites. The node does nothing else meanwhile."""
SHRINK_BYTES_MIN: Final = 512 << 10
"""A smaller state counts as this much, because an empty engine has files too."""
_OWNER_FILE: Final = "OWNER"
_NAME_FILE: Final = "ENGINE"
_MEASURE_S: Final = 1.0
_CLOSED: Final = "closed\n"


def engine_class(name: str) -> Callable[..., Engine[bytes]]:
    """Import the module of the disk engine called `name`, and return its class. Raises ValueError for other names."""
    if name not in DISK_ENGINES:
        raise ValueError(f"unknown disk engine {name!r}; choose from: {', '.join(DISK_ENGINES)}")
    module, kind, _ = DISK_ENGINES[name]
    found: Callable[..., Engine[bytes]] = getattr(import_module(f".{module}", __package__), kind)
    return found


def open_engine(name: str, directory: Path | str) -> Engine[bytes]:
    """Open or create the disk engine `name` in `directory`. Raises `EngineError`, OSError.

    An engine that cannot detect damage by itself is wrapped in a `ChecksummedEngine`.
    """
    make = engine_class(name)
    directory = Path(as_path("directory", directory))
    directory.mkdir(parents=True, exist_ok=True)
    engine = make(directory)
    return engine if engine.has_checksums else ChecksummedEngine(engine, directory)


def is_trusted(directory: Path) -> bool:
    """Tell whether the next start would keep the engine's files in `directory` instead of rebuilding them.

    It keeps them if the engine was closed cleanly, or was opened since the machine last booted, so that no power
    cut can have happened.
    """
    if not directory.exists():
        return False
    state = _text_of(directory.with_suffix(".state"))
    return state in (_CLOSED, boot_id())


def engine_in(directory: Path) -> str:
    """Return the engine that has written a directory; empty if unknown. Earlier releases did not note it."""
    name = _text_of(directory / _NAME_FILE).strip()
    return name if name in DISK_ENGINES else ""


class EngineDirectory:
    """The open `engine` of one group. The methods raise `EngineError` and OSError."""

    def __init__(self, config: NodeConfig, group: int, tell: Callable[[str], None]) -> None:
        """Open the engine. It is empty if its files could not be trusted. `tell` gets the reason.

        Files of a newer format raise `NewerFormatError`, and stay as they are.
        """
        self._name = config.engine
        self._path = config.data_dir / ENGINE_DIRECTORY / str(group)
        self._state = self._path.with_suffix(".state")
        """The file that says whether the engine's files can be trusted. See the module's docstring."""
        boot = boot_id()
        self._in_use = "not synced\n" if config.power_loss or boot is None else boot
        """The text of the state file while the engine is open."""
        self._is_complete = False
        """Whether the engine holds a complete state, so that `close` may mark its files as trusted."""
        self._tell = tell
        self._overhead = 1.0
        """Bytes in the files per byte of the state, after the last `shrink`."""
        self._measured_at = -_MEASURE_S
        """When `file_bytes` last measured the files. The initial value makes its first call measure."""
        self._measured_bytes = 0
        self._owner = f"{config.cluster_id} {group}\n"
        """The text that the file `OWNER` must have."""
        self._path.parent.mkdir(exist_ok=True)
        is_known = has_known_format(self._path, FORMAT)
        was_trusted = is_trusted(self._path)
        # Mark the files as untrusted while they are opened. If damage crashes this process, the next start rebuilds
        # them instead of crashing again.
        self.distrust()
        if not was_trusted:
            # At the first start there are no files yet, and so there is nothing to report.
            reason = "a power cut or an error stopped the engine" if self._path.exists() else ""
            self._recreate(reason)
            return
        tell(
            f"opening {self._path}; if damaged files end this process, the next start rebuilds them"
        )
        try:
            if _text_of(self._path / _OWNER_FILE) != self._owner:
                raise EngineError(f"{self._path}: it does not belong to this cluster and group")
            if not is_known:
                raise EngineError(
                    f"{self._path / FORMAT_FILE}: no valid format version in this file"
                )
            self.engine = self._with_overflow(open_engine(self._name, self._path))
        except EngineError as error:
            # A damaged ledger is evidence, so move it aside under a unique name instead of deleting it.
            if self._name == "ledger":
                self._path.rename(tempfile.mkdtemp(DAMAGED, f"{group}-", self._path.parent))
            self._recreate(str(error))

    def fail(self) -> None:
        """After an engine error, make the next start rebuild the engine.

        A ledger is exempt, because it verifies all its entries when it is opened.
        """
        if self._name != "ledger":
            self.distrust()

    def trust(self) -> None:
        """Record that the engine holds a complete state, so that the next start may keep its files.

        The state file is not written while batches wait in memory for disk space, because the files lack them.
        """
        self._is_complete = True
        if not self.engine.is_behind:
            with self._unless_full():
                self._write_state(self._in_use)

    @contextlib.contextmanager
    def incomplete(self) -> Iterator[None]:
        """Mark the engine's files as untrusted during a `with` block, so that a crash within it causes a rebuild.

        This overwrites the first byte of the state file, and restores it after the block. The mark stays if the
        block raises, or if batches then wait in memory for disk space. No sync is needed, because the files of an
        open engine are never trusted after a power cut.
        """
        with self._state.open("r+b", buffering=0) as file:
            first_byte = file.read(1)
            was_complete = self._is_complete
            self._is_complete = False
            # No trusted state begins with "?". An empty file is untrusted already, and must not grow.
            if first_byte:
                os.pwrite(file.fileno(), b"?", 0)
            yield
            self._is_complete = was_complete
            if not self.engine.is_behind:
                os.pwrite(file.fileno(), first_byte, 0)

    def distrust(self) -> None:
        """Empty the state file, so that the next start removes the engine's files. This needs no free space."""
        self._is_complete = False
        with self._state.open("w") as file:
            sync(file.fileno())

    def clear(self, reason: str = "") -> None:
        """Close the engine, delete its files, and replace it with an empty one. A `reason` is reported to the user."""
        self.distrust()
        with contextlib.suppress(EngineError, OSError):  # its files are removed anyway
            self.engine.close()
        self._recreate(reason)

    @contextlib.contextmanager
    def replacing_ledger(self) -> Iterator[Engine[bytes]]:
        """Replace `engine` by an empty ledger, and yield the old one, from which the caller may fill it.

        The old ledger's file is removed, but stays open until the block ends.
        """
        old = self.engine
        assert isinstance(old, LedgerEngine)
        self.distrust()
        self._recreate("")
        try:
            yield old
        finally:
            old.abandon()
        self.trust()

    def file_bytes(self) -> int:
        """Return the space that the files take on the disk. It is measured at most once a second."""
        now = time.monotonic()
        if now >= self._measured_at + _MEASURE_S:
            with contextlib.suppress(OSError):  # RocksDB is just removing a file
                self._measured_bytes = _space_of(self._path)
                self._measured_at = now
        return self._measured_bytes

    def shrink(self, state_bytes: int) -> bool:
        """On a full disk, free space by rewriting the engine's files with only the live rows. Return whether it did.

        `state_bytes` is the size of the live data. The files are rewritten only if they are at least twice as large
        as that data needs. A ledger, or a state above `SHRINK_BYTES_MAX`, is never rewritten.

        The engines do not do this themselves: LMDB never returns freed pages, and RocksDB compacts only after
        further writes and with free space. No snapshot of the engine may be open.
        """
        if not isinstance(self.engine, OverflowEngine) or state_bytes > SHRINK_BYTES_MAX:
            return False
        size = _bytes_in(self._path)
        state_bytes = max(state_bytes, SHRINK_BYTES_MIN)
        # `_overhead` is the ratio of file size to state size that the last rewrite reached.
        if size < 2 * self._overhead * state_bytes:
            return False
        self.distrust()
        self.engine.rewrite()
        self.trust()
        left = _bytes_in(self._path)
        # Remember the ratio. Otherwise files that cannot become smaller would be rewritten again and again.
        self._overhead = max(1.0, left / state_bytes)
        self._tell(f"the disk is full: engine {self._name} shrank from {size:,} to {left:,} bytes")
        return True

    def close(self) -> None:
        """Sync and close the engine. If its files hold the complete state, mark them as cleanly closed.

        A full disk is reported, but raises no error.
        """
        with self._unless_full():
            with contextlib.closing(self.engine):
                self.engine.flush()
            if self._is_complete and not self.engine.is_behind:
                self._write_state(_CLOSED)

    def _write_state(self, text: str) -> None:
        """Write `text` to the state file, which lets the next start trust the engine's files.

        That start also reads the files with the owner, the engine's name and the format, so they are written first.
        """
        if not (self._path / _OWNER_FILE).exists():
            write_atomically(self._path / _OWNER_FILE, self._owner)
        if not engine_in(self._path):
            write_atomically(self._path / _NAME_FILE, f"{self._name}\n")
        mark_format(self._path, FORMAT)
        write_atomically(self._state, text)

    @contextlib.contextmanager
    def _unless_full(self) -> Iterator[None]:
        """Run a `with` block. If it fails because the disk is full, report that and suppress the error."""
        try:
            yield
        except (EngineError, OSError) as error:
            if not is_disk_full(error, self._path.parent):
                raise
            self._tell(f"engine {self._name}: the disk is full; the log has all data ({error})")

    def _recreate(self, reason: str) -> None:
        """Delete the engine's files, and set `engine` to a new, empty engine. Report the `reason`, if there is one."""
        if reason:
            self._tell(
                f"engine {self._name} is being rebuilt from the snapshot and the log: {reason}"
            )
        if self._name == "ledger":
            # A ledger has its own backlog, and cannot run without files.
            self.engine = self._with_overflow(self._create())
            return
        # Begin with an engine that has no files and keeps its batches in memory. It stays in use if the disk is too
        # full to create the real one.
        self.engine = self._with_overflow(None)
        with self._unless_full():
            self.engine = self._with_overflow(self._create())

    def _create(self) -> Engine[bytes]:
        """Delete the engine's files, and return a new, empty engine. Except for a ledger, a full disk raises ENOSPC."""
        if self._path.exists():
            shutil.rmtree(self._path)
        # LMDB maps a sparse file. Without space, that would end the process with SIGBUS.
        if self._name != "ledger" and not has_space(self._path.parent):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(self._path))
        return open_engine(self._name, self._path)

    def _with_overflow(self, engine: Engine[bytes] | None) -> Engine[bytes]:
        """Return the engine, set up to keep its batches in a backlog in memory while the disk is full.

        The ledger has its own backlog, because its proofs must cover the entries that wait. Any other engine is
        wrapped. If `engine` is None, the wrapper creates one at its first write.
        """
        if isinstance(engine, LedgerEngine):
            engine.keeps_backlog = True
            return engine
        return OverflowEngine(self._path.parent, engine, self._create)


def _bytes_in(directory: Path) -> int:
    """Return the size of the files; 0 if RocksDB is just removing one, or there is no directory."""
    try:
        return _space_of(directory)
    except FileNotFoundError:
        return 0


def _space_of(directory: Path) -> int:
    """Return the bytes in the files of a directory, without the holes of sparse files."""
    stats = [path.stat() for path in directory.iterdir()]
    # `st_blocks` counts the allocated space in units of 512 bytes. For a sparse file, that is less than its size.
    return sum(min(stat.st_size, 512 * stat.st_blocks) for stat in stats)


def _text_of(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""
