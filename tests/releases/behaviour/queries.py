"""Seeded tables, queries from a typed grammar, and the answers of one side.

Each query has one right answer: it orders by all its columns or not at all, and its floats are multiples of a quarter
until they are aggregated.
"""

import json
import random
import re
import signal
import tempfile
from pathlib import Path

from tests.releases.behaviour.sides import write_files

TOO_SLOW = "no answer within the CPU time"
KEYS = {
    "yr": ("2024", "2025", "2026"),
    "mon": ("01", "02", "11"),
    "shard": ("2", "9", "10"),
    "iso": ("2025-12-31", "2026-01-15", "2026-03-01"),
    "ymd": ("20251231", "20260115", "20260301"),
    "zone": ("east", "north", "west"),
}
"""The `KEY=VALUE` directories of the table `parts`."""
COLUMNS = {
    "int": "id ; qty ; cost ; qty ; <digit>",
    "real": "weight",
    "text": "item ; note",
    "date": "CAST(sold AS DATE)",
    "bool": "<int> <cmp> <int> ; item <cmp> 'fig' ; qty IS NULL ; <date> <cmp> <day>",
}
KEY_USES = {
    "int": "CAST(<number_key> AS BIGINT) ; length(<key>)",
    "real": "CAST(<number_key> AS DOUBLE)",
    "text": "zone ; CAST(<key> AS VARCHAR) ; substr(<key>, 1, 4) ; (<key> || '')",
    "date": "CAST(<date_key> AS DATE) ; to_date(ymd, '%Y%m%d')",
    "bool": "yr <cmp> 2025 ; yr <cmp> '2025' ; mon = '02' ; shard <cmp> 9 ; shard IN ('2', '10')"
    " ; <date_key> <cmp> <day> ; iso <cmp> '2026-01-15' ; ymd <cmp> '20260115' ; <key> LIKE '2%'",
}
GRAMMAR = {
    "int": "(<int> + <int>) ; (<int> - <int>) ; (<int> * <digit>) ; (<int> / <digit>) ; (<int> % <digit>)"
    " ; abs(<int>) ; (- <int>) ; coalesce(<int>, <int>) ; nullif(<int>, <int>) ; greatest(<int>, <int>)"
    " ; CASE WHEN <bool> THEN <int> ELSE <int> END ; length(<text>) ; date_part('year', <date>)"
    " ; CAST(floor(<real>) AS BIGINT)",
    "real": "(<real> + <int>) ; (<real> * <digit>) ; round(<real>) ; abs(<real>) ; CAST(<int> AS DOUBLE)",
    "text": "upper(<text>) ; (<text> || <text>) ; substr(<text>, <digit>) ; coalesce(<text>, 'a + b')"
    " ; replace(<text>, 'e', '''') ; CAST(<int> AS VARCHAR) ; CAST(<date> AS VARCHAR)",
    "date": "(<date> + INTERVAL '<digit> days') ; CAST(date_trunc('month', <date>) AS DATE) ; coalesce(<date>, <day>)",
    "bool": "(<bool> AND <bool>) ; (<bool> OR <bool>) ; NOT (<bool>) ; <int> BETWEEN 0 AND <int>"
    " ; <int> IN (1, 2, <digit>) ; <text> LIKE '%e%' ; <real> <cmp> <int> ; <date> <cmp> <day>",
    "value": "<int> ; <int> ; <real> ; <text> ; <date> ; (<bool>)",
    "total": "count(*) ; count(DISTINCT <text>) ; sum(<int>) ; min(<int>) ; max(<int>)"
    " ; sum(<int>) FILTER (WHERE <bool>)",
    "aggregate": "<total> ; <total> - <total> ; avg(<int>) ; sum(<real>) ; max(<text>) ; min(<date>)",
    "window": "row_number() ; sum(<int>) ; lag(<int>) ; count(*) ; rank()",
    "where": " ; WHERE <bool>",
    "order": " ; ORDER BY a, b ; ORDER BY 2 DESC, 1 <limit> ; ORDER BY <of_b>, a, b <limit>",
    "limit": " ; LIMIT <digit> ; LIMIT <digit> OFFSET 1",
    "rows": "SELECT <value> AS a, <int> AS b FROM <table> <where>",
    "groups": "SELECT <group> AS a, <total> AS b FROM <table> <where> GROUP BY 1",
    "group": "item ; <text> ; <date>",
    "query": "<rows> <order> ; <groups> <order> ; <groups> HAVING <total> <cmp> <digit> <order>"
    " ; SELECT <aggregate> AS a, <aggregate> AS b FROM <table> <where>"
    " ; SELECT DISTINCT <value> FROM <table> <where> ; SELECT <aggregate> FROM <table> GROUP BY item"
    " ; SELECT id AS a, <window> OVER (PARTITION BY <text> ORDER BY id) AS b FROM <table> <order>"
    " ; SELECT label AS a, <total> AS b FROM <table> <join> 'labels.csv' USING (item) GROUP BY label <order>"
    " ; WITH t AS (<groups>) SELECT a, <of_b> AS c FROM t ; SELECT a, <chain> AS c FROM (<rows>) AS t"
    " ; SELECT <int> AS a FROM <table> <set> SELECT <int> FROM <table> <where>"
    " ; SELECT id FROM <table> WHERE cost <cmp> (SELECT <total> FROM <table>)"
    " ; SELECT id FROM <table> WHERE id IN (SELECT <int> FROM <table> <where>)"
    " ; SELECT * FROM <table> <where>",
    "join": "JOIN ; LEFT JOIN",
    "set": "UNION ; UNION ALL ; INTERSECT ; EXCEPT",
    "cmp": "= ; != ; < ; <= ; > ; >=",
    "digit": "1 ; 2 ; 3 ; 5 ; 7",
    "day": "DATE '2026-01-15' ; DATE '2026-02-01'",
    "key": " ; ".join(KEYS),
    "number_key": "yr ; mon ; shard ; ymd",
    "date_key": "iso ; ymd",
}
"""Alternatives are separated by semicolons. `<of_b>` and `<chain>` nest a few and many operations on the column b."""
_ANSWER = """
import json, signal, sys
from raftdeck import ClientError, Warehouse
with Warehouse(None, threads=2) as warehouse:
    warehouse.sql("SELECT sum(id + 1) FROM 'parts'")  # so that imports count for no query
    for query in sys.stdin:
        signal.setitimer(signal.ITIMER_PROF, int(sys.argv[1]))
        try:
            table = warehouse.sql(query.strip())
            rows = zip(*(column.to_pylist() for column in table.columns))
            answer = [table.column_names, *rows]
        except (ClientError, OverflowError) as error:  # Python has no dates after the year 9999
            answer = f"{type(error).__name__}: {error}"
        signal.setitimer(signal.ITIMER_PROF, 0)
        print(json.dumps(answer, default=str), flush=True)
"""


