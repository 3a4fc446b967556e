"""Finds the files that a table's name stands for: a path, a pattern or a directory.

A table has one format. A directory with further data is refused, because the answer would lack it. Only the Parquet
files that `--output` saved from a query of the directory's CSV or JSON files are no such data.
"""

import contextlib
import glob
import os
import re
from collections.abc import Container, Iterable, Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Final
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.parquet as pq

from cluster.client.dlog.errors import QueryError
from cluster.common.text.plain import TextError
from cluster.services.sql.unpack import format_suffix

CSV: Final = (".csv", ".tsv")
_JSON: Final = (".json", ".jsonl", ".ndjson")
_RESULT_OF: Final = b"raftdeck.result_of"
"""In the metadata of a Parquet file: the name of the directory of text files that it was computed from."""
TABLE_LOGS: Final = {
    "_delta_log": "Delta Lake",
    ".hoodie": "Hudi",
    "_spark_metadata": "Spark",
    "metadata/*.metadata.json": "Iceberg",
}
"""Such a log says which of the files beside and below it belong to the table."""
_NO_DATA: Final = re.compile(
    r"(?:readme|licen[cs]e)(?:\.txt)?|.*\.(?:md|rst|html|pdf|png|jpe?g|svg|py|ipynb|sql|sh|ya?ml|toml|log|crc|~\d+~)",
    re.I,
)
"""The names of documents, pictures, programs and numbered backups. Any other file may have rows."""
Listing = dict[Path, dict[str, str]]
"""Files, each with the keys and values of its KEY=VALUE directories."""


def text_files(name: str, warnings: list[str]) -> Listing:
    """Return the CSV or JSON files of a path, pattern or directory; none if it is a table of Parquet.

    As in DataFusion, only subdirectories named KEY=VALUE belong to a directory. Each file comes with those
    keys and values, which become columns. The first file by name decides the format. Raises OSError.
    """
    root, found = _matches(name)
    texts = [x for x in found if x.is_file() and format_suffix(x) in (*CSV, *_JSON)]
    if not texts:
        return {}
    visible = [x for x in texts if not x.name.startswith(".")] or texts
    filled = [x for x in visible if x.stat().st_size] or visible
    kind, suffixes = ("CSV", CSV) if format_suffix(filled[0]) in CSV else ("JSON", _JSON)
    taken = {x for x in visible if format_suffix(x) in suffixes}
    parts = [x for x in filled if x in taken]
    if any(_is_parquet(x) and not _is_result(x, root) for x in found):
        return {}
    markers = set(filter(_is_marker, found)).difference(texts)
    if skipped := [x for x in found if x not in taken and x not in markers]:
        warnings.append(
            f"{name}: hidden entries, and entries that are neither {kind} files nor KEY=VALUE"
            f" directories, are skipped: {len(skipped):,}, first {skipped[0]}"
        )
    warnings += _empty_warnings(name, taken.difference(parts))
    return {x: _partition(x.parent.relative_to(root)) for x in parts}


def _is_result(path: Path, root: Path) -> bool:
    with contextlib.suppress(pa.ArrowException, OSError):  # the reader of the table reports it
        marks = pq.read_schema(path).metadata or {}
        return bool(marks.get(_RESULT_OF) == os.fsencode(root.resolve().name))
    return False


def result_marks(tables: Iterable[str], result: Path) -> dict[bytes, bytes]:
    """Return the metadata with which a Parquet `result` leaves the tables that it came from as they are."""
    for name in tables:
        with contextlib.suppress(OSError):  # a string of the query need not be a path
            if (root := _root_around(name, result)) and text_files(name, []):
                return {_RESULT_OF: os.fsencode(root.name)}
    return {}


def joined_table(tables: Iterable[str], result: Path) -> str | None:
    """Return the table of a query that its saved `result` has become a part of."""
    for name in tables:
        with contextlib.suppress(OSError):
            if _root_around(name, result):
                parts = text_files(name, []) or parquet_files(name)
                if result.resolve() in map(Path.resolve, parts):
                    return name
    return None


