"""What group 0 stores about the archive. This module needs no Arrow.

    /archive/C/owner                    its revision fences an archiver that has been replaced
    /archive/C/tables/L                 the settings of the log whose first partition has the id L
    /archive/C/segments/L/P/START       one Parquet file of partition P
    /archive/C/trims/L/P                the offset up to which the archiver has decided to trim partition P
    /archive/C/views/NAME               a view

C is the id of the cluster. A restore moves the keys to the new id.
A file counts only while it is listed. Each segment of a partition begins where the last one ends.

Format 2 added the column `_unread` to the files. The archiver rewrites a file that has other columns than its table. If
a segment begins with a gap, the START in its file's name is the offset after that gap.
"""

import contextlib
from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final, Literal, get_args

import msgspec
import psutil

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.archived import TRIMS, archive_prefix
from cluster.client.dlog.errors import LogError
from cluster.client.dlog.map import decoded
from cluster.client.dlog.reserved import STATE_SUFFIX
from cluster.client.types import DefiniteError, prefix_end
from cluster.common.files.paths import FileLock
from node.dlog.catalog import LogSpec, without_default_retention
from node.formats import encode_versioned
from node.kv.model import Compare, Delete, KeyValue, Put, Step

Kind = Literal["int", "float", "text", "bool"]
KINDS: Final[tuple[Kind, ...]] = get_args(Kind)
Columns = dict[str, Kind]
Gap = tuple[int, int]
"""The offsets with start ≤ offset < end."""
DIRECTORY: Final = "archive"
"""In the data directory of the cluster."""
LOCK: Final = ".lock"
"""In `DIRECTORY`. The archiver holds it while it runs, and writes its process id into it."""
PROBLEMS: Final = ".problems"
"""In `DIRECTORY`. The archiver writes there what holds up each table or view."""
ARCHIVER: Final = "the archiver"
"""The name of a problem that holds up everything."""
FORMAT: Final = 2
"""In every JSON value. That of a segment also covers its Parquet file and its index."""
FIXED: Final = ("partition", "offset", "time", "appended", "key", "value")
HIDDEN: Final = ("_key", "_value", "_headers", "_schema", "_epoch")
"""With these, a segment has all that its records had. The first two have the bytes that are Avro or not UTF-8."""
COLUMNS_MAX: Final = 64


class ReplacedError(DefiniteError):
    """Another archiver has taken over."""


class _TableKeywords(msgspec.Struct, frozen=True, kw_only=True):
    starts: tuple[int, ...] | None = None
    """The first offset of each partition when the log was added. None in tables of earlier versions."""
    declared: tuple[str, ...] = ()
    """The columns whose types the user chose. The others widen with their values."""
    keeps_integers: bool = False
    """False if integers were stored as floats, and the archiver has not yet looked for them in the segments."""


class Table(_TableKeywords, frozen=True):
    """How a log is archived."""

    log: str
    columns: Columns | None = None
    """The fields of JSON values that become columns. None: the archiver takes those of the first records."""
    bloom: tuple[str, ...] = ()
    """The columns with a bloom filter, besides `key`."""
    sort_by: tuple[str, ...] = ()
    search: bool = False
    """Whether each segment has a full-text index."""
    trim: bool = False
    """Whether the nodes give up what is archived. Consumers cannot read the archive."""
    segment_s: float = 10.0
    """After this time, the records that have come form a segment."""

    @property
    def inferred(self) -> Columns:
        """The columns whose types follow their values, each with the narrowest type that it may have."""
        own = {x: kind for x, kind in (self.columns or {}).items() if x not in self.declared}
        if self.keeps_integers:
            return own
        # Such a table does not say which columns were declared. Only its floats may be wrong.
        return {x: "int" for x, kind in own.items() if kind == "float"}


class Segment(msgspec.Struct, frozen=True):
    """The committed records of one partition with start ≤ offset < end."""

    partition: int
    start: int
    end: int
    file: str
    rows: int
    size: int
    crc: int
    """CRC-32C of the file. The engines do not check Parquet's own checksums."""
    memory: int
    """Bytes of its rows in Arrow."""
    sorted_by: tuple[str, ...] = ()
    is_indexed: bool = False
    gaps: tuple[Gap, ...] = ()
    """What was trimmed or lost before the archiver could read it."""


