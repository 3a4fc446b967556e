"""Changes of the catalog, as pure functions. They raise `LogError` for what cannot work."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise

import msgspec
from msgspec.structs import replace

from cluster.client.dlog.errors import LogError
from cluster.common.arguments import check_integer
from node.dlog.catalog import (
    HASHES,
    NAME_PATTERN,
    PARTITIONS_MAX,
    REMOVED_MAX,
    Catalog,
    LogSpec,
    Partition,
)
from node.dlog.host import names


class NoSuchLogError(LogError):
    """The catalog has no log of this name."""


class LogExistsError(LogError):
    """The catalog has a log of this name already."""


def find(catalog: Catalog, name: str | LogSpec) -> LogSpec:
    """Return a log. A `LogSpec` finds its current version, but never a later log of the same name."""
    if isinstance(name, LogSpec):
        log = find(catalog, name.name)
        check_same(log, name)
        return log
    for log in catalog.logs:
        if log.name == name:
            return log
    raise NoSuchLogError(f"there is no log {name!r}; see: raftdeck dlog ls")


def check_same(log: LogSpec, expected: LogSpec) -> None:
    """Raise `NoSuchLogError` if two logs only share their name."""
    if log.partitions[0].id != expected.partitions[0].id:
        raise NoSuchLogError(f"the log {log.name} was removed and created again")


def partition_of(log: LogSpec, number: int) -> Partition:
    """Return a partition by its number."""
    check_integer("partition", number)
    if not 0 <= number < len(log.partitions):
        raise LogError(
            f"{log.name} has no partition {number}; its last one is {len(log.partitions) - 1}"
        )
    return log.partitions[number]


def check(log: LogSpec, members: Sequence[int] | None) -> None:
    """Refuse settings that contradict each other, or the `members`, if they are given."""
    if not re.match(NAME_PATTERN, str(log.name)):
        raise LogError(
            f"log {log.name!r}: a name must have 1 to 249 letters, digits, '.', '_' or '-'"
        )
    try:
        msgspec.json.decode(msgspec.json.encode(log), type=LogSpec)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise LogError(f"log {log.name!r}: {error}") from None
    if members is None:
        return
    replication = log.replication
    nodes = set(log.nodes or members)
    if max(replication.w, replication.r) > replication.n:
        raise LogError(
            f"W = {replication.w} and R = {replication.r} must not exceed N = {replication.n}, the number of copies"
        )
    if unknown := nodes - set(members):
        raise LogError(f"there is no {names(unknown)} among the voters, which are {names(members)}")
    if len(nodes) < len(log.nodes):
        raise LogError("the list of storage nodes names a node twice")
    needed = replication.n if log.sequencer_stores else replication.n + 1
    if len(nodes) < needed:
        who = f"{replication.n} copies" + (
            "" if log.sequencer_stores else " and a sequencer that stores nothing"
        )
        raise LogError(
            f"{who} need {needed} nodes, not {len(nodes)}; choose fewer copies or more nodes"
        )


def with_log(catalog: Catalog, log: LogSpec) -> Catalog:
    """Add a log, or replace the one with its name."""
    logs = {spec.name: spec for spec in (*catalog.logs, log)}
    if sum(len(spec.partitions) for spec in logs.values()) > PARTITIONS_MAX:
        raise LogError(f"a cluster has at most {PARTITIONS_MAX} partitions; remove a log")
    return replace(catalog, logs=tuple(logs.values()))


def without_log(catalog: Catalog, name: str | LogSpec) -> Catalog:
    """Remove a log."""
    log = find(catalog, name)
    removed = (*catalog.removed, *(partition.id for partition in log.partitions))
    return Catalog(
        tuple(other for other in catalog.logs if other is not log), removed[-REMOVED_MAX:]
    )


def divided(log: LogSpec, count: int, first_id: int) -> LogSpec:
    """Give a new log its partitions. Their ids are consecutive, so they are in different groups."""
    if not 1 <= count <= PARTITIONS_MAX:
        raise LogError(f"a log must have 1 to {PARTITIONS_MAX} partitions, not {count}")
    bounds = pairwise(HASHES * index // count for index in range(count + 1))
    return replace(
        log,
        partitions=tuple(
            Partition(partition_id, *hashes) for partition_id, hashes in enumerate(bounds, first_id)
        ),
    )


def grown(log: LogSpec, count: int, first_id: int) -> LogSpec:
    """Add partitions up to `count`. Unlike after a split, old and new records of a key have no order."""
    if any(partition.closed for partition in log.partitions):
        raise LogError(f"{log.name} was split or merged before; use: raftdeck dlog split")
    assert count > len(log.partitions)
    new = divided(log, count, first_id).partitions
    kept = (replace(resized, id=old.id) for old, resized in zip(log.partitions, new, strict=False))
    return replace(log, partitions=(*kept, *new[len(log.partitions) :]))


def split(log: LogSpec, number: int, *, first_id: int | None = None) -> LogSpec:
    """Close a partition. Two new ones take half of its keys each. See `merge` for `first_id`."""
    old = partition_of(log, number)
    if old.high - old.low < 2:
        raise LogError(f"partition {number} cannot be split, because it covers only one key hash")
    return _with_successors(log, [old], [old.low, (old.low + old.high) // 2, old.high], first_id)


def merge(log: LogSpec, first: int, second: int, *, first_id: int | None = None) -> LogSpec:
    """Close two partitions. A new one takes their keys, and `first_id`; without that, the next id."""
    left, right = sorted(
        (partition_of(log, number) for number in (first, second)),
        key=lambda partition: partition.low,
    )
    if left.high != right.low:
        raise LogError(
            f"the keys of partitions {first} and {second} are not neighbours; see: raftdeck dlog describe {log.name}"
        )
    return _with_successors(log, [left, right], [left.low, right.high], first_id)


def _with_successors(
    log: LogSpec, parents: list[Partition], bounds: list[int], first_id: int | None
) -> LogSpec:
    """Close the parents, and add one successor for each range of hashes between the `bounds`."""
    for parent in parents:
        if parent.closed:
            raise LogError(f"partition {log.partitions.index(parent)} was split or merged before")
    ids = tuple(parent.id for parent in parents)
    old = (
        replace(partition, closed=True) if partition.id in ids else partition
        for partition in log.partitions
    )
    first_id = log.partitions[-1].id + 1 if first_id is None else first_id
    new = (
        Partition(partition_id, *hashes, ids)
        for partition_id, hashes in enumerate(pairwise(bounds), first_id)
    )
    return replace(log, partitions=(*old, *new))
