"""The users of a log whose settings keep changing, while group 0 lags behind the partitions' groups.

Group 0 lags in two ways. It gets filler entries, so that a restarted node replays old catalogs for a while.
And from time to time one node receives none of its entries, or none of its messages.
"""

from typing import Final, cast, override

from msgspec.structs import replace

from cluster.client.dlog import changes
from cluster.client.dlog.router import Router
from cluster.client.dlog.writer import Chunk, LogWriter
from cluster.testing.sim.checks.log_settings import SettingsWatch
from cluster.testing.sim.world.dlog import LogUsers, LogWorld
from cluster.testing.sim.world.node import SimNode
from node.dlog.catalog import Catalog, LogSpec
from node.dlog.host import Known
from node.dlog.records import Record
from node.dlog.service import Dlog
from node.kv import commands
from node.raft.messages import Append, Message
from node.raft.types import FOREVER, GroupId
from node.wire.messages import Parcel
from wal.common.quantities import MS, SECOND
from wal.faults.draws import Stream

_ROOT: Final = GroupId(0)
_SCRATCH_FROM: Final = 100
"""The first partition id of a second log, which is created and removed in turn."""
_FILLERS: Final = (0, 0, 20, 80)


class SettingsUsers(LogUsers):
    """`SettingsWatch` judges what the nodes do with the settings."""

    change_ns_max = 600 * MS

    def __init__(self, world: LogWorld) -> None:
        super().__init__(world)
        self._settings = SettingsWatch(self.history)
        self._others = Catalog()
        """The catalog without the main log."""
        self._version = 0
        self._terms = dict.fromkeys(range(self._plan.groups + self._plan.dlog_groups), 0)
        self._lagging, self._hears_leader = 0, True
        self._loop.spawn(self._lag())

    @override
    def drops(self, message: Message) -> bool:
        """See `LogUsers`."""
        if message.to != self._lagging or message.group != _ROOT or self._is_calm:
            return False
        return type(message) is Append or not (self._hears_leader or type(message) is Parcel)

    @override
    def watch(self, node: SimNode) -> None:
        """Also check each new state of a partition."""
        for number, group in node.multi.groups.items():
            self._terms[number] = max(self._terms[number], group.core.term)
        for partition, known in _partitions(node).items():
            is_new = self._seen.get((node.node, partition)) is not known.state
            if is_new and partition < _SCRATCH_FROM:
                self._settings.check_start(partition, known.state.start)
                self._settings.check_epochs(
                    self._plan.groups + partition % self._plan.dlog_groups,
                    known.state.epochs,
                    {each.node for each in self._world.members()},
                )
        super().watch(node)

    @override
    def missing(self) -> list[str]:
        """In the end, each member runs exactly the partitions of the catalog, and has deleted removed ones."""
        if missing := super().missing():
            return missing
        listed = {each.id for log in self._catalog().logs for each in log.partitions}
        for node in (each for each in self._world.members() if each.up):
            assert node.records is not None
            if wrong := listed ^ _partitions(node).keys():
                missing.append(f"node {node.node} and the catalog differ in {sorted(wrong)}")
            missing += [
                f"node {node.node} keeps {head} of a removed log"
                for partition, epoch in self._scratch_epochs()
                for head in node.records.newest_first(partition, epoch, FOREVER)
            ]
        if not missing:
            self._check_copies()
        return missing

    def _scratch_epochs(self) -> list[tuple[int, int]]:
        terms = range(1, max(self._terms.values()) + 1)
        return [(partition, term) for partition in self._others.removed for term in terms]

    def _check_copies(self) -> None:
        for node in (each for each in self._world.nodes.values() if each.up):
            assert node.records is not None
            for known in _partitions(node).values():
                self._settings.check_copies(node.records, known)

    async def _lag(self) -> None:
        stream = Stream(self._plan.seed, "lag")
        while not self._is_calm:
            sequencer = self._world.leader(GroupId(self._plan.groups)) or 0
            self._lagging = stream.pick((0, sequencer, sequencer, stream.pick(self._plan.node_ids)))
            self._hears_leader = stream.chance(500)
            self._world.note(f"group 0 lags on node {self._lagging or 'none'}")
            await self._loop.sleep(stream.below(3 * SECOND))

    @override
    async def _change(self, router: Router) -> None:
        log, stream = self._log, self._stream
        what = stream.pick(("retention", "retention", "compaction", "second log", "", ""))
        if not what:
            await super()._change(router)
            return
        self._world.note(f"the operator changes: {what}")
        if what == "second log":
            await self._change_scratch(router)
        elif what == "compaction":
            await self._publish(replace(log, compact=not log.compact))
        elif log.retain_s or log.retain_bytes:
            await self._publish(replace(log, retain_s=0, retain_bytes=0))
        else:
            seconds, size = stream.pick(((1, 0), (0, 500), (1, 5_000)))
            await self._publish(replace(log, retain_s=seconds, retain_bytes=size))

    async def _change_scratch(self, router: Router) -> None:
        """Create the second log, or remove it. The catalog may forget the removal, as a deleted one does."""
        if not self._others.logs:
            log = LogSpec("scratch", replication=self._log.replication)
            log = changes.divided(log, 1, _SCRATCH_FROM + self._version)
            self._others = changes.with_log(self._others, log)
            chunk = Chunk([Record(b"scratch")], [1], self._loop.now + SECOND, lambda _: None)
            LogWriter(router, log, 1).write(chunk)
        else:
            self._others = changes.without_log(self._others, "scratch")
            if self._stream.chance(300):
                if self._stream.chance(500):  # otherwise no node sees the removal
                    await self._publish(self._log)
                self._others = Catalog()
        await self._publish(self._log)

    @override
    def _catalog(self) -> Catalog:
        return changes.with_log(self._others, self._log)

    @override
    async def _publish(self, log: LogSpec) -> None:
        """The version keeps a replayed catalog from passing as the acknowledgement."""
        self._version += 1
        log = replace(log, configs=(("version", str(self._version)),))
        self._check_copies()
        self._settings.requested(log)
        await super()._publish(log)
        self._settings.acknowledged(log, dict(self._terms))
        if (leader := self._world.leader(_ROOT)) is not None:
            node, filler = self._world.nodes[leader], commands.put(b"filler", b"")
            for _ in range(self._stream.pick(_FILLERS)):
                node.multi.groups[_ROOT].write_own([filler], node.clock.now_ns())


def _partitions(node: SimNode) -> dict[int, Known]:
    return cast("Dlog", node.multi.service).partitions
