"""`Admin` creates, changes and describes the logs of the distributed log service, which are like Kafka's topics.

The *catalog* lists all logs. It is one key of the replicated key-value map. A log has partitions, each with a
*number* within its log and an *id* that is unique in the cluster. A partition's *sequencer* is the node that assigns
its offsets, and an *epoch* is the stretch of the partition that one sequencer writes. Records below the *released*
offset can be read. The *last stable offset* is where the oldest open transaction begins.
"""

import copy
import hashlib
import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace as with_fields
from functools import partial
from typing import Any, Final, Self, SupportsIndex, override

from msgspec.structs import replace

from cluster.client.api import TIMEOUT_S_MAX, Client
from cluster.client.connections import Endpoints, check_endpoints
from cluster.client.dlog import changes
from cluster.client.dlog.errors import FINAL, LogError, error_of
from cluster.client.dlog.groups import Groups
from cluster.client.dlog.reserved import Guard
from cluster.client.dlog.session import Session
from cluster.client.dlog.transactions import Transactions
from cluster.client.types import IndefiniteError, check_part
from cluster.common.arguments import (
    check_function,
    check_has,
    check_integer,
    check_seconds,
    check_type,
)
from cluster.common.closing import Closing
from cluster.common.files.paths import learners_of, nodes_of
from node.dlog.catalog import CATALOG_KEY, REMOVED_MAX, UNLISTED, Catalog, LogSpec
from node.dlog.loop import only
from node.dlog.messages import (
    WAIT_MS_MAX,
    Compact,
    CountUnlisted,
    Done,
    EndEpoch,
    Ends,
    Failed,
    FindTime,
    Follow,
    Inspect,
    Locate,
    PartitionReport,
    Place,
    Reply,
    Request,
    Trim,
)
from node.dlog.quorums import Replication
from node.dlog.refusals import Problem
from node.formats import NewerFormatError
from node.kv.commands import OutcomeCode
from wal.common.quantities import MS, SECOND
from wal.common.system.clock import monotonic_ns

TIMEOUT_S: Final = 10.0
_REMOVAL_NS: Final = SECOND
"""How long the removal of a log waits for a node to learn of it."""
_COUNT_NS: Final = SECOND
"""How long the first log of a cluster waits for a frozen node."""
_USUAL_GROUPS: Final = 240
"""A client does not know `dlog_groups`. This is a multiple of the default 16, and of most smaller numbers."""


def new_id() -> int:
    """Return the first id for new partitions. A counter would repeat after a restore. JSON keeps 53 bits."""
    return secrets.randbits(52)


def new_id_for(cluster_id: bytes, log: str, groups: int = _USUAL_GROUPS) -> int:
    """Return a random first partition id that falls into the same Raft group whenever a log of this name is created.

    The group is the id modulo the number of groups, and its term serves as Kafka's leader epoch. librdkafka ignores
    a leader with a lower epoch than it has seen, even in a topic that was created again (its issue 4898), and its
    producer then hangs. In the same group, the term cannot fall.
    """
    digest = hashlib.sha256(bytes(cluster_id) + repr(log).encode()).digest()
    # Round the random id down to a multiple of `groups`, and add a remainder that depends only on the cluster and the
    # log's name.
    return new_id() // groups * groups + int.from_bytes(digest) % groups


