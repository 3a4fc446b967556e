"""Numbered JSON records, and how tests archive and query them."""

from __future__ import annotations

import json

from cluster import Record

WORDS = ("hot pizza", "cold soup", "pizza, not hot")


def orders(start, stop):
    values = {n: json.dumps({"n": n, "dish": WORDS[n % 3]}) for n in range(start, stop)}
    return [Record(x.encode(), b"k%d" % (n % 7), 1_000 + 100 * n) for n, x in values.items()]


def numbers(warehouse, table="log", where="true"):
    return warehouse.sql(f"SELECT n FROM {table} WHERE {where} ORDER BY n")["n"].to_pylist()


def drain(work):
    while work.turn():
        pass
