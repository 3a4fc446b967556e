"""Changes how a log is archived."""

from typing import Any

from msgspec.structs import replace

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.archived import finish_trims
from cluster.client.dlog.errors import LogError
from cluster.services.sql.catalog import (
    COLUMNS_MAX,
    FIXED,
    Catalog,
    Columns,
    Table,
    View,
    id_of,
    keep_records,
)
from cluster.services.sql.rows import column_of, is_free
from cluster.services.sql.source import first_columns, with_fixed
from node.dlog.catalog import LogSpec


def archive(admin: Admin, name: str, columns: Columns | None = None, **settings: Any) -> Table:
    """Begin to archive a log, or change its settings: the fields of `Table`. Raises `ClientError`.

    `columns` are added to those of the first records. Later, they add columns or change their types.
    """
    log, catalog = admin.log(name), Catalog(admin)
    if log.compact:
        raise LogError(f"{name} is compacted. An archive would keep what compaction removes")
    if any(view.state_log == name for view in catalog.views()):
        raise LogError(f"{name} is the state of a view, which needs it on the nodes")
    if wrong := [column for column in columns or () if not is_free(column)]:
        raise LogError(
            f"{wrong[0]!r} cannot be a column; for a field of this name, write {column_of(wrong[0])!r}"
        )
    fixed = catalog.view_columns(id_of(log))
    _check_views(catalog.views_of(id_of(log)), columns or {})
    while True:
        old = catalog.tables().get(id_of(log))
        table = replace(
            old or Table(name, starts=_starts(admin, log), keeps_integers=True), **settings
        )
        table = replace(table, declared=tuple(sorted({*table.declared, *(columns or ())})))
        if table.columns is None:
            found = first_columns(admin, log)
            if columns or found is not None:
                chosen = list(((found or {}) | (columns or {})).items())
                table = replace(table, columns=with_fixed(dict(chosen[-COLUMNS_MAX:]), fixed))
        elif columns:
            if len(table.columns | columns) > COLUMNS_MAX:
                raise LogError(f"{name} can have at most {COLUMNS_MAX} columns for fields")
            table = replace(table, columns=table.columns | columns)
        known = [*FIXED, *(table.columns or ())]
        if unknown := [column for column in (*table.bloom, *table.sort_by) if column not in known]:
            raise LogError(f"{name} has no column {unknown[0]}; it has: {', '.join(known)}")
        if any((table.columns or {}).get(column) == "bool" for column in table.bloom):
            raise LogError("a column of the type bool cannot have a bloom filter")
        keep_records(admin, log)
        if catalog.put_table(id_of(log), old, table):
            break
    if not table.trim:
        finish_trims(admin, log)
    return table


def _check_views(views: list[View], columns: Columns) -> None:
    """Refuse a type that differs from the one with which a view reads the column."""
    for view in views:
        for name, kind in view.columns:
            if columns.get(name, kind) != kind:
                raise LogError(
                    f"a view reads {name} as {kind}; remove that view first: raftdeck view rm {view.name}"
                )


def _starts(admin: Admin, log: LogSpec) -> tuple[int, ...]:
    return tuple(span.start for span in admin.offsets(log).values())
