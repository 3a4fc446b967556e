"""The verbs with which the supervisor asks and steers a node. They run on the main thread, between turns.

They include `status`, `stop`, `transfer`, `members`, `begin` (the first voters of new groups), `snapshot`,
`hand` (for held messages), `fault` (for the disk), `rules` (read `rules.json` again), and the questions of tools, `put` and
`effects`. `node.transport.admin` has the layout. The supervisor's control socket uses it too, and a request there may also
name the `supervisor` that it is meant for.

A verb is a command of the admin channel. Its method gets the arguments of the request and the time on the machine's
clock, and returns the payload of the reply. A turn is one pass of the main loop over the Raft groups.
"""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from node.config import (
    NODES_MAX,
    ConfigError,
    check_members,
)
from node.faults.disk import DiskFaults, FaultError
from node.faults.rules import rules_for
from node.kv.effects import Effects
from node.kv.machine import KeyValueMachine
from node.process.clock import RealClock
from node.process.single_step import SingleStep
from node.process.tuning import Tuner
from node.raft.cause import Reason
from node.raft.transfer import TransferRefusal
from node.raft.types import GroupId, NodeId, Role
from node.runtime.group import GroupRuntime
from node.runtime.multiraft import MultiRaft
from node.status.emulated import with_disk_use
from node.status.entries import NewestEntries
from node.status.metrics import GroupSnapshot
from node.status.puts import PutQuery, find_put
from node.status.status import StatusSource, group_row, row_key, snapshot
from node.status.wire import RowTable, encode_status
from node.storage.store import WalStore
from node.transport.admin import AdminChannel, AdminError, Verb
from node.transport.forwarding import ForwardingChannel
from node.transport.peers import PeerTransport
from node.transport.sockets import Socket


class NodeParts(NamedTuple):
    """What the verbs act on."""

    node: MultiRaft
    clock: RealClock
    store: WalStore
    transport: PeerTransport
    clients: ForwardingChannel
    disk: DiskFaults
    single_step: SingleStep
    tuner: Tuner


