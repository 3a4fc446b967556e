"""The requests that show transactions and producers to an administrator (KIP-664)."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kafka import errors

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError, error_of
from cluster.client.dlog.groups import checked
from cluster.client.dlog.transactions import Holder, State, producer_of
from cluster.client.types import ClientError
from cluster.services.kafka.fencing import LOADING
from cluster.services.kafka.placement import Placement
from cluster.services.kafka.topics import Topics, check_name
from cluster.services.kafka.wire import CodeError, Fields, code_of, fields_of
from node.dlog.messages import Failed, ListProducers, ProducerList
from node.dlog.records import SEQUENCES

_STATES: Final = {
    ("ended", ""): "Empty",
    ("open", ""): "Ongoing",
    ("ending", "commit"): "PrepareCommit",
    ("ending", "abort"): "PrepareAbort",
    ("ended", "commit"): "CompleteCommit",
    ("ended", "abort"): "CompleteAbort",
}
_KAFKAS_STATES: Final = {*_STATES.values(), "Dead", "PrepareEpochFence"}


def _status(work: Callable[[], Fields], later: Any = LOADING) -> Fields:
    try:
        return work()
    except ClientError as error:
        return {"error_code": code_of(error, wrong=errors.UnknownError, later=later)}


class Producers:
    """Any thread may use it."""

    def __init__(self, admin: Admin, topics: Topics, placement: Placement) -> None:
        self._placement = placement
        self._admin, self._run, self._topics = admin, admin.session.run, topics

    def list_transactions(self, request: Any) -> Fields:
        """Answer ListTransactions. Clients ask all brokers, so each lists the ids that it coordinates."""
        states, ids = request.state_filters, request.producer_id_filters

        def listing() -> Fields:
            rows, now_ms = [], time.time_ns() // 1_000_000
            for found in self._run(self._admin.transactions.states):
                if not self._topics.brokers.coordinates(found.name):
                    continue
                state = self._state(found.name) if found.phase == "open" else found  # it may expire
                row = _summary(state)
                del row["producer_epoch"]
                if (
                    (not states or row["transaction_state"] in states)
                    and (not ids or row["producer_id"] in ids)
                    and (request.duration_filter < max(0, now_ms - state.began_ms))
                ):
                    rows.append(row)
            return {"transaction_states": rows}

        unknown = [x for x in states if x not in _KAFKAS_STATES]
        return {"unknown_state_filters": unknown, "transaction_states": []} | _status(listing)

    def _state(self, name: str) -> State:
        if (state := self._run(self._admin.transactions.state, name)) is None:
            raise CodeError(errors.TransactionalIdNotFoundError)
        return state

    def describe_transactions(self, request: Any) -> Fields:
        """Answer DescribeTransactions."""

        def describe(name: str) -> Fields:
            try:
                self._topics.brokers.require(checked(name))
            except LogError as error:
                raise CodeError(errors.InvalidRequestError, str(error)) from None
            state = self._state(name)
            self._topics.refresh()
            numbers = {
                log.name: [n for n, x in enumerate(log.partitions) if x.id in state.partitions]
                for log in self._topics.logs
            }
            return _summary(state) | {
                "transaction_timeout_ms": state.timeout_ms,
                "transaction_start_time_ms": state.began_ms or -1,
                "topics": [{"topic": topic, "partitions": x} for topic, x in numbers.items() if x],
            }

        states = [
            {"transactional_id": x, "topics": []} | _status(partial(describe, x))
            for x in request.transactional_ids
        ]
        return {"transaction_states": states}

    def describe_producers(self, request: Any) -> Fields:
        """Answer DescribeProducers."""
        deadline = self._admin.deadline()

        def describe(topic: str, number: int) -> Fields:
            check_name(topic)
            asking = ListProducers(self._topics.id_of(topic, number))
            roles = self._placement.roles(asking.partition)
            if roles and self._topics.brokers.node not in roles.replicas:
                raise CodeError(errors.NotLeaderForPartitionError)
            reply = self._run(self._admin.session.router.ask, asking, deadline)
            if isinstance(reply, Failed):
                raise error_of(reply, number, in_doubt=False)
            assert isinstance(reply, ProducerList)
            opened = {each.producer: each.offset for each in reply.opened}
            producers = [
                fields_of(Holder(x.producer, x.epoch))
                | {
                    "last_sequence": (last.sequence + last.count - 1) % SEQUENCES,
                    "coordinator_epoch": -1,
                    "current_txn_start_offset": opened.get(x.producer, -1),
                }
                for x in reply.producers
                for last in x.batches[-1:]
            ]
            return {"active_producers": producers}

        topics = [
            {
                "name": topic.name,
                "partitions": [
                    {"partition_index": n, "active_producers": []}
                    | _status(partial(describe, topic.name, n), errors.NotLeaderForPartitionError)
                    for n in topic.partition_indexes
                ],
            }
            for topic in request.topics
        ]
        return {"topics": topics}


def _summary(state: State) -> Fields:
    return {
        "transactional_id": state.name,
        "transaction_state": _STATES[state.phase, state.outcome],
        **fields_of(Holder(producer_of(state.name), state.epoch)),
    }
