"""Arrow Flight, with pyarrow's own client."""

import asyncio
import contextlib
import json
import os
import signal
from random import Random

import psutil
import pyarrow as pa
import pytest
from pyarrow import flight
from raftdeck import ClusterSpec, LocalCluster

from cluster.client.dlog.admin import Admin
from cluster.services.common.listening import probe
from cluster.services.flight import worker
from cluster.services.flight.failures import CallError, MissingRecordsError
from cluster.services.flight.forker import Frame, Job
from cluster.services.flight.limits import QUERIES, READS, REQUEST_BYTES_MAX
from cluster.services.flight.queries import Queries
from cluster.services.flight.reads import LogStream, Read
from cluster.services.sql import overflow
from cluster.services.sql.archiver import Archiver
from cluster.services.sql.catalog import DIRECTORY, Catalog, id_of
from cluster.services.sql.tables import archive
from node.dlog.records import Record
from node.limits import KIB, MIB
from tests.cluster.services.requests import listener
from tests.cluster.services.sql import generated
from tests.support import dlog
from tests.support.commands import run_raftdeck
from tests.support.waiting import until

pytestmark = pytest.mark.process

ENDLESS_JOIN = (
    "SELECT count(*) FROM range(50000) a, range(50000) b, range(50000) c"
    " WHERE a.value + b.value + c.value < 0"
)
ENDLESS_RESULT = "SELECT * FROM range(1000000000000)"


@pytest.fixture(scope="module")
def cluster(module_home):
    spec = ClusterSpec("deck", module_home / "deck", 1, flight=True, flight_port=0)
    with LocalCluster.launch(spec) as running:
        running.wait_ready(120)
        yield running


@pytest.fixture(scope="module")
def admin(cluster):
    with Admin(cluster.endpoints(), 120) as opened:
        opened.create("orders", 2)
        for number, dishes in enumerate((["soup", "tea", "soup"], ["pizza"])):
            write(
                opened, "orders", [Record(b'{"dish": "%s"}' % x.encode()) for x in dishes], number
            )
        yield opened


@pytest.fixture
def client(cluster, admin):
    with flight.connect(cluster.flight_url()) as opened:
        yield opened


def write(admin, log, records, partition=0):
    dlog.write(admin, records, log, 120, partition)


def get(client, text="", **fields):
    return client.do_get(flight.Ticket(text or json.dumps(fields))).read_all()


def warnings_in(table):
    return " ".join(json.loads((table.schema.metadata or {}).get(b"warnings", "[]")))


def server_of(cluster):
    return listener(cluster, cluster.flight_url())


@pytest.mark.long(3)
def test_a_log_arrives_byte_for_byte(admin, client):
    admin.create("bytes")
    headers = (("trace", b"\xff"), ("empty", None))
    sent = [Record(b"\xff\x00", b"\xfe", 5, headers, 7), Record(b"text", b""), Record(None, b"k")]
    assert len(get(client, "bytes")) == 0
    write(admin, "bytes", [*sent, Record(os.urandom(900 * KIB))])
    described = client.get_flight_info(flight.FlightDescriptor.for_path("bytes"))
    table = client.do_get(described.endpoints[0].ticket).read_all()
    assert table.schema == described.schema == client.get_schema(described.descriptor).schema
    rows = table.to_pylist()
    assert [(x["value"], x["key"]) for x in rows[:3]] == [(x.value, x.key) for x in sent]
    assert rows[0]["headers"] == [{"key": key, "value": value} for key, value in headers]
    assert (rows[0]["schema"], table["time"][0].value, len(rows[3]["value"])) == (7, 5, 900 * KIB)
    assert [b"bytes"] in [each.descriptor.path for each in client.list_flights()]


@pytest.mark.long(1)
def test_a_ticket_chooses_partition_and_offset(client):
    def places(**fields):
        table = get(client, log="orders", **fields)
        return [(row["partition"], row["offset"]) for row in table.to_pylist()]

    assert places() == [(0, 0), (0, 1), (0, 2), (1, 0)]
    assert places(partition=0, start=1) == [(0, 1), (0, 2)]
    assert places(partition=0, start=3) == []


@pytest.mark.long(3)
def test_a_query_answers_with_its_own_types(client):
    query = "SELECT arrow_cast(dish, 'Dictionary(Int32, Utf8)') AS dish, count(*) AS n FROM orders GROUP BY 1 ORDER BY 1"
    described = client.get_flight_info(flight.FlightDescriptor.for_command(query))
    table = client.do_get(described.endpoints[0].ticket).read_all()
    assert table.schema == described.schema
    assert table.to_pydict() == {"dish": ["pizza", "soup", "tea"], "n": [1, 2, 1]}
    assert get(client, "SELECT dish FROM orders WHERE false").column_names == ["dish"]


