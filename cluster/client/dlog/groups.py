"""What group 0 stores about consumer groups. `GroupConsumer` and Kafka's clients both use it.

    /dlog/groups/G/generation    its members; the version of this key is the number of the generation
    /dlog/groups/G/offsets/P     the committed offset in the partition with the id P
    /dlog/groups/G/staged/T      the partitions whose offsets the open transaction of producer T will commit
    /dlog/groups/G/members/M     a leased key of each `GroupConsumer`, with the name of its log
    /dlog/groups/G/roster        the members and assignments of Kafka's clients (`cluster.services.kafka.membership`)
    /dlog/rebalances/G           a generation that the coordinator of Kafka's clients is asked to end

A member commits only if its generation is still the newest. So a member that was frozen cannot overwrite the
offsets of its successor.

"Group 0" is the Raft group that holds the replicated map. A consumer group begins a new *generation* (it
*rebalances*) whenever its members or partitions change. An *epoch* is the stretch of a partition that one sequencer
has written.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

import msgspec

from cluster.client.dlog.errors import LogError, RebalancedError
from cluster.client.dlog.map import Map, decoded
from cluster.client.types import prefix_end
from node.dlog import groups as layout
from node.dlog.catalog import LogSpec
from node.dlog.messages import PartitionReport
from node.kv.model import OPERATIONS_MAX, Compare, Delete, Put, Step

NAME_BYTES_MAX: Final = 255
"""Of a group, and of a transactional id."""
KAFKA: Final = layout.KAFKA
REBALANCES: Final = b"/dlog/rebalances/"
TENURES: Final = b"/dlog/tenures/"
"""See `cluster.services.kafka.fencing`."""
_GROUPS: Final = layout.GROUPS


class Offset(NamedTuple):
    """The offset of the next record to process, and what Kafka's clients may add."""

    offset: int
    metadata: str = ""
    leader_epoch: int = -1

    def encode(self) -> bytes:
        """Return a JSON array. Its length is its version: without an epoch, it has two items."""
        return msgspec.json.encode(self if self.leader_epoch >= 0 else self[:2])


class Generation(msgspec.Struct, frozen=True):
    """The members that share the partitions."""

    members: tuple[str, ...] = ()
    partitions: dict[str, int] = {}
    """How many partitions each of their logs has. Kafka's clients assign partitions themselves."""


_NOBODY: Final = msgspec.json.encode(Generation())


class Progress(NamedTuple):
    """How far a consumer group has read: the offsets that it wants to commit, by the ids of the partitions."""

    group: str
    generation: int | None
    """None: whoever commits is no member, and nothing fences it."""
    offsets: Mapping[int, Offset]
    members: Generation | None = None
    """Those of that generation. After a restore its number may repeat, but the names of members are random."""

    @property
    def guards(self) -> list[Compare]:
        """The conditions for a write to the map that hold only while this generation is the group's newest."""
        key = key_of(self.group, "generation")
        guards = [] if self.generation is None else [Compare(key, "version", "=", self.generation)]
        # After a restore from a backup, the number can repeat. The random names of the members cannot.
        if self.members is not None:
            guards.append(Compare(key, "value", "=", msgspec.json.encode(self.members)))
        return guards

    @property
    def puts(self) -> list[Put]:
        """The steps that commit the offsets."""
        return [
            Put(key_of(self.group, f"offsets/{partition}"), offset.encode())
            for partition, offset in self.offsets.items()
        ]

    def refusal(self) -> RebalancedError:
        """Return the error for a guard that has failed."""
        return RebalancedError(f"group {self.group}: generation {self.generation} is over")


def checked(name: str) -> str:
    """Return `name` if it is valid for a group or a transactional id. Otherwise raise `LogError`."""
    is_text = name.replace("\t", " ").isprintable()
    if not (is_text and 0 < len(name.encode()) <= NAME_BYTES_MAX):
        raise LogError(
            f"{name[:40]!r}: a name must have 1 to {NAME_BYTES_MAX} bytes of printable text"
        )
    return name


def key_of(group: str, rest: str) -> bytes:
    """Return a key of a group. Raises `LogError`."""
    return _GROUPS + f"{quote(checked(group), safe='')}/{rest}".encode()