def tables(seed):
    """Return the files of the same rows as CSV, as JSON, and in directories."""
    rng, files = random.Random(seed), {"labels.csv": "item,label\nfig,dry\npear,fresh\nnut,dry\n"}
    rows = [
        {
            "id": number,
            "qty": rng.randint(-9, 9) if number % 4 else None,
            "cost": rng.randint(0, 500),
            "weight": rng.randint(-20, 20) + rng.choice((0.25, 0.5)),
            "item": rng.choice(("apple", "fig", "pear", "pêche")),
            "note": rng.choice(("new", "Old one", "x-1")) if number % 5 else None,
            "sold": f"2026-{rng.randint(1, 3):02}-{rng.randint(1, 28):02}",
        }
        for number in range(24)
    ]
    lines = [",".join("" if x is None else str(x) for x in row.values()) + "\n" for row in rows]
    header = ",".join(rows[0]) + "\n"
    shuffled = {key: rng.sample(values, 3) for key, values in KEYS.items()}
    for part in range(3):
        place = "/".join(f"{key}={values[part]}" for key, values in shuffled.items())
        files[f"parts/{place}/0.csv"] = header + "".join(lines[part::3])
    files["rows.csv"] = header + "".join(lines)
    return files | {"rows.jsonl": "".join(json.dumps(row) + "\n" for row in rows)}


def draw_query(rng):
    table = rng.choice(("'parts'", "'parts'", "'rows.csv'", "'rows.jsonl'"))
    leaves = (COLUMNS, KEY_USES) if table == "'parts'" else (COLUMNS,)
    operations = [x for x in GRAMMAR["int"].split(" ; ") if "<int>" in x and "<bool>" not in x]

    def expand(symbol, depth):
        if symbol == "table":
            return table
        if symbol in ("of_b", "chain"):  # programs that write SQL repeat a step
            text = "b"
            for step in rng.sample(operations, 2) * (rng.randint(1, 9) if symbol == "chain" else 1):
                text = step.replace("<int>", text, 1).replace("<int>", "<digit>")
        else:
            is_leaf = symbol in COLUMNS and rng.randrange(3) <= depth
            text = rng.choice((rng.choice(leaves) if is_leaf else GRAMMAR)[symbol].split(" ; "))
        return re.sub(r"<(\w+)>", lambda x: expand(x[1], depth + (symbol in COLUMNS)), text)

    return " ".join(expand("query", 0).split())


def draw_queries(seed, count):
    rng = random.Random(seed)
    return list(dict.fromkeys(draw_query(rng) for _ in range(count)))


def answers(side, seed, queries, cpu_s_max):
    """Return for each query its header and rows, or a text that says why there are none."""
    found = []
    with tempfile.TemporaryDirectory(prefix="rd-") as directory:
        write_files(tables(seed) | {"answer.py": _ANSWER}, Path(directory))
        while rest := queries[len(found) :]:
            done = side.run(f"python answer.py {cpu_s_max}", directory, "\n".join(rest))
            found += map(_decode, rest, done.stdout.splitlines())
            if len(found) < len(queries):
                assert done.returncode == -signal.SIGPROF, (queries[len(found)], done)
                found.append(TOO_SLOW)
    return found


def _decode(query, line):
    answer = json.loads(line, parse_float=lambda text: float(f"{float(text):.12g}") + 0.0)
    if isinstance(answer, str) or "ORDER BY" in query.replace("ORDER BY id)", ""):
        return answer
    return [answer[0], *sorted(answer[1:], key=lambda row: list(map(str, row)))]
