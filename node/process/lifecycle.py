"""What a node does before and after its main loop, and when an error ends that loop."""

import contextlib

from node.config import SLOW_PACE, NodeConfig
from node.console import say
from node.engines.protocol import EngineError
from node.exits import NodeExit, StartError
from node.limits import ASK_ALL_NS
from node.process.admin_verbs import NodeParts
from node.process.loop import MainLoop
from node.process.start import Start
from node.process.storage import NodeStorage
from node.raft.follower import LostCommitError


class NodeProcess:
    """One node from its start to its stop. `node.process.wiring.open_node` creates it."""

    def __init__(
        self,
        start: Start,
        parts: NodeParts,
        storage: NodeStorage,
        loop: MainLoop,
        opened: contextlib.ExitStack,
    ) -> None:
        """Take the parts of an opened node. `close` unwinds `opened`, which closes the sockets and ends the threads."""
        self.stop = loop.stop
        self._start = start
        self._parts = parts
        self._storage = storage
        self._loop = loop
        self._opened = opened

    @property
    def config(self) -> NodeConfig:
        """The configuration in force, with the changes of `tune`."""
        return self._parts.tuner.config

    def run(self) -> NodeExit:
        """Run the main loop until the node stops or must restart, then close its storage and return the exit code.

        An error of the log or of a storage engine is raised to the caller.
        """
        recovered = self._start.recovered
        # A log that existed before (`number` > 0) is sealed only if the node stopped cleanly. After a crash with syncs
        # off ("buffered"), this node may have lost acknowledged writes.
        was_stopped_uncleanly = recovered.number > 0 and not recovered.sealed
        if was_stopped_uncleanly and self.config.wal.commit == "buffered":
            self._await_all_voters()
        # The start is over: the emulated disk treats all files as cached, and the status shows that the node answers.
        self._start.disk.emulated.warm()
        self._start.catch_up.started()
        try:
            self._loop.run()
            # Send the last messages to the peers, and the last records of the message trace to the supervisor.
            self._parts.transport.nic.finish()
            self._loop.admin.channel.report_notes(last=True)
            self._storage.close()
        except LostCommitError as error:
            self._restart_without_lost_writes(error)
        except EngineError as error:
            # Mark the engines as failed, so that the next start does not trust their files.
            for engine in self._storage.engines:
                engine.fail()
            text = f"{error}; check the disk. The next start rebuilds the engine"
            raise EngineError(text) from None
        return NodeExit.CLEAN

    def close(self) -> None:
        """Close any snapshot transfer and every socket, and end the helper threads. The caller closes the log."""
        transfer = self._parts.node.snapshot_transfer
        if transfer is not None:
            transfer.close()
        self._opened.close()

    def log_failure(self) -> Exception | None:
        """Return the error of the log, if it failed, even during its closing."""
        self._storage.store.completions()  # this finds the error
        return self._storage.store.failure

    def _await_all_voters(self) -> None:
        """Make the first elections wait for every voter, for a limited time.

        With syncs off, a crash may have cost this node acknowledged writes. A bare quorum of such nodes could
        elect a leader that lacks them, although a node that is still starting has them.
        """
        parts = self._parts
        # A cluster that is slowed down for viewers delays every message, so the wait grows by the same factor.
        pace = SLOW_PACE if parts.transport.faulty.latency_ns else 1
        # The other nodes need about as long as this one to read their logs.
        wait_ns = ASK_ALL_NS * pace + self._start.recovery_ns
        for group in parts.node.groups.values():
            group.core.await_all_voters(parts.clock.now_ns() + wait_ns)

    def _restart_without_lost_writes(self, error: LostCommitError) -> None:
        """Prepare a restart, after this node has found that the cluster lost entries which the node had committed.

        With syncs off, such a loss is expected after a crash. The node then clears its storage engines, so that the
        next start rebuilds them without those entries. With syncs on, or if a snapshot contains the entries, raise
        StartError instead, because this node may have their last copy.
        """
        config = self.config
        if config.wal.commit != "buffered" or error.is_in_snapshot:
            raise StartError(
                NodeExit.CORRUPT_LOG,
                f"{error}; copy {config.data_dir} before any restart if you need the lost writes,"
                f" then run: raftdeck node replace n{config.node}",
            )
        say(f"{error}: restarting, to discard the writes that the others had not synced")
        self.stop.request_restart()
        self._storage.close_and_clear_engines("it has writes that the cluster has lost")
