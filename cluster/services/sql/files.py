"""Files as tables. The engine reads CSV and JSON lines from clean temporary copies."""

import os
import secrets
import shutil
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple, override

import datafusion
import psutil
import pyarrow as pa

from cluster.client.dlog.errors import QueryError
from cluster.common.closing import Closing
from cluster.common.text.plain import TextError
from cluster.services.sql.csv_files import convert_csv
from cluster.services.sql.doubts import Converted, Doubts
from cluster.services.sql.json_files import convert_json
from cluster.services.sql.listing import CSV, Listing
from cluster.services.sql.partitions import Keys
from cluster.services.sql.syntax import quoted
from cluster.services.sql.unpack import format_suffix

_COPIES: Final = "raftdeck-sql-"


class _Copy(NamedTuple):
    stamp: list[tuple[Path, int, int, int]]
    """Each original's path, inode, size and time of change."""
    path: Path
    converted: Converted


class Files(Closing):
    """Keeps one copy of a table until one of its files changes."""

    def __init__(self) -> None:
        self._directory: tempfile.TemporaryDirectory[str] | None = None
        self._copies: dict[str, _Copy] = {}

    @override
    def close(self) -> None:
        """Delete the copies."""
        if self._directory is not None:
            self._directory.cleanup()

    def table(
        self,
        context: datafusion.SessionContext,
        name: str,
        paths: Listing,
        warnings: list[str],
        found: Keys | None = None,
    ) -> tuple[datafusion.DataFrame, Doubts]:
        """Return the rows of `text_files` for `Doubts.read`. Add to `warnings` and `found`. Raises `QueryError`."""
        try:
            copy = self._copy(name, paths)
        except TextError as error:
            raise QueryError(str(error)) from None
        except OSError as error:
            raise QueryError(f"{error.filename or name}: {error.strerror or error}") from None
        warnings += copy.converted.warnings
        if copy.path.suffix == ".parquet":
            frame = context.read_parquet(copy.path.as_uri())
        else:
            frame = _json_table(context, copy)
            if keys := {key for own in paths.values() for key in own}:
                keys_last = sorted(frame.schema().names, key=lambda x: x in keys)
                frame = frame.select(*(datafusion.col(quoted(x)) for x in keys_last))
        if found is not None:
            found.add(paths.values())
        doubts = copy.converted.doubts
        if labels := copy.converted.labels:
            doubts = replace(doubts, totals=[x.total_in(frame) for x in labels])
        return frame, doubts

    def _copy(self, name: str, paths: Listing) -> _Copy:
        statuses, old = {path: path.stat() for path in paths}, self._copies.get(name)
        stamp = [(path, x.st_ino, x.st_size, x.st_ctime_ns) for path, x in statuses.items()]
        if old is not None and old.stamp == stamp:
            return old
        if old is not None:
            self._copies.pop(name).path.unlink()
        self._directory = self._directory or _new_directory()
        is_csv = format_suffix(min(paths)) in CSV
        new = Path(self._directory.name, secrets.token_hex(8) + (".parquet" if is_csv else ".json"))
        try:
            converted = convert_csv(paths, new) if is_csv else convert_json(paths, new)
            self._copies[name] = _Copy(stamp, new, converted)
        except BaseException:
            for part in new.parent.glob(f"{new.stem}.*"):
                part.unlink()
            raise
        return self._copies[name]


def _json_table(context: datafusion.SessionContext, copy: _Copy) -> datafusion.DataFrame:
    url = copy.path.as_uri()
    numbers = copy.converted.numbers
    inferred = context.read_json(url, schema_infer_max_records=1 << 62).schema()
    schema = pa.schema(
        [
            x.with_type(pa.float64()) if x.name in numbers and x.type != pa.int64() else x
            for x in inferred
        ]
    )
    return context.read_json(url, schema=schema)


def remove_stale(directory: Path, prefix: str) -> None:
    """Delete the directories named PREFIX, PID, "-" and more, whose process has died."""
    for path in directory.glob(f"{prefix}*"):
        pid = path.name.removeprefix(prefix).partition("-")[0]
        if pid.isdigit() and not psutil.pid_exists(int(pid)):
            shutil.rmtree(path, ignore_errors=True)


def _new_directory() -> tempfile.TemporaryDirectory[str]:
    remove_stale(Path(tempfile.gettempdir()), _COPIES)
    return tempfile.TemporaryDirectory(prefix=f"{_COPIES}{os.getpid()}-")
