"""Keeps a program from damaging a view by accident, as `cluster.client.reserved` does for raftdeck's own keys.

A log belongs to a view if the view's key has its id. So no name is reserved, and a view that is removed frees its logs.

    the state        takes no records, no trim, no retention, no compaction and no further partitions
    the results      take no records; they may be trimmed or expire, unless they are the current rows of groups
    both             can be removed only with the view, or after the view has lost one of its logs
    the source       of an SQL view or of an archive cannot become compacted

A *view* is a computation over logs that raftdeck keeps up to date. It owns two logs: its *results*, named like the
view, and its *state*, with the suffix ".state". An *archive* is a long-term copy of a log.
"""

import contextlib
from collections.abc import Container
from typing import Final

import msgspec

from cluster.client.api import Client
from cluster.client.dlog.errors import ReservedLogError
from cluster.client.types import Range, prefix_end
from node.dlog.catalog import Catalog, LogSpec
from node.kv.model import KeyValue

STATE_SUFFIX: Final = ".state"


class _View(msgspec.Struct, frozen=True):
    """The fields of `cluster.services.sql.catalog.View` that name its logs."""

    name: str
    kind: str
    ids: tuple[int, ...]
    """The first partition of each log: the view's own two, and then those that it reads."""


def archive_root(cluster_id: bytes) -> bytes:
    """Return the prefix of the archive's keys."""
    return f"/archive/{cluster_id.hex()}/".encode()


def may_be_reserved(name: str, names: Container[str]) -> bool:
    """Tell by the `names` of all logs whether a log can belong to a view. Most logs need no read of any key."""
    return name.endswith(STATE_SUFFIX) or name + STATE_SUFFIX in names


class Guard:
    """Checks changes of logs against the views and archives that depend on them.

    The methods raise `ReservedLogError` for a harmful change, and another `ClientError` without a quorum.
    """

    def __init__(self, client: Client) -> None:
        """`client` is `Admin.map`."""
        self._client = client

    def check_write(self, log: LogSpec, names: Container[str]) -> None:
        """Refuse a producer for a log that belongs to a view. `names` has the names of all logs."""
        if may_be_reserved(log.name, names) and (view := self._owner(log)):
            raise _refusal(log, view, "only the view writes to it")

    def check_trim(self, log: LogSpec) -> None:
        """Refuse to trim a log whose old records a view still needs: its state, or its compacted results."""
        if log.compact or log.name.endswith(STATE_SUFFIX):
            view = self._owner(log)
            if view and _needs_old_records(view, log):
                raise _refusal(log, view, "it cannot be trimmed")

    def check_removal(self, log: LogSpec, catalog: Catalog) -> None:
        """Refuse to remove a log that belongs to a view, unless the view has already lost one of its logs."""
        if may_be_reserved(log.name, {other.name for other in catalog.logs}):
            view = self._owner(log)
            # A log is identified by the id of its first partition. Refuse only if all logs in `view.ids` still exist.
            if view and {other.partitions[0].id for other in catalog.logs}.issuperset(view.ids):
                raise _refusal(log, view, "it cannot be removed alone")

    def check_change(self, old: LogSpec, new: LogSpec) -> None:
        """Refuse a change of a log's settings from `old` to `new` if it would damage a view or an archive.

        That can be a change of compaction, a new retention limit, or more partitions. Retention can always be
        switched off.
        """
        if new.compact and not old.compact:
            self._check_readers(old)
        limits = new.retain_s, new.retain_bytes
        has_new_retention = any(limits) and limits != (old.retain_s, old.retain_bytes)
        is_divided = new.partitions != old.partitions
        if not (has_new_retention or is_divided or new.compact != old.compact):
            return
        if (view := self._owner(old)) is None:
            return
        if new.compact != old.compact:
            raise _refusal(old, view, "its compaction cannot be changed")
        if has_new_retention and _needs_old_records(view, old):
            raise _refusal(old, view, "it cannot have a retention")
        # Of a view's two logs, the one without the view's name is its state.
        if is_divided and old.name != view.name:
            raise _refusal(old, view, "it must have one partition")

    def _check_readers(self, log: LogSpec) -> None:
        """Refuse to compact a log that a SQL view reads, or that has an archive."""
        log_id = log.partitions[0].id
        views = self._key(b"views/")
        # A view's first two ids are its own logs, and the rest are the logs that it reads.
        for item in self._client.scan(Range(views, prefix_end(views))):
            if (view := _decoded(item)) and view.kind == "sql" and log_id in view.ids[2:]:
                raise ReservedLogError(
                    f"{log.name} cannot be compacted, because the view {view.name} would keep what"
                    f" compaction removes; first run: raftdeck view rm {view.name}"
                )
        if self._client.get(self._key(b"tables/%d" % log_id)).item:
            raise ReservedLogError(
                f"{log.name} cannot be compacted, because its archive would keep what compaction removes"
            )

    def _owner(self, log: LogSpec) -> _View | None:
        """Return the view whose result or state this log stores, if there is one."""
        # The log may be the state of the view without the suffix, or the results of a view with its full name.
        for name in dict.fromkeys((log.name.removesuffix(STATE_SUFFIX), log.name)):
            view = _decoded(self._client.get(self._key(b"views/" + name.encode())).item)
            # A view's first two ids are its own logs. Comparing ids rules out a later log of the same name.
            if view and log.partitions[0].id in view.ids[:2]:
                return view
        return None

    def _key(self, rest: bytes) -> bytes:
        return archive_root(self._client.endpoints.cluster_id) + rest


def _decoded(item: KeyValue | None) -> _View | None:
    """Decode a view; None if its key is missing or damaged."""
    with contextlib.suppress(msgspec.DecodeError, RecursionError):  # `view ls` reports such a key
        return msgspec.json.decode(item.value, type=_View) if item else None
    return None


def _needs_old_records(view: _View, log: LogSpec) -> bool:
    """Tell whether a view breaks if this log loses old records. A state log or a compacted result may need any record."""
    return log.name != view.name or log.compact


def _refusal(log: LogSpec, view: _View, what: str) -> ReservedLogError:
    return ReservedLogError(
        f"the log {log.name} belongs to the view {view.name}, so {what};"
        f" to remove the view with its logs: raftdeck view rm {view.name}"
    )