def _root_around(name: str, result: Path) -> Path | None:
    """Return the directory of a directory or a pattern, if `result` is below it."""
    if not name or (path := _path_of(name)).is_file():
        return None
    root = _root_of(path)
    is_table = root == path or glob.has_magic(name)
    return root.resolve() if is_table and result.resolve().is_relative_to(root.resolve()) else None


def parquet_files(name: str) -> Listing:
    """Return the Parquet files of a path, pattern or directory, without empty ones. Raises OSError."""
    root, found = _matches(name)
    files = (x for x in found if _is_parquet(x) or (x == _path_of(name) and _has_parquet_name(x)))
    return {x: _partition(x.parent.relative_to(root)) for x in files}


def beside_parquet(name: str) -> list[Path]:
    """Return the entries of a pattern or directory that are not in `parquet_files`."""
    parts = parquet_files(name)
    return [x for x in _matches(name)[1] if x not in parts]


def skipped_warnings(name: str, entries: list[Path]) -> list[str]:
    """Return the warnings for those of `beside_parquet` that a user may expect in the table."""
    visible = [x for x in entries if not _is_marker(x)]
    empty = {x for x in visible if x.is_file() and not x.stat().st_size}
    warnings = _empty_warnings(name, [x for x in empty if x.suffix == ".parquet"])
    if skipped := [x for x in visible if x not in empty]:
        which = "entries that are neither .parquet files nor KEY=VALUE directories"
        warnings.append(f"{name}: {which} are skipped: {len(skipped):,}, first {skipped[0]}")
    return warnings


def check_plain(name: str) -> None:
    """Raise `QueryError` if a directory or a pattern has files of a table format. Raises OSError."""
    if _path_of(name).is_file() or not (is_directory(name) or glob.has_magic(name)):
        return
    below = {x.parent.resolve() for x in _matches(name)[1]}
    for directory in sorted({x for each in below for x in (each, *each.parents)}):
        for log in TABLE_LOGS:
            if any(directory.glob(log)):
                raise table_format_error(name, str(directory), log)


def table_format_error(name: str, directory: str, log: str) -> QueryError:
    """Return the refusal of a table whose directory has one of `TABLE_LOGS`."""
    return QueryError(
        f"{name}: {directory} is a table of {TABLE_LOGS[log]}, and may have removed or unfinished files."
        f" raftdeck does not read its log ({log}); export the table to plain Parquet"
    )


def check_complete(name: str, paths: Listing) -> None:
    """Raise `QueryError` if a directory or a pattern may have rows outside `paths`. Raises OSError."""
    root, found = _matches(name)
    for entry in found:
        if entry not in paths and _may_have_rows(entry, root):
            if not entry.exists():
                raise QueryError(f"{name}: {entry} is a broken link; repair it or remove it")
            first = min(paths)
            pattern = root / ("*" if entry.parent == root and entry.is_file() else "**/*")
            suffix = first.name[first.name.lower().rfind(format_suffix(first)) :]
            raise QueryError(
                f"{name}: {entry} may have rows, but cannot be read together with {first}. Move it away,"
                f" or choose the files with a pattern such as '{pattern}{suffix}'"
            )


def _may_have_rows(path: Path, root: Path) -> bool:
    if _is_marker(path) or _NO_DATA.fullmatch(path.name):
        return False
    if path.is_dir():
        return path.is_symlink() or any(_may_have_rows(x, root) for x in path.iterdir())
    if not path.is_file():
        return True  # such as a broken link
    return path.stat().st_size > 0 and not (_is_parquet(path) and _is_result(path, root))


def check_searchable(name: str) -> None:
    """Raise `QueryError` if a pattern cannot search one of its directories."""
    root = _root_of(path := _path_of(name))
    if path.is_file():
        return
    parts = path.relative_to(root).parts
    patterns = ("/".join(parts[:n]) + "/" for n in range(1, len(parts) + ("**" in parts[-1:])))
    searched = {
        root / x for each in patterns for x in glob.glob(each, root_dir=root, recursive=True)
    }
    if closed := [x for x in searched if not os.access(x, os.R_OK | os.X_OK, effective_ids=True)]:
        raise QueryError(
            f"{name}: you may not read {min(closed)}; change its permissions, or use a pattern that leaves it out"
        )


