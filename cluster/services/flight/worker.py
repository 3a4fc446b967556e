"""Answers one query, in a process that the server can kill at any moment."""

from collections.abc import Callable, Iterator
from concurrent import futures
from itertools import chain, islice
from pathlib import Path
from typing import Final

import msgspec
import pyarrow.dataset  # noqa: F401 - the engine loads it for its first table, and the forker shall do that once

from cluster.client.dlog.errors import QueryError, UnknownTableError
from cluster.emulator.local import LocalCluster
from cluster.services.flight import wire
from cluster.services.flight.failures import failure_of
from cluster.services.flight.forker import Frame, Job
from cluster.services.sql.catalog import DIRECTORY
from cluster.services.sql.warehouse import Warehouse, remove_stale_pins

_FIRST_ROWS_WAIT_S: Final = 0.5
"""A query may get a warning until its first rows. But a client cannot cancel it until it has the schema."""


def answer(run_dir: Path, job: Job, send: Callable[[Frame, bytes], None]) -> None:
    """Send the frames of a query. Raises OSError if the server has left."""
    try:
        for message in _messages(LocalCluster(run_dir), job):
            send(Frame.MESSAGE, message)
    except BaseException as error:  # a panic of the engine is no `Exception`
        failure = failure_of(error)
        send(Frame.FAILED, msgspec.json.encode([failure.status, str(failure)]))
    else:
        send(Frame.DONE, b"")


def _messages(cluster: LocalCluster, job: Job) -> Iterator[bytes]:
    remove_stale_pins(cluster.spec.data_dir / DIRECTORY)  # those of killed queries
    try:
        with (
            Warehouse(cluster, only_logs=True) as warehouse,
            warehouse.stream(job.sql) as batches,
            futures.ThreadPoolExecutor(1) as pool,
        ):
            if job.only_schema:
                schema = wire.with_warnings(batches.schema, warehouse.warnings)
                yield schema.serialize().to_pybytes()
                return
            schema, first = batches.schema, pool.submit(lambda: list(islice(batches, 1)))
            futures.wait([first], _FIRST_ROWS_WAIT_S)
            told = list(warehouse.warnings)
            yield wire.schema_message(wire.with_warnings(schema, told))
            for batch in chain(first.result(), batches):
                yield from wire.batch_messages(batch)
            if late := [each for each in warehouse.warnings if each not in told]:
                raise QueryError(
                    f"Flight cannot send a warning after the schema, so run this query with raftdeck sql: {'; '.join(late)}"
                )
    except UnknownTableError as error:
        text = f"{error.problem}. Over Flight, only logs are tables, and no files"
        raise UnknownTableError(f"{text}; the logs are: {error.logs or 'none'}") from None
