"""What a change of the engine needs besides the rolling restart of `cluster.emulator.supervisor.tuning`.

Theory of operation. Snapshots and logs are the same for every engine, and a node builds a new engine from them
(`node.engines.switch`). So nodes with different engines serve together, and a change may stop at any point. Before it,
every node writes a new snapshot, which also proves that the disk has a good one.

`CLUSTER.json` names the engine with which `up` continues. It changes when all nodes run the new one, so an interrupted
change is undone. That engine is the *stored* one. The engine `ledger` keeps the history of all changes. It is special,
because all nodes must have the same entries:

* Each node builds its ledger from another snapshot. So when all have one, an entry in the log makes them begin anew
  from the same state (`KeyValueMachine`). The engine is stored when every node has a snapshot of that ledger.
  So no node replays the entry later, which an earlier release would do without this effect.
* A node that has left the ledger cannot continue it. So a change from the ledger is stored first, and never undone.
"""

import os
import shutil
import time
from dataclasses import replace
from typing import Final

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnavailableError,
    UnfitEnvironmentError,
)
from cluster.emulator.kind.engines import require_engine
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.operations import Operation, Operations, sleep

LEDGER: Final = "ledger"
POLL_S: Final = 0.05
RETRY_S: Final = 1.0
SNAPSHOT_TIMEOUT_S: Final = 120.0
STORE_TIMEOUT_S: Final = 60.0
SPACE_FACTOR: Final = 3
"""The free space that a change needs, in sizes of the keys and values: one for a snapshot, and two for the engine."""