def whole_directory(name: str, paths: Listing) -> Path | None:
    """Return the directory in which DataFusion finds exactly these Parquet files, if there is one."""
    entries = list(_entries(root := _root_of(_path_of(name))))
    has_same_files = set(filter(_has_parquet_name, entries)) == paths.keys()
    return root if has_same_files and not any(map(Path.is_dir, entries)) else None


def _empty_warnings(name: str, paths: Iterable[Path]) -> list[str]:
    if not (empty := sorted(paths)):
        return []
    what = "empty files, as a failed export leaves them,"
    return [f"{name}: {what} are skipped: {len(empty):,}, first {empty[0]}"]


def _has_parquet_name(path: Path) -> bool:
    return path.suffix == ".parquet" and path.is_file() and path.stat().st_size > 0


def _is_parquet(path: Path) -> bool:
    """On other file systems and in archives, macOS keeps the attributes of a file in `._NAME`."""
    return _has_parquet_name(path) and not path.name.startswith("._")


def _is_marker(path: Path) -> bool:
    """Writers leave such entries beside their results, as `_SUCCESS`."""
    return path.name.startswith((".", "_"))


def check_keys(paths: Listing, columns: Container[str]) -> None:
    """Raise `TextError` if the key of a directory is also a column of the files."""
    for path, keys in paths.items():
        for key in keys:
            if key in columns:
                raise TextError(path, f'"{key}" names a column and a directory; rename one')


def is_directory(name: str) -> bool:
    """Tell whether the name of a table is that of a directory."""
    return bool(name) and _path_of(name).is_dir()


def _path_of(name: str) -> Path:
    if name.startswith("file://"):
        path = Path(name.removeprefix("file://"))
        return path if path.exists() else Path(unquote(str(path)))
    return Path(name).expanduser() if name.startswith("~/") else Path(name)


def _root_of(path: Path) -> Path:
    """Return the directory in which the search begins. A name that exists is no pattern."""
    return next((x for x in (path, *path.parents) if x.is_dir()), path)


def _matches(name: str) -> tuple[Path, list[Path]]:
    """Return the directory in which the search begins, and the entries that match."""
    if (path := _path_of(name)).is_file():
        return path.parent, [path]
    if (root := _root_of(path)) == path:
        return root, sorted(_entries(root))
    if not glob.has_magic(pattern := str(path.relative_to(root))):
        return root, []
    if root == path.parent and path.name != "**":
        return root, _expanded([x for x in _entries(root) if fnmatchcase(x.name, path.name)])
    matches = {root / x for x in glob.glob(pattern, root_dir=root, recursive=True)}
    return root, sorted(x for x in matches if not x.is_dir())


def _expanded(matches: list[Path]) -> list[Path]:
    """As in DataFusion, a pattern stands for all files below a directory that it matches.

    Spark writes `a.parquet/` so. Beside files of other formats, such a directory is a stray.
    """
    others = (x for x in matches if x.suffix != ".parquet" and not _is_marker(x))
    if any(x.is_file() and x.stat().st_size for x in others):
        return sorted(matches)

    def below(path: Path) -> Iterator[Path]:
        if path.is_dir() and not _is_marker(path):
            for entry in path.iterdir():
                yield from below(entry)
        else:
            yield path

    return sorted(x for match in matches for x in below(match))


def _entries(directory: Path) -> Iterator[Path]:
    for path in directory.iterdir():  # unlike `glob`, it raises if it may not read
        yield from _entries(path) if "=" in path.name and path.is_dir() else (path,)


def _partition(directory: Path) -> dict[str, str]:
    pairs = (part.split("=", 1) for part in directory.parts if "=" in part)
    return {key: unquote(value) for key, value in pairs}