@pytest.mark.long(3)
def test_a_query_reaches_no_file(client, tmp_path):
    (mine := tmp_path / "mine.csv").write_text("word\nprivate\n")
    for query in (
        f"SELECT * FROM '{mine}'",
        f'SELECT * FROM "{mine}"',
        f"SELECT * FROM 'file://{mine}'",
        f"SELECT * FROM orders, '{tmp_path}/*.csv'",
        f"CREATE EXTERNAL TABLE t STORED AS CSV LOCATION '{mine}'",
        f"COPY orders TO '{tmp_path}/out.csv'",
        f"EXPLAIN ANALYZE COPY orders TO '{tmp_path}/out.csv'",
    ):
        with pytest.raises(pa.ArrowException, match=r"only logs are tables|not supported"):
            get(client, query)
    assert list(tmp_path.iterdir()) == [mine]


@pytest.mark.long(1)
def test_wrong_requests_say_what_is_wrong(client):
    for ticket, text in {
        "nobody": "no log",
        '{"log": "orders", "partiton": 1}': "unknown field `partiton`",
        '{"log": "orders", "partition": 2}': "partition 2",
        '{"log": "orders", "start": 9}': "partition 0 ends at offset 3",
        '{"sql": "SELECT 1", "start": 9}': "no other fields",
        "SELECT nothing FROM orders": "nothing",
        "SELECT 1 / (offset - offset) FROM orders": "Divide by zero",
        "SELECT '" + "x" * REQUEST_BYTES_MAX + "'": "larger than max",
    }.items():
        with pytest.raises(pa.ArrowException, match=text):
            get(client, ticket)
    with pytest.raises(NotImplementedError, match="DoAction is not supported"):
        list(client.do_action("drop"))


@pytest.mark.long(1, core=True)
def test_trimmed_records_are_left_out_only_on_request(admin, client):
    admin.create("trimmed")
    write(admin, "trimmed", [Record(b"%d" % n) for n in range(5)])
    admin.trim("trimmed", 0, 3)
    until(lambda: get(client, "trimmed")["offset"].to_pylist() == [3, 4])
    with pytest.raises(pa.ArrowException, match="2 of the offsets 1 to 4 were trimmed"):
        get(client, log="trimmed", start=1)
    rest = get(client, log="trimmed", start=1, skip_gaps=True)
    assert (len(rest), "trimmed or are lost (offsets: 2)" in warnings_in(rest)) == (2, True)
    assert "oldest records were removed" in warnings_in(get(client, "trimmed"))
    assert "oldest records were removed" in warnings_in(get(client, "SELECT 1 FROM trimmed"))
    assert not warnings_in(get(client, log="trimmed", start=3))


@pytest.mark.long(1)
def test_a_stream_has_the_archived_records_and_the_tail(cluster, admin, client):
    log, values = admin.create("archived"), [b"\xff%d" % n for n in range(6)]
    write(admin, "archived", [*map(Record, values[:4])])
    table = archive(admin, "archived", segment_s=0, trim=True)
    (directory := cluster.spec.data_dir / DIRECTORY).mkdir(exist_ok=True)
    archiver = Archiver(admin, directory)

    def is_archived():
        archiver.step(log, table)
        return Catalog(admin).segments(id_of(log))[0] and admin.offsets(log)[0].start == 4

    until(is_archived)
    write(admin, "archived", [*map(Record, values[4:])])
    assert get(client, "archived")["value"].to_pylist() == values
    assert get(client, log="archived", start=3)["value"].to_pylist() == values[3:]


def queries_of(cluster):
    return [query for forker in server_of(cluster).children() for query in forker.children()]


def stream_of(cluster, admin, log, **fields):
    return LogStream(admin, cluster.spec.data_dir / DIRECTORY, Read(log, **fields))


@pytest.mark.long(3)
def test_a_query_whose_check_fails_at_run_time_gives_no_rows(cluster, monkeypatch):
    monkeypatch.setattr(overflow, "_WIDE", "INT) / CAST(value - value AS INT")
    monkeypatch.setattr(worker, "_FIRST_ROWS_WAIT_S", 60)
    frames = []
    worker.answer(
        cluster.run_dir, Job("SELECT value * 2 FROM range(2)"), lambda *x: frames.append(x)
    )
    assert [kind for kind, _ in frames] == [Frame.MESSAGE, Frame.FAILED]  # the schema, and no rows