class Groups:
    """The consumer groups of a cluster. The methods raise `ClientError`."""

    def __init__(self, shared: Map) -> None:
        self._map = shared

    async def names(self) -> list[str]:
        """Return the groups that have offsets or members."""
        found = (await self._map.below(_GROUPS)).items()
        # A key begins with its group's name. `forget` leaves only a generation without members, which does not
        # count.
        return sorted(
            {unquote(key.partition(b"/")[0]) for key, item in found if item.value != _NOBODY}
        )

    async def exists(self, group: str) -> bool:
        """Tell whether `names` has a group."""
        found = await self._map.below(key_of(group, ""))
        return any(item.value != _NOBODY for item in found.values())

    async def generation(self, group: str) -> tuple[int, Generation]:
        """Return the newest generation, and its number. That is 0 before the first one."""
        item = await self._map.get(key_of(group, "generation"))
        return (item.version, decoded(item, Generation)) if item else (0, Generation())

    async def advance(self, group: str, number: int, following: Generation, *more: Step) -> bool:
        """Store `following` as the next generation, if `number` is still the newest. Return whether that succeeded.

        The same write clears the group's request for a rebalance, and applies the steps `more`.
        """
        put = Put(key_of(group, "generation"), msgspec.json.encode(following))
        steps: list[Step] = [put, Delete(REBALANCES + group.encode()), *more]
        # No offsets are committed here. The empty `Progress` only supplies its `guards`, the condition that
        # generation `number` is still the newest. `change` returns 0 if that fails.
        return await self._map.change(Progress(group, number, {}).guards, steps) > 0

    async def force_rebalance(self, group: str, *more: Step) -> int:
        """Make the members of a group join again. Return the generation that ends, or 0 if there are no members.

        If there are members, the same write also applies the steps `more`. The rebalance has happened when
        `generation` returns a higher number.
        """
        # This is a retry loop: a write below fails if the generation has changed since it was read.
        while members := await self.members(group):
            number, generation = await self.generation(group)
            # The member named KAFKA stands for all of Kafka's clients in the group.
            if KAFKA in members:
                # Kafka's clients may commit until all have joined again. So only ask their coordinator to
                # end the generation.
                put = Put(REBALANCES + group.encode(), b"%d" % number)
                # The empty `Progress` only supplies the condition that generation `number` is still the newest.
                if await self._map.change(Progress(group, number, {}).guards, [put, *more]):
                    return number
            # Otherwise store the same members again. That raises the generation's number, so they all join again.
            elif await self.advance(group, number, generation, *more):
                return number
        return 0

    async def rebalances(self) -> dict[str, int]:
        """Return the generations of Kafka's clients that `force_rebalance` wants to end, by group."""
        found = await self._map.below(REBALANCES)
        return {key.decode(errors="replace"): decoded(item, int) for key, item in found.items()}

    async def members(self, group: str) -> dict[str, str]:
        """Return the members that have a lease, each with its log."""
        found = await self._map.below(key_of(group, "members/"))
        return {
            key.decode(errors="replace"): item.value.decode(errors="replace")
            for key, item in found.items()
        }

    async def standing(self, group: str) -> tuple[int, Generation, dict[str, str]]:
        """Return a group's generation number, its generation, and its members with their logs, from one read."""
        key = key_of(group, "generation")
        prefix = key_of(group, "members/")
        number = 0
        generation = Generation()
        members = {}
        # The key "generation" sorts before "members/", so one range covers both.
        for item in await self._map.between(key, prefix_end(prefix)):
            if item.key == key:
                number = item.version
                generation = decoded(item, Generation)
            elif item.key.startswith(prefix):
                name = item.key[len(prefix) :].decode(errors="replace")
                members[name] = item.value.decode(errors="replace")
        return number, generation, members

    async def commit(self, progress: Progress) -> None:
        """Commit offsets, outside of a transaction. Raises `RebalancedError`."""
        if not await self._map.change(progress.guards, progress.puts):
            raise progress.refusal()

    async def offsets(self, group: str) -> dict[int, Offset]:
        """Return the committed offsets. To continue from them, use `Transactions.stable_offsets`."""
        found = await self._map.below(key_of(group, "offsets/"))
        return {int(key): decoded(item, Offset) for key, item in found.items()}

    async def all_offsets(self) -> dict[str, dict[int, Offset]]:
        """Return the committed offsets of every group."""
        return {group: await self.offsets(group) for group in await self.names()}

    async def positions(self, log: LogSpec) -> dict[str, list[int]]:
        """Return the groups that read a log, with their offset in each partition: 0 until they commit one."""
        found = {}
        ids = [partition.id for partition in log.partitions]
        for group, offsets in (await self.all_offsets()).items():
            # A group reads the log if it has an offset in one of its partitions, or a member that reads it.
            if offsets.keys() & ids or log.name in (await self.members(group)).values():
                found[group] = [
                    offsets[partition_id].offset if partition_id in offsets else 0
                    for partition_id in ids
                ]
        return found

    async def no_new_readers(self) -> list[Compare]:
        """Return conditions for a write that fail once a group gets a new member or a first offset in a partition.

        Both events create a key, so the conditions say that no key of any group was created after the present
        revision. The archiver uses them, so that it does not trim records that a new reader needs.
        """
        revision = await self._map.revision()
        # `bounds` alternates between the start and the end of the key ranges to check.
        bounds = [_GROUPS]
        # Every transaction with offsets creates a staged key, which must not fail the conditions. So cut these
        # prefixes out of the range. Each cut adds a condition, and a write can have only OPERATIONS_MAX of them.
        staged = sorted(key_of(group, "staged/") for group in await self.names())
        for prefix in staged[: OPERATIONS_MAX // 2]:
            bounds += prefix, prefix_end(prefix)
        bounds.append(prefix_end(_GROUPS))
        return [
            Compare(start, "create_revision", "<", revision + 1, end)
            for start, end in zip(bounds[::2], bounds[1::2], strict=True)
        ]

    async def note_epoch(
        self, partition: int, epoch: int, above: int, offsets: Mapping[str, dict[int, Offset]]
    ) -> None:
        """Label with `epoch` each group's offset in a partition, if it is beyond `above` and has no epoch yet.

        This updates both `offsets` and the stored keys. If the records beyond `above` are lost, later epochs reuse
        their offsets. The label lets `pull_back` recognize an offset that refers to the lost records.
        """
        for group, group_offsets in offsets.items():
            old = group_offsets.get(partition)
            if old and old.offset > above and old.leader_epoch <= 0:
                new = old._replace(leader_epoch=epoch)
                group_offsets[partition] = new
                key = key_of(group, f"offsets/{partition}")
                # If the group has committed another offset meanwhile, leave that one alone.
                same = Compare(key, "value", "=", old.encode())
                await self._map.change([same], [Put(key, new.encode())])

    async def pull_back(
        self, report: PartitionReport, offsets: Mapping[str, Mapping[int, Offset]]
    ) -> None:
        """After a loss of records, move back each group's offset that is beyond a partition's surviving records.

        The group is rebalanced too, so that its members resume at the new offset. `report` must have been taken
        after `offsets` were read, or a valid offset could seem to be beyond the end.
        """
        partition = report.now.id
        for group, group_offsets in offsets.items():
            offset, _, epoch = group_offsets.get(partition, Offset(0))
            # The surviving records of the offset's epoch end where the next epoch starts. If the offset has no epoch
            # (0 or less), or no later epoch exists, they end where the partition does.
            end = next(
                (later.start for later in report.epochs if 0 < epoch < later.number),
                report.now.released,
            )
            if offset > end:
                # With None as the generation, the commit does not depend on the group's members.
                progress = Progress(group, None, {partition: Offset(end)})
                if not await self.force_rebalance(group, *progress.puts):
                    # The group has no members, so `force_rebalance` has written nothing.
                    await self.commit(progress)

    async def delete_offsets(self, group: str, partitions: Iterable[int]) -> None:
        """Delete the committed offsets in some partitions."""
        await self._map.change(
            [], [Delete(key_of(group, f"offsets/{partition}")) for partition in partitions]
        )

    async def stagers(self, group: str, partitions: Iterable[int]) -> dict[int, set[int]]:
        """Find the producers whose open transactions would commit offsets of `group` in any of `partitions`.

        Return, by producer id, which of these partitions each one affects.
        """
        found = await self._map.below(key_of(group, "staged/"))
        wanted = set(partitions)
        staged = {int(key): wanted & decoded(item, set[int]) for key, item in found.items()}
        return {producer: own for producer, own in staged.items() if own}

    async def forget(self, group: str) -> None:
        """Delete a group's offsets and its roster of Kafka's clients, and begin a generation without members.

        The key of the generation stays, so its number keeps rising and old members cannot commit.
        """
        prefix = key_of(group, "offsets/")
        nobody = Put(key_of(group, "generation"), _NOBODY)
        await self._map.change(
            [], [Delete(prefix, prefix_end(prefix)), Delete(key_of(group, "roster")), nobody]
        )