class EngineChange:
    """Moves a cluster from the stored engine (`members.spec`) to the wanted one (`operations.spec`). Main thread."""

    def __init__(self, operations: Operations, members: Members) -> None:
        self._operations = operations
        self._members = members
        self._storing: Operation | None = None
        """The running attempt of `_store`."""
        self._has_left_ledger = False
        """Whether a change away from the ledger has begun. Nodes that still run it may then have its whole history."""
        self._problem = ""
        """Why the last attempt to store the engine has failed."""

    @property
    def stored(self) -> str:
        """The engine with which `up` continues, and to which a failed change returns."""
        return self._members.spec.engine

    def needs_restart(self, engine: object) -> bool:
        """Tell whether a node, or the cluster's spec, has another engine than `engine`. False if `engine` is None."""
        if engine is None:
            return False
        running = {snapshot.map.engine for snapshot in self._operations.observer.snapshots()}
        return running | {self._operations.spec.engine} != {engine}

    def check(self, engine: str) -> None:
        """Raise `CommandError` if the nodes cannot run this engine, or the change would overwrite an old ledger."""
        spec = self._operations.spec
        replace(spec, engine=engine)  # raises if the engine does not allow this number of groups
        require_engine(engine)
        running = {snapshot.map.engine for snapshot in self._operations.observer.snapshots()}
        # A change back to the ledger, while the change away from it has not reached all nodes.
        if engine == LEDGER != spec.engine and self._has_left_ledger and LEDGER in running:
            raise OperationFailedError(
                "some nodes still have an earlier ledger, which a new one would overwrite; first"
                f" complete the last change: raftdeck tune --engine {spec.engine}"
            )

    def prepare(self, frame: ClusterFrame) -> Operation[None]:
        """Check the free disk space, and have every node in `frame` write new snapshots. Raises `CommandError`."""
        spec = self._operations.spec
        size = sum(
            node_frame.snapshot.map.item_bytes for node_frame in frame.nodes if node_frame.snapshot
        )
        # With `spec.on`, the nodes run on other hosts, so the space on this machine says nothing.
        if not spec.on and (free := shutil.disk_usage(spec.data_dir).free) < SPACE_FACTOR * size:
            raise UnfitEnvironmentError(
                f"engine: a change needs about {SPACE_FACTOR * size:,} bytes, and {spec.data_dir}"
                f" has {free:,} free; nothing was changed"
            )
        try:
            for node_frame in frame.nodes:
                for group in range(spec.groups):
                    yield from self._snapshot(node_frame.node, group)
        except CommandError as error:
            raise CommandError(error.exit_code, f"engine: {error}; nothing was changed") from None

    def _snapshot(self, node: int, group: int) -> Operation[None]:
        """Have a node write a new snapshot of a group, and wait until it is written. Raises `CommandError`."""
        asked = self._operations.asked
        deadline = time.monotonic() + SNAPSHOT_TIMEOUT_S
        name = self._operations.spec.names(node)
        # "again" asks for a new snapshot even if the latest one is up to date.
        answer = yield from asked(node, "snapshot", {"group": group, "again": True})
        applied_index = answer["applied"]
        failures_before = answer["failed"]
        while answer["snapshot"] < applied_index:
            yield from sleep(POLL_S)
            answer = yield from asked(node, "snapshot", {"group": group, "index": applied_index})
            if answer["failed"] > failures_before:
                raise OperationFailedError(f"{name} {answer['problem'] or 'has no new snapshot'}")
            if time.monotonic() > deadline:
                raise UnavailableError(f"{name} has no snapshot after {SNAPSHOT_TIMEOUT_S:.0f} s")

    def begin(self, engine: str) -> None:
        """Record a change to or from the ledger. Call it before a node starts with `engine`. Raises `CommandError`."""
        # A node cannot continue a ledger that it has left, so this change is stored now, and never undone.
        if self.stored == LEDGER != engine:
            self._members.store_engine(engine)
            self._has_left_ledger = True
        elif engine == LEDGER:
            self._has_left_ledger = False

    def step(self, *, is_restarting: bool) -> None:
        """Store the wanted engine as soon as all nodes run it. Called once per turn."""
        if is_restarting or self._operations.spec.engine == self.stored:
            self._storing = None
            self._problem = ""
            return
        self._storing = self._storing or self._store(self._operations.spec.engine)
        if next(self._storing, True):  # it yields None until the attempt has ended
            self._storing = None

    def until_stored(self) -> Operation[None]:
        """Wait until `step` has stored the wanted engine. Raises `CommandError` after `STORE_TIMEOUT_S`."""
        deadline = time.monotonic() + STORE_TIMEOUT_S
        while (engine := self._operations.spec.engine) != self.stored:
            if time.monotonic() > deadline:
                raise UnavailableError(
                    f"engine: the change to {engine} is not complete: {self._problem or 'see raftdeck status'}."
                    f" It continues, but a stopped cluster would start with {self.stored}"
                )
            yield

    def _store(self, engine: str) -> Operation[None]:
        """Store `engine` if all nodes run it. On failure, record the reason and pause; `step` then tries again."""
        try:
            frame = yield from self._operations.fresh_frame()
            if unchanged_nodes := [
                part.node
                for part in frame.nodes
                if not (part.fresh and part.snapshot and part.snapshot.map.engine == engine)
            ]:
                raise UnavailableError(
                    f"it does not run on {frame.names.join(unchanged_nodes, ', ')}"
                )
            # Only for the ledger: restart it from the same state on all nodes, and snapshot the result.
            for group in range(frame.groups if engine == LEDGER else 0):
                yield from self._begin_ledger(group)
                for part in frame.nodes:
                    yield from self._snapshot(part.node, group)
            self._members.store_engine(engine)
        except CommandError as error:
            self._problem = str(error)
            yield from sleep(RETRY_S)

    def _begin_ledger(self, group: int) -> Operation[None]:
        """Have the leader propose the entry that restarts all ledgers of a group, and wait until all nodes apply it.

        Raises `CommandError`, also in a later term, because a new leader may have replaced the entry.
        """
        operations = self._operations
        leader = operations.observer.newest_frame(os.getpid()).leader(group)
        if leader is None:
            raise UnavailableError(f"group {group} has no leader")
        term, index = yield from operations.asked(leader, "ledger", {"group": group})
        while True:
            frame = yield from operations.fresh_frame()
            replicas = [part.group(group) if part.fresh else None for part in frame.nodes]
            if not all(replica and replica.term <= term for replica in replicas):
                raise UnavailableError("a node has stopped, or the leader has changed")
            if all(replica and replica.applied >= index for replica in replicas):
                return
            yield from sleep(POLL_S)
