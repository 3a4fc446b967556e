"""Topics are logs: a broker's copy of the catalog, and lookups in it.

Only the session's thread reads the catalog from the cluster. It builds a new `TopicCatalog`, and publishes it with one
assignment. So any thread that takes `Topics.catalog` sees names, partitions and revision of the same moment.
"""

import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Self

from kafka import errors

from cluster.client.dlog import changes
from cluster.client.dlog.admin import Admin
from cluster.client.dlog.changes import NoSuchLogError
from cluster.client.dlog.errors import LogError, ReservedLogError
from cluster.client.dlog.map import decoded
from cluster.client.dlog.reserved import Guard, may_be_reserved
from cluster.client.types import ClientError, NoQuorumDefiniteError
from cluster.emulator.spec import ClusterSpec
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.wire import CodeError
from node.dlog.catalog import CATALOG_KEY, FORMAT, Catalog, LogSpec
from node.kv.model import WAIT_MS_MAX, Compare, KeyValue
from wal.common.quantities import SECOND


@dataclass(frozen=True, slots=True)
class TopicCatalog:
    """All topics at one revision. Nothing changes it after its creation."""

    item: KeyValue | None = None
    """The stored catalog; None if the cluster has none."""
    by_name: Mapping[str, LogSpec] = field(default_factory=dict)
    places: Mapping[int, tuple[LogSpec, int]] = field(default_factory=dict)
    """By the id of a partition: its log and its number."""

    @classmethod
    def decode(cls, item: KeyValue | None) -> Self:
        """Return the catalog that the cluster stores as `item`. Raises `LogError` if it is damaged."""
        logs = decoded(item, Catalog, newest=FORMAT).logs if item else ()
        places = {
            partition.id: (log, number)
            for log in logs
            for number, partition in enumerate(log.partitions)
        }
        return cls(item, by_name={log.name: log for log in logs}, places=places)

    @property
    def revision(self) -> int:
        """The revision of the last change; 0 if the cluster has no catalog."""
        return self.item.mod_revision if self.item else 0

    def find(self, name: str, partition: int) -> LogSpec | None:
        """Return the log of this name, if it exists and has this partition."""
        log = self.by_name.get(name)
        return log if log is not None and 0 <= partition < len(log.partitions) else None


class Topics:
    """Looks up topics, for any thread. A watch keeps the catalog fresh; without a quorum, the last one counts."""

    def __init__(self, admin: Admin, brokers: Brokers, spec: ClusterSpec) -> None:
        self.brokers = brokers
        self.spec = spec
        self.catalog = TopicCatalog()
        self._admin = admin
        self._map = admin.session.map_of(admin.map)
        self._guard = Guard(admin.map)
        self._writable: set[int] = set()
        """The ids of users' logs that are named like those of a view."""
        admin.session.submit(self._watch)

    async def _watch(self) -> None:
        """Wait at our own node. To wait at the leader would keep group 0 busy for ever."""
        own = self._admin.session.map_of(self._admin.map, copy_of=self.brokers.node)
        while True:
            try:
                revision = await own.revision()
                await self._read()
                await own.changed(CATALOG_KEY, CATALOG_KEY + b"\0", revision, step_ms=WAIT_MS_MAX)
            except ClientError:
                await self._map.loop.sleep(SECOND // 4)

    async def _read(self) -> None:
        """Read the catalog, and publish it unless a later read has overtaken this one."""
        item_before = self.catalog.item
        item = await self._map.get(CATALOG_KEY)
        current = self.catalog
        is_newer = item is not None and item.mod_revision > current.revision
        # A catalog that was deleted has no revision to compare.
        was_overtaken = current.item is not item_before
        if is_newer or (not was_overtaken and item != item_before):
            self.catalog = TopicCatalog.decode(item)

    def refresh(self, wait_s: float | None = None) -> None:
        """Make sure that the catalog has all changes up to now. Raises `ClientError`."""
        try:
            self._admin.session.submit(self._read).result(wait_s)
        except TimeoutError:
            raise NoQuorumDefiniteError("the list of topics cannot be read in time") from None

    def unchanged(self) -> Compare:
        """Return the condition that the catalog is still the one that this broker has. Call it before `log`."""
        return Compare(CATALOG_KEY, "mod_revision", "=", self.catalog.revision)

    def log(self, name: str, partition: int = 0) -> LogSpec:
        """Return a log that has a partition. Raises `NoSuchLogError`, or another `ClientError`."""
        if log := self.catalog.find(name, partition):
            return log
        self.refresh()
        if log := self.catalog.find(name, partition):
            return log
        which = f" with a partition {partition}" if partition else ""
        raise NoSuchLogError(f"there is no topic {name[:300]!r}{which}")

    def check_writable(self, log: LogSpec) -> None:
        """Raise `CodeError` for a log of a view, as Kafka does for its internal topics; or another `ClientError`."""
        catalog = self.catalog
        if self._needs_guard(log, catalog):
            try:
                self._guard.check_write(log, catalog.by_name)
            except ReservedLogError as error:
                raise CodeError(errors.InvalidTopicError, str(error)) from None
            self._writable.add(log.partitions[0].id)

    def _needs_guard(self, log: LogSpec, catalog: TopicCatalog) -> bool:
        """Tell whether only the cluster can say if a log belongs to a view."""
        return (
            may_be_reserved(log.name, catalog.by_name)
            and log.partitions[0].id not in self._writable
        )

    def is_known_writable(self, name: str, partition: int) -> bool:
        """Tell whether `log` and `check_writable` would accept a partition now, without asking the cluster."""
        catalog = self.catalog
        log = catalog.find(name, partition)
        return log is not None and not self._needs_guard(log, catalog)

    def id_of(self, name: str, partition: int) -> int:
        """Return the id of a partition. Raises as `log` does."""
        return self.log(name, partition).partitions[partition].id

    def name_of(self, wanted: uuid.UUID | None) -> str:
        """Return the name for a topic id. Raises `CodeError`."""
        return self.with_id(wanted).name

    def with_id(self, wanted: uuid.UUID | None) -> LogSpec:
        """Return the log for a topic id. Raises `CodeError`."""
        for log in self.logs:
            if topic_id(log) == wanted:
                return log
        raise CodeError(errors.UnknownTopicIdError)

    @property
    def logs(self) -> tuple[LogSpec, ...]:
        """All logs."""
        return tuple(self.catalog.by_name.values())

    def update(self, name: str, change: Callable[[LogSpec], LogSpec], *, is_trial: bool) -> None:
        """Change a topic, or only try whether that would work. Raises `ClientError`."""
        self.refresh()
        old = self.log(name)
        new = change(old)
        changes.with_log(Catalog(self.logs), new)
        if is_trial:
            self._guard.check_change(old, new)
        else:
            self._admin.update(name, change)
            self.refresh()

    def default_replicas(self) -> int:
        """Return the replication factor of a topic that names none."""
        return self._admin.replication().n


def check_name(name: str) -> None:
    """Raise `CodeError` unless a topic may have this name."""
    try:
        changes.check(LogSpec(name), None)
    except LogError:
        text = "a topic's name must have 1 to 249 letters, digits, '.', '_' or '-'"
        raise CodeError(errors.InvalidTopicError, text) from None
    if name in (".", ".."):
        raise CodeError(errors.InvalidTopicError, "a topic cannot be named '.' or '..'")


def topic_id(log: LogSpec) -> uuid.UUID:
    """Return the id of a topic. A later topic of the same name has another one."""
    return uuid.UUID(int=1 << 126 | log.partitions[0].id)
