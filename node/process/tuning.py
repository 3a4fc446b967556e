"""The admin verb `tune`: changes a running node's policy, compression, sync time, timers and amount of kept log.

The tempo is the speed at which a cluster runs: a slow tempo delays every message and lengthens the timers, so that a
person can follow. The cores are the Raft state machines of the groups. The policy says when the log syncs.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from operator import attrgetter
from typing import Any, Protocol, cast

from node.config import ConfigError, NodeConfig, Tempo, Timers, policy_from
from node.dlog.service import Dlog
from node.faults.disk import DiskFaults
from node.hardware import notation
from node.raft.types import HOLD_BYTES_MAX
from node.runtime.compaction import CompactionPolicy
from node.runtime.multiraft import MultiRaft
from node.runtime.timers import Rules, latency_ns, set_tempo
from node.transport.admin import AdminError
from node.transport.nic import EmulatedNic
from wal import AppendHandle, Log, SyncPolicy, WalError
from wal.compression import CODECS, require

_TYPES = {
    "wal": dict,
    "compression": str,
    "sync_delay_us": int,
    "tempo": str,
    "tuned_timers": list,
    "exact_timeouts": bool,
    "kept_bytes": int,
    "leader_nodes": list,
    **dict.fromkeys(notation.SETTINGS, str),
}
_of_cores = attrgetter("tempo", "tuned_timers", "exact_timeouts", "kept_bytes", "leader_nodes")


class RecordLog(Protocol):
    """The log of a node's records, which may open later (`node.dlog.directory`)."""

    policy: SyncPolicy

    @property
    def log(self) -> Log | None:
        """The log, if it is open."""


@dataclass(slots=True)
class Tuner:
    """Keeps the configuration in force. Main thread."""

    config: NodeConfig
    node: MultiRaft
    log: Log
    dlog: RecordLog
    disk: DiskFaults | None = None
    """Delays the syncs. The simulator's disk does that itself."""
    delay: Callable[[int], None] = field(default=lambda _: None, kw_only=True)
    """Lets each message take so many ns."""
    nic: EmulatedNic | None = field(default=None, kw_only=True)
    _flushes: list[AppendHandle] = field(default_factory=list)
    _usual_compaction: CompactionPolicy | None = None

    def __post_init__(self) -> None:
        """Apply the initial configuration. Settings that have their defaults need no action."""
        self._follow_network()
        self._use_policy()
        # `_of_cores` returns the settings that concern the Raft groups. Each is empty, 0 or False by default.
        if self.config.slow or any(_of_cores(self.config)):
            self._configure_cores()
        if self.config.kept_bytes:
            self._limit_log()
        if self.config.regions or self.config.disk or self.config.nic:
            self._place_records()

    def _place_records(self) -> None:
        """Tell the distributed log in which regions the nodes are."""
        if isinstance(self.node.service, Dlog):
            self.node.service.use_regions(self.config.hardware)

    def _follow_network(self) -> None:
        """Give the emulated NIC its bandwidth, and tell the failure detector which latency to expect to each peer."""
        if self.nic is not None:
            self.nic.follow(hardware := self.config.hardware)
            distance_ns = partial(hardware.one_way_ns, self.config.node)
            self.node.detector.round_trips.expect_distances(
                distance_ns if hardware.regions else None
            )

    def _configure_cores(self) -> None:
        """Give every group its Raft timers and options, and set the delay of all messages, as the tempo requires."""
        config = self.config
        tempo = cast("Tempo", config.tempo or ("slow" if config.slow else "fast"))
        fast, slow = config.timers_at(slow=False), config.timers_at(slow=True)
        # Timers that the user has set replace the configured ones, and the slow tempo's are derived from them.
        if config.tuned_timers:
            fast = Timers(*config.tuned_timers)
            slow = fast.slowed()
        # In order: whether loop lag may stretch the timeouts, how much log to keep for a silent follower, and the
        # preferred leaders.
        rules = Rules(
            not config.exact_timeouts, config.kept_bytes or HOLD_BYTES_MAX, config.leader_nodes
        )
        set_tempo(self.node, tempo, fast, slow, elects_as_etcd=config.elects_as_etcd, rules=rules)
        self.delay(latency_ns(tempo))

    def _limit_log(self) -> None:
        """Tighten the compaction policy to keep about `kept_bytes` of log. With 0, restore the usual policy.

        Three quarters of that may accumulate before the next snapshot is due. One quarter stays behind a snapshot for
        followers that lag, unless `retain_bytes` sets that amount.
        """
        if (compactor := self.node.compactor) is None:
            return
        # Always start from the original policy, so that a later call can raise the limit again.
        policy = self._usual_compaction = self._usual_compaction or compactor.policy
        if quarter := self.config.kept_bytes // 4:
            policy = replace(
                policy,
                log_bytes_min=min(policy.log_bytes_min, 3 * quarter),
                trailing_bytes=self.config.retain_bytes or min(policy.trailing_bytes, quarter),
            )
        compactor.policy = policy

    def _use_policy(self) -> None:
        config = self.config
        self.node.use_policy(config.wal, config.hardware, 1000 * config.sync_delay_us)

    def tune(self, args: Mapping[str, Any]) -> bool:
        """Validate the settings in `args`, and apply them to the running node. Raises `AdminError`.

        After syncs are switched on, writes that were acknowledged earlier may still be unsynced. Return False until
        they are durable. The caller repeats the request until it gets True.
        """
        for name, value in args.items():
            if type(value) is not _TYPES.get(name):
                raise AdminError(f"tune: {name!r:.40} is unknown, or its value has the wrong type")
        try:
            policy = policy_from(args["wal"]) if "wal" in args else self.config.wal
            config = replace(self.config, **{**args, "wal": policy})
            # Refuse a compression whose library is missing.
            require(CODECS[config.compression])
            if policy != self.config.wal:
                flushes = [x.change_policy(policy) for x in (self.log, self.dlog.log) if x]
                # The old policy did not sync. `_has_synced` waits for these flushes.
                if self.config.wal.commit == "buffered":
                    self._flushes = flushes
        except (ConfigError, ValueError, WalError) as error:
            raise AdminError(f"tune: {error}") from None
        before = self.config
        self.config = config
        self.dlog.policy = policy
        # `_of_cores` returns the settings that concern the Raft groups, such as their timers.
        if _of_cores(config) != _of_cores(before):
            self._configure_cores()
        if config.kept_bytes != before.kept_bytes:
            self._limit_log()
        if config.regions or config.hardware != before.hardware:
            self._place_records()
        self.node.shared.compression.codec = CODECS[config.compression]
        self._use_policy()
        self._follow_network()
        if self.disk is not None:
            self.disk.filesystem.board.delay_syncs(config.sync_delay_us)
            self.disk.filesystem.board.emulate(config.hardware.disk(config.node))
        # "buffered" means that syncs are off, so there is nothing to wait for.
        return policy.commit == "buffered" or self._has_synced()

    def _has_synced(self) -> bool:
        """Tell whether all acknowledged writes are durable, in the node's own logs and in the distributed log.

        A sequencer orders the records of a distributed log, and has acknowledged them up to `released`. Each
        sequencer whose acknowledged records are not all durable yet is also asked to sync them.
        """
        service = self.node.service
        sequencers = service.sequencers.values() if isinstance(service, Dlog) else ()
        pending = [x for x in sequencers if not x.syncs.has(x.released)]
        for sequencer in pending:
            sequencer.syncs.request(sequencer.released)
        return not pending and all(flush.durable for flush in self._flushes)
