"""A query that only wants some rows of a log does not read all of it."""

from contextlib import suppress

import pyarrow as pa
import pytest
from raftdeck import Record, TransactionalProducer, Warehouse

from cluster.services.sql import source
from cluster.services.sql import warehouse as warehouse_module
from cluster.services.sql.tables import archive
from cluster.services.sql.tree import rows_needed
from tests.cluster.services.sql.orders import drain, numbers, orders
from tests.support.dlog import WAIT_S, write


@pytest.mark.parametrize(
    ("query", "needed"),
    [
        ("SELECT * FROM log LIMIT 3", 3),
        ('select x.n AS m, "offset" from log x limit 3 offset 40;', 43),
        ("SELECT * FROM log", None),
        ("SELECT * FROM log OFFSET 3", None),
        ("SELECT * FROM log LIMIT ALL", None),
        ("SELECT * FROM log LIMIT '3'", None),
        ("SELECT * FROM log LIMIT 1 + 2", None),
        ("SELECT * FROM log WHERE hot LIMIT 3", None),
        ("SELECT * FROM log ORDER BY n LIMIT 3", None),
        ("SELECT n FROM log GROUP BY n LIMIT 3", None),
        ("SELECT DISTINCT n FROM log LIMIT 3", None),
        ("SELECT count(*) FROM log LIMIT 3", None),
        ("SELECT row_number() OVER () FROM log LIMIT 3", None),
        ("SELECT * FROM log a, log b LIMIT 3", None),
        ("SELECT (SELECT n FROM log) FROM log LIMIT 3", None),
        ("SELECT n FROM log EXCEPT SELECT n FROM log LIMIT 3", None),
    ],
)
def test_only_a_query_that_picks_columns_needs_few_rows(query, needed):
    assert rows_needed(query) == needed


@pytest.fixture
def fetched(monkeypatch):
    """The numbers of records that were fetched, one batch at a time."""
    counts, base_rows = [], source.base_rows

    def counted(*arguments):
        counts.append(len(rows := base_rows(*arguments)))
        return rows

    monkeypatch.setattr(source, "base_rows", counted)
    monkeypatch.setattr(source, "SAMPLE", 20)
    monkeypatch.setattr("cluster.client.dlog.reader.HEADS_MAX", 1)
    return counts


@pytest.mark.long(10)
def test_a_limit_fetches_the_first_committed_records_and_a_later_query_the_rest(
    admin, warehouse, fetched
):
    producer = TransactionalProducer(admin.endpoints, "aborts", timeout=WAIT_S)
    with producer, suppress(ZeroDivisionError), producer.transaction():
        for sent in [producer.send("log", x.value, partition=0) for x in orders(5_000, 5_050)]:
            sent.result()
        raise ZeroDivisionError
    for start in range(0, 1_000, 50):
        write(admin, orders(start, start + 50), partition=0)
    assert warehouse.sql("SELECT key FROM log LIMIT 3")["key"].to_pylist() == ["k0", "k1", "k2"]
    assert sum(fetched) <= 200
    assert warehouse.sql("SELECT n FROM log LIMIT 2 OFFSET 300")["n"].to_pylist() == [300, 301]
    assert len(warehouse.sql("SELECT * FROM log MATCHING '999' LIMIT 3")) == 1
    assert numbers(warehouse) == list(range(1_000))


@pytest.mark.long(10)
def test_a_limit_on_an_inferred_integer_reads_every_record_because_any_may_be_a_float(
    admin, warehouse, fetched
):
    for start in range(0, 500, 50):
        write(admin, orders(start, start + 50), partition=0)
    write(admin, [Record(b'{"n": 0.5}')], partition=0)
    column = warehouse.sql("SELECT n FROM log LIMIT 3")["n"]
    assert (column.type, column.to_pylist()) == (pa.float64(), [0, 1, 2])
    assert sum(fetched) >= 501


@pytest.mark.long(10)
def test_a_limit_opens_only_as_many_segments_as_it_needs(cluster, admin, work, monkeypatch):
    for number in range(2):
        write(admin, orders(10 * number, 10 * number + 10), partition=number)
    archive(admin, "log", segment_s=0)
    drain(work)
    checked, crc_of = [], warehouse_module.crc_of
    monkeypatch.setattr(warehouse_module, "crc_of", lambda x: checked.append(x) or crc_of(x))
    with Warehouse(cluster, timeout=WAIT_S) as warehouse:
        assert len(warehouse.sql("SELECT * FROM log LIMIT 10")) == 10
        assert len(checked) == 1
        assert len(warehouse.sql("SELECT * FROM log LIMIT 11")) == 11
        assert len(checked) == 2
