"""The directories of a simulated node, and the power cuts of the files in them.

The files are real, and the tracer of real processes follows them (docs/reference/crash-tests.md). So the model is
the same, and every language and library is covered. A cut repeats from its seed, because it comes only while the
program stands still: between two steps, or in the tracer's hook before a sync.
"""

import contextlib
import os
import queue
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple

from cluster.external.tracer import tree
from cluster.external.tracer.records import SYNC_KINDS, Operation
from cluster.external.tracer.support import refusal

if TYPE_CHECKING:
    from cluster.external.tracer.outcomes import Model

_DYING_S: Final = 2.0
"""A process that outlives its killed group for so long has left that group, and ends with the tracer."""
_SYNCS_SHOWN: Final = 3


class Cut(NamedTuple):
    """What a power cut did to a node's own files."""

    lost: str = ""
    """Such as "lost 9 bytes in 1 write, without a sync of journal"; empty if nothing was lost."""
    missed: str = ""
    """Why it could not test all of them; empty if it could."""


class Watcher:
    """The tracer of one directory. It can hold the program before each sync, until `release`."""

    def __init__(self, root: Path, side: Path) -> None:
        from cluster.external.tracer.disk import Disk

        self._disk = Disk(root, side, mode="fast")
        self.start = self._disk.start
        self.has_synced = False
        self.bell, self._ringer = os.pipe()
        """Has one byte to read when the program is held."""
        os.set_blocking(self.bell, False)
        self._held: queue.SimpleQueue[queue.SimpleQueue[None]] = queue.SimpleQueue()
        self._lock = threading.Lock()

    @property
    def refused_call(self) -> str:
        """See `Figures`."""
        return self._disk.figures().refused_call

    @property
    def outside(self) -> str:
        """See `Figures`."""
        return self._disk.figures().outside

    def use_version(self, version: int) -> None:
        """Choose the version of the models. It may change only between two runs."""
        from cluster.external.tracer.journal import FIRST_MODEL

        marker = self._disk.side / FIRST_MODEL
        if marker.exists() != (version == 1):
            (marker.touch if version == 1 else marker.unlink)()
            self._disk.forget()

    def hold_syncs(self, *, is_on: bool) -> None:
        """Begin or cease to hold the program."""
        self._disk.hook = self._hold if is_on else None

    def release(self) -> None:
        """Let the sync run."""
        self._held.get().put(None)

    def await_end(self) -> None:
        """Wait for the end of a killed program. A sync at which it was held never runs."""
        deadline = time.monotonic() + _DYING_S
        while self._disk.is_running and time.monotonic() < deadline:
            time.sleep(0.001)
        if self._disk.is_running:
            self._disk.kill()
        with self._lock, contextlib.suppress(BlockingIOError):  # the bell has no byte
            while not self._held.empty():
                self.release()
            os.read(self.bell, 1)

    def cut(self, seed: int | None, model: Model) -> Cut:
        """See `OwnFiles.cut`."""
        from cluster.external.tracer.control_block import DoubtError

        try:
            pending = self._disk.pending()
        except DoubtError as error:
            return Cut(missed=str(error))
        outcome = pending.lose_all(model) if seed is None else pending.draw(seed, model)
        lost, missed = pending.apply(outcome), "; ".join(map(str, self._disk.figures().untested))
        self._disk.forget()
        numbers = {*outcome.dropped, *(number for number, _ in outcome.torn | outcome.short)}
        changes = (change for change in pending.changes if change.number in numbers)
        paths = dict.fromkeys(path for change in changes for path in pending.missing_syncs(change))
        names = ["the directory" if path == "." else path for path in paths][:_SYNCS_SHOWN]
        return Cut(f"{lost}, without a sync of {' and '.join(names)}" if any(lost) else "", missed)

    def forget(self) -> None:
        """Begin a new run."""
        self.has_synced = False
        self._disk.forget()

    def close(self) -> None:
        """End the tracer, after the program."""
        self._disk.close()
        os.close(self.bell)
        os.close(self._ringer)

    def _hold(self, operation: Operation) -> None:
        """Runs on a thread of the `Disk`."""
        released: queue.SimpleQueue[None] = queue.SimpleQueue()
        with self._lock:
            if operation.kind not in SYNC_KINDS or not self._disk.is_running:
                return
            self.has_synced = True
            self._held.put(released)
            os.write(self._ringer, b".")
        released.get()


class OwnFiles:
    """One node's $RAFTDECK_NODE_DIR and its temporary directory, for one run after another."""

    def __init__(self, directory: Path) -> None:
        self.path, self._side = directory / "files", directory / "journal"
        self._scratch = directory / "scratch" / "tmp"  # the adapter for WASI knows this place
        self.variables = {"TMPDIR": str(self._scratch)}
        self.watcher: Watcher | None = None
        self._refusal = ""
        self._scratch.mkdir(parents=True)
        self.path.mkdir()
        os.utime(self.path, (0, 0))

    @property
    def has_any(self) -> bool:
        """Whether the node's directory has an entry now."""
        try:
            return bool(os.listdir(self.path))
        except FileNotFoundError:
            return False

    @property
    def is_used(self) -> bool:
        """Whether it has had one in this run. A cut can bring a removed file back."""
        status = tree.status_at(self.path)
        return status is None or status.st_mtime != 0 or self.has_any

    @property
    def has_scratch(self) -> bool:
        """Whether the temporary directory has an entry now."""
        return self._scratch.is_dir() and bool(os.listdir(self._scratch))

    @property
    def has_synced(self) -> bool:
        """Whether the program has synced a file in this run. Where no tracer can tell, any file counts."""
        return (self.watcher.has_synced if self.watcher else bool(self._refusal)) and self.is_used

    @property
    def refused_call(self) -> str:
        """A system call that the tracer has refused in this run, or nothing."""
        return self.watcher.refused_call if self.watcher else ""

    def watch(self, version: int, *, stops_at_syncs: bool) -> None:
        """Have a tracer (`watcher`) for the next process, if this system allows one. See `GuestPlan.own_files_version`."""
        self._refusal = refusal() or ""
        if not self._refusal:
            self.watcher = self.watcher or Watcher(self.path, self._side)
            self.watcher.use_version(version)
            self.watcher.hold_syncs(is_on=stops_at_syncs)

    def cut(self, seed: int | None, model: Model) -> Cut:
        """Lose what a life that has ended did not sync: all of it, or what a seed draws."""
        if self.watcher is None:
            return Cut(missed=f"they cannot be watched here ({self._refusal})")
        return self.watcher.cut(seed, model)

    def erase(self) -> None:
        """Empty the node's directory."""
        if self.is_used:
            _empty(self.path)
            os.utime(self.path, (0, 0))
        if self.watcher is not None:
            self.watcher.forget()

    def erase_scratch(self) -> None:
        """Empty the temporary directory."""
        _empty(self._scratch)

    def close(self) -> None:
        """End the tracer. The caller removes the directories."""
        if self.watcher is not None:
            self.watcher.close()


def _empty(directory: Path) -> None:
    """The program may have removed the directory, or replaced it by a link that must not be followed."""
    if directory.is_symlink() or not directory.is_dir():
        directory.unlink(missing_ok=True)
        directory.mkdir(parents=True)
    for path in list(directory.iterdir()):
        tree.remove(path)
