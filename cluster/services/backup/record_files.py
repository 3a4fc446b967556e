"""Reads and writes `nI/dlog` without its node. `node.dlog.storage` describes the layout."""

import contextlib
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise
from pathlib import Path

import msgspec

from cluster.common.exits import OperationFailedError, UnfitEnvironmentError
from node.dlog.directory import DLOG_DIRECTORY, FORMAT
from node.dlog.records import Batch, Head, pack, unpack_head
from node.exits import StartError
from node.formats import NewerFormatError, mark_format, require_known_format
from node.identity import read_identity
from node.storage.guard import read_end
from wal import BatchRef, Kind, LogIdentity, OsFilesystem, Record, RecordHeader, Recovered, WalError
from wal.errors import IdentityMismatchError, OtherFormatError
from wal.frame import record_of
from wal.recovery import refuse_lost
from wal.tools.excerpt import record_at, write_log
from wal.tools.survey import recovered, walk


class Copy(msgspec.Struct, gc=False):
    """A batch in the files of a node. A marker needs no file."""

    head: Head
    directory: str = ""
    position: int = 0


def read_store(fs: OsFilesystem, node_dir: Path, owner: LogIdentity | None) -> Recovered:
    """Check a node's records as its start does. Raises WalError, StartError, OSError."""
    path = node_dir / DLOG_DIRECTORY
    known_end = read_end(node_dir.with_suffix(f".{DLOG_DIRECTORY}"))
    require_known_format(path, FORMAT)
    found = recovered(fs, str(path)) if path.exists() else Recovered(str(path), {})
    if owner is not None and found.identity not in (owner, None):
        raise IdentityMismatchError(f"{path}: these records belong to another node or cluster")
    refuse_lost(found, known_end)
    return found


class RecordFiles:
    """An index of the batches of several nodes. It needs less than 1 KB per batch, like a node."""

    def __init__(self, fs: OsFilesystem) -> None:
        self.copies = defaultdict[int, dict[tuple[int, int], Copy]](dict)
        """By partition, and then by epoch and offset."""
        self.intact: set[int] = set()
        """The nodes that still have every batch that they have acknowledged."""
        self.troubles: dict[int, str] = {}
        """What is wrong with the others."""
        self._fs = fs

    def add(self, node_dir: Path, owner: LogIdentity) -> None:
        """Index a node's batches. From damaged files, take those whose checksums match."""
        directory = str(node_dir / DLOG_DIRECTORY)
        if not node_dir.is_dir():
            self.troubles[owner.node] = "no data"
            return
        try:
            groups = read_store(self._fs, node_dir, owner).groups
            self._index(directory, groups[0].batches if 0 in groups else ())
            self.intact.add(owner.node)
        except (NewerFormatError, OtherFormatError) as error:
            raise UnfitEnvironmentError(str(error)) from None
        except IdentityMismatchError as error:
            self.troubles[owner.node] = str(error)
        except (WalError, StartError, OSError) as error:
            self.troubles[owner.node] = str(error)
            with contextlib.suppress(WalError, StartError, OSError):  # the rest shows as a gap
                identity = read_identity(node_dir)
                if identity and identity.cluster_id == owner.cluster_id.hex():
                    self._index(directory, self._undamaged(directory))

    def _undamaged(self, directory: str) -> Iterator[BatchRef]:
        for sight in walk(self._fs, directory):
            if (found := sight.header) and not sight.damage and found.kind is Kind.BATCH:
                yield BatchRef(found.term, found.base_index, 1, found.payload_len, sight.position)

    def _index(self, directory: str, refs: Iterable[BatchRef]) -> None:
        """Prefer the least compacted copy: the records that replace the others may not be kept."""
        for payload, following in pairwise(refs):
            if following.term or following.base_index != payload.base_index + 1:
                continue
            head = unpack_head(record_at(self._fs, directory, following.position).body)
            own, name = self.copies[head.partition], (head.epoch, head.offset)
            if name not in own or head.size >= own[name].head.size:
                own[name] = Copy(head, directory, payload.position)

    def read(self, copy: Copy) -> Batch:
        """Read a batch. Raises `CommandError`."""
        why = "another batch is in its place"
        try:
            payload = record_at(self._fs, copy.directory, copy.position).body
            if copy.head.matches(payload):
                return Batch(copy.head, payload)
        except (WalError, OSError) as error:
            why = str(error)
        raise OperationFailedError(
            f"{copy.directory}: a batch can no longer be read ({why}); repeat the command"
        )


def write_store(node_dir: Path, owner: LogIdentity, batches: Iterable[Batch]) -> None:
    """Create the record files of a new node. Raises OSError, WalError."""

    def records() -> Iterator[Record]:
        for number, batch in enumerate(batches):
            head, index = batch.head, 2 * number + 1
            yield record_of(RecordHeader(Kind.BATCH, 0, 1, head.epoch, index), batch.payload)
            yield record_of(RecordHeader(Kind.BATCH, 0, 1, 0, index + 1), pack(head))

    write_log(OsFilesystem(), str(node_dir / DLOG_DIRECTORY), owner, records())
    mark_format(node_dir / DLOG_DIRECTORY, FORMAT)
