"""Changes of the catalog, as pure functions. They raise `LogError` for what cannot work.

The *catalog* lists all logs. Each partition of a log covers a range of key hashes, from `low` to `high`. Its
*number* is its index in the log, and its *id* is unique in the cluster. A split or a merge *closes* partitions: they
keep their records, but new records go to their successors.
"""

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
    """Return the log with this name from the catalog. Raises `NoSuchLogError`.

    Given a `LogSpec`, return the current version of that same log, and never a later log that reuses its name.
    """
    if isinstance(name, LogSpec):
        log = find(catalog, name.name)
        check_same(log, name)
        return log
    for log in catalog.logs:
        if log.name == name:
            return log
    raise NoSuchLogError(f"there is no log {name!r}; see: raftdeck dlog ls")


def check_same(log: LogSpec, expected: LogSpec) -> None:
    """Raise `NoSuchLogError` unless both are versions of the same log.

    The id of the first partition identifies a log.
    """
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
    """Raise `LogError` if a log's name or settings are invalid.

    If the cluster's voters are given as `members`, also check the replication: the write and read quorums (W, R)
    must fit the number of copies (N), and there must be enough storage nodes.
    """
    if not re.match(NAME_PATTERN, str(log.name)):
        raise LogError(
            f"log {log.name!r}: a name must have 1 to 249 letters, digits, '.', '_' or '-'"
        )
    try:
        # Decoding validates the type and the range of every field.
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
    # A sequencer that stores no copy needs a node of its own.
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
    """Return the catalog without a log.

    Its partitions are listed as removed, so that the nodes delete their records.
    """
    log = find(catalog, name)
    # The catalog remembers only the newest REMOVED_MAX of these ids.
    removed = (*catalog.removed, *(partition.id for partition in log.partitions))
    return Catalog(
        tuple(other for other in catalog.logs if other is not log), removed[-REMOVED_MAX:]
    )


def divided(log: LogSpec, count: int, first_id: int) -> LogSpec:
    """Return a new log with `count` partitions that divide the key hashes evenly.

    Their ids are consecutive from `first_id`, which spreads them over the Raft groups.
    """
    if not 1 <= count <= PARTITIONS_MAX:
        raise LogError(f"a log must have 1 to {PARTITIONS_MAX} partitions, not {count}")
    # Each pair is one partition's range of hashes: its lowest hash, and the lowest of the next partition.
    bounds = pairwise(HASHES * index // count for index in range(count + 1))
    return replace(
        log,
        partitions=tuple(
            Partition(partition_id, *hashes) for partition_id, hashes in enumerate(bounds, first_id)
        ),
    )


def grown(log: LogSpec, count: int, first_id: int) -> LogSpec:
    """Return the log with `count` partitions, as when Kafka adds partitions to a topic.

    The key hashes are divided evenly again, and the existing partitions keep their ids. So a key may move to another
    partition, and unlike after a split, its old and new records have no order.
    """
    if any(partition.closed for partition in log.partitions):
        raise LogError(f"{log.name} was split or merged before; use: raftdeck dlog split")
    assert count > len(log.partitions)
    new = divided(log, count, first_id).partitions
    kept = (replace(resized, id=old.id) for old, resized in zip(log.partitions, new, strict=False))
    return replace(log, partitions=(*kept, *new[len(log.partitions) :]))


def split(log: LogSpec, number: int, *, first_id: int | None = None) -> LogSpec:
    """Close a partition, and add two new ones that each cover half of its key range.

    Their ids begin at `first_id`, or after the id of the log's last partition.
    """
    old = partition_of(log, number)
    if old.high - old.low < 2:
        raise LogError(f"partition {number} cannot be split, because it covers only one key hash")
    return _with_successors(log, [old], [old.low, (old.low + old.high) // 2, old.high], first_id)


def merge(log: LogSpec, first: int, second: int, *, first_id: int | None = None) -> LogSpec:
    """Close two adjacent partitions, and add one that covers both key ranges.

    Its id is `first_id`, or the one after the id of the log's last partition.
    """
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
    """Return the log with `parents` closed, and with a new partition for each range of hashes between `bounds`.

    The new ids begin at `first_id`, or after the id of the last partition. Raises `LogError` if a parent is closed.
    """
    for parent in parents:
        if parent.closed:
            raise LogError(f"partition {log.partitions.index(parent)} was split or merged before")
    parent_ids = tuple(parent.id for parent in parents)
    old = (
        replace(partition, closed=True) if partition.id in parent_ids else partition
        for partition in log.partitions
    )
    first_id = log.partitions[-1].id + 1 if first_id is None else first_id
    new = (
        Partition(partition_id, *hashes, parent_ids)
        for partition_id, hashes in enumerate(pairwise(bounds), first_id)
    )
    return replace(log, partitions=(*old, *new))
