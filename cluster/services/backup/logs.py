"""The distributed logs and their archive, as a backup or a recovery passes them to a new cluster."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Literal

import msgspec

from cluster.services.sql.catalog import Segment
from node.dlog.catalog import LogSpec
from node.dlog.epochs import PartitionState
from node.dlog.records import Batch

Kind = Literal["records", "tail", "transaction", "offset", "archive", "view", "setting"]

Show = Callable[[str], None]
"""Is told what a long command is doing now."""


def show_nothing(_: str) -> None:
    """The `Show` of a caller that wants no progress."""


class Loss(msgspec.Struct, frozen=True, omit_defaults=True):
    """Something that was not kept. With the kind "tail", nobody knows whether it existed."""

    kind: Kind
    text: str
    log: str | None = None
    partition: int | None = None
    start: int | None = None
    end: int | None = None
    """The offset after the last one."""


def loss_in(log: LogSpec, number: int, kind: Kind, span: range, why: str) -> Loss:
    """Describe the loss of some offsets of a partition."""
    text = f"log {log.name}, partition {number}, offsets {span.start} to {span.stop - 1}: {why}"
    return Loss(kind, text, log.name, number, span.start, span.stop)


class LogTotals(msgspec.Struct, frozen=True):
    """What is kept of one log. `records` counts offsets, except those of transaction markers."""

    name: str
    partitions: int
    records: int
    archived_rows: int


class Manifest(msgspec.Struct, frozen=True):
    """Everything but the records and files themselves. No epoch and no transaction is open."""

    partitions: dict[int, PartitionState] = {}
    """By id. A partition that is not here is empty."""
    segments: dict[int, list[Segment]] = {}
    """The archive, by the id of a log's first partition."""
    batches: int = 0
    totals: list[LogTotals] = []
    losses: list[Loss] = []

    @property
    def missing(self) -> list[Loss]:
        """The losses of records and archived rows, which make a backup incomplete."""
        return [loss for loss in self.losses if loss.kind in ("records", "tail", "archive")]

    @property
    def files(self) -> list[Segment]:
        """The segments of all logs."""
        return [segment for own in self.segments.values() for segment in own]


@dataclass(frozen=True, slots=True)
class Logs:
    """A manifest with readers of what it lists. They may be called repeatedly, and raise `CommandError`."""

    manifest: Manifest = field(default_factory=Manifest)
    batches: Callable[[], Iterable[Batch]] = tuple
    """In the order of their offsets within each partition."""
    content: Callable[[Segment], Iterable[bytes]] = lambda _: ()
    """The file of a segment, in pieces."""
    has_current_settings: bool = True
    """False after a recovery: the lost nodes may have known later settings."""

    def shown_batches(self, show: Show, phase: str) -> Iterator[Batch]:
        """Yield `batches`, and show their progress."""
        for done, batch in enumerate(self.batches(), 1):
            yield batch
            show(f"{phase}, {100 * done // self.manifest.batches}%")
