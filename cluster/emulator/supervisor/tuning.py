"""Applies the knobs (`cluster.emulator.knobs.table`) to a running cluster.

A *knob* is a setting that can change while the cluster runs; its `part` is its category. The *load* is the cluster's
own writer. A *sweep* measures it at several values of one knob. A *frame* is the status of the cluster. A *delivery*
sends the settings to one node. The *pace* is the Raft timers and slow motion. It changes in two steps, with *bridging*
timers in between that suit both the old and the new pace. `by` names the scenario step behind a change, for the events.

Theory of operation. A change is checked as a whole before any part of it is applied. The settings of the logs then
go two ways: into the configuration with which each node starts next, and as a request to each living process. That
request is repeated until the process answers or ends, so a frozen or starting node gets it too.

The cluster is durable again only when every living process has synced, and a quorum has the earlier writes.
Frames and the command `tune` both follow `Tuning._has_unsynced`, so they cannot disagree.

Only the members, the engine and the hardware are stored. So a cluster never comes up without syncs because of an
earlier experiment.
"""

import os
import time
from collections.abc import Generator, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

from msgspec import structs

from cluster.common.exits import (
    CommandError,
    OperationFailedError,
    UnavailableError,
    UnsupportedFaultError,
    UsageError,
)
from cluster.common.files.own_client import client_in
from cluster.common.text.plurals import counted
from cluster.emulator.faults.guests import check_watchable
from cluster.emulator.kind.protocol import OF_HARDWARE
from cluster.emulator.knobs.hardware import check_named_nodes, check_size, with_selected
from cluster.emulator.knobs.leader import check_leader_region, leader_nodes
from cluster.emulator.knobs.load import check_load_regions
from cluster.emulator.knobs.nodes import (
    changed,
    check_vote_delay,
    leavers,
    policy_of,
    with_policy,
    with_texts,
)
from cluster.emulator.knobs.pace import PATIENT_S, final_tempo, publish
from cluster.emulator.knobs.presets import preset_of
from cluster.emulator.knobs.records import LOG, check_nodes
from cluster.emulator.knobs.table import (
    KNOBS,
    NOT_DURABLE,
    Changes,
    describe_change,
    read_changes,
    with_watching,
)
from cluster.emulator.knobs.timers import timers_of, usual_timers
from cluster.emulator.spec import ClusterSpec, require_codec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.knobs import TUNED, Knobs
from cluster.emulator.status.selectors import select
from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.dispatch import Dispatcher
from cluster.emulator.supervisor.engine_change import LEDGER, EngineChange
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.operations import Operation, sleep
from cluster.emulator.supervisor.own_load import OwnLoad
from cluster.emulator.supervisor.protocol import RollProgress, Tune
from cluster.emulator.supervisor.rolling import (
    HEALTHY_TIMEOUT_S,
    POLL_S,
    RollingRestarts,
    check_restart,
    is_recovering,
    restart_again,
    restart_reasons,
    roll,
)
from cluster.emulator.supervisor.unmetered import unmetered
from node.hardware.notation import texts_of
from node.raft.quorum import quorum_size
from node.raft.types import HOLD_BYTES_MAX

DELIVERY_TIMEOUT_S: Final = 10.0
LOAD_NOTICE_S: Final = 0.2
"""The load hears of a slower policy this long before the nodes, so it leaves no long queue at the leader."""
SLOW_RATE: Final = 0.5
"""The first rate of the load in a cluster whose messages people follow."""
_QUORUM_POLL_S: Final = 0.25
_SETTINGS: Final = ("wal", "compression", "power_loss", "engine")
"""The fields of `NodeSettings` that knobs change."""


