"""`Percolator` runs transactions with snapshot isolation on the replicated map, from any thread.

with Percolator(cluster.endpoints()) as store, store.transaction() as transaction:
    transaction.put(b"bob", transaction.get(b"anna"))
"""

import contextlib
import logging
import math
import secrets
from collections.abc import Iterator
from dataclasses import dataclass
from typing import override

from cluster.client.api import TIMEOUT_S, Client
from cluster.client.connections import Endpoints
from cluster.client.dlog.percolator.timestamps import Source, Timestamps
from cluster.client.dlog.percolator.transaction import TTL_MS, Transaction
from cluster.client.dlog.session import Session
from cluster.common.arguments import check_number
from cluster.common.closing import Closing


@dataclass(frozen=True, slots=True)
class PercolatorTransaction:
    """What a transaction sees: the keys at its start, and its own writes."""

    _session: Session
    _transaction: Transaction

    def get(self, key: bytes) -> bytes | None:
        """Read a key."""
        return self._session.run(self._transaction.get, key)

    def put(self, key: bytes, value: bytes | None) -> None:
        """Set a key at the commit; None deletes it."""
        self._transaction.put(key, value)


def _warn_of_switch(ahead_ms: int) -> None:
    logging.getLogger(__name__).warning(
        "raftdeck: a key has a timestamp %d ms ahead of this clock. This Percolator continues as hlc,"
        " so its snapshots may be stale. Correct the clocks, and create a new one after that time",
        ahead_ms,
    )


class Percolator(Closing):
    """Runs transactions with snapshot isolation, from any thread: docs/explanation/transactions.md.

    Each source of timestamps has keys of its own, because their timestamps cannot be compared.
    """

    def __init__(
        self,
        endpoints: Endpoints,
        timestamps: Source = "central",
        *,
        skew_ms: int = 0,
        ttl_ms: int = TTL_MS,
        timeout: float = TIMEOUT_S,
    ) -> None:
        """`skew_ms` bounds the error of the clocks, locks expire after `ttl_ms`, and `timeout` is for each request."""
        check_number("skew_ms", skew_ms)
        check_number("ttl_ms", ttl_ms)
        # Locks store this time as an integer, and a float would fail to decode. `min` makes math.inf roundable.
        ttl_ms = math.ceil(min(ttl_ms, 2**53))
        with contextlib.ExitStack() as stack:
            client = stack.enter_context(Client(endpoints, timeout))
            self._session = Session(endpoints)
            stack.callback(self._session.close)
            self._map = self._session.map_of(client)
            self._ttl_ms = ttl_ms
            # The 10 random bits are this client's worker number in its Snowflake timestamps.
            self._timestamps = Timestamps(
                self._map, timestamps, secrets.randbits(10), skew_ms, on_switch=_warn_of_switch
            )
            self._open = stack.pop_all()

    @override
    def close(self) -> None:
        """Close the connections."""
        self._open.close()

    @contextlib.contextmanager
    def transaction(self) -> Iterator[PercolatorTransaction]:
        """Commit at the end of the block, unless it raises.

        `AbortedError` tells of a conflict: try again. After `IndefiniteError` it may have committed.
        """
        transaction = Transaction(self._map, self._timestamps, secrets.randbits(62), self._ttl_ms)
        self._session.run(transaction.begin)
        yield PercolatorTransaction(self._session, transaction)
        self._session.run(transaction.commit)
