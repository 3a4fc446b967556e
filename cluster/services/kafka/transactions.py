"""The requests of transactional producers. `cluster.client.dlog.transactions` does the work."""

import secrets
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kafka import errors

from cluster.client.dlog import transactions as stored
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.changes import NoSuchLogError
from cluster.client.dlog.errors import LogError, MarkerError
from cluster.client.dlog.groups import Progress, checked
from cluster.client.dlog.transactions import SPARE_BITS, TIMEOUT_MS_MAX, Holder, producer_of
from cluster.client.types import ClientError, DefiniteError
from cluster.common.files.timeline import timeline_of
from cluster.services.kafka.brokers import scaled_ms
from cluster.services.kafka.commits import Commits
from cluster.services.kafka.coordinator import Seat
from cluster.services.kafka.fencing import Fencing
from cluster.services.kafka.membership import Caller
from cluster.services.kafka.topics import Topics
from cluster.services.kafka.wire import CodeError, Fields, code_of, fields_of, holder_of
from node.dlog.records import Marker
from wal.common.quantities import SECOND

SWEEP_MS: Final = 10_000
"""Kafka's `transaction.abort.timed.out.transaction.cleanup.interval.ms`. A late commit succeeds until the next sweep."""
LINGER_NS: Final = SECOND
"""A producer that begins its next transaction within this time saves one of the three writes to group 0."""


class _OldCatalogError(DefiniteError):
    """The broker's copy of the catalog is out of date."""


