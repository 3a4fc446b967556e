"""The consumer groups in a node's status, read from its own copy of group 0 (see `cluster.client.dlog.groups`)."""

from __future__ import annotations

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
    """Remembers the last reading."""

    def __init__(self) -> None:
        self.groups: tuple[ConsumerGroupSnapshot, ...] = ()
        self.has_more = False
        """Whether there are more than `KEYS_MAX` keys."""
        self._revision, self._read_at = -1, -SECOND

    def check(self, state: State, now: int) -> None:
        """Read the groups again if they may have changed."""
        if state.revision == self._revision or now < self._read_at + SECOND:
            return
        self._revision, self._read_at = state.revision, now
        items = [item for _, item in islice(state.scan(GROUPS, _END), KEYS_MAX + 1)]
        self.has_more = len(items) > KEYS_MAX
        found = [
            _group(unquote(name), own)
            for name, own in groupby(items, lambda x: bytes(x.key).split(b"/")[3])
        ]
        if self.has_more:
            found[-1] = ConsumerGroupSnapshot(found[-1].name)  # only some of its keys were read
        self.groups = tuple(x for x in found if x.members != 0 or x.offsets)


def _group(name: str, items: Iterable[Item]) -> ConsumerGroupSnapshot:
    generation, number, members, offsets = _Generation(), 0, [], []
    for item in items:
        with contextlib.suppress(ValueError, TypeError, IndexError, OverflowError, RecursionError):
            # Any client can write these keys; `raftdeck dlog groups` reports that.
            match bytes(item.key).split(b"/")[4:]:
                case [b"generation"]:
                    generation = msgspec.json.decode(item.value, type=_Generation)
                    number = item.version
                case [b"members", member]:
                    members.append(member)
                case [b"offsets", partition]:
                    offset = msgspec.json.decode(item.value, type=list[Any])[0]
                    pair = int(partition), int(offset)
                    if all(abs(x) < 1 << 63 for x in pair):
                        offsets.append(pair)
    is_kafka = KAFKA.encode() in members
    count = len(generation.members if is_kafka else members)
    return ConsumerGroupSnapshot(name, count, is_kafka, number, tuple(offsets))
