"""Files as tables. The engine reads CSV and JSON lines from clean temporary copies."""

from __future__ import annotations

import glob
import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from fnmatch import fnmatchcase
from functools import reduce
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import unquote

import datafusion
import psutil
import pyarrow as pa

from cluster.analytics.csv_files import convert_csv
from cluster.analytics.json_files import convert_json
from cluster.analytics.unpack import format_suffix
from cluster.dlog.errors import QueryError
from cluster.system.closing import Closing
from cluster.system.text import TextError

_CSV: Final = (".csv", ".tsv")
_JSON: Final = (".json", ".jsonl", ".ndjson")
_COPIES: Final = "raftdeck-sql-"


class _Copy(NamedTuple):
    stamp: tuple[int, int, int]
    """The original's inode, size and time of change."""
    path: Path
    warnings: list[str]


def text_files(name: str, warnings: list[str]) -> dict[Path, dict[str, str]]:
    """Return the CSV or JSON files of a path, pattern or directory; none if it has Parquet files.

    As in DataFusion, only subdirectories named KEY=VALUE belong to a directory. Each file comes with those
    keys and values, which become columns. The first file by name decides the format.
    """
    path = Path(name).expanduser() if name.startswith("~/") else Path(name.removeprefix("file://"))
    if path.is_file():
        return {path: {}} if format_suffix(path) in (*_CSV, *_JSON) else {}
    root = next((x for x in (path, *path.parents) if x.is_dir()), path)
    if root == path:
        found = sorted(_entries(root))
    elif not glob.has_magic(str(path.relative_to(root))):
        return {}
    elif root == path.parent and path.name != "**":
        found = sorted(x for x in _entries(root) if fnmatchcase(x.name, path.name))
    else:
        pattern = str(path.relative_to(root))
        matches = (root / x for x in glob.glob(pattern, root_dir=root, recursive=True))
        found = sorted(x for x in matches if x.is_file())
    texts = [x for x in found if x.is_file() and format_suffix(x) in (*_CSV, *_JSON)]
    if not texts or any(x.suffix == ".parquet" for x in found):
        return {}
    visible = [x for x in texts if not x.name.startswith(".")] or texts
    filled = [x for x in visible if x.stat().st_size] or visible
    kind, suffixes = ("CSV", _CSV) if format_suffix(filled[0]) in _CSV else ("JSON", _JSON)
    taken = {x for x in visible if format_suffix(x) in suffixes}
    markers = {x for x in found if x.name.startswith((".", "_"))}.difference(texts)  # as _SUCCESS
    if skipped := [x for x in found if x not in taken and x not in markers]:
        warnings.append(
            f"{name}: entries that are hidden, or no {kind} file and no KEY=VALUE directory, are skipped:"
            f" {len(skipped):,}, first {skipped[0]}"
        )
    return {x: _partition(x.parent.relative_to(root)) for x in filled if x in taken}


def _entries(directory: Path) -> Iterator[Path]:
    for path in directory.glob("*"):
        yield from _entries(path) if "=" in path.name and path.is_dir() else (path,)


def _partition(directory: Path) -> dict[str, str]:
    pairs = (part.split("=", 1) for part in directory.parts if "=" in part)
    return {key: unquote(value) for key, value in pairs}


class Files(Closing):
    """Keeps the copy of a file until the file changes."""

    def __init__(self) -> None:
        self._directory: tempfile.TemporaryDirectory[str] | None = None
        self._copies: dict[Path, _Copy] = {}

    def close(self) -> None:
        """Delete the copies."""
        if self._directory is not None:
            self._directory.cleanup()

    def table(
        self,
        context: datafusion.SessionContext,
        paths: dict[Path, dict[str, str]],
        warnings: list[str],
    ) -> datafusion.DataFrame:
        """Return the rows of `text_files`, and add to `warnings`. Raises `QueryError`."""
        frames = []
        for path, partition in paths.items():
            try:
                copy = self._copy(path)
            except TextError as error:
                raise QueryError(str(error)) from None
            except OSError as error:
                raise QueryError(f"{path}: {error.strerror or error}") from None
            warnings += (f"{path}: {text}" for text in copy.warnings)
            frame = (
                context.read_json(str(copy.path), schema_infer_max_records=1 << 62)
                if copy.path.suffix == ".json"
                else context.read_parquet(str(copy.path))
            )
            for key, value in partition.items():
                if key in frame.schema().names:
                    raise QueryError(f'{path}: "{key}" names a column and a directory; rename one')
                frame = frame.with_column(key, datafusion.lit(pa.scalar(value)))
            frames.append(frame)
        if len(frames) > 1:
            try:
                pa.unify_schemas([x.schema() for x in frames], promote_options="permissive")
            except pa.ArrowException as error:
                raise QueryError(
                    f"{min(paths)} and the files beside it differ ({error}); query each one by itself"
                ) from None
        return reduce(datafusion.DataFrame.union_by_name, frames)

    def _copy(self, path: Path) -> _Copy:
        status, old = path.stat(), self._copies.get(path)
        stamp = status.st_ino, status.st_size, status.st_ctime_ns
        if old is not None and old.stamp == stamp:
            return old
        if old is not None:
            self._copies.pop(path).path.unlink()
        self._directory = self._directory or _new_directory()
        is_csv = format_suffix(path) in _CSV
        new = Path(self._directory.name, secrets.token_hex(8) + (".parquet" if is_csv else ".json"))
        try:
            self._copies[path] = _Copy(
                stamp, new, (convert_csv if is_csv else convert_json)(path, new)
            )
        except BaseException:
            for part in new.parent.glob(f"{new.stem}.*"):
                part.unlink()
            raise
        return self._copies[path]


def remove_stale(directory: Path, prefix: str) -> None:
    """Delete the directories named PREFIX, PID, "-" and more, whose process has died."""
    for path in directory.glob(f"{prefix}*"):
        pid = path.name.removeprefix(prefix).partition("-")[0]
        if pid.isdigit() and not psutil.pid_exists(int(pid)):
            shutil.rmtree(path, ignore_errors=True)


def _new_directory() -> tempfile.TemporaryDirectory[str]:
    remove_stale(Path(tempfile.gettempdir()), _COPIES)
    return tempfile.TemporaryDirectory(prefix=f"{_COPIES}{os.getpid()}-")