class _ViewKeywords(msgspec.Struct, frozen=True, kw_only=True):
    ahead_ms: int | None = None
    """How far in the future timestamps may lie. `create_view` defaults to 0; earlier views have no bound."""
    starts: tuple[tuple[int, ...], ...] = ()
    """For each of `logs`: as `Table.starts`. Empty in views of earlier versions."""
    drops_late: bool | None = None
    """Whether a late record is dropped, or stops the view. `create_view` defaults to False; earlier views drop it."""
    sql: str = ""
    """With "sql": the query."""
    columns: tuple[tuple[str, Kind], ...] = ()
    """With "sql": the fields that the query reads."""
    inferred: tuple[str, ...] | None = None
    """Those of `columns` whose types follow their values. None if the view reads integers as floats."""


class View(_ViewKeywords, frozen=True):
    """A query that runs for ever, and writes its results to the log `name`."""

    name: str
    kind: Literal["tumble", "slide", "session", "join", "sql"]
    logs: tuple[str, ...]
    size_ms: int
    """The length of a window, the gap that ends a session, or the most by which joined times differ."""
    step_ms: int = 0
    """With "slide": from the start of one window to that of the next."""
    keys: tuple[str, ...] = ()
    aggregates: tuple[tuple[str, str], ...] = ()
    """Function and column."""
    lateness_ms: int = 0
    ids: tuple[int, ...] = ()
    """`id_of` its own log, its state log, and each of `logs`."""

    @property
    def is_strict(self) -> bool:
        """Whether a misfit or a too large result stops the view. Views of earlier releases go on, and warn."""
        return self.drops_late is not None

    @property
    def fixed(self) -> Columns:
        """The columns that keep their types, also in the table of the view's source."""
        if self.inferred is None:
            return {x: kind for x, kind in self.columns if kind != "float"}
        return {x: kind for x, kind in self.columns if x not in self.inferred}

    @property
    def state_log(self) -> str:
        """The log that has its position, and its open windows."""
        return self.name + STATE_SUFFIX


def is_archiver_running(directory: Path) -> bool:
    """Tell whether a process holds the `LOCK` of an archive."""
    return FileLock.is_held(directory / LOCK)


def is_archiver_frozen(directory: Path) -> bool:
    """Tell whether a signal has stopped the archiver that runs."""
    with contextlib.suppress(OSError, ValueError, psutil.Error):  # it has just begun, or ended
        return psutil.Process(int((directory / LOCK).read_text())).status() == psutil.STATUS_STOPPED
    return False


def problems_in(directory: Path) -> dict[str, str] | None:
    """Return what holds up each table or view; None if no archiver runs."""
    if not is_archiver_running(directory):
        return None
    with contextlib.suppress(OSError, msgspec.DecodeError):  # it is being written
        return msgspec.json.decode((directory / PROBLEMS).read_bytes(), type=dict[str, str])
    return {}


def _view_in(item: KeyValue) -> View | LogError:
    try:
        return decoded(item, View, newest=FORMAT)
    except LogError as error:
        return error


def id_of(log: LogSpec) -> int:
    """Return what tells a log from an earlier one with the same name."""
    return log.partitions[0].id


def keep_records(admin: Admin, log: LogSpec) -> None:
    """Clear Kafka's default retention, which would delete back-dated events before they are read."""
    if without_default_retention(log) != log:
        admin.update(log.name, without_default_retention)


