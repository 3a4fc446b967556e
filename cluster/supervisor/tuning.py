"""Applies the knobs (`cluster.knobs.table`) to a running cluster.

Theory of operation. A change is checked as a whole before any part of it is applied. The settings of the logs then
go two ways: into the configuration with which each node starts next, and as a request to each living process. That
request is repeated until the process answers or ends, so a frozen or starting node gets it too.

Only the members are stored. So a cluster never comes up without syncs because of an earlier experiment.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

from cluster.knobs.nodes import changed, check_vote_delay, leavers, policy_of, with_policy
from cluster.knobs.table import KNOBS, NOT_DURABLE, describe_change, read_changes
from cluster.spec import ClusterSpec, require_extra
from cluster.supervisor.arguments import options, step
from cluster.supervisor.children.starter import Starter
from cluster.supervisor.members import Members
from cluster.supervisor.operations import ActionRequest, Operation, Operations
from cluster.supervisor.own_load import OwnLoad
from cluster.system.exits import (
    CommandError,
    OperationFailedError,
    UnavailableError,
    UnsupportedFaultError,
    UsageError,
)
from cluster.view.frames import ClusterFrame, ProcessState
from cluster.view.knobs import TUNED, Knobs
from wal.policy import fixed_changes

HEALTHY_TIMEOUT_S: Final = 30.0
"""How long a rolling restart waits until all nodes are healthy again."""
DELIVERY_TIMEOUT_S: Final = 10.0
LOOK_S: Final = 0.05
LOAD_NOTICE_S: Final = 0.2
"""The load hears of a slower policy this long before the nodes, so it leaves no long queue at the leader."""
SLOW_RATE: Final = 0.5
"""The first rate of the load in a cluster whose messages people follow."""
_SETTINGS: Final = ("wal", "compression", "power_loss")
"""The fields of `NodeSettings` that knobs change."""


class Tuning:
    """The knobs of one cluster. Main thread."""

    def __init__(
        self, operations: Operations, members: Members, run_dir: Path, starter: Starter
    ) -> None:
        self._operations, self._members = operations, members
        self._first = spec = operations.spec
        first = Knobs(
            compression=spec.compression, power_loss=spec.power_loss, rate=SLOW_RATE * spec.slow
        )
        self._knobs = with_policy(first, spec.wal)
        self._load = OwnLoad(operations, run_dir, starter)
        self._deliveries: dict[int, Operation] = {}
        self._refusals: dict[int, str] = {}
        """Why a node has refused the last request of its delivery."""
        self._is_restarting = False
        self._has_unsynced = not self._knobs.is_durable
        """Whether a node may still run without syncs. Frames say so until the last one has the new policy."""
        operations.observer.with_knobs = self._with_knobs

    @property
    def knobs(self) -> Knobs:
        """The values in force. `node add` and `node remove` change the number of nodes too."""
        return replace(self._knobs, nodes=len(self._members.wanted))

    @property
    def settings(self) -> dict[str, Any]:
        """What a node's configuration must have, in place of what the cluster began with."""
        shared = {name: getattr(self._operations.spec, name) for name in _SETTINGS}
        return shared | {"sync_delay_us": round(self._knobs.sync_ms * 1000)}

    def step(self) -> None:
        """Keep the load's process running, and go on with the requests to nodes. Called once per turn."""
        if (failure := self._load.step()) and self._knobs.load:
            self._stop_load(failure)
        for node, delivery in list(self._deliveries.items()):
            if next(delivery, True):
                del self._deliveries[node]
        if not self._deliveries and not self._is_restarting:
            self._has_unsynced = not self._knobs.is_durable

    def close(self) -> None:
        """End the load for good."""
        self._knobs = replace(self._knobs, load=False)
        self._load.close()

    def serve_load(self, report: Mapping[str, Any]) -> dict[str, Any]:
        """Take a report of the load's process, and tell it what to do."""
        if (reason := self._load.take(report, self._knobs)) and self._knobs.load:
            self._stop_load(reason)
        return {"knobs": asdict(self.knobs), "epoch": self._load.epoch}

    def tune(self, args: Mapping[str, Any]) -> Operation:
        """Carry out `LocalCluster.tune`."""
        changes = read_changes(options(args), self._first.kind)
        if changes and self._first.server and not self._first.etcd:
            server = self._first.server
            raise UnsupportedFaultError(
                f"load: it speaks only etcd's API; use a client of {server}"
            )
        if "nodes" in changes:
            yield from self._operations.replayed()
        if self._is_restarting and any(KNOBS[name].part != "load" for name in changes):
            raise OperationFailedError("a rolling restart is under way; try again after it")
        before, by = self.knobs, step(args)
        after = changed(before, changes, self._first.wal)
        spec = self._spec_of(after)
        if before.is_durable and not after.is_durable and args.get("unsafe") is not True:
            raise UsageError(f"{NOT_DURABLE}; confirm it with --unsafe (in Python: unsafe=True)")
        frame = self._operations.observer.newest_frame(os.getpid())
        if fixed := _fixed_changes(self._operations.spec, spec):
            _check_restart(frame, fixed, args)
        if after.nodes != before.nodes:
            self._resize(frame, after.nodes)
        is_new = spec != self._operations.spec or after.sync_ms != before.sync_ms
        self._adopt(before, after, by)
        if fixed:
            yield from self._restart_or_undo(before, by)
        elif is_new:
            is_limited = before.load and spec.wal.writes_per_sync > 0
            yield from self._tell_nodes(LOAD_NOTICE_S * is_limited)
        if "nodes" in changes:
            yield from self._members.until_settled(f"the cluster changes to {after.nodes} nodes")
        return asdict(self.knobs)

    def _with_knobs(self, frame: ClusterFrame) -> ClusterFrame:
        knobs = replace(self.knobs, sync="off") if self._has_unsynced else self.knobs
        return replace(frame, knobs=knobs, load=self._load.figures(knobs))

    def _spec_of(self, knobs: Knobs) -> ClusterSpec:
        """Raises `CommandError` if nodes could not run with these knobs."""
        first = self._first
        check_vote_delay(knobs, min(first.election_ms_min, first.timers.election_ms_min))
        if knobs.compression != "none":
            require_extra("compression", "lz4" if knobs.compression == "lz4" else "zstandard")
        return replace(
            first, wal=policy_of(knobs, first.wal), compression=knobs.compression,
            power_loss=knobs.power_loss,
        )  # fmt: skip

    def _adopt(self, before: Knobs, after: Knobs, by: str) -> None:
        """Make knobs the ones with which nodes start, and which frames show."""
        self._knobs, self._operations.spec = after, self._spec_of(after)
        for process in self._operations.processes.values():
            process.home.configure(self.settings)
        self._has_unsynced |= not after.is_durable
        if after.load:
            self._load.start()
        if text := describe_change(before, after):
            effect = "" if after.is_durable else "NOT DURABLE"
            self._operations.events.add(TUNED, text, cause="user", effect=effect, step=by)

    def _stop_load(self, reason: str) -> None:
        before, self._knobs = self._knobs, replace(self._knobs, load=False)
        self._load.stop_reason = reason
        text = describe_change(before, self._knobs)
        self._operations.events.add(TUNED, text, cause="system", effect=reason)

    def _resize(self, frame: ClusterFrame, nodes: int) -> None:
        members = self._members
        count, leaving = max(0, nodes - len(members.wanted)), leavers(frame, members.wanted, nodes)
        members.check(count, leaving, {})
        members.change(count, leaving)

    # --- running nodes ----------------------------------------------------------------

    def _tell_nodes(self, after_s: float) -> Operation:
        """Send the settings to all processes, and wait for those that are not frozen."""
        processes, deadline = self._operations.processes, time.monotonic() + DELIVERY_TIMEOUT_S
        self._operations.observer.look()  # a node may have thawed since the last look
        self._deliveries = {node: self._deliver(node, after_s) for node in processes}
        self._refusals.clear()
        while late := [
            node for node, process in processes.items()
            if node in self._deliveries and process.state is not ProcessState.FROZEN
        ]:  # fmt: skip
            if time.monotonic() > deadline:
                if refusals := [self._refusals[node] for node in late if node in self._refusals]:
                    advice = "turn the knob back, or restart that node"
                    raise OperationFailedError(f"{refusals[0]}; {advice}")
                names = self._first.names.join(late, ", ")
                raise UnavailableError(
                    f"no answer from {names}; the change takes effect there later"
                )
            yield

    def _deliver(self, node: int, after_s: float) -> Operation:
        yield from _pause(after_s)
        if (process := self._operations.processes.get(node)) is None:
            return
        life, spec = process.starts, self._operations.spec
        request = {
            "wal": asdict(spec.wal),
            "compression": spec.compression,
            "sync_delay_us": self.settings["sync_delay_us"],
        }
        while process.lives(life):
            if process.state is not ProcessState.FROZEN:
                try:
                    if (yield from self._operations.asked(node, "tune", request)):
                        return
                    self._refusals.pop(node, None)
                except OperationFailedError as error:
                    self._refusals[node] = str(error)
                except CommandError:  # it still reads its log
                    self._refusals.pop(node, None)
            yield from _pause()

    # --- rolling restart --------------------------------------------------------------

    def _restart_or_undo(self, before: Knobs, by: str) -> Operation:
        """Restart the nodes one by one, the leader last. If that fails, return to the earlier settings."""
        operations = self._operations
        lives = {node: process.starts for node, process in operations.processes.items()}
        self._is_restarting = True
        try:
            yield from self._members.until_settled("the members change")
            leader = operations.observer.newest_frame(os.getpid()).leader()
            for node in sorted(self._members.wanted, key=lambda node: node == leader):
                yield from self._restart(node, by)
                yield from self._until_healthy()
        except CommandError as error:
            old: dict[str, Any] = {
                name: x.of(before) for name, x in KNOBS.items() if x.part == "log"
            }
            self._adopt(self._knobs, replace(self._knobs, **old), by)
            for node, process in sorted(operations.processes.items(), key=lambda x: x[1].alive):
                if process.starts != lives.get(node):
                    with contextlib.suppress(CommandError):  # the node's own event has the cause
                        yield from self._restart(node, by)
            raise CommandError(
                error.exit_code, f"the rolling restart failed and was undone: {error}"
            ) from None
        finally:
            self._is_restarting = False

    def _restart(self, node: int, by: str) -> Operation:
        yield from self._operations.act(ActionRequest("restart", self._first.names(node), step=by))

    def _until_healthy(self) -> Operation:
        deadline = time.monotonic() + HEALTHY_TIMEOUT_S
        while names := _unhealthy((yield from self._operations.fresh_frame())):
            if time.monotonic() > deadline:
                raise UnavailableError(f"not healthy after {HEALTHY_TIMEOUT_S:.0f} s: {names}")
            yield from _pause()


def _fixed_changes(old: ClusterSpec, new: ClusterSpec) -> list[str]:
    """Name the differences that a running node cannot take over."""
    fixed = fixed_changes(old.wal, new.wal)
    return fixed + [KNOBS["power_loss"].label] * (old.power_loss != new.power_loss)


def _check_restart(frame: ClusterFrame, fixed: list[str], args: Mapping[str, Any]) -> None:
    if args.get("restart") is not True:
        raise UsageError(
            f"a running log cannot change {', '.join(fixed)}; to restart the nodes one by one, add --restart"
            " (in Python: restart=True)"
        )
    if names := _unhealthy(frame):
        raise UnavailableError(
            f"a rolling restart needs all nodes healthy; first start or heal {names}"
        )


def _unhealthy(frame: ClusterFrame) -> str:
    healthy = frame.healthy()
    return frame.names.join([x.node for x in frame.nodes if x.node not in healthy], ", ")


def _pause(seconds: float = LOOK_S) -> Operation:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        yield
