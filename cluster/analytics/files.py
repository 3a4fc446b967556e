"""Files as tables. The engine reads CSV and JSON lines from clean temporary copies."""

from __future__ import annotations

import glob
import os
import secrets
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator
from functools import reduce
from pathlib import Path
from typing import Any, Final, NamedTuple

import datafusion
import msgspec
import psutil
import pyarrow as pa

from cluster.analytics.csv_files import convert_csv
from cluster.analytics.fields import EXACT_MAX, is_storable, is_unicode, kinds_in, object_of, typed
from cluster.dlog.errors import QueryError
from cluster.system.closing import Closing
from cluster.system.text import TextError, lines_of, pieces_of

_CSV: Final = (".csv", ".tsv")
_JSON: Final = (".json", ".jsonl", ".ndjson")
_COPIES: Final = "raftdeck-sql-"


class _Copy(NamedTuple):
    stamp: tuple[int, int, int]
    """The original's inode, size and time of change."""
    path: Path
    warnings: list[str]


def text_files(name: str) -> list[Path]:
    """Return the files of a path, pattern or directory, if they are all CSV or JSON lines."""
    path = Path(name).expanduser() if name.startswith("~/") else Path(name.removeprefix("file://"))
    if path.is_dir():
        paths = [x for x in path.rglob("*") if not x.name.startswith((".", "_"))]
    else:
        paths = [path] if path.exists() else list(map(Path, glob.glob(str(path))))
    paths = sorted(x for x in paths if x.is_file())
    return paths if all(x.suffix.lower() in (*_CSV, *_JSON) for x in paths) else []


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
        self, context: datafusion.SessionContext, paths: list[Path], warnings: list[str]
    ) -> datafusion.DataFrame:
        """Return the rows of `text_files`, and add to `warnings`. Raises `QueryError`."""
        frames = []
        for path in paths:
            try:
                copy = self._copy(path)
            except TextError as error:
                raise QueryError(str(error)) from None
            except OSError as error:
                raise QueryError(f"{path}: {error.strerror or error}") from None
            warnings += (f"{path}: {text}" for text in copy.warnings)
            frames.append(
                context.read_json(str(copy.path), schema_infer_max_records=1 << 62)
                if copy.path.suffix == ".json"
                else context.read_parquet(str(copy.path))
            )
        if len(frames) > 1:
            try:
                pa.unify_schemas([x.schema() for x in frames], promote_options="permissive")
            except pa.ArrowException as error:
                raise QueryError(
                    f"{paths[0]} and the files beside it differ ({error}); query each one by itself"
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
        is_csv = path.suffix.lower() in _CSV
        new = Path(self._directory.name, secrets.token_hex(8) + (".parquet" if is_csv else ".json"))
        try:
            self._copies[path] = _Copy(
                stamp, new, (convert_csv if is_csv else _convert_json)(path, new)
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


def _objects(path: Path) -> Iterator[tuple[int, dict[str, Any]]]:
    with path.open("rb") as stream:
        for number, line in lines_of(pieces_of(stream, path), path):
            if (fields := object_of(line)) is None or not all(map(is_unicode, fields)):
                reason = "it is not a JSON object; write one object on each line (JSON Lines)"
                raise TextError(path, reason, line=number)
            yield number, fields


def _convert_json(path: Path, target: Path) -> list[str]:
    """Give each top-level field one type, as in a log. Lists and objects are left to the engine."""
    kinds = kinds_in(fields for _, fields in _objects(path))
    counts, first = Counter[tuple[str, str]](), dict[tuple[str, str], int]()
    with target.open("wb") as file:
        for number, fields in _objects(path):
            for name, value in fields.items():
                problem = ""
                if name not in kinds:
                    if not is_storable(value):
                        fields[name], problem = (
                            None,
                            "has a NaN or broken text, and is read as NULL",
                        )
                elif kinds[name] != "float" or type(value) is not int or abs(value) > EXACT_MAX:
                    fields[name], problem = typed(kinds[name], value)
                if problem:
                    counts[name, problem] += 1
                    first.setdefault((name, problem), number)
            file.write(msgspec.json.encode(fields) + b"\n")
    if not target.stat().st_size:
        raise TextError(path, "it is empty")
    return [
        f'the field "{name}" {problem} (lines: {count:,}, first: {first[name, problem]})'
        for (name, problem), count in counts.items()
    ]
