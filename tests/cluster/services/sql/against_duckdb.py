"""Compares queries of generated files, directories and logs with DuckDB, and exits with 1 on a difference.

    python -m tests.cluster.services.sql.against_duckdb FIRST_SEED --minutes 30

Each seed writes a table, often with the ends of each type's range, as a directory of Parquet, CSV or JSON files with
the extra files that writers leave. It writes another table to a log, of which none, a part or all is archived.
"""

import argparse
import csv
import itertools
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import quote

import duckdb
import polars
import pyarrow.parquet as pq

from cluster.client.types import ClientError
from cluster.services.sql.catalog import DIRECTORY
from cluster.services.sql.tables import archive
from cluster.services.sql.warehouse import Warehouse
from tests.cluster.services.sql.generated import (
    IN_JSON,
    TYPES,
    Query,
    difference,
    query_of,
    table_of,
)
from tests.cluster.services.sql.orders import catch_up, write_values
from tests.support.dlog import WAIT_S, launched
from tests.support.homes import fresh_home

_APPLE_DOUBLE = b"\0\5\x16\7\0\2\0\0Mac OS X".ljust(4096, b"\0")
_IN_CSV = (*IN_JSON, "day", "moment", "k_day")


def _by_pyarrow(rows, root, keys):
    pq.write_to_dataset(rows, root, keys, basename_template="part-{i}.parquet")


def _by_polars(rows, root, keys):
    polars.DataFrame(rows).write_parquet(root, partition_by=keys)


def _by_duckdb(rows, root, keys):
    with duckdb.connect(config={"threads": 1}) as writer:
        writer.register("given", rows)
        writer.execute(f"COPY given TO '{root}' (FORMAT parquet, PARTITION_BY ({', '.join(keys)}))")


def _parts(rows, root, keys, suffix):
    """Yield the path and the rows of each file, in Hive's layout."""
    parts = {}
    for row in rows.to_pylist():
        values = [(key, row.pop(key)) for key in keys]
        names = (
            f"{key}={'__HIVE_DEFAULT_PARTITION__' if x is None else quote(str(x), safe='')}"
            for key, x in values
        )
        parts.setdefault(root.joinpath(*names, f"part-{row['id'] % 2}{suffix}"), []).append(row)
    for path, own in parts.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        yield path, own


def _as_csv(rows, root, keys):
    for path, own in _parts(rows, root, keys, ".csv"):
        with path.open("w", newline="", encoding="utf-8-sig") as file:
            csv.writer(file).writerows([own[0], *(x.values() for x in own)])


def _as_json(rows, root, keys):
    for path, own in _parts(rows, root, keys, ".json"):
        path.write_text("".join(f"{json.dumps(x)}\n" for x in own))


_WRITERS = {
    _by_pyarrow: TYPES, _by_polars: TYPES, _by_duckdb: TYPES, _as_csv: _IN_CSV, _as_json: IN_JSON,
}  # fmt: skip


def _save_result(root):
    """Save the result of a query of a directory into it, as a user does."""
    query, home = f"SELECT count(*) AS n FROM '{root}'", str(root.parent)
    subprocess.run(
        [sys.executable, "-m", "raftdeck", "sql", query, "-o", root / "total.parquet"],
        env=os.environ | {"XDG_RUNTIME_DIR": home, "XDG_STATE_HOME": home},
        capture_output=True,
        check=True,
    )


