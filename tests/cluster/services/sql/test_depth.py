"""A query that is too deep for the engine's stack is refused, and the deepest allowed ones run."""

import bisect
import subprocess
import sys
import threading

import pytest

from cluster.client.dlog.errors import QueryError
from cluster.services.sql.depth import check_depth
from cluster.services.sql.incremental import source_of
from cluster.services.sql.warehouse import Warehouse

TABLE = "(VALUES (1)) AS t (a)"


def each(pattern, count, separator=" "):
    return separator.join(pattern.format(n=n, next=n + 1) for n in range(count))


def balanced(count):
    return f"({balanced(count // 2)} AND {balanced(count - count // 2)})" if count > 1 else "a > 0"


CHAINS = {
    "sum": lambda n: f"SELECT {'1+' * n}1",
    "second statement": lambda n: f"SELECT 1; SELECT {'1+' * n}1",
    "setting": lambda n: f"SET a = {'1+' * n}(1)",
    "casts": lambda n: f"SELECT a{'::int' * n} FROM {TABLE}",
    "tests": lambda n: f"SELECT a{' IS NULL' * n} FROM {TABLE}",
    "type": lambda n: f"SELECT NULL::int{'[]' * n}",
    "or": lambda n: f"SELECT a FROM {TABLE} WHERE {each('a % 7 = {n}', n, ' OR ')}",
    "and": lambda n: f"SELECT a FROM {TABLE} WHERE {balanced(n)}",
    "union": lambda n: each("SELECT {n}", n, " UNION ALL "),
    "except": lambda n: each("SELECT {n}", n, " EXCEPT "),
    "join": lambda n: f"SELECT 1 FROM {TABLE} {each('JOIN (VALUES (1)) t{n} ON true', n)}",
    "tables": lambda n: f"SELECT 1 FROM {each('range(1) t{n}', n, ',')}",
    "windows": lambda n: f"SELECT {each('max(a) OVER (ORDER BY a % {next})', n, ',')} FROM {TABLE}",
    "with": lambda n: (
        f"WITH c0 AS (SELECT 1 a){each(', c{next} AS (SELECT max(a) a FROM c{n})', n)}"
        f" SELECT a FROM c{n}"
    ),
    "brackets": lambda n: f"SELECT {'(' * (n // 40)}1{')' * (n // 40)}",
    "cases": lambda n: f"SELECT {'CASE WHEN true THEN ' * 40}1{('+1' * (n // 40) + ' END') * 40}",
}


def is_refused(query):
    try:
        check_depth(query)
    except QueryError:
        return True
    return False


@pytest.mark.long(1)
@pytest.mark.parametrize("chain", CHAINS)
def test_a_long_chain_is_refused(chain):
    count = 600 if chain in ("except", "join", "tables", "windows", "with") else 5_200
    assert is_refused(CHAINS[chain](count))
    assert not is_refused(CHAINS[chain](count // 10))


@pytest.mark.long(1, core=True)
def test_queries_and_views_have_the_same_limit():
    with Warehouse() as warehouse, pytest.raises(QueryError, match=r"too deep.*limit is 5,000"):
        warehouse.sql(CHAINS["type"](5_200))
    with pytest.raises(QueryError, match="too deep"):
        source_of(f"SELECT {'a+' * 5_200}1 FROM log", ["log"])


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    "query",
    [
        f"SELECT a IN ({each('-{n}', 5_200, ',')}) FROM t",
        f"VALUES {each('({n})', 5_200, ',')}",
        f"SELECT CASE {each('WHEN a THEN b', 2_600)} END FROM t",
        f"SELECT {each('sum(a) OVER (ORDER BY b)', 600, ',')} FROM t",
        each("SELECT a FROM t GROUP BY a", 600, " UNION ALL "),
    ],
    ids=["in", "values", "case", "one window", "union"],
)
def test_a_list_has_no_depth(query):
    check_depth(query)


@pytest.mark.parametrize("comment", ["/*! + 1 */", "-- one\r"])
def test_the_engine_sees_the_same_comments_as_the_limit(comment):
    with Warehouse() as warehouse:
        assert warehouse.sql(f"SELECT 1 {comment} + 2 AS x").to_pydict() == {"x": [3]}


@pytest.mark.process
@pytest.mark.long(100)
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("chain", CHAINS)
def test_the_deepest_allowed_query_does_not_end_the_process(chain):
    count = bisect.bisect(range(1, 10_000), False, key=lambda n: is_refused(CHAINS[chain](n)))
    program = (
        "import contextlib, sys, raftdeck\n"
        "with contextlib.suppress(raftdeck.QueryError): raftdeck.Warehouse().sql(sys.stdin.read())"
    )
    subprocess.run(
        [sys.executable, "-c", program], input=CHAINS[chain](count), text=True, check=True
    )


@pytest.mark.long(1)
def test_a_long_query_keeps_its_result_its_errors_and_the_size_of_other_stacks():
    query = f"SELECT {{}} AS x FROM {TABLE} WHERE a IN ({each('{n}', 1_500, ', ')})"
    with Warehouse() as warehouse:
        assert warehouse.sql(query.format("a + 1")).to_pydict() == {"x": [2]}
        with pytest.raises(QueryError, match="Cannot cast"):
            warehouse.sql(query.format("'one'::int"))
    assert threading.stack_size() == 0