class Catalog:
    """The methods raise `ClientError`."""

    def __init__(self, admin: Admin) -> None:
        self._run, self._map = admin.session.run, admin.session.map_of(admin.map)
        self._logs, root = admin.logs, archive_prefix(admin)
        self._owner, self._tables = root + b"owner", root + b"tables/"
        self._segments, self._views = root + b"segments/", root + b"views/"
        self._trims = root + TRIMS
        self._guards: list[Compare] = []

    def _below[T](self, prefix: bytes, kind: type[T]) -> dict[bytes, T]:
        return {
            key: decoded(item, kind, newest=FORMAT)
            for key, item in self._run(self._map.below, prefix).items()
        }

    def _change(self, steps: Sequence[Step], compares: Sequence[Compare] = ()) -> bool:
        return self._run(self._map.change, [*self._guards, *compares], steps) > 0

    def take_over(self) -> None:
        """Become the archiver. From now on, no write of an earlier one has an effect, however late it is."""
        revision = self._run(self._map.change, [], [Put(self._owner)])
        self._guards = [Compare(self._owner, "mod_revision", "=", revision)]

    def tables(self) -> dict[int, Table]:
        """Return the archived logs, by `id_of`."""
        return {int(key): table for key, table in self._below(self._tables, Table).items()}

    def _change_if[T](
        self, key: bytes, old: T | None, kind: type[T], step: Step, guards: Sequence[Compare] = ()
    ) -> bool:
        """Take a step if a key still has the value `old`."""
        item = self._run(self._map.get, key)
        if (item and decoded(item, kind, newest=FORMAT)) != old:
            return False
        same = Compare(key, "mod_revision", "=", item.mod_revision if item else 0)
        return self._change([step], [same, *guards])

    def put_table(self, log: int, old: Table | None, new: Table) -> bool:
        """Change the settings of a log, if they still are the `old` ones."""
        key = self._tables + b"%d" % log
        return self._change_if(key, old, Table, Put(key, encode_versioned(new, FORMAT)))

    def decide_trim(
        self, log: int, table: Table, number: int, offset: int, *, guards: Sequence[Compare]
    ) -> bool:
        """Record that a partition will be trimmed, if the `guards` hold and its settings are still `table`."""
        put = Put(self._trims + b"%d/%d" % (log, number), b"%d" % offset)
        return self._change_if(self._tables + b"%d" % log, table, Table, put, guards)

    def drop_table(self, log: int) -> None:
        """Forget a table with its segments."""
        prefixes = (x + b"%d/" % log for x in (self._segments, self._trims))
        self._change(
            [Delete(self._tables + b"%d" % log), *(Delete(x, prefix_end(x)) for x in prefixes)]
        )

    def segments(self, log: int) -> defaultdict[int, list[Segment]]:
        """Return the segments of each partition, in order."""
        for _ in range(5):  # a long list comes in pages, and a merge may fall between two of them
            found = defaultdict[int, list[Segment]](list)
            for segment in self._below(self._segments + b"%d/" % log, Segment).values():
                found[segment.partition].append(segment)
            if all(x.end == y.start for own in found.values() for x, y in pairwise(own)):
                return found
        raise LogError(f"a key under {self._segments.decode()}{log} was deleted; restore it")

    def put_segment(self, log: int, new: Segment, replaced: Sequence[Segment] = ()) -> None:
        """List a file, in place of some others. Only the archiver does that. Raises `ReplacedError`."""
        new_key, *old_keys = (
            self._segments + b"%d/%04d/%020d" % (log, x.partition, x.start)
            for x in (new, *replaced)
        )
        steps: list[Step] = [
            Put(new_key, encode_versioned(new, FORMAT)),
            *(Delete(x) for x in old_keys if x != new_key),
        ]
        if not self._change(steps):
            raise ReplacedError("another archiver has taken over")

    def listed_views(self) -> dict[str, View | LogError]:
        """Return each view by its name, or why its key cannot be read."""
        items = self._run(self._map.below, self._views).items()
        return {name.decode(errors="replace"): _view_in(item) for name, item in items}

    def view(self, name: str) -> View | LogError | None:
        """Return one of `listed_views`, if there is a view of this name."""
        item = self._run(self._map.get, self._views + name.encode())
        return _view_in(item) if item else None

    def views(self) -> list[View]:
        """Return all views whose keys can be read."""
        return [x for x in self.listed_views().values() if isinstance(x, View)]

    def sql_views(self) -> list[View]:
        """Return the views that have a query. Without a state log, it does not read the views' keys."""
        if not any(log.name.endswith(STATE_SUFFIX) for log in self._logs()):
            return []
        return [view for view in self.views() if view.kind == "sql"]

    def views_of(self, log: int) -> list[View]:
        """Return the SQL views that read a log."""
        return [view for view in self.sql_views() if log in view.ids[2:]]

    def view_columns(self, log: int) -> Columns:
        """Return the columns of a log whose types its SQL views have fixed."""
        return {x: kind for view in self.views_of(log) for x, kind in view.fixed.items()}

    def put_view(self, view: View) -> None:
        """Add a view."""
        key = self._views + view.name.encode()
        if not self._change(
            [Put(key, encode_versioned(view, FORMAT))], [Compare(key, "version", "=", 0)]
        ):
            raise LogError(f"the view {view.name} already exists")

    def drop_view(self, name: str | View) -> None:
        """Forget a view. With a `View`, it spares a later one of the same name."""
        if isinstance(name, View):
            key = self._views + name.name.encode()
            self._change_if(key, name, View, Delete(key))
        else:
            self._change([Delete(self._views + name.encode())])
