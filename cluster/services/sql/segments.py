"""The files of the archive: Parquet segments, and their full-text indexes.

A row group has the lowest and highest value of each column, and the page index has them for every 1,000
rows. That is the sparse index, for offsets and for times.
"""

import errno
import json
import re
import secrets
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import tantivy

from cluster.client.dlog.errors import LogError
from cluster.services.sql.catalog import Segment, Table
from cluster.services.sql.fields import text_of
from cluster.services.sql.misfits import UNREAD, has_stale_problems
from cluster.services.sql.rows import values_in
from node.limits import MIB
from wal import OsFilesystem
from wal.checksum import crc32c
from wal.common.system.sync import sync, sync_path

GROUP_ROWS: Final = 65_536
PAGE_ROWS: Final = 1_000
FALSE_POSITIVES: Final = 0.01
_RISING: Final = ("offset", "time", "appended")
_WORDS: Final = "words"
_ESCAPE: Final = re.compile(r"((?:\\u[0-9a-fA-F]{4})+)|\\.")
_INDEX_BYTES: Final = 32 * MIB


class FileName(NamedTuple):
    """What the name of a segment tells. `log` is its `id_of`."""

    log: int
    partition: int
    start: int
    end: int

    @classmethod
    def of(cls, path: Path) -> FileName | None:
        """Read a name. None: the archiver has not made this file."""
        match = re.fullmatch(
            r".+-([0-9]+)-([0-9]+)-([0-9]+)-([0-9]+)-[0-9a-f]{8}\.parquet", path.name
        )
        return match and cls(*map(int, match.groups()))


def write_segment(directory: Path, rows: pa.Table, table: Table, place: FileName) -> Segment:
    """Write the rows of some offsets durably, under a new name. Raises OSError."""
    name = "-".join([table.log[:100], *map(str, place), secrets.token_hex(4)]) + ".parquet"
    try:
        _require_room(directory)
        segment = _write(directory, name, rows, table, place)
        _require_room(directory)
    except Exception:
        shutil.rmtree(index_path(directory / name), ignore_errors=True)
        (directory / name).unlink(missing_ok=True)
        raise
    return segment


def _require_room(directory: Path) -> None:
    """Leave the disk's reserve to the nodes. Without it, they would refuse to list the segment."""
    if not OsFilesystem().space(str(directory)).room:
        raise OSError(errno.ENOSPC, "the disk is full; remove a log, or free some space")


def _write(directory: Path, name: str, rows: pa.Table, table: Table, place: FileName) -> Segment:
    order = [(column, "ascending") for column in (*table.sort_by, "offset")]
    rows = rows.sort_by(order) if table.sort_by or not _is_in_order(rows["offset"]) else rows
    plain = [x for x in rows.column_names if x not in (*_RISING, "value")]
    with (directory / name).open("xb") as file:
        pq.write_table(
            rows,
            file,
            row_group_size=GROUP_ROWS,
            max_rows_per_page=PAGE_ROWS,
            compression="zstd",
            use_dictionary=plain,
            column_encoding=dict.fromkeys(_RISING, "DELTA_BINARY_PACKED"),
            write_statistics=[
                x for x in rows.column_names if x not in ("value", "_value", "_headers")
            ],
            write_page_index=True,
            write_page_checksum=True,
            bloom_filter_options={
                column: {"ndv": max(1, min(len(rows), GROUP_ROWS)), "fpp": FALSE_POSITIVES}
                for column in ("key", *table.bloom)
            },
        )
        file.flush()
        sync(file.fileno())
        size = file.tell()
    if table.search:
        index_path(directory / name).mkdir()
        build_index(rows, index_path(directory / name))
        sync_path(index_path(directory / name))  # Tantivy does not sync its last rename
    sync_path(directory)
    return Segment(
        *place[1:],
        name,
        len(rows),
        size,
        crc_of(directory / name),
        rows.nbytes,
        table.sort_by,
        table.search,
    )


def crc_of(path: Path) -> int:
    """Return the checksum of a file. Raises OSError."""
    return crc32c(path.read_bytes())