def _write(rng, place, *, starts_processes):
    """Return rows, their directory, a description of it, and the files that a warning must name."""
    write = rng.choice(list(_WRITERS))
    rows = table_of(rng, _WRITERS[write])
    keys = [x for x in rows.column_names if x.startswith("k_")]
    keys = rng.sample(keys, rng.randint(1 if write in (_by_polars, _by_duckdb) else 0, 2))
    root = place / rng.choice(["sales"] * 6 + ["sales [2026]", "a=b", "größe 50%"])
    write(rows, root, keys)
    part = rng.choice(sorted(x for x in root.rglob("*") if x.is_file()))
    litter = {
        "_SUCCESS": (root / "_SUCCESS", b""),
        "checksum": (part.with_name(f".{part.name}.crc"), b"crc\0"),
        "macOS": (part.with_name(f"._{part.name}"), _APPLE_DOUBLE),
        "empty part": (part.with_stem("failed"), b""),
        "README": (root / "README.txt", b"Sales\n"),
    }
    chosen = [x for x in litter if rng.random() < 0.15]
    for path, content in map(litter.get, chosen):
        path.write_bytes(content)
    if rng.random() < 0.2 and write is _as_csv and starts_processes:
        _save_result(root)
        chosen.append("saved result")
    named = [litter["empty part"][0].name] if "empty part" in chosen else []
    return rows, root, f"{root.name!r} {write.__name__[1:]} by {keys} with {chosen}", named


def differences(seed, *, queries=6, starts_processes=True):
    """Yield a report for each query of one generated directory whose answer is not right."""
    rng = random.Random(seed)
    with tempfile.TemporaryDirectory() as place, Warehouse(threads=2) as warehouse:
        rows, root, layout, named = _write(rng, Path(place), starts_processes=starts_processes)
        for _ in range(queries):
            query = query_of(rng, rows)
            try:
                answer = warehouse.sql(query.text.format(table=f"'{root}'"))
            except ClientError as error:
                problem = difference(query, rows, str(error))
            else:
                warnings = "\n".join(warehouse.warnings)
                problem = difference(query, rows, answer)
                if silent := [x for x in named if x not in warnings]:
                    problem = problem or f"no warning names {silent[0]}"
            if problem:
                yield f"seed {seed}: {layout}\n  {query.text}\n  {problem[:400]}"


def log_differences(seed, cluster, admin, *, queries=6):
    """Do the same for the empty log `log`. No column is declared, and one has odd integers around 2**53."""
    rng = random.Random(seed)
    rows = table_of(rng, IN_JSON)
    large = [rng.choice([1, -1]) * (2**53 + rng.randrange(-9, 9, 2)) for _ in range(len(rows))]
    rows = rows.set_column(rows.column_names.index("j64"), "j64", [large])
    archived = rng.choice([0, len(rows) // 2, len(rows)])
    if archived:
        write_values(admin, *rows[:archived].to_pylist())
        archive(admin, "log", segment_s=0, trim=True)
        catch_up(cluster, admin)
    if archived < len(rows):
        write_values(admin, *rows[archived:].to_pylist())
    exact = "SELECT sum(j64), max('no. ' || j64), max('no. ' || id) FROM {table}"
    chosen = [Query(exact, exact, fits_view=False, may_overflow=False)]
    chosen += [query_of(rng, rows) for _ in range(queries)]
    with Warehouse(cluster, threads=2, timeout=WAIT_S) as warehouse:
        for query in chosen:
            try:
                answer = warehouse.sql(query.text.format(table="log"))
            except ClientError as error:
                answer = str(error)
            if problem := difference(query, rows, answer):
                layout = f"a log with {archived} of {len(rows)} records archived"
                yield f"seed {seed}: {layout}\n  {query.text}\n  {problem[:400]}"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("first", type=int, help="the first seed")
    parser.add_argument("--minutes", type=float, default=0, help="by default, one seed runs")
    options = parser.parse_args()
    end, count = time.monotonic() + 60 * options.minutes, 0
    with fresh_home() as home, launched(home, nodes=1, dlog_groups=1) as (cluster, admin):
        (cluster.spec.data_dir / DIRECTORY).mkdir()
        for seed in itertools.count(options.first):
            admin.create("log", 2)
            for report in (*differences(seed), *log_differences(seed, cluster, admin)):
                count += 1
                print(report, flush=True)
            admin.remove("log")
            if time.monotonic() >= end:
                break
    print(f"seeds {options.first} to {seed}: {count} differences")
    return 1 if count else 0


if __name__ == "__main__":
    sys.exit(main())
