"""Reads Parquet files as one table, even if their types differ. The engine converts values as it reads them."""

import contextlib
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import datafusion
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.doubts import Doubt, Doubts
from cluster.services.sql.fields import EXACT_MAX
from cluster.services.sql.lineage import Usage
from cluster.services.sql.listing import Listing, check_keys, whole_directory
from cluster.services.sql.partitions import Keys
from cluster.services.sql.syntax import quoted

_STATISTIC_BYTES: Final = 16
"""Writers may cut longer texts in their statistics."""


def widened_table(
    context: datafusion.SessionContext,
    name: str,
    paths: Listing,
    warnings: list[str],
    found: Keys,
) -> tuple[datafusion.DataFrame, Doubts]:
    """Return the rows of `parquet_files`, and add to `warnings` and `found`. Raises `QueryError`, `TextError`."""
    schemas, in_files = {}, _keys_in_files(paths)
    for path in paths:
        with _opened(path) as file:
            schemas[path] = file.schema_arrow
    paths = {x: {k: v for k, v in own.items() if k not in in_files} for x, own in paths.items()}
    doubts = Doubts()
    doubts.add_renames({path: x.names for path, x in schemas.items()})
    schema = _schema(name, schemas, warnings, doubts)
    check_keys(paths, schema.names)
    # The engine keeps the exact types of equal files, such as dictionaries.
    given = None if len({x.remove_metadata() for x in schemas.values()}) == 1 else schema
    keys = list(dict.fromkeys(key for own in paths.values() for key in own))
    is_regular = len(paths) > 1 and not (keys and in_files)
    if is_regular and (root := whole_directory(name, paths)) and _are_nested(root, paths, keys):
        frame = context.read_parquet(
            f"{root.absolute().as_uri()}/", [(x, pa.string()) for x in keys], schema=given
        )
    else:
        frame = _union([_part(context, x, given, keys, own) for x, own in paths.items()])
    found.add(paths.values())
    return frame, doubts


@contextlib.contextmanager
def _opened(path: Path) -> Iterator[pq.ParquetFile]:
    try:
        with pq.ParquetFile(path) as file:
            yield file
    except (pa.ArrowException, OSError) as error:
        raise QueryError(f"{path}: {error}") from None


def _keys_in_files(paths: Listing) -> set[str]:
    """Return the keys that all their files also have as columns, as Polars writes them."""
    kept, lacking = set[str](), set[str]()
    for path, keys in paths.items():
        if not keys:
            continue
        with _opened(path) as file:
            for key, value in keys.items():
                (kept if key in file.schema_arrow.names else lacking).add(key)
                if _has_other_values(file.metadata, key, value):
                    raise QueryError(
                        f'{path}: the column "{key}" differs from the directory, which says {value!r}. Move the'
                        " rows to the right directory, or rename the directories so that they are not KEY=VALUE"
                    )
    return kept - lacking


def _has_other_values(metadata: pq.FileMetaData, key: str, value: str) -> bool:
    """Judge by the statistics. Writers spell only integers and short texts all alike."""
    columns = [n for n, x in enumerate(metadata.schema) if x.path == key]
    for group in map(metadata.row_group, range(metadata.num_row_groups)):
        for found in (group.column(n).statistics for n in columns):
            if found is None or not found.has_min_max or len(value.encode()) > _STATISTIC_BYTES:
                continue
            spelled = int(value) if type(found.min) is int and value.isdecimal() else value
            if found.min != found.max or (
                type(found.min) is type(spelled) and found.min != spelled
            ):
                return True
    return False


