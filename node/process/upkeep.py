"""A node's periodic checks: it replaces deleted snapshots, and logs stalls and failed snapshots."""

from functools import cached_property
from itertools import cycle, filterfalse
from pathlib import Path
from typing import Final

from node.config import (
    NodeConfig,
)
from node.console import say
from node.raft.types import GroupId
from node.runtime.multiraft import MultiRaft
from node.storage.snapshots import SNAPSHOT_DIRECTORY, SnapshotStore
from node.storage.transfer import reason_of
from node.system.channels import CHANNELS, channel_path
from node.transport.admission import has_socket
from wal.filesystem import Filesystem

_TELL_NS: Final = 1_000_000_000


class Upkeep:
    """The routine checks of a running node. Main thread, between turns."""

    def __init__(
        self, config: NodeConfig, node: MultiRaft, snapshots: SnapshotStore, filesystem: Filesystem
    ) -> None:
        self._config, self._node = config, node
        self._snapshots, self._filesystem = snapshots, filesystem
        self._groups_in_turn = cycle(map(GroupId, range(config.groups + config.dlog_groups)))
        """Yields the group numbers round and round. Each check takes the next one, and looks at its snapshot."""
        self._sockets_at = 0
        """When the socket files are next checked."""
        self._tell_at = 0
        """The earliest time for the next line about a stall."""
        self._stalls_told = 0
        """How many stalls have been reported."""
        self._failed_told = 0
        """How many failed snapshots have been reported."""
        self._fetch_told = ""
        """The last reported problem with a snapshot that was fetched from a peer."""
        self._damage_told = ""
        """The last reported damage to one of this node's own snapshots."""

    @cached_property
    def _socket_paths(self) -> list[Path]:
        return [
            channel_path(self._config.run_dir, self._config.node, channel) for channel in CHANNELS
        ]

    @cached_property
    def _snapshot_directory(self) -> Path:
        return self._config.data_dir / SNAPSHOT_DIRECTORY

    def check(self, now: int) -> None:
        """Run all checks. A busy node calls this ten times a second."""
        self._check_snapshot()
        self._tell_stalls(now)
        self._tell_failed_snapshots()
        self._tell_failed_fetch()

    def lost_socket(self, now: int) -> Path | None:
        """Return the path of a socket whose file was removed, so that the node restarts. Checks at most once a second.

        Return None if the node's configuration file is gone too, because the supervisor then ends the node.
        """
        if now < self._sockets_at:
            return None
        self._sockets_at = now + _TELL_NS
        config = self._config
        lost = next(filterfalse(has_socket, self._socket_paths), None)
        return lost if lost and (config.run_dir / f"n{config.node}.json").exists() else None

    def _check_snapshot(self) -> None:
        """Check that the snapshot of one group still exists. The next call checks the next group.

        Without its snapshot a node cannot start again. The state is still in memory, so the
        snapshot is written again.
        """
        directory = self._snapshot_directory
        if not directory.exists():
            if not self._config.data_dir.exists():
                return  # the log is gone too, and the guard's next check ends the node
            try:
                self._filesystem.mkdirs(str(directory))
            except OSError:
                return  # the disk is full; the next call tries again
        # Skip the groups that this node does not run.
        number = next(number for number in self._groups_in_turn if number in self._node.groups)
        group = self._node.groups[number]
        # All is well if the group has no snapshot yet, or if its file is still there.
        if not group.snapshot_index or self._snapshots.holds(number, group.snapshot_index):
            return
        assert self._node.compactor is not None, "a node with a snapshot has a compactor"
        self._node.compactor.take_again(number)
        say(
            f"group {number}: its snapshot was deleted while the node was running; writing it again"
        )

    def _tell_stalls(self, now: int) -> None:
        """Print a line if the main loop has stalled since the last such line, at most once a second."""
        stalls = self._node.detector.stalls
        if stalls.count == self._stalls_told or now < self._tell_at:
            return
        self._tell_at = now + _TELL_NS
        timeout_ms = self._node.detector.timeouts.low / 1e6
        say(
            f"stalled for {stalls.last_ns / 1e6:.0f} ms: the main loop was blocked (stall {stalls.count} since the"
            f" start; the election timeout begins at {timeout_ms:.0f} ms)"
        )
        self._stalls_told = stalls.count

    def _tell_failed_snapshots(self) -> None:
        """Print a line if a snapshot has failed since the last call. The pause between attempts limits these lines."""
        compactor = self._node.compactor
        if compactor is None or compactor.snapshots_failed == self._failed_told:
            return
        self._failed_told = compactor.snapshots_failed
        failure = compactor.last_failure
        assert failure is not None
        say(
            f"the snapshot of group {failure.group} failed: {reason_of(failure.error)};"
            " no data is lost, but the log grows until a later attempt succeeds"
        )

    def _tell_failed_fetch(self) -> None:
        """Print the problems of snapshot transfers, without repeating the same text."""
        transfer = self._node.snapshot_transfer
        # As the sender: this node has found its own snapshot damaged.
        if transfer is not None and transfer.last_damage != self._damage_told:
            self._damage_told = transfer.last_damage
            say(f"{transfer.last_damage}; writing it again")
        # As the receiver: this node could not store a snapshot that it fetched.
        if transfer is None or not transfer.refusal or transfer.last_failure is None:
            return
        if (reason := reason_of(transfer.last_failure.error)) != self._fetch_told:
            self._fetch_told = reason
            say(f"{transfer.refusal}; the node tries again, with growing pauses")
