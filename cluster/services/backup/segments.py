"""Chooses the files of the archive that a new cluster gets. It builds their full-text indexes again."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from cluster.client.dlog.errors import LogError
from cluster.emulator.spec import ClusterSpec
from cluster.services.backup.logs import Loss, loss_in
from cluster.services.backup.own_keys import OwnKeys, archive_root
from cluster.services.backup.partitions import Rebuilt
from cluster.services.sql.catalog import DIRECTORY, Segment, Table, id_of
from node.limits import MIB
from wal import OsFilesystem
from wal.checksum import crc32c
from wal.common.extras import require
from wal.filesystem import ReadFile


def pieces_of(file: ReadFile) -> Iterator[bytes]:
    """Yield the content of a file, and close it."""
    with closing(file):
        for offset in range(0, file.size(), MIB):
            yield file.pread(MIB, offset)


def size_and_crc(pieces: Iterable[bytes]) -> tuple[int, int]:
    """Return what a `Segment` says about its file."""
    size = crc = 0
    for piece in pieces:
        size, crc = size + len(piece), crc32c(piece, crc)
    return size, crc


def is_plain_name(name: str) -> bool:
    """Tell whether a name stays inside the archive. Any client can write the keys that list the files."""
    return name.endswith(".parquet") and name.isprintable() and Path(name).name == name


class ArchiveFiles:
    """The archive of a cluster, as group 0 lists it."""

    def __init__(self, spec: ClusterSpec, own: OwnKeys, fs: OsFilesystem) -> None:
        self.losses: list[Loss] = []
        self._directory, self._fs = spec.data_dir / DIRECTORY, fs
        root = archive_root(spec.cluster_id)
        self._tables = tables = own.decoded(root + b"tables/", Table)
        self._logs = {id_of(x): x for x in own.catalog.logs if b"%d" % id_of(x) in tables}
        self._adopted: set[str] = set()
        self._segments = defaultdict[tuple[int, int], list[Segment]](list)
        for log in self._logs:
            for segment in own.decoded(root + b"segments/%d/" % log, Segment).values():
                self._segments[log, segment.partition].append(segment)

    @property
    def listed(self) -> Sequence[Segment]:
        """The segments of all logs."""
        return [segment for own in self._segments.values() for segment in own]

    def content(self, segment: Segment) -> Iterator[bytes]:
        """Yield a file in pieces. Raises OSError."""
        return pieces_of(self._fs.open_read(str(self._directory / segment.file)))

    def damage(self, segment: Segment) -> str:
        """Return what is wrong with a file, if anything."""
        path = self._directory / segment.file
        if not is_plain_name(segment.file):
            return f"{segment.file!r} is not the name of a segment"
        try:
            is_intact = size_and_crc(self.content(segment)) == (segment.size, segment.crc)
        except OSError as error:
            return f"{path}: {error.strerror}"
        return "" if is_intact else f"{path}: the checksum does not match"

    def adopt_unlisted(self) -> None:
        """Add the files that an outdated group 0 does not know. They may have replaced the listed ones."""
        listed = {segment.file for segment in self.listed}
        for path in sorted(self._directory.glob("*.parquet")):
            if path.name not in listed:
                try:
                    self._adopt(path)
                except (ImportError, LogError, OSError) as error:
                    text = f"{DIRECTORY}/{path.name} stays with the old data: {error}"
                    self.losses.append(Loss("archive", text))

    def _adopt(self, path: Path) -> None:
        require("analytics", "pyarrow")
        from cluster.services.sql.segments import FileName, read_segment

        name = FileName.of(path)
        log = name and self._logs.get(name.log)
        if not name or not log or name.partition >= len(log.partitions):
            raise LogError("it belongs to no known table")
        rows = read_segment(path)
        size, crc = size_and_crc(pieces_of(self._fs.open_read(str(path))))
        found = Segment(*name[1:], path.name, len(rows), size, crc, rows.nbytes)
        self._segments[name.log, name.partition].append(found)
        self._adopted.add(found.file)

    def chain(self, partition: Rebuilt) -> list[Segment]:
        """Return intact segments of a partition that follow each other. Note the rest in `losses`."""
        log, number, kept = partition.log, partition.number, list[Segment]()
        found = sorted(self._segments[id_of(log), number], key=lambda x: (x.start, -x.end))
        table = self._tables.get(b"%d" % id_of(log))
        if table and table.starts and number < len(table.starts):
            partition.reach(table.starts[number])
        if not found:
            return []
        damages = {segment: self.damage(segment) for segment in found}
        end = found[0].start

        def lose(stop: int) -> None:
            why = (text for x, text in damages.items() if text and x.start < stop and end < x.end)
            text = f"the archive lacks them ({next(why, 'no file is listed')})"
            self.losses.append(loss_in(log, number, "archive", range(end, stop), text))
            kept[-1:] = [replace(x, end=stop, gaps=(*x.gaps, (end, stop))) for x in kept[-1:]]

        last = max(segment.end for segment in found)
        partition.reach(last)
        on_nodes = max([partition.start, *(gap.stop for gap in partition.gaps)])
        for segment in found:
            if damages[segment] or segment.start < end:
                continue
            if segment.start > end:
                if on_nodes < segment.start:
                    break  # the archiver takes the rest from the nodes again
                lose(segment.start)
            kept.append(replace(segment, is_indexed=False))
            end = segment.end
        if end < min(last, on_nodes):
            lose(min(last, on_nodes))
        if kept and (first := found[0].start) < kept[0].start:
            kept[0] = replace(kept[0], start=first, gaps=((first, kept[0].start), *kept[0].gaps))
        known = max((x.end for x in found if x.file not in self._adopted), default=found[0].start)
        if known < end:
            text = (
                "the group offsets that go with these archived rows may be lost; the rows stay, so"
                " SQL and views count them twice if a program produces them again"
            )
            self.losses.append(loss_in(log, number, "transaction", range(known, end), text))
        return kept
