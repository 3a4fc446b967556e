"""The offsets that an archive lacks, because they were trimmed or lost before it had them. It needs no Arrow."""

from collections.abc import Iterable, Mapping, Sequence

from cluster.services.sql.catalog import Gap, Segment, Table


def start_of(starts: Sequence[int] | None, number: int, unknown: int) -> int:
    """Look a partition up in `Table.starts`. One that was added later counts from offset 0."""
    if starts is None:
        return unknown
    return starts[number] if number < len(starts) else 0


def archived_to(table: Table, number: int, segments: Sequence[Segment], first: int) -> int:
    """Return where the next segment of a partition begins. The nodes begin at `first`."""
    return segments[-1].end if segments else start_of(table.starts, number, first)


def gaps_of(table: Table, number: int, segments: Sequence[Segment], first: int) -> list[Gap]:
    """Return the gaps of a partition. Read `first` before `segments`, or the archiver's own trim looks like one."""
    end = archived_to(table, number, segments, first)
    return joined([*(gap for segment in segments for gap in segment.gaps), (end, first)])


def joined(gaps: Iterable[Gap]) -> list[Gap]:
    """Sort gaps, drop the empty ones, and merge those that touch."""
    found: list[Gap] = []
    for start, end in sorted(gaps):
        if found and start <= found[-1][1]:
            found[-1] = found[-1][0], max(end, found[-1][1])
        elif start < end:
            found.append((start, end))
    return found


def count_of(gaps: Iterable[Gap]) -> int:
    """Return the number of offsets in some gaps."""
    return sum(end - start for start, end in joined(gaps))


def gap_warnings(log: str, gaps: Mapping[int, Sequence[Gap]]) -> list[str]:
    """Return one line if any partition has a gap."""
    firsts = [(number, *min(own)) for number, own in gaps.items() if own]
    if not firsts:
        return []
    number, start, end = min(firsts)
    first = f"{start} to {end - 1}" if end - start > 1 else f"offset {start}"
    text = (
        f"{log}: records are missing, because they were lost or trimmed without being archived"
        f" (offsets: {sum(map(count_of, gaps.values())):,}, first: partition {number}, {first})"
    )
    return [text]


def removal_warnings(log: str, starts: Mapping[int, int]) -> list[str]:
    """Return one line if a table or a view begins behind offset 0 in any partition."""
    if not (count := sum(starts.values())):
        return []
    return [f"{log}: its oldest records were removed by retention or a trim (offsets: {count:,})"]
