"""`GroupConsumer`: several consumers share the partitions of a log, and continue where the group has stopped.

with GroupConsumer(cluster.endpoints(), "orders", "kitchen") as consumer:
    while True:
        cook(consumer.poll())
        consumer.commit()

Each member keeps a leased key in the replicated map. Whenever the members or the partitions change, the group begins
a new *generation*, in which each member computes its *share* of the partitions. A member may commit offsets only
while its generation is the newest. A *family* is a set of partitions that splits or merges connect.
"""

import contextlib
import logging
import secrets
from collections.abc import Mapping, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from functools import partial
from typing import Final, Literal, override

from cluster.client.connections import Endpoints, hardware_margin_s
from cluster.client.dlog.admin import TIMEOUT_S, Admin
from cluster.client.dlog.archived import finish_trims
from cluster.client.dlog.changes import find
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.errors import DivergedError, LogError, RebalancedError
from cluster.client.dlog.groups import KAFKA, Generation, Offset, Progress, key_of
from cluster.client.dlog.reader import Entry
from cluster.client.store import Store
from cluster.common.arguments import check_has, check_integer, check_seconds, check_type
from cluster.common.closing import Closing
from node.dlog.catalog import CATALOG_KEY, Catalog, LogSpec
from node.kv.model import Put, RefusedError
from node.kv.reserved import Scope
from wal.common.system.clock import monotonic

POLL_S: Final = 0.25
"""After this time at most, a member that reads records reacts to news of members and partitions."""


def families(log: LogSpec) -> list[list[int]]:
    """Return the partition numbers of a log, grouped so that a split or a merge connects those in each list.

    One member reads a whole family, so that the records of each key keep their order.
    """
    found: list[list[int]] = []
    for number, partition in enumerate(log.partitions):
        # Join this partition with every family that contains one of its parents.
        related = [
            family
            for family in found
            if any(log.partitions[member].id in partition.parents for member in family)
        ]
        found = [family for family in found if family not in related]
        relatives = [member for family in related for member in family]
        found.append(sorted([number, *relatives]))
    return found


