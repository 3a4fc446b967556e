"""The requests about the committed offsets of groups."""

import struct
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

from kafka import errors

from cluster.client.dlog import groups as stored_groups
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.groups import Offset, Progress, checked
from cluster.services.kafka.coordinator import Seat
from cluster.services.kafka.fencing import LOADING
from cluster.services.kafka.groups import Groups, status_of
from cluster.services.kafka.membership import Caller, Group, State
from cluster.services.kafka.topics import Topics
from cluster.services.kafka.wire import CodeError, Fields, by_partition

METADATA_MAX: Final = 4_096
"""In the note of an offset. Kafka counts the units of UTF-16."""
_NOT_FOUND_SINCE: Final = 9
"""A version of OffsetCommit."""
_NONE: Final = Offset(-1)


class Commits:
    """Any thread may use it. For `arrived_after`, see `Tenure.admit`."""

    def __init__(self, admin: Admin, topics: Topics, groups: Groups) -> None:
        self._admin, self._run, self._topics = admin, admin.session.run, topics
        self._groups, self._coordinator = groups, groups.coordinator

    def commit(self, request: Any, arrived_after: float) -> Fields:
        """Answer OffsetCommit."""

        def store(seat: Seat, progress: Progress) -> None:
            shared = seat.tenure.map
            if progress.generation is None:  # an outsider may commit only for an empty group
                shared = seat.map_until_rebalance(errors.UnknownMemberIdError)
                if seat.group.members or self._groups.natives(progress.group):
                    raise CodeError(errors.UnknownMemberIdError)
            if not self._run(self._admin.transactions.through(shared).supersede, progress):
                self._run(stored_groups.Groups(shared).commit, progress)

        generation = request.generation_id_or_member_epoch
        caller = Caller(request.member_id, request.group_instance_id, generation)
        return self.take(request, caller, arrived_after, "CompletingRebalance", store)

    def take(
        self,
        request: Any,
        caller: Caller,
        arrived_after: float,
        refused: State | None,
        store: Callable[[Seat, Progress], object],
    ) -> Fields:
        """Check the offsets and the member of a commit, and `store` those that are right."""
        offsets: dict[int, Offset] = {}

        def take(name: str, part: Any) -> None:
            partition, note = (
                self._topics.id_of(name, part.partition_index),
                part.committed_metadata,
            )
            if len((note or "").encode("utf-16-le")) > 2 * METADATA_MAX:
                raise CodeError(errors.OffsetMetadataTooLargeError)
            epoch = part.committed_leader_epoch
            offsets[partition] = Offset(part.committed_offset, note or "", epoch)

        def store_all() -> None:
            seat, is_member = self._coordinator.seat(request.group_id), caller.generation >= 0
            seat.tenure.admit(arrived_after)
            if is_member and not self._coordinator.knows(request.group_id):
                is_new = request.version >= _NOT_FOUND_SINCE
                raise CodeError(
                    errors.GroupIdNotFoundError if is_new else errors.IllegalGenerationError
                )
            # A consumer that has lost its place has no generation, but may still give its ids.
            has_ids = bool(caller.member) or caller.instance is not None
            with seat.group.changed:
                if is_member or (has_ids and seat.group.members):
                    seat.group.check(caller, refused)
            generation = caller.generation if is_member else None
            store(seat, Progress(request.group_id, generation, offsets))

        later = errors.CoordinatorNotAvailableError
        status = status_of(partial(self._prepare, request.group_id), later)
        topics = by_partition(
            request.topics, lambda name, part: status or status_of(partial(take, name, part))
        )
        status = status or status_of(store_all, later)
        for part in (part for topic in topics for part in topic["partitions"]):
            part.update(status | part)
        return {"topics": topics}

    def _prepare(self, group: str) -> None:
        # Refuse first: a broker whose node is starting or cut off needs seconds for a read.
        self._topics.brokers.require(checked(group))
        self._topics.refresh()  # another broker may have replaced a topic

    def fetch(self, request: Any) -> Fields:
        """Answer OffsetFetch. From version 8 on, it has several groups."""
        fetch = partial(self._fetch, require_stable=request.require_stable)
        if request.version >= 8:
            groups = [
                {"group_id": x.group_id, "topics": []} | status_of(partial(fetch, x))
                for x in request.groups
            ]
            return {"groups": groups}
        answer = status_of(partial(fetch, request))
        if "error_code" not in answer:
            return answer
        # Version 1 has no error code for the whole request.
        asked = request.topics if request.version < 2 else ()
        topics = [
            {
                "name": x.name,
                "partitions": [_fields(n, _NONE) | answer for n in x.partition_indexes],
            }
            for x in asked
        ]
        return answer | {"topics": topics}

    def _fetch(self, request: Any, *, require_stable: bool) -> Fields:
        self._prepare(group := request.group_id)
        logs = {log.name: log.partitions for log in self._topics.logs}
        if request.topics is None:
            wanted = {name: range(len(partitions)) for name, partitions in logs.items()}
        else:
            wanted = {topic.name: topic.partition_indexes for topic in request.topics}
        ids = {(x, n): each.id for x in wanted for n, each in enumerate(logs.get(x, ()))}
        unstable: Collection[int] = ()
        if require_stable:  # other clients may not know the error code
            unstable = self._run(self._admin.transactions.unstable, group, [*ids.values()])
        found = self._run(self._admin.groups.offsets, group)
        topics = []
        for name, numbers in wanted.items():
            parts = []
            for number in numbers:
                partition = ids.get((name, number), -1)
                if request.topics is None and partition not in found:
                    continue
                if partition in unstable:
                    code = errors.UnstableOffsetCommitError.errno
                    parts.append(_fields(number, _NONE) | {"error_code": code})
                else:
                    parts.append(_fields(number, found.get(partition, _NONE)))
            topics += [{"name": name, "partitions": parts}] if parts else []
        return {"topics": topics}

    def delete(self, request: Any, arrived_after: float) -> Fields:
        """Answer OffsetDelete."""
        later = errors.CoordinatorNotAvailableError
        return {"topics": []} | status_of(partial(self._delete, request, arrived_after), later)

    def _delete(self, request: Any, arrived_after: float) -> Fields:
        self._prepare(name := request.group_id)
        if not self._coordinator.knows(name):
            raise CodeError(errors.GroupIdNotFoundError)
        seat = self._coordinator.seat(name)
        ids: list[int] = []
        seat.tenure.admit(arrived_after)

        def take(topic: str, part: Any) -> None:
            partition = self._topics.id_of(topic, part.partition_index)
            if topic in subscribed:
                raise CodeError(errors.GroupSubscribedToTopicError)
            ids.append(partition)

        with seat.group.changed:
            stored = seat.until_rebalance(LOADING)
            subscribed = {*_subscriptions(seat.group), *self._groups.natives(name).values()}
            topics = by_partition(request.topics, lambda *each: status_of(partial(take, *each)))
            self._run(stored.delete_offsets, name, ids)
        return {"topics": topics}


def _fields(number: int, offset: Offset) -> Fields:
    return {
        "partition_index": number,
        "committed_offset": offset.offset,
        "committed_leader_epoch": offset.leader_epoch,
        "metadata": offset.metadata,
    }


def _subscriptions(group: Group) -> set[str]:
    """Return the topics of the members. Raises `CodeError` if they are no consumers."""
    if group.members and group.protocol_type != "consumer":
        raise CodeError(errors.NonEmptyGroupError)
    topics = set()
    for encoded in (x for each in group.members.values() for x in each.profile.protocols.values()):
        try:  # every version begins with its number, and an array of strings
            (count,), at = struct.unpack_from(">i", encoded, 2), 6
            for _ in range(count):
                (size,) = struct.unpack_from(">H", encoded, at)
                at += 2 + size
                topics.add(encoded[at - size : at].decode(errors="replace"))
        except struct.error:
            raise CodeError(errors.NonEmptyGroupError) from None
    return topics