def _is_in_order(offsets: pa.ChunkedArray) -> bool:
    return len(offsets) < 2 or bool(pc.all(pc.less(offsets[:-1], offsets[1:])).as_py())


def read_segment(path: Path, span: range | None = None) -> pa.Table:
    """Read a file, or the rows of some offsets in their order. Raises OSError, `LogError`."""
    filters = None if span is None else [("offset", ">=", span.start), ("offset", "<", span.stop)]
    try:
        rows = pq.read_table(
            path, filters=filters, use_threads=False, page_checksum_verification=True
        )
    except pa.ArrowInvalid as error:
        raise LogError(f"{path} is damaged: {error}") from None
    return rows if span is None else rows.sort_by("offset")


def is_outdated(path: Path, schema: pa.Schema) -> bool:
    """Tell whether a segment must be read again to have the columns of its table. Raises OSError, `LogError`."""
    try:
        with pq.ParquetFile(path) as file:
            return file.schema_arrow != schema or has_stale_problems(
                file.read([UNREAD])[UNREAD], schema
            )
    except pa.ArrowInvalid as error:
        raise LogError(f"{path} is damaged: {error}") from None


def remove_segments(directory: Path, is_useless: Callable[[FileName, str], bool]) -> None:
    """Delete some segments with their indexes. `is_useless` also gets the name itself."""
    for path in directory.glob("*.parquet"):
        if (place := FileName.of(path)) and is_useless(place, path.name):
            shutil.rmtree(index_path(path), ignore_errors=True)
            path.unlink()


def index_path(segment: Path) -> Path:
    """Return the directory of a segment's full-text index."""
    return segment.with_suffix(".index")


def build_index(rows: pa.Table, directory: Path | None = None) -> tantivy.Index:
    """Index the words of the values, on disk or in memory. Tantivy syncs its files."""
    builder = tantivy.SchemaBuilder()
    builder.add_text_field("value", tokenizer_name=_WORDS)
    builder.add_unsigned_field("offset", fast=True)
    index = tantivy.Index(builder.build(), None if directory is None else str(directory))
    _add_tokenizer(index)
    writer = index.writer(_INDEX_BYTES, 1)
    for offset, value in zip(rows["offset"].to_pylist(), values_in(rows), strict=True):
        document = tantivy.Document()
        document.add_unsigned("offset", offset)
        document.add_text("value", _unescaped(_readable(value or "")))
        writer.add_document(document)
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    return index


def open_index(segment: Path) -> tantivy.Index:
    """Open the index of a segment. Raises ValueError."""
    index = tantivy.Index.open(str(index_path(segment)))
    _add_tokenizer(index)
    return index


def _add_tokenizer(index: tantivy.Index) -> None:
    """Tantivy's own one drops long words, such as hashes."""
    builder = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple())
    index.register_tokenizer(_WORDS, builder.filter(tantivy.Filter.lowercase()).build())


def _readable(value: str | bytes) -> str:
    if isinstance(value, str) and "\0" not in value:
        return value.lstrip("\ufeff")
    return text_of(value).encode(errors="replace").decode()


def _unescaped(value: str) -> str:
    """JSON writes some letters as codes, and a new line as two signs."""
    if "\\" not in value or not value.startswith(("{", "[", '"')):
        return value
    text = _ESCAPE.sub(lambda x: json.loads(f'"{x[1]}"') if x[1] else " ", value)
    return text.encode(errors="replace").decode()  # half of a surrogate pair


def search(index: tantivy.Index, words: str) -> list[int]:
    """Return the offsets of all records that match a query. Raises `LogError`."""
    try:
        query = index.parse_query(words.replace(":", " "), ["value"], conjunction_by_default=True)
    except ValueError as error:
        raise LogError(f"MATCHING {words!r}: {error}") from None
    searcher = index.searcher()
    if not (count := searcher.search(query, 1).count):  # type: ignore[attr-defined]  # its stub lacks it
        return []
    return [offset for offset, _ in searcher.search(query, count, order_by_field="offset").hits]