class Transactions:
    """Any thread may use it. For `arrived_after`, see `Tenure.admit`.

    Kafka's requests do not say which transaction they mean. So the requests of one transactional id run one
    after the other, within one tenure of its coordinator. Otherwise a slow EndTxn from a broken connection could
    end the next transaction.

    Nor do they say what the transaction has written, so a broker cannot tell whether a restore took back a part of
    it. The brokers therefore hold each id in the name of the timeline, and a restore fences all their producers.
    """

    def __init__(self, admin: Admin, topics: Topics, commits: Commits) -> None:
        self.tenures = Fencing(admin, topics.brokers, "transactions")
        self._run = admin.session.run
        self._transactions = admin.transactions.owned_by(
            timeline_of(topics.spec.data_dir), linger_ns=LINGER_NS
        )
        self._sequencers = admin.session.router.sequencers
        self._topics, self._commits = topics, commits
        self._sweep_ms = scaled_ms(topics.spec, SWEEP_MS)

    def _answer(
        self,
        name: str,
        arrived_after: float,
        work: Callable[[stored.Transactions], Fields | None],
        *,
        knows_fenced: bool,
    ) -> Fields:
        """`knows_fenced`: whether the version of the request has the code PRODUCER_FENCED."""
        try:
            with self.tenures.turn(name):
                try:
                    tenure = self.tenures.of(name)
                except LogError as error:
                    raise CodeError(errors.InvalidRequestError, str(error)) from None
                tenure.admit(arrived_after)
                if self._transactions.is_marking(name):
                    raise CodeError(errors.ConcurrentTransactionsError)
                return work(self._transactions.through(tenure.map)) or {}
        except MarkerError:
            code = errors.ConcurrentTransactionsError.errno
        except ClientError as error:
            later = errors.CoordinatorNotAvailableError
            code = code_of(error, wrong=errors.InvalidTxnStateError, later=later)
        is_fenced = knows_fenced and code == errors.InvalidProducerEpochError.errno
        return {"error_code": errors.ProducerFencedError.errno if is_fenced else code}

    def start(self, request: Any, arrived_after: float) -> Fields:
        """Answer InitProducerId."""
        name, timeout_ms = request.transactional_id, request.transaction_timeout_ms
        if (request.producer_id == -1) != (request.producer_epoch == -1):
            return {"error_code": errors.InvalidRequestError.errno, "producer_epoch": -1}
        if name is None:
            return fields_of(Holder(secrets.randbits(62 - SPARE_BITS) << SPARE_BITS, 0))

        def start(transactions: stored.Transactions) -> Fields:
            if not 0 < timeout_ms <= TIMEOUT_MS_MAX:
                raise CodeError(errors.InvalidTransactionTimeoutError)
            before = self._run(transactions.state, name)
            is_new = request.producer_id < 0 or before is None
            try:
                epoch = 0 if is_new else _holder_in(request).epoch
            except CodeError:
                raise CodeError(errors.InvalidProducerEpochError) from None
            try:
                holder = self._run(
                    transactions.start, name, timeout_ms, epoch, sweep_ms=self._sweep_ms
                )
            except LogError as error:
                raise CodeError(errors.InvalidRequestError, str(error)) from None
            if before is not None and before.phase != "ended":
                # Kafka gives out the id only after all partitions have the markers of its last transaction.
                raise CodeError(errors.ConcurrentTransactionsError)
            if before is not None and before.outcome:
                self._run(transactions.forget_outcome, holder)
            return fields_of(holder)

        answer = self._answer(name, arrived_after, start, knows_fenced=request.version >= 4)
        return {"producer_epoch": -1} | answer

    def add_partitions(self, request: Any, arrived_after: float) -> Fields:
        """Answer AddPartitionsToTxn. It adds all partitions or none."""
        name, topics = request.v3_and_below_transactional_id, request.v3_and_below_topics
        unknown: dict[tuple[str, int], int] = {}

        def add(transactions: stored.Transactions) -> None:
            holder = _holder(
                name, request.v3_and_below_producer_id, request.v3_and_below_producer_epoch
            )
            # Another broker may have replaced a topic. A condition in the write saves a read of the catalog.
            try:
                extend(transactions.fenced(self._topics.unchanged(), _OldCatalogError), holder)
            except _OldCatalogError:
                self._topics.refresh()
                extend(transactions, holder)

        def extend(transactions: stored.Transactions, holder: Holder) -> None:
            ids = []
            for partition in ((topic.name, n) for topic in topics for n in topic.partitions):
                try:
                    ids.append(self._topics.id_of(*partition))
                except NoSuchLogError:
                    unknown[partition] = errors.UnknownTopicOrPartitionError.errno
            if unknown:
                raise CodeError(errors.OperationNotAttemptedError)
            for each in ids:  # our node knows where the marker must go, so we need not ask all
                self._sequencers.setdefault(each, self._topics.brokers.node)
            self._run(transactions.extend, holder, ids)

        answer = self._answer(name, arrived_after, add, knows_fenced=request.version >= 2)
        code = answer.get("error_code", 0)
        results = [
            {
                "name": x.name,
                "results_by_partition": [
                    {"partition_index": n, "partition_error_code": unknown.get((x.name, n), code)}
                    for n in x.partitions
                ],
            }
            for x in topics
        ]
        return {"results_by_topic_v3_and_below": results}

    def add_offsets(self, request: Any, arrived_after: float) -> Fields:
        """Answer AddOffsetsToTxn."""

        def add(transactions: stored.Transactions) -> None:
            try:
                nothing = Progress(checked(request.group_id), None, {})
            except LogError as error:
                raise CodeError(errors.InvalidRequestError, str(error)) from None
            self._run(transactions.extend, _holder_in(request), (), nothing)

        name = request.transactional_id
        return self._answer(name, arrived_after, add, knows_fenced=request.version >= 2)

    def commit_offsets(self, request: Any, arrived_after: float) -> Fields:
        """Answer TxnOffsetCommit. It comes to the coordinator of the group."""

        def store(seat: Seat, progress: Progress) -> None:
            add = partial(
                self._transactions.through(seat.tenure.map).add_offsets, progress=progress
            )
            try:
                self._run(add, _holder_in(request))
            except LogError as error:
                if type(error) is not LogError:  # its subclasses have codes of their own
                    raise
                if request.version >= 4:
                    raise CodeError(errors.TransactionAbortableError, str(error)) from None
                raise CodeError(errors.InvalidTxnStateError, str(error)) from None

        caller = Caller(request.member_id, request.group_instance_id, request.generation_id)
        with self.tenures.turn(request.transactional_id):
            return self._commits.take(request, caller, arrived_after, None, store)

    def end(self, request: Any, arrived_after: float) -> Fields:
        """Answer EndTxn once the outcome is decided. As in Kafka, the markers follow."""

        def end(transactions: stored.Transactions) -> None:
            outcome: Marker = "commit" if request.committed else "abort"
            self._run(transactions.end, _holder_in(request), outcome, awaits_markers=False)

        name = request.transactional_id
        return self._answer(name, arrived_after, end, knows_fenced=request.version >= 2)


def _holder(name: str, producer_id: int, producer_epoch: int) -> Holder:
    holder = holder_of(producer_id, producer_epoch)
    if holder.producer != producer_of(name):
        raise CodeError(errors.InvalidProducerIdMappingError)
    return holder


def _holder_in(request: Any) -> Holder:
    return _holder(request.transactional_id, request.producer_id, request.producer_epoch)