class Tuning:
    """Applies the knobs of one cluster to its nodes and its load. Main thread."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        members: Members,
        run_dir: Path,
        load: OwnLoad,
        rolls: RollingRestarts,
    ) -> None:
        self._dispatcher = dispatcher
        self._members = members
        self._run_dir = run_dir
        self._load = load
        self._rolls = rolls
        self._operations = operations = dispatcher.operations
        self._first = spec = operations.spec
        """The settings with which the cluster started."""
        self._timers = self._first_timers = spec.timers_at(slow=False)
        """What the nodes are told. During a change, these are the timers that bridge it."""
        first = Knobs(
            compression=spec.compression,
            power_loss=spec.power_loss,
            rate=SLOW_RATE * spec.slow,
            **self._timers._asdict(),
            **texts_of(spec),
            hardware=preset_of(texts_of(spec)),
        )
        self._knobs = replace(with_policy(first, spec.wal), slow=spec.slow, engine=spec.engine)
        self._engines = EngineChange(operations, members)
        self._tempo = ""
        """See `NodeConfig.tempo`."""
        self._leader_nodes: tuple[int, ...] = ()
        """The voters that are preferred as leaders."""
        self._pacing: Operation | None = None
        """Finishes a change of the pace."""
        self._deliveries: dict[int, Operation] = {}
        self._refusals: dict[int, str] = {}
        """Why a node has refused the last request of its delivery."""
        self._syncing: set[int] = set()
        """The nodes that have answered their delivery, but have not synced yet."""
        self._are_limits_lifted = False
        self._has_unsynced = not self._knobs.is_durable
        """Whether a power cut may take acknowledged writes."""
        self._incarnations: dict[int, int] = {}
        """How often each node had started when syncs were switched off."""
        self._securing: Operation | None = None
        """After syncs are switched on again, waits until a quorum has the earlier writes."""
        self._changes_under_way = 0
        self.revision = 0
        """Rises whenever a user or a sweep turns a knob."""
        self._unmetered = ""
        """The last warning about I/O that the emulated disk does not slow down."""
        self._tell_unmetered()

    @property
    def knobs(self) -> Knobs:
        """The values in force. `node add` and `node remove` change the number of nodes and their places too."""
        members = self._members
        return replace(self._knobs, nodes=len(members.wanted), regions=members.spec.regions)

    @property
    def shown_knobs(self) -> Knobs:
        """The values for a frame. Syncs count as off until the earlier writes are durable."""
        return replace(self.knobs, sync="off") if self._has_unsynced else self.knobs

    @property
    def is_changing_pace(self) -> bool:
        """Whether the nodes have the timers that bridge a change."""
        return self._pacing is not None

    @property
    def settings(self) -> dict[str, Any]:
        """The current values of the fields of `NodeConfig` that override the cluster's initial configuration."""
        shared = {name: getattr(self._operations.spec, name) for name in _SETTINGS}
        # Leases depend on the initial pace and timers, so these fields never change. `_live_settings` has the new ones.
        shared |= {"slow": self._first.slow, **timers_of(self._first)._asdict()}
        return shared | self._live_settings

    @property
    def _live_settings(self) -> dict[str, Any]:
        """The fields of `NodeConfig` that only knobs set. An empty or zero value means the default."""
        knobs = self._knobs
        return {
            "sync_delay_us": round(knobs.sync_ms * 1000),
            "tempo": self._tempo,
            "tuned_timers": [] if self._timers == self._first_timers else [*self._timers],
            "exact_timeouts": not knobs.stretch,
            "kept_bytes": 0 if knobs.kept_bytes == HOLD_BYTES_MAX else knobs.kept_bytes,
            "leader_nodes": [*self._leader_nodes],
            **texts_of(self._members.spec),
            **({"disk": "", "nic": ""} if self._are_limits_lifted else {}),
        }

    def without_limits(self, operation: Operation) -> Operation[None]:
        """Run an operation while the emulated disks and NICs have no limits, then wait until the nodes have them again.

        The stored hardware does not change, so a cluster that goes down meanwhile keeps it.
        """
        text = "disks and NICs have no limits while the sweep adds nodes"
        self._operations.events.add("doubt", text, cause="system")
        try:
            self._are_limits_lifted = True
            self._send_settings()
            yield from operation
        finally:
            self._are_limits_lifted = False
            self._send_settings()
        yield from self._tell_nodes(0)  # without a delay

    def _send_settings(self) -> None:
        """Recompute the settings from the current knobs, and start delivering them to all nodes without waiting."""
        self._adopt(self.knobs, self.knobs, "")
        self._deliveries = {node: self._deliver(node, 0) for node in self._operations.processes}

    def follow_members(self) -> None:
        """Send new settings if a membership change has affected the regions or the preferred leaders.

        Called in each iteration of the supervisor's loop.
        """
        has_moved = self._leader_nodes != leader_nodes(self._knobs, self._members.wanted)
        if has_moved or self._knobs.regions != self._members.spec.regions:
            self._send_settings()

    def step(self) -> None:
        """Advance the background work: an engine change, deliveries, a pace change and the wait for durability.

        Called in each iteration of the supervisor's loop. `next(operation, True)` is true when the operation has ended.
        """
        self._engines.step(is_restarting=self._rolls.is_running)
        for node, delivery in list(self._deliveries.items()):
            if next(delivery, True):
                del self._deliveries[node]
        if self._pacing is not None and next(self._pacing, True):
            self._pacing = None
        # The wait for a quorum counts only while syncs are on and every node has its settings. Otherwise it starts
        # over.
        if self._deliveries or self._rolls.is_running or not self._knobs.is_durable:
            self._securing = None
        elif self._has_unsynced:
            self._securing = self._securing or self._until_quorum_has_writes()
            if next(self._securing, True):
                self._has_unsynced = False
                self._securing = None

    def close(self) -> None:
        """Show the load as off, because the cluster goes down."""
        self._knobs = replace(self._knobs, load=False)

    def stop_load(self, reason: str) -> None:
        """Switch the load off because it cannot continue, unless it is off already."""
        before = self._knobs
        if not before.load:
            return
        self._knobs = replace(before, load=False)
        self._load.note_stop(reason)
        text = describe_change(before, self._knobs)
        self._operations.events.add(TUNED, text, cause="system", effect=reason)

    def tune(self, request: Tune) -> Generator[None, None, Knobs]:
        """Make a user's change, and return the values in force. No sweep can begin meanwhile."""
        is_change = bool(request.options)  # without options, the request only reads the knobs
        self._changes_under_way += is_change
        try:
            with self._rolls.followed(request.caller) as progress:
                yield from self.apply(request, progress)
        finally:
            self._changes_under_way -= is_change
        return self.knobs

    def check(self, request: Tune) -> None:
        """Raise `CommandError` if a sweep could not make this change now."""
        if self._changes_under_way:
            raise OperationFailedError("a change of knobs is in progress; try again after it")
        after = self._checked(self._read(request.options), request)
        # A sweep must restore the engine, but a change away from the ledger engine cannot be undone.
        if self._knobs.engine == LEDGER and after.engine != LEDGER:
            raise UsageError(
                "a sweep of the engine would end this cluster's ledger for good; sweep a cluster with another engine"
            )
        frame = self._operations.observer.newest_frame(os.getpid())
        if needing_restart := restart_reasons(self._operations.spec, self._spec_of(after)):
            check_restart(frame, needing_restart, is_confirmed=request.restart)
        # `knobs`, unlike `_knobs`, includes the effects of `node add` and `node remove`.
        if after.nodes != self.knobs.nodes:
            self._checked_resize(frame, after.nodes)  # only for its checks

    def _checked(self, changes: Changes, request: Tune) -> Knobs:
        """Return the knobs after a change. Raises `CommandError` if they cannot work, or are not confirmed."""
        after = self._changed(changes)
        self._spec_of(after)  # only for its checks
        stored = self._members.spec
        # Without "=", the text may count nodes, as in "us:2,eu:1", and the sum must fit the cluster.
        if after.regions != stored.regions and "=" not in after.regions:
            check_size(after.regions, after.nodes)
        check_named_nodes(texts_of(after), max(stored.last_node, *stored.node_ids))
        if any(KNOBS[name].part in ("records", "members") for name in changes):
            check_nodes(after)
        if changes.get("load_regions"):
            check_load_regions(after)
        if changes.get("leader_region"):
            check_leader_region(after, self._members.wanted)
        if after.writes_records and not self._first.dlog_groups:
            raise UsageError("load type: this cluster has no groups for logs (up --dlog-groups)")
        if self._knobs.is_durable and not after.is_durable and not request.unsafe:
            raise UsageError(f"{NOT_DURABLE}; confirm it with --unsafe (in Python: unsafe=True)")
        return after

    def _changed(self, changes: Changes) -> Knobs:
        """Return the knobs after `changes`, with the timers and other knobs that depend on them."""
        first = self._first
        # New hardware would adapt the timers. Only raftdeck's own Raft needs that, so for other nodes keep them.
        if not first.kind.runs_raft and not OF_HARDWARE.isdisjoint(changes):
            changes = {**timers_of(self._knobs)._asdict(), **changes}
        knobs = self.knobs
        usual = usual_timers(first, slow=bool(changes.get("slow", knobs.slow)))
        # The default timers depend on slow motion. Timers that are at their default move to the new one.
        if timers_of(knobs) == usual_timers(first, slow=knobs.slow):
            knobs = replace(knobs, **usual._asdict())
        return changed(knobs, changes, first.wal, usual)

    def _select(self, selector: str) -> tuple[int, ...]:
        return select(selector, self._operations.observer.newest_frame(os.getpid())).nodes

    def _read(self, given: Mapping[str, object]) -> Changes:
        """Parse the options of a request into changes, with selectors resolved and implied changes added.

        Raises `CommandError` for a change that this cluster does not support.
        """
        kind = self._first.kind
        changes = with_selected(read_changes(given, kind), self._select)
        changes = with_watching(changes, self._knobs, kind)
        if changes.get("power_loss"):
            check_watchable("power-loss mode", kind)
        is_of_load = any(KNOBS[name].part == "load" for name in changes)
        # The load reaches a real server only through a known API, or through the user's own client.
        if is_of_load and self._first.server and not (self._first.apis or client_in(self._run_dir)):
            server = self._first.server
            raise UnsupportedFaultError(
                f"load: it speaks only etcd's and Kafka's APIs; use a client of {server}, with up --client FILE"
            )
        size = self._knobs.value_bytes
        if changes.get("value_bytes", size) != size and client_in(self._run_dir):
            raise UnsupportedFaultError("value size: your client decides what a write stores")
        return changes

    def apply(self, request: Tune, progress: RollProgress | None = None) -> Operation[None]:
        """Make a change for a user or for a sweep: check it, adopt it, pass it to the nodes, and wait for its effects.

        Settings that a running node cannot apply reach it by a rolling restart. Raises `CommandError`.
        """
        changes = self._read(request.options)
        progress = progress or RollProgress()
        if "nodes" in changes:
            yield from self._operations.replayed()
        if is_new_engine := self._engines.needs_restart(changes.get("engine")):
            request = structs.replace(request, restart=True)
            progress.step = "the nodes write snapshots for the new engine"
            yield from self._prepare_engine(changes, request)
        if request.restart and self._needs_restart(changes):
            progress.step = "waiting until all nodes are healthy"
            yield from self._let_nodes_recover()
        if any(KNOBS[name].part != "load" for name in changes):
            self._rolls.refuse_if_running()
        before = self.knobs
        by = request.step
        after = self._checked(changes, request)
        spec = self._spec_of(after)
        frame = self._operations.observer.newest_frame(os.getpid())
        if (
            needing_restart := ["engine"]
            if is_new_engine
            else restart_reasons(self._operations.spec, spec)
        ):
            check_restart(frame, needing_restart, is_confirmed=request.restart)
        settings_before = self.settings
        if after.nodes != before.nodes:
            self._members.change(*self._checked_resize(frame, after.nodes), by)
        # A resize may have changed the stored regions. Keep those, unless the request sets new ones.
        regions_source = self._members.spec if after.regions == before.regions else after
        self._members.store_hardware({**texts_of(after), "regions": regions_source.regions})
        after = replace(after, regions=self._members.spec.regions)
        # A user may repeat a command to wait for deliveries that are still open, although it changes nothing.
        is_repeated = bool(self._deliveries) and any(
            KNOBS[name].part in ("log", "timers", "hardware") for name in changes
        )
        self._engines.begin(after.engine)
        self._adopt(before, after, by)
        if needing_restart:
            yield from self._restart_or_undo(before, by, progress)
        elif self.settings != settings_before or _changes_pace(before, after) or is_repeated:
            # A limit on the writes per sync slows the nodes, so a running load hears of it first (`LOAD_NOTICE_S`).
            limits_batches = before.load and spec.wal.writes_per_sync > 0
            yield from self._tell_nodes(LOAD_NOTICE_S * limits_batches)
        yield from self._until_in_force(changes, after)

    def _until_in_force(self, changes: Changes, after: Knobs) -> Operation[None]:
        """Wait for the effects that take longer than the delivery of the settings."""
        if "engine" in changes:
            yield from self._engines.until_stored()
        if after.is_durable and not changes.keys().isdisjoint(("sync", "wal")):
            yield from self._until_durable()
        if any(KNOBS[name].part in ("pace", "timers", "hardware") for name in changes):
            yield from self._until_paced()
        if not OF_HARDWARE.isdisjoint(changes):  # the gateways must learn of new hardware too
            self._operations.gateways.see(self._operations.observer.newest_frame(os.getpid()))
            yield from self._operations.gateways.settle()
        if "nodes" in changes:
            yield from self._members.until_settled(
                f"the cluster changes to {counted(after.nodes, 'node')}"
            )
        if any(KNOBS[name].part == "records" for name in changes):
            yield from self._until_log_is_made()

    def _until_log_is_made(self) -> Operation[None]:
        """Wait until the load has created or changed its distributed log as the knobs ask."""
        deadline = time.monotonic() + HEALTHY_TIMEOUT_S
        while not self._load.has_layout(self._knobs):
            if time.monotonic() > deadline:
                raise UnavailableError(
                    f"the load has not changed its log {LOG} yet; the change continues: see raftdeck status"
                )
            yield

    def _spec_of(self, knobs: Knobs) -> ClusterSpec:
        """Return the specification of the cluster with these knobs. Raises `CommandError` if nodes could not run so."""
        first = self._first
        timers = timers_of(first)
        if timers_of(knobs) != self._first_timers:
            # Leases keep the length of the initial timers, so the supervisor's waits must cover both sets of timers.
            timers = self._first_timers.bridge_to(timers_of(knobs))
        if first.kind.runs_raft:
            check_vote_delay(knobs, knobs.election_ms_min)
        if knobs.slow and first.kafka:
            raise UsageError("slow motion: Kafka's requests would time out; use: up --no-kafka")
        if knobs.engine != self._knobs.engine:
            self._engines.check(knobs.engine)
        require_codec(knobs.compression)
        return replace(
            first,
            wal=policy_of(knobs, first.wal),
            compression=knobs.compression,
            engine=knobs.engine,
            power_loss=knobs.power_loss,
            slow=first.slow or knobs.slow,
            **timers._asdict(),
            **texts_of(knobs),
        )

    def _adopt(self, before: Knobs, after: Knobs, by: str) -> None:
        """Make `after` the current knobs: for frames, for the load, and for each node that starts from now on.

        Also begin a change of the pace, and add the event. The caller tells the running nodes.
        """
        # This comes first, because `_spec_of` compares `after` with the old `self._knobs`.
        self._operations.adopt(self._spec_of(after))
        self._knobs = after
        self._leader_nodes = leader_nodes(after, self._members.wanted)
        if after.read_mode != before.read_mode:
            self._load.forget_reads()
        if _changes_pace(before, after):
            self._timers = self._timers.bridge_to(timers_of(after))
            self._tempo = "patient"  # fast heartbeats and long timeouts, which suit both paces
            self._pacing = self._finish_pacing()
            publish(self._run_dir, after)
        for process in self._operations.processes.values():
            process.home.configure(self.settings)
        if not (after.is_durable or self._has_unsynced):  # syncs have just been switched off
            self._has_unsynced = True
            self._incarnations = {
                node: process.starts for node, process in self._operations.processes.items()
            }
        if after.load:
            self._load.start()
        if text := describe_change(before, after):
            self.revision += 1
            effect = "" if after.is_durable else "NOT DURABLE"
            self._operations.events.add(TUNED, text, cause="user", effect=effect, step=by)
        self._tell_unmetered()

    def _tell_unmetered(self) -> None:
        """Add a warning event about I/O that the emulated disk does not slow down, unless it repeats the last one."""
        before = self._unmetered
        self._unmetered = unmetered(self._operations.spec, self._first)
        if self._unmetered not in ("", before):
            self._operations.events.add("doubt", self._unmetered, cause="system")

    def _checked_resize(self, frame: ClusterFrame, nodes: int) -> tuple[int, tuple[int, ...]]:
        """Return how many nodes join, and which leave. Raises `CommandError` if they cannot."""
        members = self._members
        count = max(0, nodes - len(members.wanted))
        leaving = leavers(frame, members.wanted, nodes)
        members.check(count, leaving, {})
        return count, leaving

    # --- running nodes ----------------------------------------------------------------

    def _tell_nodes(self, after_s: float) -> Operation[None]:
        """Send the settings to all nodes after a delay of `after_s`, and wait for those that are not frozen.

        After `DELIVERY_TIMEOUT_S`, raise `CommandError` with the most specific cause. The deliveries continue.
        """
        processes = self._operations.processes
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        self._operations.observer.check_processes()  # a node may have thawed since the last check
        self._deliveries = {node: self._deliver(node, after_s) for node in processes}
        self._refusals.clear()
        self._syncing.clear()
        while late := [
            node
            for node, process in processes.items()
            if node in self._deliveries and process.state is not ProcessState.FROZEN
        ]:
            if time.monotonic() > deadline:
                if refusals := [self._refusals[node] for node in late if node in self._refusals]:
                    advice = "undo the change, or restart that node"
                    raise OperationFailedError(f"{refusals[0]}; {advice}")
                if syncing := self._syncing.intersection(late):
                    names = self._first.names.join(sorted(syncing), ", ")
                    raise _not_durable(
                        f"earlier writes are not synced on {names}; see: raftdeck status"
                    )
                names = self._first.names.join(late, ", ")
                raise UnavailableError(
                    f"no answer from {names}; the change takes effect there later"
                )
            yield

    def _deliver(self, node: int, after_s: float) -> Operation[None]:
        """After `after_s`, send the settings to a node, and repeat that until it confirms them or its process ends.

        A new process needs no delivery, because it starts with the settings.
        """
        yield from sleep(after_s)
        if (process := self._operations.processes.get(node)) is None:
            return
        incarnation = process.starts
        spec = self._operations.spec
        request = {"wal": asdict(spec.wal), "compression": spec.compression, **self._live_settings}
        while process.is_alive_as(incarnation):
            if process.state is not ProcessState.FROZEN:
                try:
                    # The node answers False while it still syncs earlier writes.
                    if (yield from self._operations.asked(node, "tune", request)):
                        return
                    self._refusals.pop(node, None)
                    self._syncing.add(node)
                except OperationFailedError as error:
                    self._refusals[node] = str(error)
                except CommandError:  # no answer: it still reads its log
                    self._refusals.pop(node, None)
            yield from sleep(POLL_S)

    # --- changing the pace (`node.runtime.timers`) ----------------------------------------------

    def _finish_pacing(self) -> Operation[None]:
        """Replace the bridging timers with the final ones, once all nodes that are not frozen have the bridging ones.

        `step` runs this, so it continues even if the command that began the change has given up.
        """
        while self._rolls.is_running or self._deliveries.keys() - self._nodes_in(
            ProcessState.FROZEN
        ):
            yield
        yield from sleep(PATIENT_S)
        self._tempo = final_tempo(self._knobs)
        processes = self._operations.processes
        self._timers = timers_of(self._knobs)
        for process in processes.values():
            process.home.configure(self.settings)
        self._deliveries = {node: self._deliver(node, 0) for node in processes}
        while self._deliveries.keys() - self._nodes_in(ProcessState.FROZEN):
            yield

    def _until_paced(self) -> Operation[None]:
        """Wait until both steps of a change of the pace are done. Each may take `DELIVERY_TIMEOUT_S`."""
        deadline = time.monotonic() + 2 * DELIVERY_TIMEOUT_S
        while self._pacing is not None:
            if time.monotonic() > deadline:
                raise UnavailableError("a node does not answer; the pace changes when it does")
            yield

    # --- switching syncs on -----------------------------------------------------------

    def _until_durable(self) -> Operation[None]:
        """Wait until frames say that the cluster is durable. Raises `CommandError`."""
        deadline = time.monotonic() + DELIVERY_TIMEOUT_S
        while self._has_unsynced:
            if not self._knobs.is_durable:
                raise OperationFailedError("another command has switched syncs off again")
            if frozen := self._nodes_in(ProcessState.FROZEN) & self._deliveries.keys():
                names = self._first.names.join(sorted(frozen), ", ")
                raise _not_durable(f"a frozen node cannot sync; resume {names}")
            if time.monotonic() > deadline:
                raise _not_durable(
                    "no quorum has synced the earlier writes; start or heal the nodes that raftdeck status names"
                )
            yield

    def _until_quorum_has_writes(self) -> Operation[None]:
        """Wait until, in every group, a quorum has synced the writes that were committed while syncs were off.

        All living nodes have synced by now. But a node that ended meanwhile may have lost its copy of a write.
        """
        operations = self._operations
        if not operations.spec.kind.runs_raft or not self._may_lack_copies():
            return
        # The index to wait for, by group: the first commit index that we see on a leader that has caught up.
        commits: dict[int, int] = {}
        while not self._is_all_on_disk():
            frame = yield from operations.fresh_frame()
            for group in range(frame.groups):
                leader = frame.leader(group)
                if leader in frame.caught_up(group) and (row := frame.node(leader).group(group)):
                    commits.setdefault(group, row.commit)
            if len(commits) == frame.groups and all(
                _has_quorum(frame, *commit) for commit in commits.items()
            ):
                return
            yield from sleep(_QUORUM_POLL_S)

    def _may_lack_copies(self) -> bool:
        """Tell whether a node may have lost unsynced writes: it is dead, or has restarted since syncs went off."""
        start_counts = (
            # A node that joined later is compared with its first start.
            (process.starts, self._incarnations.get(node, 1))
            for node, process in self._operations.processes.items()
        )
        has_died = self._nodes_in(ProcessState.KILLED, ProcessState.CRASHED)
        return bool(has_died) or any(now != then for now, then in start_counts)

    def _is_all_on_disk(self) -> bool:
        """Tell whether no node lives, and none has left unsynced data in the page cache."""
        if any(process.alive for process in self._operations.processes.values()):
            return False
        has_died = self._nodes_in(ProcessState.KILLED, ProcessState.CRASHED)
        # In power-loss mode, a node's unsynced data does not outlast its process.
        return self._knobs.power_loss or not has_died

    def _nodes_in(self, *states: ProcessState) -> set[int]:
        return {
            node for node, process in self._operations.processes.items() if process.state in states
        }

    # --- rolling restart --------------------------------------------------------------

    def _needs_restart(self, changes: Changes) -> bool:
        after = self._spec_of(self._changed(changes))
        return bool(restart_reasons(self._operations.spec, after))

    def _prepare_engine(self, changes: Changes, request: Tune) -> Operation[None]:
        """Check a change of the engine, and only then let the nodes write the snapshots for the new engine.

        During another rolling restart, skip the snapshots, because `apply` then refuses the change.
        """
        self._checked(changes, request)
        yield from self._let_nodes_recover()
        if not self._rolls.is_running:
            frame = yield from self._operations.fresh_frame()
            check_restart(frame, ["engine"], is_confirmed=request.restart)
            yield from self._engines.prepare(frame)

    def _let_nodes_recover(self) -> Operation[None]:
        """Wait for nodes that are unhealthy only for a moment, as after an election or a start."""
        deadline = time.monotonic() + HEALTHY_TIMEOUT_S
        while not self._rolls.is_running and time.monotonic() < deadline:
            frame = yield from self._operations.fresh_frame()
            if not is_recovering(frame):
                return
            yield from sleep(POLL_S)

    def _restart_or_undo(self, before: Knobs, by: str, progress: RollProgress) -> Operation[None]:
        """Restart the nodes one by one, the leader last. If that fails, return to the earlier settings."""
        processes = self._operations.processes
        untouched = {node: process.starts for node, process in processes.items()}
        with self._rolls.running():
            try:
                yield from self._members.until_settled("the membership is changing")
                learners = self._members.spec.wanted_learners
                nodes = (
                    *(node for node in learners if processes[node].alive),
                    *self._members.wanted,
                )
                # A node leaves `untouched` before it stops, because it needs the undo even if it does not start again.
                yield from roll(
                    self._dispatcher, nodes, by, lambda node: untouched.pop(node, 0), progress
                )
            except CommandError as error:
                progress.step = "a node has failed; restoring the earlier settings"
                progress.share = 0.0
                remarks = yield from self._undo_restart(before, by, untouched)
                text = f"the rolling restart failed and was undone: {error}{remarks}"
                raise CommandError(error.exit_code, text) from None

    def _undo_restart(self, before: Knobs, by: str, untouched: Mapping[int, int]) -> Operation:
        """Restore the settings `before`, and restart the nodes that got the new ones. Return what could not be undone.

        `untouched` has the incarnations of the nodes that the rolling restart has not reached.
        """
        old: dict[str, Any] = {
            name: knob.of(before) for name, knob in KNOBS.items() if knob.part in ("log", "timers")
        }
        old["engine"] = engine = self._engines.stored
        # A real server's emulated disk needs the tracer of power-loss mode. So its hardware is undone with that mode.
        hardware_texts = texts_of(before if self._first.kind.needs_watcher else self.knobs)
        self._members.store_hardware(hardware_texts)
        self._adopt(self._knobs, with_texts(replace(self._knobs, **old), hardware_texts), by)
        restarted = [
            node
            for node, process in self._operations.processes.items()
            if process.starts != untouched.get(node)
        ]
        remarks = ""
        if engine != before.engine:
            remarks += (
                f"; but the engine is now {engine}. When all nodes are healthy, run:"
                f" raftdeck tune --engine {engine}"
            )
        if not_restarted := (yield from restart_again(self._dispatcher, restarted, by)):
            # While a delivery lasts, frames do not count the node as durable.
            self._deliveries |= {node: self._deliver(node, 0) for node in not_restarted}
            remarks += (
                f"; the new settings stay on {self._first.names.join(not_restarted, ', ')}, because"
                " another restart could break the quorum. When all nodes are healthy, restart"
                " these one by one"
            )
        return remarks


def _has_quorum(frame: ClusterFrame, group: int, index: int) -> bool:
    """Tell whether a quorum of a group's voters reports the entry at `index` as both committed and durable."""
    voters = frame.voters(group)
    rows = (part.group(group) for part in frame.nodes if part.fresh and part.node in voters)
    holders = sum(min(row.commit, row.durable) >= index for row in rows if row)
    return holders >= quorum_size(len(voters))


def _not_durable(why: str) -> UnavailableError:
    return UnavailableError(
        f"NOT DURABLE yet: {why}. The change continues; repeat the command to wait for it"
    )


def _changes_pace(before: Knobs, after: Knobs) -> bool:
    return before.slow != after.slow or timers_of(before) != timers_of(after)
