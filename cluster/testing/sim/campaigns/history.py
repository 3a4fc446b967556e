"""Gives the judges the history and the replicas of a simulated run.

Each operation of a client counts as a process of its own, because a client may have three operations under
way. If two events have the same time, the invocation comes first; this claims less. A batch becomes one write
per key, because a register model can't express more.
"""

from collections.abc import Hashable, Iterable, Iterator
from typing import Final

from cluster.client.types import GetResult
from cluster.testing.check.history import Event, EventType, History, build_history
from cluster.testing.check.replicas import Replica
from cluster.testing.sim.checks.oracle import Item, Op
from cluster.testing.sim.world.world import World
from node.kv.commands import OutcomeCode
from node.kv.machine import KeyValueMachine
from node.raft.types import GroupId

_EVERYTHING: Final = [2, b"", b"", 0]
"""The query for all keys (`node.wire.client`)."""


def history_of(operations: Iterable[Op]) -> History:
    """Return the operations of a world's clients as a history of registers, keys by group."""
    ends: list[tuple[int, int, Event]] = []
    for number, op in enumerate(operations):
        for begin, end in _parts(number, op):
            ends.append((op.invoked, 0, begin))
            if end is not None:
                ends.append((op.completed, 1, end))
    ends.sort(key=lambda found: found[:2])
    return build_history(event for _, _, event in ends)


def replicas_of(world: World, group: GroupId) -> list[Replica]:
    """Return, per running node, the data of a group and the last applied index."""
    replicas = []
    for node in world.members():
        if not node.up:
            continue
        machine = node.machine(group)
        assert isinstance(machine, KeyValueMachine)
        _, items = contents_of(machine)
        replicas.append(Replica(f"n{node.node}", node.multi.groups[group].applied, dict(items)))
    return replicas


def contents_of(machine: KeyValueMachine) -> tuple[int, list[tuple[bytes, Item]]]:
    """Return a replica's revision, and all its keys with their items."""
    (answer,) = machine.query_all([_EVERYTHING])
    assert isinstance(answer, list)
    revision, rows, more = answer
    assert not more, "the simulator's keys fit one reply"
    return revision, [(row[0], tuple(row[1:])) for row in rows]


def _parts(number: int, op: Op) -> Iterator[tuple[Event, Event | None]]:
    """Yield the beginning and the end of each part of an operation."""
    if op.kind == "get":
        yield _part(op, f"{op.client}.{number}", "read", op.key, None)
    elif op.kind == "cas":
        yield _part(op, f"{op.client}.{number}", "cas", op.key, (op.expect, op.writes[op.key]))
    else:
        for place, (key, value) in enumerate(op.writes.items()):
            yield _part(op, f"{op.client}.{number}.{place}", "write", key, value)


def _part(op: Op, process: str, f: str, key: bytes, value: Hashable) -> tuple[Event, Event | None]:
    place = (op.group, key)
    begin = Event(process, EventType.INVOKE, f, value, place, op.invoked)
    if op.status in ("open", "unknown"):
        return begin, None
    type_, said, position = EventType.FAIL, value, None
    if op.status == "ok":
        assert op.result is not None
        if isinstance(op.result, GetResult):
            type_, position = EventType.OK, op.result.revision
            said = None if op.result.item is None else op.result.item.value
        elif op.result.code == OutcomeCode.OK:
            type_, position = EventType.OK, op.revision
    return begin, Event(process, type_, f, said, place, op.completed, position)