@pytest.mark.long(10, core=True)
def test_generated_sets_joins_and_subqueries_equal_duckdb(client, admin):
    rng = Random(0)
    rows = generated.table_with_nulls(rng)
    admin.create("drawn", 1)
    write(admin, "drawn", [Record(json.dumps(x).encode()) for x in rows.to_pylist()])
    for _ in range(8):
        query = generated.nested_query_of(rng, rows)
        answer = get(client, query.text.format(table="drawn"))
        assert not generated.difference(query, rows, answer), query.text


@pytest.mark.long(1)
def test_groups_sort_by_a_checked_distance(client):
    table = get(client, "SELECT count(*) n FROM orders GROUP BY dish ORDER BY abs(n - 2)")
    assert (table["n"].to_pylist(), table.schema.metadata) == ([2, 1, 1], None)


@pytest.mark.long(1)
def test_a_query_ends_when_its_client_leaves(cluster, client):
    readers = [client.do_get(flight.Ticket(ENDLESS_JOIN)) for _ in range(2)]
    assert len(queries_of(cluster)) == 2
    assert "2 of 16 queries" in probe(cluster, "flight").text
    for reader in readers:
        reader.cancel()
    client.get_schema(flight.FlightDescriptor.for_command(ENDLESS_JOIN))
    until(lambda: not queries_of(cluster))
    assert get(client, "SELECT 1 AS one").to_pydict() == {"one": [1]}


@pytest.mark.long(3)
def test_a_crash_of_the_engine_ends_only_its_own_query(cluster, client):
    other = client.do_get(flight.Ticket("SELECT * FROM range(10000000)"))
    before = queries_of(cluster)
    crashing = client.do_get(flight.Ticket(ENDLESS_RESULT))
    (process,) = set(queries_of(cluster)) - set(before)
    process.send_signal(signal.SIGABRT)
    with pytest.raises(flight.FlightInternalError, match="the SQL engine crashed"):
        crashing.read_all()
    with pytest.raises((pa.ArrowException, flight.FlightError), match="deep"):
        get(client, "SELECT " + "1+" * 20_000 + "1")
    assert sum(len(chunk.data) for chunk in other) == 10_000_000


@pytest.mark.long(3)
def test_queries_are_answered_after_their_forker_was_killed(cluster, client):
    (forker,) = server_of(cluster).children()
    forker.kill()
    assert len(get(client, "SELECT 1")) == 1


@pytest.mark.long(3)
@pytest.mark.parametrize(
    ("limit", "query", "text"),
    [
        ({"seconds_max": 1}, ENDLESS_JOIN, "ran for over 1 s"),
        ({"bytes_max": 300 * MIB}, "SELECT length(repeat('x', 1000000 + value)) FROM range(2000)", "over 300 MiB"),
    ],
    ids=["time", "memory"],
)  # fmt: skip
def test_a_query_beyond_a_limit_is_stopped_and_told_why(cluster, admin, limit, query, text):
    async def read():
        with contextlib.closing(Queries(cluster.run_dir, **limit)) as queries:
            running = await queries.start(Job(query))
            try:
                while await running.message():
                    pass
            finally:
                running.end()

    with pytest.raises(CallError, match=text):
        asyncio.run(read())


