"""Runs the query of the dashboard's SQL page again and again, in a thread that ends with the process."""

import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from cluster.client.dlog.errors import UnknownTableError
from cluster.client.types import ClientError
from cluster.common.exits import CommandError, MissingExtraError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import require_extra
from dashboard.presenter.pages.sql import Answer
from dashboard.presenter.view import FIRST_QUERY
from wal.common.extras import would_install

if TYPE_CHECKING:
    from cluster.services.sql.warehouse import Warehouse

EVERY_S: Final = 1.0
ROWS_MAX: Final = 1_000
_TIMEOUT_S: Final = 2.0
_OFFER: Final = "SQL needs the extra [analytics], about 500 MB. Enter a query of your own to install it into .venv."
_INSTALLING: Final = "Installing the extra [analytics] into .venv. The query runs after that …"


class Queries:
    """Runs one SQL query repeatedly in the background. The screen's thread calls `answer`."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._warehouse: Warehouse | None = None
        self._thread: threading.Thread | None = None
        self._newest: Answer | None = None
        self._due = 0.0
        """The monotonic time of the next run."""
        self._running = ""
        """The query that was started last."""
        self._stop = threading.Event()

    def answer(self, query: str) -> Answer | None:
        """Return the newest answer at once. Start the query if it is new, or due again.

        A new query stops the one that runs.
        """
        if query != self._running:
            self._stop.set()
        is_new = self._newest is None or self._newest.query != query
        is_running = self._thread is not None and self._thread.is_alive()
        if (is_new or time.monotonic() >= self._due) and not is_running:
            self._running = query
            self._stop = threading.Event()
            self._thread = threading.Thread(
                target=self._run, args=(query,), name="sql", daemon=True
            )
            self._thread.start()
        return self._newest

    def close(self) -> None:
        """Stop the query, and disconnect. If the query still waits for a node, leave its connection open."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(0.2)
        if self._warehouse is not None and not (self._thread and self._thread.is_alive()):
            self._warehouse.close()

    def _run(self, query: str) -> None:
        """Run a query in this thread, publish its answer or its error, and schedule the next run."""
        try:
            warehouse = self._connected(query)
            began = time.monotonic()
            columns, rows = first_rows(warehouse, query, ROWS_MAX, self._stop)
            self._newest = Answer(
                query,
                columns,
                rows[:ROWS_MAX],
                time.monotonic() - began,
                warnings=warehouse.warnings,
            )
        except UnknownTableError as error:
            self._newest = Answer(query, problem=str(error), logs=error.logs)
        except (ClientError, CommandError, OSError) as error:
            if self._stop.is_set():  # we have cancelled the query, so its error is not shown
                return
            self._newest = Answer(query, problem=str(error))
        self._due = time.monotonic() + EVERY_S

    def _require_extra(self, query: str) -> None:
        """Make sure that the extra [analytics] is installed, or raise `MissingExtraError`.

        The default query only offers the installation, so that opening the page installs nothing. A
        failed installation is tried again only for a new query.
        """
        if would_install("analytics"):
            if query == FIRST_QUERY:
                raise MissingExtraError(_OFFER)
            if self._newest is not None and self._newest.query == query:
                raise MissingExtraError(self._newest.problem)
            self._newest = Answer(query, problem=_INSTALLING)
        require_extra("analytics", "datafusion")

    def _connected(self, query: str) -> Warehouse:
        """Return the SQL engine over the cluster's logs. The first call installs it if needed, and connects."""
        if self._warehouse is None:
            self._require_extra(query)
            from cluster.services.sql.warehouse import Warehouse

            with LocalCluster.attach(str(self._data_dir)) as cluster:
                self._warehouse = Warehouse(cluster, threads=1, timeout=_TIMEOUT_S)
        return self._warehouse


def first_rows(
    warehouse: Warehouse, query: str, count: int, stop: threading.Event | None = None
) -> tuple[list[str], list[tuple[object, ...]]]:
    """Run a query, and return its column names and first `count` rows. One extra row shows that more follow."""
    rows: list[tuple[object, ...]] = []
    with warehouse.stream(query, stop=stop) as batches:
        for batch in batches:
            needed = batch[: count + 1 - len(rows)]
            rows += zip(*map(values_of, needed.columns), strict=True)
            if len(rows) > count:
                break
        return batches.schema.names, rows


def values_of(column: Any) -> list[object]:
    """Return an Arrow array as Python values. What Python has no type for becomes text."""
    try:
        return list(column.to_pylist())
    except ValueError, OverflowError:  # nanoseconds, or a year beyond 9999
        return list(column.cast("string").to_pylist())