class Admin(Closing):
    """Creates, changes and describes logs. Any thread may use it.

    Partitions are given by their numbers; None means all.
    A method that is given a `LogSpec` in place of a name never acts on a later log of the same name.
    The methods raise `LogError` for a wrong request, and another `ClientError` after `timeout` seconds.
    """

    def __init__(self, endpoints: Endpoints, timeout: float = TIMEOUT_S) -> None:
        check_endpoints(endpoints)
        check_seconds("timeout", timeout)
        if not 0 < timeout <= TIMEOUT_S_MAX:
            raise ValueError(f"timeout must be above 0 and at most {TIMEOUT_S_MAX} seconds")
        self.timeout = timeout
        self.map = Client(with_fields(endpoints, groups=1), timeout=timeout).allowing_reserved()
        """A client of group 0. It may change raftdeck's own keys."""
        self.session = Session(endpoints)
        """The background thread that sends the requests to the sequencers."""
        self.endpoints = endpoints
        shared = self.session.map_of(self.map)
        self.transactions = Transactions(self.session.router, shared, int(timeout * SECOND))
        """The coordinator of transactions. Its methods are coroutines, which `session` runs."""
        self.groups = Groups(shared)
        """The consumer groups. Its methods are coroutines too."""
        self._guard: Guard | None = Guard(self.map)
        """Refuses changes that would damage a view or an archive. None after `allowing_reserved`."""

    @override
    def close(self) -> None:
        """Close the connections."""
        self.session.close()
        self.map.close()

    def allowing_reserved(self) -> Self:
        """Return a copy of this admin that may trim, change and remove the logs of views. Closing one closes both.

        Otherwise such a change raises `LogError`, because it can destroy the view.
        """
        allowing = copy.copy(self)
        allowing._guard = None
        return allowing

    def deadline(self) -> int:
        """Return when work that begins now must end (monotonic ns)."""
        return monotonic_ns() + int(self.timeout * SECOND)

    def members(self) -> list[int]:
        """Return the nodes that can store records: all but the permanent learners."""
        run_dir = self.endpoints.run_dir
        voters = set(nodes_of(run_dir)) - learners_of(run_dir) if run_dir else None
        return sorted(voters or self.endpoints.nodes)

    # ---- the catalog ----------------------------------------------------------------------

    def catalog(self) -> Catalog:
        """Return all logs, and the partitions of removed ones."""
        return self._catalog()[1]

    def logs(self) -> tuple[LogSpec, ...]:
        """Return all logs."""
        return self._catalog()[1].logs

    def log(self, name: str | LogSpec) -> LogSpec:
        """Return one log."""
        return changes.find(self._catalog()[1], name)

    def create(self, /, name: str, partitions: int = 1, **settings: Any) -> LogSpec:
        """Create a log, and wait for its sequencers. The settings are fields of `LogSpec`."""
        check_integer("partitions", partitions)
        settings.setdefault("replication", self.replication(settings.get("nodes")))
        first_id = new_id_for(self.endpoints.cluster_id, name)
        log = changes.divided(LogSpec(name, **settings), partitions, first_id)
        self.add(log)
        # This returns only when every partition has a sequencer that answers.
        self._places(log)
        return log

    def add(self, log: LogSpec) -> None:
        """Put a new log, which has its partitions, into the catalog. Do not wait for its sequencers."""
        changes.check(log, self.members())

        def add(catalog: Catalog) -> Catalog:
            if any(other.name == log.name for other in catalog.logs):
                raise changes.LogExistsError(f"the log {log.name} already exists")
            return changes.with_log(catalog, log)

        self._change(add)

    def replication(self, nodes: Sequence[int] | None = None, **given: Any) -> Replication:
        """Return replication settings for a log on `nodes`, with defaults for the fields that are not `given`.

        The number of copies `n` is 3, or the number of nodes if there are fewer. The write quorum `w` is a majority
        of `n`.
        """
        check_has("nodes", nodes or (), "__len__", "a list of node numbers")
        copies = given.pop("n", min(3, len(nodes or self.members())))
        return Replication(copies, given.pop("w", copies // 2 + 1), **given)

    def alter(
        self,
        name: str,
        *,
        nodes: Sequence[int] | None = None,
        retain_s: int | None = None,
        retain_bytes: int | None = None,
    ) -> LogSpec:
        """Change a log's storage nodes or retention, and return the changed log. None leaves a setting as it is.

        A change of `nodes` begins a new epoch on those nodes. Old records stay where they are.
        """
        check_part("nodes", nodes, Iterable | None, "a list of node numbers")
        given = {
            "nodes": nodes and tuple(nodes),
            "retain_s": retain_s,
            # A new `retain_s` counts from a record's arrival, and not from its own time as Kafka's retention does.
            "is_dated": None if retain_s is None else False,
            "retain_bytes": retain_bytes,
        }

        def altered(log: LogSpec) -> LogSpec:
            log = replace(log, **{key: value for key, value in given.items() if value is not None})
            # Check the storage nodes against the members only if the nodes change.
            changes.check(log, None if nodes is None else self.members())
            return log

        return self.update(name, altered)

    def split(self, name: str, partition: int) -> LogSpec:
        """Close a partition, and divide its key range between two new ones.

        Wait until they open, and return the log.
        """
        log = self.update(name, lambda log: changes.split(log, partition, first_id=new_id()))
        self._await_successors(log, 2)
        return log

    def merge(self, name: str, first: int, second: int) -> LogSpec:
        """Close two partitions with adjacent key ranges, and open one for both ranges.

        Wait for it, and return the log.
        """
        log = self.update(name, lambda log: changes.merge(log, first, second, first_id=new_id()))
        self._await_successors(log, 1)
        return log

    def _await_successors(self, log: LogSpec, count: int) -> None:
        """Wait until the last `count` partitions of `log`, which a split or a merge has just added, are open.

        They open only when the partitions that they replace (their parents) have no open transaction. Raises
        `IndefiniteError` if that takes longer than the timeout.
        """
        parents = [
            number
            for number, partition in enumerate(log.partitions)
            if partition.id in log.partitions[-1].parents
        ]
        deadline = self.deadline()
        # `oldest` is a partition's oldest open transaction, or None.
        while any(place.oldest for place in self.settled(log, parents).values()):
            if monotonic_ns() > deadline:
                raise IndefiniteError(
                    "the new partitions open when no transaction is open in the old ones"
                )
            time.sleep(0.1)
        # This returns only when the sequencers of the new partitions answer.
        self._places(log, range(len(log.partitions))[-count:])

    def remove(self, name: str | LogSpec) -> None:
        """Remove a log with all its records, and make sure that the nodes stop accepting records for it."""
        # `without` runs again after a conflict, so the last item is the log that was really removed.
        found: list[LogSpec] = []

        def without(catalog: Catalog) -> Catalog:
            found.append(changes.find(catalog, name))
            if self._guard:
                self._guard.check_removal(found[-1], catalog)
            return changes.without_log(catalog, name)

        self._change(without)
        router = self.session.router
        stops = (self._stop_sequencers(found[-1], node) for node in list(router.nodes()))
        self.session.run(router.loop.gather, stops)

    async def _stop_sequencers(self, removed: LogSpec, node: int) -> None:
        """Wait until `node` knows that a log is removed. If that takes too long, end its epochs of that log.

        A node that has not heard of the removal could acknowledge records that are meant for a new log of the same
        name.
        """
        loop = self.session.router.loop
        deadline = loop.now + _REMOVAL_NS
        while loop.now < deadline:
            reply = await loop.ask(node, Inspect(removed.partitions[0].id), _REMOVAL_NS)
            # A report or NOT_SEQUENCER means that the node still knows the log. Any other failure means that it has
            # learned of the removal, or does not answer.
            if isinstance(reply, Failed) and reply.problem is not Problem.NOT_SEQUENCER:
                return
            await loop.sleep(5 * MS)

        async def stop(partition: int) -> None:
            """End the epoch if the node is the sequencer.

            The next sequencer rereads the catalog, and sees the removal.
            """
            report = await loop.ask(node, Inspect(partition), _REMOVAL_NS)
            if isinstance(report, PartitionReport):
                await loop.ask(node, EndEpoch(partition, report.now.term), _REMOVAL_NS)

        await loop.gather(stop(partition.id) for partition in removed.partitions)

    def _catalog(self, *, if_damaged: Catalog | None = None) -> tuple[bytes | None, Catalog]:
        """Read the catalog. Return its raw value, for a later compare-and-set, and the decoded catalog.

        If the value is damaged, return `if_damaged` as the catalog, or raise `LogError` if that is None. A value in
        a newer format always raises `LogError`.
        """
        item = self.map.get(CATALOG_KEY).item
        value = item.value if item else None
        try:
            return value, Catalog() if value is None else Catalog.decode(value)
        except NewerFormatError as error:
            raise LogError(str(error)) from None
        except ValueError as error:
            if if_damaged is not None:
                return value, if_damaged
            key = CATALOG_KEY.decode()
            raise LogError(f"the key {key} was overwritten ({error}); restore its value") from None

    def _change(
        self, change: Callable[[Catalog], Catalog], *, if_damaged: Catalog | None = None
    ) -> Catalog:
        """Apply a change to the catalog by compare-and-set, with retries. Return the new catalog."""
        while True:
            value, catalog = self._catalog(if_damaged=if_damaged)
            catalog = change(catalog)
            # If the catalog's key is missing but the nodes have records, the catalog was lost. Refuse to start a new
            # one.
            if value is None and catalog.logs and self.has_unlisted_records():
                raise LogError(f"no log can be created: {UNLISTED}")
            if self.map.cas(CATALOG_KEY, value, catalog.encode()).code == OutcomeCode.OK:
                return catalog

    def has_unlisted_records(self) -> bool:
        """Tell whether a node stores records that belong to no log, because the catalog was lost or replaced.

        A node that does not answer counts as having none. If it has some, the cluster's status shows them when it
        returns.
        """
        return self.session.run(self._finds_unlisted)

    async def _finds_unlisted(self) -> bool:
        """Ask all nodes whether they store partitions that the catalog does not list."""
        router = self.session.router
        # Every request names a partition, but this one ignores it. Each reply has the count in its `offset` field.
        replies = await router.loop.ask_all(router.nodes(), CountUnlisted(0), _COUNT_NS)
        return any(done.offset for done in only(Done, replies).values())

    def forget(self, partition_ids: Iterable[int]) -> None:
        """Let the nodes delete the records of partitions that the catalog has lost (`DlogSnapshot.unlisted`).

        The ids are added to the catalog's list of removed partitions. Ids that belong to an existing log are
        ignored. A damaged catalog is replaced by one without logs.
        """
        check_type("partition_ids", partition_ids, Iterable, "a list of ids")
        lost = set(partition_ids)
        for partition in lost:
            check_integer("each id", partition)
            if not 0 <= partition < 1 << 63:
                raise LogError(f"no partition has the id {partition}")

        def forgetting(catalog: Catalog) -> Catalog:
            removed = (*catalog.removed, *sorted(lost - catalog.partition_ids))
            # The catalog remembers only the newest REMOVED_MAX ids.
            return replace(catalog, removed=removed[-REMOVED_MAX:])

        self._change(forgetting, if_damaged=Catalog())

    def update(self, name: str, change: Callable[[LogSpec], LogSpec]) -> LogSpec:
        """Replace the log `name` with `change(log)` atomically, and return the result.

        If another client changes the catalog in the meantime, `change` is called again.
        """
        check_function("change", change)

        def changed(catalog: Catalog) -> Catalog:
            old = changes.find(catalog, name)
            new = change(old)
            if self._guard:
                self._guard.check_change(old, new)
            return changes.with_log(catalog, new)

        return changes.find(self._change(changed), name)

    # ---- the sequencers -------------------------------------------------------------------

    def describe(
        self, name: str | LogSpec, partitions: Iterable[int] | None = None
    ) -> dict[int, PartitionReport]:
        """Return the state and the epochs of partitions."""
        return self._ask(self.log(name), partitions, Inspect, PartitionReport)

    def offsets(
        self,
        name: str | LogSpec,
        partitions: Iterable[int] | None = None,
        *,
        committed: bool = False,
    ) -> dict[int, range]:
        """Return the range of readable offsets of each partition.

        With `committed`, a range ends where the partition's oldest open transaction begins (the last stable offset).
        """
        if committed:
            places = self.settled(self.log(name), partitions)
            return {number: range(place.start, place.stable) for number, place in places.items()}
        places = self._places(self.log(name), partitions)
        return {number: range(place.start, place.released) for number, place in places.items()}

    def offsets_at(
        self, name: str, time_ms: int, partitions: Iterable[int] | None = None
    ) -> dict[int, int]:
        """Return, for each partition, an offset before which all records are older than the Unix time `time_ms`.

        The search treats each batch of records as a unit.
        """
        check_part("time_ms", time_ms, SupportsIndex, "an integer")
        found = self._ask(
            self.log(name), partitions, lambda partition_id: FindTime(partition_id, time_ms), Done
        )
        return {number: done.offset for number, done in found.items()}

    def trim(self, log: str | LogSpec, partition: int, offset: int) -> int:
        """Delete a partition's records below `offset`, and return the first offset that is left.

        The trim stops at the oldest open transaction.
        """
        check_type("log", log, str | LogSpec, "a name or a LogSpec")
        check_part("offset", offset, SupportsIndex, "an integer")
        spec = self.log(log) if isinstance(log, str) else log
        if self._guard:
            self._guard.check_trim(spec)

        def ask() -> int:
            return self._ask(
                spec, [partition], lambda partition_id: Trim(partition_id, offset), Done
            )[partition].offset

        start = ask()
        if start >= offset:
            return start
        # An open transaction may have stopped the trim. End it if it is decided or expired, and try again.
        self.settled(spec, [partition])
        return ask()

    def compact(self, name: str, partitions: Iterable[int] | None = None) -> dict[int, int]:
        """Compact a log now, regardless of Kafka's segments and lags, and wait until every replica is done.

        Return, for each partition, the offset below which it is compacted. Compaction stops at the oldest open
        transaction.
        """
        log = self.log(name)
        if not log.compact:
            raise LogError(
                f"{name} is not compacted; it needs --compact, or cleanup.policy=compact"
            )
        places = self.settled(log, partitions)
        reports = self._ask(log, places, Inspect, PartitionReport)
        loop = self.session.router.loop
        deadline = self.deadline()

        async def compact(number: int, node: int) -> None:
            """Ask a node to compact its copies of a partition. Retry until the deadline or a final refusal."""
            request = Compact(log.partitions[number].id, places[number].released)
            while isinstance(reply := await loop.ask(node, request, deadline - loop.now), Failed):
                await loop.sleep(50 * MS)
                if reply.problem in FINAL or loop.now >= deadline:
                    raise IndefiniteError(
                        f"partition {number}: n{node} has not compacted its copies ({reply}); see: raftdeck status"
                    )

        # Each partition with every node that stores one of its epochs and is still a member.
        replicas = {
            (number, node)
            for number, report in reports.items()
            for epoch in report.epochs
            for node in epoch.placement.nodes
            if node in report.members
        }
        self.session.run(loop.gather, (compact(number, node) for number, node in sorted(replicas)))
        return {number: place.stable for number, place in places.items()}

    def seal(
        self, name: str, partitions: Iterable[int] | None = None, *, accept_loss: bool = False
    ) -> dict[int, PartitionReport]:
        """End the current epoch of each partition, and wait until the next one is open. Return the new reports.

        With `accept_loss`, recovery does not wait for nodes that were removed from the cluster. Then acknowledged
        records after the last checkpoint may vanish, and their offsets may be used again. Consumer groups that had
        read them are moved back to the new end. If the call fails, repeat it, so that this step is not left out.
        """
        router = self.session.router
        deadline = self.deadline()

        async def renew(before: PartitionReport) -> PartitionReport:
            """Ask for the end of a partition's epoch until a later one is open. Return the partition's new report.

            Consumer groups whose offsets point into lost records are moved back.
            """
            old = before.now
            # An epoch's number is the term of its sequencer. With 0, no epoch is open, so any new one will do.
            open_epoch = old.term if old.phase == "active" else 0
            if old.phase != "active" and before.epochs:
                # Recovery may drop records above `released`. Label the consumer groups' `offsets` in that range with
                # their epoch, so that `pull_back` can tell afterwards which of them point into lost records.
                await self.groups.note_epoch(
                    old.id, before.epochs[-1].number, old.released, offsets
                )
            while True:
                await router.ask(EndEpoch(old.id, open_epoch, accept_loss), deadline)
                await router.loop.sleep(20 * MS)
                reply = await router.ask(Inspect(old.id), deadline)
                if isinstance(reply, PartitionReport):
                    if reply.now.phase in ("active", "ended") and reply.now.term > open_epoch:
                        await self.groups.pull_back(reply, offsets)
                        return reply
                    reply = Failed(Problem.NOT_READY, reply.now.problem)
                assert isinstance(reply, Failed)
                if router.loop.now >= deadline:
                    raise error_of(reply, old.number, in_doubt=True)

        offsets = self.session.run(self.groups.all_offsets) if accept_loss else {}
        reports = self.describe(name, partitions)
        futures = {n: self.session.submit(partial(renew, report)) for n, report in reports.items()}
        return {number: future.result() for number, future in futures.items()}

    def _places(self, log: LogSpec, numbers: Iterable[int] | None = None) -> dict[int, Place]:
        """Ask the sequencers for each partition's start, end and oldest open transaction. Wait until they answer."""
        # Without an offset, only the sequencer answers. A node may hold the request for 100 ms.
        return self._ask(log, numbers, lambda partition: Locate(partition, None, 100), Place)

    def settled(self, log: LogSpec, numbers: Iterable[int] | None = None) -> dict[int, Place]:
        """Return each partition's start, end and oldest open transaction, after cleaning up abandoned transactions.

        A transaction that is decided or has expired stays open in a partition until its commit or abort marker is
        written. This writes those markers, oldest first, and stops at a transaction that is still running.
        """
        places = self._places(log, numbers)
        # Only handle transactions that began before the present end, so that new ones cannot prolong the loop.
        for number, end in [(number, place.released) for number, place in places.items()]:
            while (oldest := places[number].oldest) and oldest.offset < end:
                partition_id = log.partitions[number].id
                if not self.session.run(self.transactions.settle, partition_id, oldest):
                    break
                places[number] = self._places(log, [number])[number]
        return places

    def checkpoint(self, log: LogSpec, numbers: Iterable[int]) -> dict[int, Ends]:
        """Make the sequencers of some partitions commit their current ends through Raft, and return those ends.

        The commit proves that an answer is not from a deposed sequencer. No offset below these ends is used again,
        even after `seal` with `accept_loss`.
        """
        wait_ms = min(WAIT_MS_MAX, int(1000 * self.timeout))
        follow = partial(Follow, wait_ms=wait_ms, confirm=True)
        return self._ask(log, numbers, follow, Ends, wait_ms * MS)

    def _ask[R: Reply](
        self,
        log: LogSpec,
        numbers: Iterable[int] | None,
        request_for: Callable[[int], Request],
        kind: type[R],
        attempt_ns: int = 2 * SECOND,
    ) -> dict[int, R]:
        """Ask the sequencers of several partitions at once, and return the replies by partition number.

        `numbers` None means all partitions. `request_for` builds the request from a partition's id, and `kind` is
        the type of the expected reply. Each attempt may take `attempt_ns`. Raises `ClientError` if a partition
        fails.
        """
        check_type("partitions", numbers, Iterable | None, "a list of numbers")
        deadline = self.deadline()

        async def ask(number: int) -> R:
            request = request_for(changes.partition_of(log, number).id)
            reply = await self.session.router.ask(request, deadline, attempt_ns)
            if isinstance(reply, Failed):
                # A trim changes the log, and may have taken effect despite the failure.
                in_doubt = isinstance(request, Trim) and reply.problem is not Problem.BAD_REQUEST
                raise error_of(reply, number, in_doubt=in_doubt)
            assert isinstance(reply, kind)
            return reply

        chosen = range(len(log.partitions)) if numbers is None else numbers
        futures = {number: self.session.submit(partial(ask, number)) for number in chosen}
        return {number: future.result() for number, future in futures.items()}
