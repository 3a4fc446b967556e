"""Opens the engine of a group, and decides whether its files can be trusted (docs/adr/0021).

An engine is not synced while the node runs: the log and the snapshots hold everything. If the process is
killed, the kernel still has all that the engine wrote. After a power cut, its files may be in any state.
The file `engine/GROUP.state` tells these cases apart:

    closed      the engine was synced and closed
    BOOT ID     the engine was opened during this boot of the machine
    (other)     the files are removed, and the node rebuilds the engine from its snapshot and its log

A node in power-loss mode does not write the boot id, so every kill is a power cut for its engine.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Final

from node.config import DISK_ENGINES, NodeConfig
from node.engines.protocol import Engine, EngineError
from node.identity import write_atomically

ENGINE_DIRECTORY: Final = "engine"
"""In the data directory of a node. It has a directory for each group."""
DAMAGED: Final = ".damaged"
"""The suffix of a damaged ledger. It is evidence, so it stays beside the rebuilt one."""
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_OWNER_FILE: Final = "OWNER"
_CLOSED: Final = "closed\n"


def open_engine(name: str, directory: Path) -> Engine[bytes]:
    """Open or create one of `DISK_ENGINES`. Raises `EngineError`, OSError."""
    module, kind, _ = DISK_ENGINES[name]
    directory.mkdir(parents=True, exist_ok=True)
    engine: Engine[bytes] = getattr(import_module(f"node.engines.{module}"), kind)(directory)
    return engine


class EngineDirectory:
    """The open `engine` of one group. The methods raise `EngineError` and OSError."""

    def __init__(self, config: NodeConfig, group: int, tell: Callable[[str], None]) -> None:
        """Open the engine. It is empty if its files could not be trusted. `tell` gets the reason."""
        self._name = config.engine
        self._path = config.data_dir / ENGINE_DIRECTORY / str(group)
        self._state = self._path.with_suffix(".state")
        self._in_use = "not synced\n" if config.power_loss else BOOT_ID.read_text()
        self._tell = tell
        self._owner = f"{config.cluster_id} {group}\n"
        self._path.parent.mkdir(exist_ok=True)
        state = _text_of(self._state)
        self.distrust()  # damaged files may end this process; then the next one removes them
        if not self._path.exists() or state not in (_CLOSED, BOOT_ID.read_text()):
            self._begin_anew("a power cut or an error has ended it" if self._path.exists() else "")
            return
        tell(
            f"opening {self._path}; if damaged files end this process, the next start rebuilds them"
        )
        try:
            if _text_of(self._path / _OWNER_FILE) != self._owner:
                raise EngineError(f"{self._path}: it does not belong to this cluster and group")
            self.engine = open_engine(self._name, self._path)
        except EngineError as error:
            if self._name == "ledger":
                self._path.rename(tempfile.mkdtemp(DAMAGED, f"{group}-", self._path.parent))
            self._begin_anew(str(error))

    def fail(self) -> None:
        """Note an error of the engine. A ledger checks itself at the next start; another one is removed."""
        if self._name != "ledger":
            self.distrust()

    def trust(self) -> None:
        """Note that the engine holds a complete state."""
        write_atomically(self._state, self._in_use)

    def distrust(self) -> None:
        """Let the next start remove the files. This needs no free space."""
        with self._state.open("w") as file:
            os.fsync(file.fileno())

    def clear(self, reason: str = "") -> None:
        """Replace `engine` by an empty one."""
        self.distrust()
        with contextlib.suppress(EngineError):  # its files are removed anyway
            self.engine.close()
        self._begin_anew(reason)

    def close(self) -> None:
        """Sync and close the engine."""
        self.engine.flush()
        self.engine.close()
        if self._state.read_text():
            write_atomically(self._state, _CLOSED)

    def _begin_anew(self, reason: str) -> None:
        if reason:
            self._tell(f"engine {self._name} is rebuilt from snapshot and log: {reason}")
        if self._path.exists():
            shutil.rmtree(self._path)
        self.engine = open_engine(self._name, self._path)
        write_atomically(self._path / _OWNER_FILE, self._owner)


def _text_of(path: Path) -> str:
    return path.read_text(errors="replace") if path.exists() else ""
