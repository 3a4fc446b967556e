"""The records of a distributed log in the form that the workload `log` judges."""

from collections.abc import Iterable

from cluster.client.connections import Endpoints
from cluster.client.dlog.consumer import Consumer
from cluster.client.dlog.reader import Entry

Rows = tuple[tuple[int, int, int, int, int], ...]
"""The reply to `Poll` and `ReadLog`."""


def read_log(endpoints: Endpoints, name: str) -> Rows:
    """Return all records of a log."""
    with Consumer(endpoints, name, follow=False) as consumer:
        return rows_of(consumer)


def rows_of(entries: Iterable[Entry]) -> Rows:
    """Return partition, offset, epoch, key and value of each record."""
    return tuple(
        (x.partition, x.offset, x.epoch, int(x.key or 0), int(x.value or 0)) for x in entries
    )
