"""The files of the distributed log in a node process: `nI/dlog/`, and the note of its end."""

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from node.config import NodeConfig
from node.dlog.storage import Storage
from node.exits import NodeExit, StartError
from node.formats import mark_format, require_known_format
from node.ports import LogStore
from node.storage.guard import LogGuard, end_path
from node.storage.hold import is_held
from wal import Filesystem, Log, LogIdentity, LostLogError, OpenOptions
from wal.errors import is_no_space

DLOG_DIRECTORY: Final = "dlog"
FORMAT: Final = 1
"""Of the records in the directory (`node.dlog.records`, `node.dlog.storage`)."""


class DlogDirectory:
    """Opens and closes the write-ahead log in which this node stores the records of the distributed log.

    A `LogGuard` notes in a separate file how far that log is durable. A log that ends earlier was emptied or
    replaced by an older copy. It is refused, because the node would tell a recovery that it lacks records it has
    confirmed.
    """

    def __init__(
        self, config: NodeConfig, filesystem: Filesystem, disk: LogStore, wake: Callable[[], None]
    ) -> None:
        """Open the log if there was one. Raises StartError, and what `Log.open` raises."""
        self._config = config
        self._filesystem = filesystem
        self._disk = disk
        self._wake = wake
        self.policy = config.wal
        """The settings for opening the log. They may be changed until the first call of `storage` opens it."""
        self._path = config.data_dir / DLOG_DIRECTORY
        self._guarded = config.data_dir.with_suffix(f".{DLOG_DIRECTORY}")
        """The path from which the guard derives the name of its own file. That file is outside the log's directory."""
        self._guard: LogGuard | None = None
        self._storage: Storage | None = None
        # Calling `storage` opens the log. Do that at once if an earlier process had one. If only the guard's file is
        # left, the call raises StartError, because the log is lost.
        if self._path.exists() or end_path(self._guarded).exists():
            self.storage()
        self.has_records = self._storage is not None and self._storage.live_bytes > 0

    @property
    def log(self) -> Log | None:
        """The log, if it is open."""
        return None if self._storage is None else self._storage.log

    def storage(self) -> Storage | None:
        """Return the storage, and open it on first use. Return None if the disk is too full to open it.

        Raises StartError if the log has lost data that was durable.
        """
        try:
            if self._storage is None:
                self._storage = self._open()
        except OSError as error:
            if not is_no_space(error):
                raise
        except LostLogError as error:
            raise self._lost(error) from None
        return self._storage

    def _open(self) -> Storage:
        """Open or create the log, and return a `Storage` on it.

        Raises `LostLogError` if the log ends before the position that the guard has noted as durable.
        """
        config = self._config
        require_known_format(self._path, FORMAT)
        if self._guard is None:
            self._guard = LogGuard(self._guarded)
        guard = self._guard
        options = OpenOptions(
            self.policy,
            clock=time.monotonic_ns,
            recovery=config.recovery,
            known_end=guard.known_end,
        )
        identity = LogIdentity(config.cluster_id_bytes, config.node)
        log, recovered = Log.open(self._filesystem, str(self._path), identity, options)
        mark_format(self._path, FORMAT)
        # While a backup holds the cluster's files, the storage must not delete any.
        held = partial(is_held, config.data_dir.parent)
        return Storage((log, recovered), self._disk, self._wake, guard.reached, is_held=held)

    def check(self, now: int) -> None:
        """Raise StartError if the log was deleted while the node runs."""
        if self._guard is not None and self._storage is not None:
            try:
                self._guard.check(self._storage.log, now)
            except LostLogError as error:
                raise self._lost(error) from None

    def _lost(self, error: LostLogError) -> StartError:
        """Return the error that stops a node whose log is lost, with the remedy."""
        assert self._guard is not None
        return StartError(NodeExit.CORRUPT_LOG, f"{error}; {self._guard.remedy}")

    def close(self) -> None:
        """Make everything durable, and close the log."""
        if self._guard is not None and self._storage is not None:
            self._storage.log.seal_and_close()
            self._guard.close(self._storage.log.durable)

    def abort(self) -> None:
        """Close the log after an error. After `close` it does nothing."""
        if self._storage is not None:
            self._storage.log.abort()