def _schema(
    name: str, schemas: dict[Path, pa.Schema], warnings: list[str], doubts: Doubts
) -> pa.Schema:
    columns = defaultdict[str, dict[pa.DataType, Path]](dict)
    for path, fields in schemas.items():
        for field in fields:
            kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
            columns[field.name].setdefault(pa.string() if kind == pa.string_view() else kind, path)
    schema, names = {}, {path: set(x.names) for path, x in schemas.items()}
    for column, found in columns.items():
        types = [x for x in found if x != pa.null()] or [pa.null()]
        places = " and ".join(f"{x} in {found[x]}" for x in types)
        if (common := _common(types)) is None:
            raise QueryError(f'the column "{column}" is {places}; query these files separately')
        if len(types) > 1 and pa.types.is_floating(common) and _has_long_ids(column, schemas):
            raise QueryError(
                f'the column "{column}" is {places}, and a float cannot hold its integers;'
                " query these files separately"
            )
        if common == pa.string() and not all(map(_is_text, types)):
            refusal = (
                f'{name}: the column "{column}" is {places}, so it is read as text. For its values, write'
                f" a cast such as CAST({quoted(column)} AS DOUBLE); for text, CAST({quoted(column)} AS VARCHAR)"
            )
            doubts.columns[column] = Doubt(frozenset({Usage.ORDER}), frozenset(Usage), refusal)
        if len(types) > 1:
            warnings.append(f'{name}: the column "{column}" is read as {common}; it is {places}')
        if lacking := [path for path, own in names.items() if column not in own]:
            warnings.append(
                f'{lacking[0]}: the column "{column}" is missing, and is read as NULL'
                f" (files: {len(lacking):,})"
            )
        schema[column] = common
    return pa.schema(schema)


def _is_text(kind: pa.DataType) -> bool:
    return kind in (pa.string(), pa.large_string())


def _has_long_ids(column: str, schemas: dict[Path, pa.Schema]) -> bool:
    for path, schema in schemas.items():
        if column in schema.names and schema.field(column).type in (pa.int64(), pa.uint64()):
            with _opened(path) as file:
                ends = pc.min_max(file.read([column])[column]).as_py().values()
            if any(abs(x or 0) > EXACT_MAX for x in ends):
                return True
    return False


def _are_nested(root: Path, paths: Listing, keys: list[str]) -> bool:
    """Tell whether each file is below all keys, in their order. The engine would skip the others."""
    return not keys or all(
        list(own) == keys and len(path.relative_to(root).parts) == len(keys) + 1
        for path, own in paths.items()
    )


def _part(
    context: datafusion.SessionContext,
    path: Path,
    schema: pa.Schema | None,
    keys: list[str],
    values: dict[str, str],
) -> datafusion.DataFrame:
    frame = context.read_parquet(path.absolute().as_uri(), schema=schema)
    for key in keys:
        frame = frame.with_column(key, datafusion.lit(pa.scalar(values.get(key), pa.string())))
    return frame


def _union(frames: list[datafusion.DataFrame]) -> datafusion.DataFrame:
    """Join by halves, which keeps the plan shallow."""
    half = len(frames) // 2
    return _union(frames[:half]).union(_union(frames[half:])) if half else frames[0]


def _common(types: list[pa.DataType]) -> pa.DataType | None:
    """Return a type that holds the values of all types. Lists and structs may have none."""
    if any(map(pa.types.is_timestamp, types)):
        types = [x for x in types if not pa.types.is_date(x)]
        if all(pa.types.is_timestamp(x) and x.tz for x in types) and len({x.tz for x in types}) > 1:
            types = [pa.timestamp(x.unit, "UTC") for x in types]
    if any(map(pa.types.is_decimal, types)) or (
        pa.uint64() in types and any(map(pa.types.is_signed_integer, types))
    ):
        types = [pa.decimal128(20) if pa.types.is_integer(x) else x for x in types]
    if len(types) > 1:
        types = [pa.float64() if pa.types.is_floating(x) else x for x in types]
    with contextlib.suppress(pa.ArrowException):
        schemas = [pa.schema({"value": x}) for x in types]
        return pa.unify_schemas(schemas, promote_options="permissive").types[0]
    return None if any(map(pa.types.is_nested, types)) else pa.string()