class GroupConsumer(Closing):
    """One member of a group, for one thread. It reads committed records.

    In each new generation, every member goes back to the committed offsets. So a record may come twice.
    For exactly once, commit the offsets in a transaction (`TransactionalProducer`).
    """

    def __init__(
        self,
        endpoints: Endpoints,
        log: str,
        group: str,
        *,
        start: Literal["earliest", "latest"] = "earliest",
        follow: bool = True,
        session_s: int = 3,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """Join `group` as a reader of `log`.

        `start` applies to partitions in which the group has no committed offset. If a member dies, the others take
        over its partitions after `session_s`.
        """
        check_type("group", group, str, "a str")
        check_integer("session_s", session_s)
        if start not in ("earliest", "latest", None):  # releases have accepted any value
            text = f"start must be 'earliest' or 'latest', not {start!r}; reading from the earliest"
            logging.getLogger(__name__).warning("warning: %s", text)
        self.generation = 0
        """The number of the group's generation, as this member last saw it."""
        self.partitions: list[int] = []
        """The numbers of the partitions that this member reads in that generation: its share."""
        self._group = group
        self._start = start
        self._session_s = session_s
        """The time to live of this member's lease: `_given_session_s`, plus a margin on emulated hardware."""
        self._given_session_s = session_s
        self._follow = follow
        self._is_share_final = False
        """Whether this member is alone, or members that died before it joined have had time to lose their leases."""
        self._consumer: Consumer | None = None
        self._committed: Mapping[int, Offset] = {}
        """The offsets of this member's last commit, by partition id."""
        self._members = Generation()
        """The members of the generation with the number `generation`."""
        self._polled_in: tuple[int, Generation] | None = None
        """The generation of the first record that the caller has got and not committed."""
        self._lease = contextlib.ExitStack()
        self._name = ""
        """This member's random name in the group; empty until it has joined."""
        self._check_at = 0.0
        """When `poll` next checks the group for a new generation."""
        self._joined_at = 0.0
        self._news: dict[tuple[bytes, bytes], Future[bool]] = {}
        """The watches on the group and the catalog, by key range. Each is done after a change, or if it fails."""
        self._admin = Admin(endpoints, timeout)
        try:
            self._log = self._admin.log(log)
            self._check()
        except BaseException:
            self.close()
            raise

    @override
    def close(self) -> None:
        """Leave the group. This commits nothing."""
        self.rewind()
        self._lease.close()
        self._admin.close()

    @property
    def has_ended(self) -> bool:
        """Whether this member has read its whole share. Always false if it `follow`s the log.

        If there are other members, it stays false until one session timeout after joining. One of them may be dead,
        and its partitions may still fall to this member.
        """
        is_done = self._consumer.has_ended if self._consumer else not self.partitions
        return is_done and self._is_share_final and not self._follow

    def poll(self, wait_s: float = 1.0) -> list[Entry]:
        """Return the next records of this member's share, or [] after `wait_s`.

        Meanwhile follow changes of the group. Raises as `Consumer.poll` does. After `DivergedError`, reading
        continues at the committed offsets.
        """
        check_seconds("wait_s", wait_s)
        deadline = monotonic() + wait_s
        while True:
            # Check the group periodically, and whenever a watch in `_news` reports a change.
            if monotonic() >= self._check_at or any(map(Future.done, self._news.values())):
                self._check()
            # Wait until the deadline or the next check, but only so long that a change is noticed soon.
            pause = max(0, min(POLL_S, min(deadline, self._check_at) - monotonic()))
            if self._consumer is None or self._consumer.has_ended:
                # There is nothing to read, so only a change of the group or the log can bring records.
                wait(self._news.values(), pause, FIRST_COMPLETED)
            elif entries := self._poll(self._consumer, pause):
                # Remember the generation of the first uncommitted record. A commit must fail if that one is over.
                self._polled_in = self._polled_in or (self.generation, self._members)
                return entries
            if self.has_ended or monotonic() >= deadline:
                return []

    def _poll(self, consumer: Consumer, wait_s: float) -> list[Entry]:
        """Poll the consumer.

        If records that it has read have vanished from the log, go back to the committed offsets.
        """
        try:
            return consumer.poll(wait_s)
        except DivergedError:  # the positions are void, and must not be committed
            self.rewind()
            raise

    @property
    def progress(self) -> Progress:
        """What a commit would store: the offsets after the records that `poll` has returned.

        It carries the generation in which the first uncommitted record was polled, so a commit fails after a
        rebalance.
        """
        positions = self._consumer.positions if self._consumer else {}
        offsets = {
            self._log.partitions[partition].id: Offset(offset)
            for partition, offset in positions.items()
        }
        number, members = self._polled_in or (self.generation, self._members)
        return Progress(self._group, number, offsets, members)

    def commit(self, unprocessed: Sequence[Entry] = ()) -> None:
        """Commit the offsets of the polled records, except for an `unprocessed` rest of the last `poll`.

        If the group has a new generation, go back to the committed offsets and raise `RebalancedError`.
        """
        for entry in unprocessed:
            check_has("each of unprocessed", entry, "offset", "an Entry from poll")
        progress = self.progress
        # In reverse order, each partition ends up with the offset of its first unprocessed record.
        rest = {
            self._log.partitions[entry.partition].id: Offset(entry.offset)
            for entry in reversed(unprocessed)
        }
        progress = progress._replace(offsets={**progress.offsets, **rest})
        # Skip the write if no record was polled and no offset has moved since the last commit.
        if self._polled_in is not None or progress.offsets != self._committed:
            try:
                self._admin.session.run(self._admin.groups.commit, progress)
            except RebalancedError:
                self.rewind()
                raise
        self.note_commit(progress)

    def note_commit(self, progress: Progress) -> None:
        """Take note that a transaction has committed some `progress`."""
        self._committed = progress.offsets
        self._polled_in = None

    def rewind(self) -> None:
        """Go back to the committed offsets. The caller forgets the records that it has got since."""
        self._stop_reading()
        self._polled_in = None

    def _stop_reading(self) -> None:
        """Close the consumer, so that the next poll checks the group and resumes at the committed offsets."""
        if self._consumer is not None:
            self._consumer.close()
        self._consumer = None
        self._check_at = 0.0
        self._committed = {}

    def _check(self) -> None:
        """Follow the group's newest generation: take this member's share, resume reading, and plan the next check."""
        began = monotonic()
        self._check_at = 0.0
        # Start the watches before reading the group, so that no later change is missed.
        self._await_news()
        number, members, log, sharing = self._agree()
        # The first partition has another id if the log was removed and created again.
        is_new_log = log.partitions[0].id != self._log.partitions[0].id
        if is_new_log or (number, members) != (self.generation, self._members):
            self._stop_reading()
            # Deal out the families in turn to the members that read this log (`sharing`). The second of three members
            # gets the families 1, 4, 7, and so on.
            share = families(log)[sharing.index(self._name) :: len(sharing)]
            self.partitions = sorted(partition for family in share for partition in family)
            self._log = log
            self.generation = number
            self._members = members
        # Another member may be dead, which shows only when its lease ends. So unless we are alone, our share may
        # still grow until one lease time after we joined, plus a second of margin.
        self._is_share_final = len(sharing) == 1 or began > self._joined_at + self._session_s + 1
        if self._consumer is None and self.partitions:
            self._consumer = self._resume()
        if self._consumer is None and self.partitions:  # an open transaction holds the offsets
            self._check_at = monotonic() + POLL_S
        else:  # check even without news: if this process is paused, it may lose its lease unnoticed
            self._check_at = began + self._session_s / 2
        if not self._is_share_final:
            self._check_at = min(self._check_at, self._joined_at + self._session_s + 1)

    def _await_news(self) -> None:
        """Make sure that two watches run: one on the group's generation and members, and one on the catalog of logs.

        This does not wait for a change. Each watch is a future in `_news` that completes at the next change.
        """
        if self._news and not any(map(Future.done, self._news.values())):
            return
        session = self._admin.session
        group = self._group
        shared = session.map_of(self._admin.map)
        revision = session.run(shared.revision)
        # The first range covers the key "generation" and all keys that begin with "members/": it ends at "members0",
        # because "0" follows "/" in ASCII. The second range has an empty end, which means the catalog's key alone.
        for keys in (key_of(group, "generation"), key_of(group, "members0")), (CATALOG_KEY, b""):
            if keys not in self._news or self._news[keys].done():
                self._news[keys] = session.submit(partial(shared.changed, *keys, revision))

    def _agree(self) -> tuple[int, Generation, LogSpec, list[str]]:
        """Join the group, and begin a generation if its members or partitions have changed.

        Return the generation's number, the generation, this member's log, and the members that read that log.
        """
        run = self._admin.session.run
        groups = self._admin.groups
        group = self._group
        # Repeat until this consumer is a member, and the stored generation matches the members and partitions.
        while True:
            standing = self._admin.session.submit(partial(groups.standing, group))
            logs = Catalog(self._admin.logs())  # in the same round trip
            number, generation, members = standing.result()
            log = find(logs, self._log.name)
            partition_counts = {
                spec.name: len(spec.partitions)
                for spec in logs.logs
                if spec.name in members.values()
            }
            if KAFKA in members:
                raise LogError(f"Kafka's clients are members of the group {group}; stop them first")
            if self._name not in members:
                self._join()
            elif generation == (wanted := Generation(tuple(members), partition_counts)):
                sharing = [name for name, log_name in members.items() if log_name == log.name]
                return number, generation, log, sharing
            else:
                run(groups.advance, group, number, wanted)

    def _join(self) -> None:
        """Register as a new member, with a random name and a new lease."""
        self._lease.close()
        # Emulated slow hardware delays the renewals, so the lease must last longer there.
        self._session_s = self._given_session_s + 2 * hardware_margin_s(self._admin.endpoints)
        store = Store(self._admin.map, scope=Scope.INTERNAL)
        name = secrets.token_hex(6)
        try:
            lease = self._lease.enter_context(store.lease(self._session_s))
            store.do(Put(key_of(self._group, f"members/{name}"), self._log.name.encode(), lease))
        except RefusedError as error:
            raise LogError(f"cannot join the group {self._group}: {error}") from None
        self._name = name
        self._joined_at = monotonic()

    def _resume(self) -> Consumer | None:
        """Create a consumer of this member's share that starts at the group's committed offsets.

        Return None if the caller must try again later, because an open transaction may still change those offsets,
        or because the generation is over.
        """
        admin = self._admin
        log = self._log
        # The group stores offsets by partition id, but a consumer takes them by partition number.
        numbers = {log.partitions[number].id: number for number in self.partitions}
        found = admin.session.run(admin.transactions.stable_offsets, self._group, numbers)
        if found is None:
            return None
        start = {number: found[id_].offset for id_, number in numbers.items() if id_ in found}
        # If the group has no offset anywhere in one of our families, all its partitions count as never read.
        never_read = [
            number
            for family in families(log)
            if family[0] in self.partitions and start.keys().isdisjoint(family)
            for number in family
        ]
        if self._start == "latest" and never_read:
            # Start these partitions at their present ends. Commit that at once, or the next member would choose a
            # later end and skip records.
            ends = {
                n: span.stop for n, span in admin.offsets(log, never_read, committed=True).items()
            }
            chosen = {log.partitions[number].id: Offset(end) for number, end in ends.items()}
            try:
                admin.session.run(
                    admin.groups.commit,
                    Progress(self._group, self.generation, chosen, self._members),
                )
            except RebalancedError:
                return None
            start |= ends
        if unread := set(self.partitions) - start.keys():
            # Carry out the trims that the archiver has already decided, so that none hits this reader later.
            finish_trims(admin, log, unread)
        return Consumer(
            admin.endpoints,
            log,
            start,
            partitions=self.partitions,
            follow=self._follow,
            timeout=admin.timeout,
        )
