"""Why the rows of a view may be incomplete or out of date.

A reader notes where the view's sources end, and gives the view a moment to read that far. It asks before it reads
any row, so the rows are at least as new as the state that was judged. A view inherits the warnings and the stop of
the views that it reads.
"""

import time
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.errors import LogError
from cluster.services.sql.catalog import (
    ARCHIVER,
    Catalog,
    View,
    id_of,
    is_archiver_frozen,
    problems_in,
)
from cluster.services.sql.gaps import removal_warnings
from cluster.services.sql.source import transaction_warnings
from cluster.services.sql.views import state_of
from cluster.services.sql.windows import State
from node.dlog.catalog import LogSpec
from node.dlog.messages import Place

CATCH_UP_S: Final = 2.0
"""How long a reader waits for a view. An idle archiver looks for new records four times a second."""
SEE_LIST: Final = "; see: raftdeck view ls"
_LOOK_S: Final = 0.05
_Ends = list[Mapping[int, Place]]
"""For each source of a view, by partition."""


class Reading(NamedTuple):
    """A view as a reader finds it."""

    view: View | None
    """None if the log is not that of a view, or if the view's key is damaged."""
    state: State | None
    """None if it cannot be read."""
    warnings: list[str]
    stop: str = ""
    """Why the view has stopped, if it or a view that it reads has."""


def warnings_of(admin: Admin, directory: Path, log: LogSpec) -> list[str]:
    """Say why a log lacks results, if it is that of a view. Call it before reading. Raises `ClientError`."""
    return read_view(admin, directory, log).warnings


def read_view(admin: Admin, directory: Path, log: LogSpec, wait_s: float | None = None) -> Reading:
    """Judge the view whose results a log has. `directory` is the archive's. Raises `ClientError`."""
    deadline = time.monotonic() + (CATCH_UP_S if wait_s is None else wait_s)
    return _Judge(admin, directory, deadline).reading(log)


def lag_of(state: State, ends: _Ends) -> int:
    """Count the offsets that a view has yet to read."""
    return sum(
        max(0, place.stable - offsets.get(number, 0))
        for offsets, places in zip(state.offsets, ends, strict=True)
        for number, place in places.items()
    )


class _Judge:
    """For one reader. All views of a chain share its deadline."""

    def __init__(self, admin: Admin, directory: Path, deadline: float) -> None:
        self._admin, self._directory, self._deadline = admin, directory, deadline
        self._catalog = Catalog(admin)

    def reading(self, log: LogSpec) -> Reading:
        view = self._catalog.view(log.name)
        if isinstance(view, LogError):
            return Reading(None, None, [f"{log.name}: it may be out of date, because {view}"])
        if view is None or view.ids[0] != id_of(log):
            return Reading(None, None, [])
        logs = {id_of(x): x for x in self._admin.logs()}
        sources = [logs[x] for x in view.ids[2:] if x in logs]
        below = {source.name: self.reading(source) for source in dict.fromkeys(sources)}
        inherited = [
            f"{view.name}: it reads the view {text}" for x in below.values() for text in x.warnings
        ]
        stops = (f"it reads the view {name}, and {x.stop}" for name, x in below.items() if x.stop)
        stop = next(stops, "")
        stale = f"{view.name}: it is out of date, because"
        try:
            if view.ids[1] not in logs:
                raise LogError(f"its log {view.state_log} was removed; create the view again")
            state, own = self._judged(view, logs)
        except LogError as error:
            return Reading(view, None, [f"{stale} {error}", *inherited], stop)
        return Reading(
            view, state, [*own, *state.warnings(view), *inherited], state.why_stopped() or stop
        )

    def _judged(self, view: View, logs: Mapping[int, LogSpec]) -> tuple[State, list[str]]:
        stale = f"{view.name}: it is out of date, because"
        for name, its_id in zip(view.logs, view.ids[2:], strict=True):
            if its_id not in logs:
                text = f"{stale} its log {name} was removed; create the view again"
                return state_of(self._admin, view), [text]
        sources = [logs[x] for x in view.ids[2:]]
        ends: _Ends = [self._admin.settled(x) for x in sources]
        state, why = self._caught_up(view, ends)
        found = [f"{stale} {why} (offsets behind: {lag_of(state, ends):,})"] if why else []
        for side, source in enumerate(sources):
            starts = dict(enumerate(view.starts[side])) if view.starts else {}
            lacks = [
                *transaction_warnings(self._admin, source, ends[side]),
                *removal_warnings(source.name, starts),
            ]
            if source.compact and view.kind == "sql":
                lacks.append(f"{source.name}: it is compacted, but the view keeps replaced records")
            found += [f"{view.name}: it reads {text}" for text in lacks]
        return state, list(dict.fromkeys(found))

    def _caught_up(self, view: View, ends: _Ends) -> tuple[State, str]:
        """Return the state, and why it has not reached the ends. The state itself names a failing query."""
        while lag_of(state := state_of(self._admin, view), ends) and not state.why_stopped():
            if why := self._obstacle(view):
                return state, why
            if time.monotonic() >= self._deadline:
                return state, f"the archiver has not caught up yet{SEE_LIST}"
            time.sleep(_LOOK_S)
        return state, ""

    def _obstacle(self, view: View) -> str:
        problems = problems_in(self._directory)
        if problems is None:
            return (
                "no archiver runs. Start one: raftdeck archive run;"
                " or start the cluster with --archive"
            )
        if is_archiver_frozen(self._directory):
            return "the archiver's process is stopped by a signal"
        problem = problems.get(f"view {view.name}") or problems.get(ARCHIVER)
        return f"the archiver is stuck: {problem}" if problem else ""
