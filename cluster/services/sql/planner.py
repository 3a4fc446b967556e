"""Plans a query over files: opens those that it names, and gives the keys of their directories a type."""

import contextlib
import re
from collections import defaultdict
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, combinations, islice
from pathlib import Path
from typing import Final, NamedTuple

import datafusion
import psutil
import pyarrow as pa
from sqlglot import exp

from cluster.client.dlog.errors import QueryError
from cluster.services.sql import overflow
from cluster.services.sql.doubts import Doubts
from cluster.services.sql.engine import session_config
from cluster.services.sql.files import Files
from cluster.services.sql.floats import with_plain_floats
from cluster.services.sql.lineage import Usages, usages_in
from cluster.services.sql.listing import (
    beside_parquet,
    check_complete,
    check_plain,
    check_searchable,
    is_directory,
    parquet_files,
    skipped_warnings,
    text_files,
)
from cluster.services.sql.parquet_files import widened_table
from cluster.services.sql.partitions import Keys, comparisons_of
from cluster.services.sql.rewrites import without_shared_columns
from cluster.services.sql.s3 import is_address, s3_table
from cluster.services.sql.stack import with_stack_for
from cluster.services.sql.syntax import quoted
from cluster.services.sql.totals import check_totals
from cluster.services.sql.tree import ORDERINGS, Wrap, tree_of, wrapped
from node.system.machine import usable_cpus

NOT_FOUND: Final = re.compile(r"table '(?:datafusion\.)?(?:public\.)?(.*)' not found", re.S)
_TEXT_TYPES: Final = (pa.string(), pa.large_string(), pa.string_view())
_TEXT_CHOICES_MAX: Final = 64
"""These are all sets of six keys. A wrong query is planned once for each."""
_OPERANDS_MAX: Final = 100
"""The engine is asked for the types of at most so many uses of keys."""
_COUNTS_DAYS: Final = (
    "the query uses a key such as 20260203 as a number and as a date, so the date would count days"
    " since 1970; where it is a date, write CAST(key AS DATE)"
)


