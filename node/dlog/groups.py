"""The consumer groups in a node's status, read from its own copy of group 0 (see `cluster.client.dlog.groups`)."""

import contextlib
from collections.abc import Iterable
from itertools import groupby, islice
from typing import Any, Final
from urllib.parse import unquote

import msgspec

from node.dlog.status import ConsumerGroupSnapshot
from node.kv.model import Item
from node.kv.state import State
from wal.common.quantities import SECOND

GROUPS: Final = b"/dlog/groups/"
KAFKA: Final = "kafka"
"""This member stands for all of Kafka's clients in a group. Their gateway leases it."""
KEYS_MAX: Final = 512
"""Read for one status. That takes about a millisecond, at most once a second, and only after a write."""
_END: Final = b"/dlog/groups0"


class _Generation(msgspec.Struct):
    members: list[str] = []


class GroupWatch:
    """Caches the consumer groups between two status reports."""

    def __init__(self) -> None:
        self.groups: tuple[ConsumerGroupSnapshot, ...] = ()
        self.has_more = False
        """Whether there are more than `KEYS_MAX` keys."""
        self._revision = -1
        """The revision of group 0's keys when the consumer groups were last read."""
        self._read_at = -SECOND

    def check(self, state: State, now: int) -> None:
        """Read the consumer groups again if the state has changed, at most once a second. Omit empty groups."""
        if state.revision == self._revision or now < self._read_at + SECOND:
            return
        self._revision = state.revision
        self._read_at = now
        # Scan all keys with the prefix GROUPS. One key more than the limit reveals whether any are left out.
        items = [item for _, item in islice(state.scan(GROUPS, _END), KEYS_MAX + 1)]
        self.has_more = len(items) > KEYS_MAX
        found = [
            _group(unquote(name), group_items) for name, group_items in groupby(items, _name_in_key)
        ]
        if self.has_more:
            found[-1] = ConsumerGroupSnapshot(found[-1].name)  # only some of its keys were read
        self.groups = tuple(group for group in found if group.members != 0 or group.offsets)


def _name_in_key(item: Item) -> bytes:
    """Return NAME from the key `/dlog/groups/NAME/…`."""
    return bytes(item.key).removeprefix(GROUPS).partition(b"/")[0]


def _group(name: str, items: Iterable[Item]) -> ConsumerGroupSnapshot:
    """Summarise one consumer group from its keys. Malformed keys are skipped."""
    generation = _Generation()
    # The number of the generation, which is how often its key has been written.
    number = 0
    members = []
    offsets = []
    for item in items:
        with contextlib.suppress(ValueError, TypeError, IndexError, OverflowError, RecursionError):
            # Any client can write these keys, so they may be malformed. `raftdeck dlog groups` reports such keys.
            # Match the parts after "/dlog/groups/NAME/".
            match bytes(item.key).split(b"/")[4:]:
                case [b"generation"]:
                    generation = msgspec.json.decode(item.value, type=_Generation)
                    number = item.version
                case [b"members", member]:
                    members.append(member)
                case [b"offsets", partition]:
                    offset = msgspec.json.decode(item.value, type=list[Any])[0]
                    pair = int(partition), int(offset)
                    # The status is sent as msgpack, whose integers have 64 bits.
                    if all(abs(value) < 1 << 63 for value in pair):
                        offsets.append(pair)
    # Kafka's clients share one member key, so only the "generation" value lists them individually.
    is_kafka = KAFKA.encode() in members
    count = len(generation.members if is_kafka else members)
    return ConsumerGroupSnapshot(name, count, is_kafka, number, tuple(offsets))