class AdminVerbs:
    """The verbs of one node, and the `channel` that serves them."""

    def __init__(
        self,
        socket: Socket,
        parts: NodeParts,
        source: StatusSource,
        request_stop: Callable[[], None],
        follow_emulation: Callable[[], None],
    ) -> None:
        """Register the verbs on the admin `socket`.

        `source` describes the process at its start. A verb that changes the faults or the emulated hardware calls
        `follow_emulation`, which installs or removes the wrappers that emulate them.
        """
        self._node = parts.node
        self._clock = parts.clock
        self._store = parts.store
        self._disk = parts.disk
        self._transport = parts.transport
        self._fault_rules = parts.transport.faulty.rules
        self._clients = parts.clients
        self._single_step = parts.single_step
        self._tuner = parts.tuner
        self._source = source
        self._request_stop = request_stop
        self._follow_emulation = follow_emulation
        self._entries = NewestEntries(parts.store)
        self._status_rows = RowTable(row_key, self._group_row)
        verbs: dict[str, Verb] = {
            "status": self._status,
            "stop": self._stop,
            "fault": self._fault,
            "rules": self._rules,
            "hand": lambda args, _: parts.single_step.serve(args),
            "tune": self._tune,
            "members": self._members,
            "begin": self._begin,
            "transfer": self._transfer,
            "snapshot": self._snapshot,
            "ledger": self._ledger,
            "traces": self._traces,
            "put": self._put,
            "effects": self._effects,
        }
        self.channel = AdminChannel(
            socket, {name: self._with_current_timers(verb) for name, verb in verbs.items()}
        )

    def _with_current_timers(self, verb: Verb) -> Verb:
        """Wrap `verb`, so that the Raft timers are brought up to date before it runs.

        A *hold* is a fault that freezes the timers while the clock runs on. `update_timers` freezes them by postponing
        each one by the time since its previous call. Without a call here, the verb would see timers that have run since
        the last turn, and a timer that it sets would later be postponed by time that passed before it was set.
        """

        def run(args: Mapping[str, Any], now: int) -> Any:
            self._single_step.update_timers()
            return verb(args, now)

        return run

    def _traces(self, args: Mapping[str, Any], now: int) -> object:
        """Trace one write in every `stride` (0: none), and return the traces that have finished since the last call."""
        stride = args.get("stride")
        if type(stride) is not int or stride < 0:
            raise AdminError("traces: `stride` must be an integer from 0")
        return self._node.meter.tracer.take(stride, now)

    def _put(self, args: Mapping[str, Any], _: int) -> object:
        """Search a part of a group's log for the entries of one put."""
        try:
            query = msgspec.convert(args, PutQuery)
        except msgspec.ValidationError as error:
            raise AdminError(f"put: {error}") from None
        group, effects = self._with_effects(query.group)
        return msgspec.to_builtins(find_put(query, group, self._store, effects))

    def _effects(self, args: Mapping[str, Any], _: int) -> object:
        return self._with_effects(args.get("group"))[1].packed()

    def _with_effects(self, number: object) -> tuple[GroupRuntime, Effects]:
        """Return the key-value group `number`, and the record of what its newest entries did. Raises `AdminError`."""
        group = self._node.groups.get(GroupId(number)) if type(number) is int else None
        if group is None or not isinstance(group.machine, KeyValueMachine):
            raise AdminError("expected the number of a group")
        return group, group.machine.effects

    def _status(self, args: Mapping[str, Any], now: int) -> dict[str, Any]:
        """Return the node's status at `now`.

        The argument `since` names the last answer that the supervisor has. Groups that have not changed after that
        answer are left out.
        """
        source = replace(
            self._source,
            uptime_ns=max(0, now - self._source.started_ns),
            disk=self._disk.state(),
            hits=self._fault_rules.hits | self._disk.hits(),
            clock_offset_ns=self._fault_rules.offset_ns,
        )
        channels = (self._transport, self._clients, self.channel)
        # The groups' times are on Raft's clock, which also counts suspensions and clock faults.
        raft_now = self._on_raft_clock(now)
        status = snapshot(source, self._node, self._store, channels, now=raft_now)
        nic = self._transport.nic
        if nic.is_used:
            status = dataclasses.replace(status, hardware=nic.added_to(status.hardware))
        status = with_disk_use(status, self._disk.emulated)
        # This updates the row of each group that has changed.
        self._status_rows.check(self._node.groups, raft_now)
        return encode_status(status, self._status_rows, args.get("since"), now)

    def _on_raft_clock(self, machine_ns: int) -> int:
        """Translate a time of the machine's clock."""
        return machine_ns + self._clock.slept_ns + self._fault_rules.offset_ns

    def _tune(self, args: Mapping[str, Any], _: int) -> bool:
        """Change settings of the running node. Return False if the caller must repeat the request (`Tuner.tune`)."""
        # The settings may switch a delay of all messages or the emulated NIC on or off, so the wrappers are updated
        # afterwards.
        is_done = self._tuner.tune(args)
        self._follow_emulation()
        return is_done

    def _group_row(self, group: GroupRuntime, now: int) -> GroupSnapshot:
        contents = self._entries.words(group.core, now)
        return group_row(group, now, self._on_raft_clock(self._source.started_ns), contents)

    def _rules(self, args: Mapping[str, Any], _now: int) -> bool:
        """Replace the network and clock faults with those in the request, or else with those in `rules.json`."""
        try:
            self._transport.faulty.replace(rules_for(args, self._source.config.run_dir))
        except OSError as error:
            raise AdminError(str(error)) from None
        # The new rules may need other wrappers, and may stop or resume the timers.
        self._follow_emulation()
        self._single_step.update_timers()
        return True

    def _fault(self, args: Mapping[str, Any], _: int) -> dict[str, Any]:
        """Set, heal or show a disk fault."""
        try:
            return self._disk.apply(args, self._store.log)
        except FaultError as error:
            raise AdminError(str(error)) from None

    def _members(self, args: Mapping[str, Any], _: int) -> bool:
        """Move every group that this node leads one step towards the requested `voters` and `learners`.

        The supervisor repeats the request until the change is complete. `down` lists the nodes that are not running.
        `leaving` lists those that leave the cluster, from which the distributed log may still copy records.
        """
        leaving = _numbers(args.get("leaving", []), "members: a list of node numbers")
        voters = _voters(args, "members")
        learners = _voters(args, "members", "learners") if args.get("learners") else ()
        if not set(voters).isdisjoint(learners):
            raise AdminError("members: a node cannot be both a voter and a learner")
        # The service is the distributed log, if the node runs one.
        if self._node.service is not None:
            self._node.service.note_leaving(leaving[:NODES_MAX])
        down = _numbers(args.get("down", []), "members: a list of node numbers")
        self._node.table.change_voters(voters, self._clock.now_ns(), learners, down)
        return True

    def _begin(self, args: Mapping[str, Any], _: int) -> bool:
        """Tell new `groups` who their first `voters` are. A group that already has log entries here ignores this."""
        groups = map(GroupId, _numbers(args.get("groups"), "begin: a list of group numbers"))
        self._node.table.begin(groups, _voters(args, "begin"), self._clock.now_ns())
        return True

    def _transfer(self, args: Mapping[str, Any], _: int) -> str:
        """Start a leadership transfer to the node `to`, in each of the `groups` that this node leads.

        By default, these are the key-value groups. The answer is "transferring", or "behind" if the target must first
        catch up in some group. The caller then repeats the request. Any other refusal raises `AdminError`.
        """
        target = args.get("to")
        if type(target) is not int:
            raise AdminError("transfer: `to` must be the number of a node")
        chosen, answer = args.get("groups", range(self._node.key_groups)), "transferring"
        for number, group in self._node.groups.items():
            if group.core.role is Role.LEADER and number in chosen:
                refusal = group.transfer(NodeId(target), Reason.REQUEST, self._clock.now_ns())
                if refusal is TransferRefusal.BEHIND:
                    answer = "behind"
                elif refusal not in (None, TransferRefusal.LEADS_ALREADY):
                    raise AdminError(f"transfer of group {number} to n{target}: {refusal.value}")
        return answer

    def _snapshot(self, args: Mapping[str, Any], _: int) -> dict[str, Any]:
        """Request a snapshot of `group` unless its latest one covers `index`, and report the state of its snapshots.

        The snapshot is written in the background, so the caller repeats the request until `snapshot` in the answer is
        at least `index`. Without `index`, the request only reports. With `again`, it asks for a new snapshot even if
        the group has applied nothing since the latest one.
        """
        group = self._node.groups.get(args.get("group", -1))
        index = args.get("index", 0)
        if group is None or type(index) is not int:
            raise AdminError("snapshot: expected a group number and an index")
        compactor = self._node.compactor
        assert compactor is not None, "a process has snapshots"
        number, again = group.core.config.group, bool(args.get("again"))
        # The latest snapshot is up to date, so the compactor must first be told to disregard it.
        if again and group.snapshot_index == group.applied and not compactor.writes(number):
            compactor.take_again(number)
        # `hurry` asks for a snapshot now, without waiting until the log has grown enough.
        if again or group.snapshot_index < index:
            compactor.hurry(number)
        return {
            "applied": group.applied,
            "snapshot": group.snapshot_index,
            "writing": compactor.writing,
            "failed": compactor.snapshots_failed,
            "problem": compactor.problem,
        }

    def _ledger(self, args: Mapping[str, Any], _: int) -> tuple[int, int]:
        """As the leader, propose the entry that makes all replicas of `group` restart their ledgers.

        The replicas keep ledgers so that their states can be compared. Return the term and the index of the entry.
        """
        group = self._node.groups.get(args.get("group", -1))
        # A leader that is transferring its leadership takes no new entries.
        if group is None or group.core.role is not Role.LEADER or group.core.hands_over:
            raise AdminError("ledger: this node does not lead that group")
        group.start_ledger(self._clock.now_ns())
        return group.core.term, group.core.log.last_index

    def _stop(self, _: Mapping[str, Any], _now: int) -> str:
        self._request_stop()
        return "stopping"


def _numbers(value: object, needed: str) -> tuple[int, ...]:
    """Return an argument that must be a list of integers. Otherwise raise `AdminError` with the text `needed`."""
    if not isinstance(value, list) or not all(type(number) is int for number in value):
        raise AdminError(f"{needed} is needed")
    return tuple(value)


def _voters(args: Mapping[str, Any], verb: str, key: str = "voters") -> tuple[NodeId, ...]:
    """Return the valid, sorted node numbers in the argument `key`. Raises `AdminError`."""
    voters = _numbers(args.get(key), f"{verb}: a list of node numbers")
    try:
        check_members(voters)
    except ConfigError as error:
        raise AdminError(str(error)) from None
    return tuple(map(NodeId, sorted(voters)))
