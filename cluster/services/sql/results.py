"""Streams the rows of a planned query. If one way to run the query fails, the next way takes over."""

import asyncio
import threading
from collections.abc import Generator, Iterator
from itertools import islice
from typing import Final, override

import datafusion

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.engine import Engine, Start

_STOP_POLL_S: Final = 0.1
_PLANS_MAX: Final = 8
"""These are all choices of text for three keys. A query with a wrong cast starts once for each."""


class Result(datafusion.RecordBatchStream):
    """The rows of a query. If one way to run it fails before the first row, the next way takes over."""

    def __init__(self, ways: Generator[Start]) -> None:
        self._ways = ways
        self.schema, self._parts = next(ways)

    @override
    def __next__(self) -> datafusion.RecordBatch:
        try:
            with overflow.panics_as_errors():
                part = next(self._parts)
        except StopIteration:
            raise
        except Exception as error:  # DataFusion raises plain exceptions
            self._parts = self._ways.throw(error)[1]
            return next(self)
        self._ways.close()
        return part

    @override
    async def __anext__(self) -> datafusion.RecordBatch:
        try:
            part = await anext(self._parts)
        except StopAsyncIteration:
            raise
        except Exception as error:  # DataFusion raises plain exceptions
            self._parts = self._ways.throw(error)[1]
            return await anext(self)
        self._ways.close()
        return part


def ways_to_run(
    plans: Iterator[tuple[str, datafusion.DataFrame]],
    engine: Engine,
    warnings: list[str],
) -> Generator[Start]:
    """Yield each way to start a query. The caller throws in the error of a way that has failed.

    If text does not convert, it may have met a typed key. The next of the `plans` has more keys as text.
    """
    failures = []
    for query, frame in islice(plans, _PLANS_MAX):
        try:
            yield from engine.prepare(query, frame.schema()).starts()
        except Exception as error:  # DataFusion raises plain exceptions
            failures.append((error, list(warnings)))
            if "Cannot cast string" not in str(error) and "Error parsing" not in str(error):
                break
    first, warnings[:] = failures[0]
    raise first


def until_stopped(
    parts: datafusion.RecordBatchStream, stop: threading.Event
) -> Iterator[datafusion.RecordBatch]:
    """Yield the parts, and raise `QueryError` once `stop` is set. Only an awaited stream can be cancelled."""

    async def next_part() -> datafusion.RecordBatch | None:
        task = asyncio.ensure_future(anext(parts, None))
        while not (task.done() or stop.is_set()):
            await asyncio.wait([task], timeout=_STOP_POLL_S)
        if stop.is_set():
            task.cancel()
            raise QueryError("the query was stopped")
        return task.result()

    with asyncio.Runner() as runner:
        while (part := runner.run(next_part())) is not None:
            yield part
