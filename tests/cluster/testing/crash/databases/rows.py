"""`rows.py DATABASE save N` commits N rows, and prints each. `rows.py DATABASE check` reads those from stdin."""

import sys
from functools import partial


def content(number):
    return bytes([number]) * 5000


def sqlite(settings):
    import sqlite3

    db = sqlite3.connect("db", isolation_level=None)
    db.executescript(f"{settings}; create table if not exists t (n integer primary key, content)")
    assert db.execute("pragma integrity_check").fetchone() == ("ok",)
    rows = dict(db.execute("select * from t"))
    return rows, lambda n: db.execute("insert into t values (?, ?)", [n, content(n)])


def lmdb(**options):
    import lmdb

    db = lmdb.open(".", map_size=1 << 30, **options)

    def put(number):
        with db.begin(write=True) as transaction:
            transaction.put(bytes([number]), content(number))

    with db.begin() as transaction:
        return {key[0]: value for key, value in transaction.cursor()}, put


DATABASES = {
    "sqlite-journal": partial(sqlite, "pragma synchronous=extra"),
    "sqlite-wal": partial(sqlite, "pragma journal_mode=wal; pragma synchronous=full"),
    "lmdb": lmdb,
    "lmdb-writemap": partial(lmdb, writemap=True),
    "unsafe-sqlite": partial(sqlite, "pragma synchronous=off"),
    "unsafe-lmdb-writemap": partial(lmdb, writemap=True, map_async=True),
}

if __name__ == "__main__":
    rows, put = DATABASES[sys.argv[1]]()
    if sys.argv[2] == "save":
        for number in range(1, int(sys.argv[3]) + 1):
            put(number)
            print(number, flush=True)
    else:
        acknowledged = len(sys.stdin.readlines())
        assert len(rows) >= acknowledged, (
            f"{acknowledged} rows were saved, and {len(rows)} are left"
        )
        assert rows == {number: content(number) for number in range(1, len(rows) + 1)}