@pytest.mark.long(10)
@pytest.mark.parametrize("capacity", [QUERIES, READS], ids=["queries", "logs"])
def test_unread_streams_on_many_connections_keep_no_other_client_out(cluster, admin, capacity):
    ticket, small = ENDLESS_RESULT, "SELECT * FROM orders"
    if capacity is READS:
        ticket, small = "wide", "orders"
        admin.create("wide")
        write(admin, "wide", [Record(bytes(256 * KIB))] * 3)
    with contextlib.ExitStack() as stack:
        readers = []
        for _ in range(capacity.total // capacity.per_client):
            greedy = flight.connect(
                cluster.flight_url(), generic_options=[("grpc.http2.bdp_probe", 0)]
            )
            stack.enter_context(greedy)
            readers += [greedy.do_get(flight.Ticket(ticket)) for _ in range(capacity.per_client)]
        for reader in readers:
            stack.callback(reader.cancel)
        assert f"{capacity.total} of {capacity.total}" in probe(cluster, "flight").text
        assert len(get(stack.enter_context(flight.connect(cluster.flight_url())), small)) == 4
        problems = []
        for reader in readers:
            try:
                for _ in range(100):
                    reader.read_chunk()
            except StopIteration:
                continue
            except pa.ArrowException as error:
                problems.append(str(error))
        assert ["the stream is incomplete" in each for each in problems] == [True]


@pytest.mark.long(3)
def test_status_says_when_the_port_does_not_answer(cluster):
    def health():
        done = run_raftdeck("status", "--json", "-c", cluster.spec.name)
        return json.loads(done.stdout)["services"]["flight"]

    until(lambda: health()["answers"])
    (server := server_of(cluster)).suspend()
    try:
        assert "does not answer within" in health()["text"]
    finally:
        server.resume()


@pytest.mark.long(1)
def test_records_that_are_trimmed_during_a_stream_end_it_with_an_error(cluster, admin):
    admin.create("passed", 2)
    for number in range(2):
        write(admin, "passed", [Record(b"%d" % n) for n in range(5)], number)
    batches = stream_of(cluster, admin, "passed").batches()
    assert len(next(batches)) == 5
    admin.trim("passed", 1, 3)
    with pytest.raises(MissingRecordsError, match="partition 1: 3 of the offsets 0 to 4"):
        list(batches)


@pytest.mark.long(1)
def test_records_that_were_trimmed_before_the_archive_had_them_are_missing(admin, client):
    admin.create("unarchived")
    write(admin, "unarchived", [Record(b"%d" % n) for n in range(5)])
    archive(admin, "unarchived")
    admin.trim("unarchived", 0, 3)
    with pytest.raises(pa.ArrowException, match="3 of the offsets 0 to 4 were trimmed"):
        get(client, "unarchived")


@pytest.mark.long(1, core=True)
def test_a_key_that_is_compacted_during_a_stream_arrives_with_its_newer_value(cluster, admin):
    admin.create("latest", compact=True)
    write(admin, "latest", [Record(b"old", b"a"), Record(b"old", b"b")])
    stream = stream_of(cluster, admin, "latest")
    write(admin, "latest", [Record(b"new", b"a")])
    admin.compact("latest")
    rows = pa.Table.from_batches(stream.batches()).to_pylist()
    assert {x["key"]: x["value"] for x in rows} == {b"a": b"new", b"b": b"old"}


@pytest.mark.long(3)
def test_the_log_of_a_view_that_is_out_of_date_says_so(cluster, client):
    query = "SELECT dish FROM orders"
    done = run_raftdeck("view", "create", "dishes", "--sql", query, "-c", cluster.spec.name)
    assert done.returncode == 0, done.stderr
    for ticket in ("dishes", "SELECT * FROM dishes"):
        assert "no archiver runs" in warnings_in(get(client, ticket))


@pytest.mark.long(1)
def test_a_new_epoch_during_a_stream_changes_nothing(cluster, admin):
    stream = stream_of(cluster, admin, "orders")
    admin.seal("orders")
    assert sum(map(len, stream.batches())) == 4


@pytest.mark.long(30)
def test_an_offset_that_a_later_epoch_has_taken_ends_a_stream_with_an_error(cluster, admin):
    admin.create("rewritten")
    write(admin, "rewritten", [Record(b"kept")])
    earlier = stream_of(cluster, admin, "rewritten")
    admin.seal("rewritten")
    write(admin, "rewritten", [Record(b"other")])
    stream = stream_of(cluster, admin, "rewritten")
    stream._epochs = earlier._epochs  # as if the first epoch had lost a second record
    with pytest.raises(MissingRecordsError, match="a loss was accepted"):
        list(stream.batches())


@pytest.mark.long(30)
def test_a_slow_client_and_the_server_hold_only_a_part_of_a_log(cluster, admin, client):
    admin.create("large")
    for _ in range(48):
        write(admin, "large", [Record(os.urandom(16 * KIB))] * KIB)
    both = server_of(cluster), psutil.Process()
    before, growth, count = [each.memory_info().rss for each in both], [0, 0], 0
    for chunk in client.do_get(flight.Ticket("large")):
        if not count:  # a server without flow control would send everything before it rests
            until(lambda: both[0].cpu_percent(2) < 1)
        count += len(chunk.data)
        growth = [max(growth[n], both[n].memory_info().rss - before[n]) for n in (0, 1)]
    assert count == 48 * KIB
    assert max(growth) < 256 * MIB