def plain_engine(threads: int | None, *, spills: bool = True) -> datafusion.SessionContext:
    """Return an engine that opens no files by itself, except those to which it `spills`."""
    config = session_config(threads or usable_cpus())
    config = config.set("datafusion.execution.parquet.schema_force_view_types", "false")
    runtime = datafusion.RuntimeEnvBuilder()
    runtime = runtime.with_disk_manager_os() if spills else runtime.with_disk_manager_disabled()
    runtime = runtime.with_fair_spill_pool(psutil.virtual_memory().total // 4)
    return datafusion.SessionContext(config, runtime)


class _Table(NamedTuple):
    """The files of one name. `rows` may have hidden columns for the `doubts`."""

    rows: datafusion.DataFrame
    keys: Keys
    doubts: Doubts


@dataclass
class Planner:
    """Opens the files of one query, and chooses the types of their directories' keys."""

    context: datafusion.SessionContext
    files: Files
    warnings: list[str]
    only: Container[str] | None
    tables: dict[str, _Table] = field(default_factory=dict)

    def plans(self, query: str) -> Iterator[tuple[str, datafusion.DataFrame]]:
        """Yield the query with each plan that has valid types, first that with the fewest keys as text."""
        while True:
            count, errors, is_planned = len(self.tables), [], False
            for text, as_text, counts_days in self._choices(query):
                try:
                    frame = self._planned(text, dict.fromkeys(as_text, pa.string()))
                    if any(x.keys.types for x in self.tables.values()):
                        with_stack_for(text, frame.optimized_logical_plan)  # it checks the types
                except Exception as error:  # DataFusion raises plain exceptions
                    errors.append(error)
                    if self._opens_missing_table(str(error)):
                        break
                else:
                    if counts_days:
                        raise QueryError(_COUNTS_DAYS)
                    is_planned = True
                    self._check(text, as_text)
                    yield text, frame
            if is_planned:
                return
            if count < len(self.tables):
                continue
            try:
                plain = without_shared_columns(query, self.context)
            except QueryError as error:
                if self._opens_missing_table(str(error.__cause__)):
                    continue
                plain = query
            if plain == query:
                self._check_readings(query)  # a doubt may be the cause
                raise errors[0]
            query = plain

    def _opens_missing_table(self, error: str) -> bool:
        found = NOT_FOUND.search(error)
        if (
            not found
            or found[1] in self.tables
            or (self.only is not None and found[1] not in self.only)
        ):
            return False
        self.tables[found[1]] = _file_table(found[1], self.context, self.files, self.warnings)
        return True

    def _planned(
        self, query: str, types: dict[str, pa.DataType], tables: dict[str, _Table] | None = None
    ) -> datafusion.DataFrame:
        tables = tables or self.tables
        self._register(tables, query, types, lambda _: defaultdict(set))
        if any(
            x.doubts.columns for x in tables.values()
        ):  # the usages need the names of the columns
            self._register(tables, query, types, usages_in(query, self.context))
        return self.context.sql_with_options(query, overflow.READING)

    def _register(
        self,
        tables: dict[str, _Table],
        query: str,
        types: dict[str, pa.DataType],
        usages: Callable[[str], Usages],
    ) -> None:
        for name, (rows, keys, doubts) in tables.items():
            self.context.deregister_table(quoted(name))
            frame = doubts.read(with_plain_floats(rows), name, usages(name))
            self.context.register_view(quoted(name), keys.typed(frame, query, types))

    def _check(self, query: str, as_text: frozenset[str]) -> None:
        """Raise `QueryError` if a planned query depends on a doubt of its files."""
        if not self.tables or isinstance(tree_of(query), exp.Describe):
            return
        usages = self._check_readings(query)
        types = dict.fromkeys(as_text, pa.string())
        for name, table in self.tables.items():
            table.keys.check_order(name, as_text, usages(name))
            table.doubts.check_layout(usages(name), table.rows.schema().names)
            if table.doubts.totals:
                plan = partial(self._planned_with, query, types, name)
                with_stack_for(query, check_totals, table.doubts.totals, query, self.context, plan)
                self._planned(query, types)

    def _check_readings(self, query: str) -> Callable[[str], Usages]:
        usages = usages_in(query, self.context)
        for name, table in self.tables.items():
            table.doubts.check_columns(usages(name))
        return usages

    def _planned_with(
        self, query: str, types: dict[str, pa.DataType], name: str, rows: datafusion.DataFrame
    ) -> datafusion.DataFrame:
        return self._planned(
            query, types, self.tables | {name: self.tables[name]._replace(rows=rows)}
        )

    def _choices(self, query: str) -> Iterator[tuple[str, frozenset[str], bool]]:
        """Yield the query, the keys that are text, and whether a number is taken for a date.

        A key that is also a number gets casts.
        """
        typed = [(x, keys) for _, keys, _ in self.tables.values() for x in keys.types]
        if not typed:
            yield query, frozenset(), False
            return
        tree = tree_of(query)
        named = {x.name.lower() for x in (tree or exp.Null()).find_all(exp.Identifier)}
        names = sorted({x for x, _ in typed if x.lower() in named or not tree})
        days = {x for x, keys in typed if x in keys.days}
        subsets = chain.from_iterable(combinations(names, n) for n in range(len(names) + 1))
        choices = [*map(frozenset, islice(subsets, _TEXT_CHOICES_MAX)), frozenset(dict(typed))]
        needed, plain, cast = self._uses(query, tree, typed) if tree else (days, query, query)
        for as_text in dict.fromkeys(x | needed for x in choices):
            if not self._date_error(plain, as_text, days - as_text):
                yield plain, as_text, False
        if needed or days:
            for as_text in choices:
                error = self._date_error(cast, as_text, days - as_text)
                adds_days = "arithmetic" in error or "temporal operation" in error
                yield cast, as_text, bool(error) and not adds_days

    def _uses(
        self, query: str, tree: exp.Expr, typed: list[tuple[str, Keys]]
    ) -> tuple[set[str], str, str]:
        """Return the keys that a query uses as text, the query for them as text, and that for typed keys.

        The tree finds the uses by name. The engine's types tell which of them are other columns.
        """
        self._planned("SELECT 1", {})
        schemas = [
            self.context.table(quoted(x)).schema() for x in self.context.catalog().schema().names()
        ]
        texts = {x.name.lower() for schema in schemas for x in schema if x.type in _TEXT_TYPES}
        uses = [(key, x) for key, keys in typed for x in keys.text_uses(key, tree, texts)]
        periods = {x for x, keys in typed if x in keys.periods or x in keys.days}
        pairs = [
            x for key in sorted(periods) for x in comparisons_of(key, tree) if not x[1].is_number
        ]
        asked = [x for _, x in uses if x.key in ("column", "bracket", "dot")]
        asked += [
            x for pair in pairs if not pair[1].is_string for x in pair if x.arg_key != "query"
        ]
        types = defaultdict[int, str](str)
        with contextlib.suppress(Exception), overflow.panics_as_errors():  # then the names decide
            if 0 < len(asked) <= _OPERANDS_MAX:
                types |= overflow.types_of(
                    query, [*{id(x): x for x in asked}.values()], self.context
                )
        own = {x: str(keys.types[x]) for x, keys in typed}  # "timestamp[us]" is "Timestamp(µs)"
        uses = [
            (key, x)
            for key, x in uses
            if own[key].startswith(types[id(x)].lower().partition("(")[0])
        ]
        prefixes = [  # as in dt < to_char(now(), '%Y%m')
            x
            for x, other in pairs
            if x.parent
            and x.parent.key in ORDERINGS
            and types[id(x)] == "Int64"
            and "Utf8" in types[id(other)]
        ]
        mixed = [
            x
            for x, other in pairs
            if types[id(x)] in ("", "Int64") and "Int" not in types[id(other)]
        ]
        mixed += [x for _, x in uses]
        return set(dict(uses)), _as_text(query, prefixes), _as_text(query, mixed)

    def _date_error(self, query: str, as_text: frozenset[str], days: set[str]) -> str:
        """The engine takes a key such as 20260203 for days since 1970, but refuses a float. Return that error."""
        try:
            if days:
                types = dict.fromkeys(days, pa.float64()) | dict.fromkeys(as_text, pa.string())
                with_stack_for(query, self._planned(query, types).execution_plan)
        except Exception as error:  # DataFusion raises plain exceptions
            return str(error) if "Float64" in str(error) and "Date" in str(error) else ""
        return ""


def _as_text(query: str, nodes: list[exp.Expr]) -> str:
    casts = {id(x): Wrap(x, "CAST(", " AS VARCHAR)") for x in nodes if "span" in x.meta}
    return wrapped(query, casts.values())


def _file_table(
    name: str, context: datafusion.SessionContext, files: Files, warnings: list[str]
) -> _Table:
    keys = Keys()
    if is_address(name):
        return _Table(s3_table(name, context, keys), keys, Doubts())
    try:
        check_plain(name)
        check_searchable(name)
        if paths := text_files(name, warnings):
            check_complete(name, paths)
            rows, doubts = files.table(context, name, paths, warnings, keys)
            return _Table(rows, keys, doubts)
        paths, others = parquet_files(name), beside_parquet(name)
        if paths:
            check_complete(name, paths)
            warnings += skipped_warnings(name, others)
            rows, doubts = widened_table(context, name, paths, warnings, keys)
            return _Table(rows, keys, doubts)
    except OSError as error:
        raise QueryError(f"{error.filename or name}: {error.strerror or error}") from None
    filled = [x for x in others if x.is_file() and x.stat().st_size and x.name[0] not in "._"]
    if not filled and (empty := [x for x in others if x.is_file() and x.suffix == ".parquet"]):
        raise QueryError(f"{name} has no rows and no columns: {empty[-1]} is empty")
    if not filled and is_directory(name) and "/" in name and any(map(Path.is_dir, others)):
        raise QueryError(
            f"{name}: of its subdirectories, only KEY=VALUE ones are read; for all of them, use a"
            f" pattern such as '{name.rstrip('/')}/**/*.parquet'"
        )
    # The engine has more formats, such as Arrow. It also reports a name that stands for nothing.
    plain = plain_engine(1).enable_url_table()
    frame = plain.sql(f"SELECT * FROM {quoted(name)}")  # noqa: S608 - the name is quoted
    if columns := [datafusion.col(quoted(x.name)) for x in frame.schema() if _is_key(x, others)]:
        keys.add(frame.select(*columns).distinct().to_pylist())
    return _Table(frame, keys, Doubts())


def _is_key(column: pa.Field, paths: list[Path]) -> bool:
    """Tell whether the engine has made a column from the names of directories."""
    return pa.types.is_dictionary(column.type) and any(f"/{column.name}=" in f"/{x}" for x in paths)
