"""The paper's nine tables beside what was measured."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from cluster.bench.charts import Chart
from cluster.bench.page import Section
from cluster.bench.replication.contestants import size_text
from cluster.bench.replication.page import Rows, notes_of
from cluster.bench.report import BenchReport, Ratio, judge, quotient

LOGS: Final = "logs"
PER_ENTRY: Final = "per_entry"
GROUPED: Final = "grouped"
FEWEST: Final = "fewest_logs"
"""The fewest logs, measured again by turns with the most. These two give the growth."""
SYSTEMS: Final = {
    LOGS: "independent logs",
    PER_ENTRY: "SMR, sync per entry",
    GROUPED: "SMR, group commit",
}

NODES: Final = (3, 5, 7, 9, 11)
SMR_CLAIMED: Final = (
    (400, 375, 350, 325, 300),
    (420, 390, 370, 340, 310),
    (450, 400, 375, 350, 320),
)
WAL_CLAIMED: Final = (
    (800, 850, 900, 950, 1000),
    (810, 860, 920, 970, 1020),
    (830, 880, 930, 980, 1050),
)
"""MB/s in tables 1 to 3, and 4 to 6. Tables 7 to 9 repeat them."""

_REASON: Final = (
    "The paper is 'Efficient Management of Disk Throughput in Distributed Architectures'."
    " It compares a whole with its part. State machine replication (SMR) contains a write-ahead log"
    " (WAL): every node writes each entry to its own. The WAL results add up files that nobody replicates,"
    " and the SMR results count an entry once although N nodes store it. ALL COPIES counts them in the"
    " same way. Here all nodes share one disk and its cores; the paper does not name its machines."
    " Nor does it say how its three sets of tables differ, so the three entry sizes are ours."
)


def claimed(place: int) -> dict[str, dict[int, float]]:
    """Return the two curves of the paper's first, second or third set of tables (`place` from 0)."""
    both = {"claimed WAL": WAL_CLAIMED, "claimed SMR": SMR_CLAIMED}
    return {name: dict(zip(NODES, sets[place], strict=True)) for name, sets in both.items()}


def _by_size(rows: Rows) -> dict[str, Rows]:
    sizes = sorted({row["value_bytes"] for row in rows})
    return {size_text(size): [row for row in rows if row["value_bytes"] == size] for size in sizes}


def _speed(row: Mapping[str, Any], system: str) -> float:
    return float(row[system]["mb_per_s"])


def ratios(rows: Rows) -> list[Ratio]:
    """Return how the logs grow, and what group commit gains with the fewest nodes. None has a limit."""
    found = []
    for size, own in _by_size(rows).items():
        first, last, name = own[0], own[-1], size.replace(" ", "")
        gain = quotient(_speed(first, GROUPED), _speed(first, PER_ENTRY))
        found.append(judge(f"group_commit_vs_per_entry_{first['nodes']}_{name}", gain, None))
        if FEWEST in last:
            found.append(
                judge(f"logs_{last['nodes']}_vs_{first['nodes']}_{name}", _growth(own), None)
            )
    return found


def _growth(own: Rows) -> float:
    return _speed(own[-1], LOGS) / _speed(own[-1], FEWEST)


def sections(report: BenchReport) -> list[Section]:
    """Return the tables and the programs."""
    rows = report.section("measured")
    sets = [(place, *each) for place, each in enumerate(_by_size(rows).items())]
    found = [Section("SMR and WAL", [_REASON, *notes_of(rows)])] if rows else []
    found += [_charts(*each) for each in sets]
    found += [
        table for kind in zip(*(_tables(*each) for each in sets), strict=True) for table in kind
    ]
    if again := [row for row in rows if FEWEST in row]:
        text = "The rows above were measured minutes apart. With --emulated, each log has a disk of its own."
        cells = [(size_text(x["value_bytes"]), _speed(x, FEWEST), _speed(x, LOGS)) for x in again]
        columns = ("ENTRY", f"SUM OF {rows[0]['nodes']}", f"SUM OF {rows[-1]['nodes']}")
        found.append(
            Section(
                "The smallest and the largest number of logs, measured alternately, in MB/s",
                [text],
                columns,
                cells,
            )
        )
    found.append(_programs(report.section("programs")))
    return found


def _charts(place: int, size: str, rows: Rows) -> Section:
    """Give each system a linear scale of its own: they lie so far apart that a common one would hide the trends."""
    wal, smr = claimed(place).values()
    charts = [Chart("The paper, MB/s", {"WAL": wal, "SMR": smr}, linear=True)]
    for system, name in SYSTEMS.items():
        curve = {row["nodes"]: _speed(row, system) for row in rows}
        # The order of the curves decides their colours, which must match the one legend.
        curves = {"WAL": curve} if system == LOGS else {"WAL": {}, "SMR": curve}
        charts.append(Chart(f"Here: {name}, MB/s", curves, linear=True))
    return Section(f"Graph {7 + place}, measured with entries of {size}", charts=charts)


def _tables(place: int, size: str, rows: Rows) -> Iterator[Section]:
    """Yield the three tables of one set."""
    wal, smr = claimed(place).values()
    figures = [
        {
            "NODES": (nodes := row["nodes"]),
            "CLAIMED SMR": smr.get(nodes),
            "CLAIMED WAL": wal.get(nodes),
            "SYNC PER ENTRY": _speed(row, PER_ENTRY),
            "GROUP COMMIT": _speed(row, GROUPED),
            "ALL COPIES": nodes * _speed(row, GROUPED),
            "SUM OF LOGS": _speed(row, LOGS),
            "ONE LOG": _speed(row, LOGS) / nodes,
        }
        for row in rows
    ]
    for first, name, columns in (
        (1, "SMR", ("CLAIMED SMR", "SYNC PER ENTRY", "GROUP COMMIT")),
        (4, "WAL", ("CLAIMED WAL", "SUM OF LOGS", "ONE LOG")),
        (
            7,
            "SMR vs WAL",
            (
                "CLAIMED SMR",
                "CLAIMED WAL",
                "SYNC PER ENTRY",
                "GROUP COMMIT",
                "ALL COPIES",
                "SUM OF LOGS",
            ),
        ),
    ):
        cells = [[line[column] for column in ("NODES", *columns)] for line in figures]
        title = f"Table {first + place}: {name} in MB/s, measured with entries of {size}"
        yield Section(title, (), ("NODES", *columns), cells)


def _programs(rows: Rows) -> Section:
    text = (
        "The SMR program prints lines per second of a file that has nothing to do with its nodes. The WAL"
        " program has no nodes. Neither syncs, so both measure the page cache. They run in Python here."
    )
    cells = [
        (
            x["program"],
            x["step"],
            x["printed"],
            x["size"],
            x["size"] / x["seconds"] / 1e6,
            x.get("sync_seconds"),
        )
        for x in rows
    ]
    columns = ("PROGRAM", "STEP", 'PRINTS "MB/S"', "BYTES", "TRUE MB/S", "A SYNC ADDS, S")
    return Section("The paper's two programs", [text], columns, cells)
