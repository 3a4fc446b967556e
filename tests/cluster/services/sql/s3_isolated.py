"""The tests that start an S3 client. `test_s3` runs them in a network namespace that has only loopback."""

import contextlib
import http.server
import os
import re
import socket
import subprocess
import threading
from pathlib import Path

import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from raftdeck import Producer, Warehouse

from cluster.client.dlog.errors import QueryError
from tests.cluster.services.sql.orders import WORDS, orders
from tests.cluster.services.sql.s3_server import SETTINGS, bring_loopback_up, is_isolated, serving
from tests.support.commands import RAFTDECK
from tests.support.dlog import WAIT_S, launched
from tests.support.paths import ROOT

SECRET = SETTINGS["AWS_SECRET_ACCESS_KEY"]
MENU = pa.table({"dish": WORDS, "cost": [3, 2, 1]})
NOT_TESTED = "  # not tested: needs an S3 server"
ODD = "We ird#?%41[1]é"
FILES = (
    ODD, "spark/part-0", "spark/part-1", "years/year=2025/a", "years/year=2026/a",
    "uneven/year=2025/a", "uneven/day=1/a", "taken/dish=1/day=1/a", "bad/1",
    "nested/a", "nested/old/a", "nested/old/older/a", "deep/year=2025/a", "deep/year=2025/old/a",
    "months/month=9/a", "months/month=10/a", "months/month=__HIVE_DEFAULT_PARTITION__/a",
    "polars/dish=soup/a", "mac/a", "delta/k=1/a", "ice/data/a", "hudi/a",
    "set.parquet/a", "set.parquet/old/a",
)  # fmt: skip
pytestmark = [
    pytest.mark.skipif(not is_isolated(), reason="no namespaces: test_s3.py makes them"),
    pytest.mark.timeout(600),
]


@pytest.fixture(scope="module", autouse=True)
def server(tmp_path_factory):
    bring_loopback_up()
    with serving(tmp_path_factory.mktemp("s3")) as files:
        for name in FILES:
            pq.write_table(MENU, f"shop/{name}.parquet", filesystem=files)
        dishes = pa.table({"dish": ["pizza", "soup"], "cost": [3, 2]})
        pq.write_table(pa.concat_tables([MENU, dishes]), "shop/menu.parquet", filesystem=files)
        for name in (
            "spark/_SUCCESS",
            "months/_SUCCESS",
            "months/month=9/.a.parquet.crc",
            "bad/2.parquet",
            "mac/._a.parquet",
            "delta/_delta_log/0.json",
            "ice/metadata/v1.metadata.json",
            "hudi/.hoodie/hoodie.properties",
        ):
            with files.open_output_stream(f"shop/{name}") as file:
                file.write(b"this is not Parquet")
        yield


@pytest.fixture(autouse=True)
def settings(monkeypatch):
    for name, value in SETTINGS.items():
        monkeypatch.setenv(name, value)


def rows(query):
    with Warehouse() as warehouse:
        return warehouse.sql(query).to_pydict()


def refusal_of(path):
    with pytest.raises(QueryError) as refusal:
        rows(f"SELECT * FROM 's3://{path}'")
    assert os.environ["AWS_SECRET_ACCESS_KEY"] not in str(refusal.value)
    return str(refusal.value)


def test_files_and_directories_are_tables():
    assert rows(f"SELECT * FROM 's3://shop/{ODD}.parquet'") == MENU.to_pydict()
    assert rows("SELECT sum(cost) AS n FROM 's3://shop/spark/'") == {"n": [12]}
    query = "SELECT year, sum(cost) AS n FROM 's3://shop/years/' GROUP BY year ORDER BY year"
    assert rows(query) == {"year": [2025, 2026], "n": [6, 6]}
    assert rows("SELECT * FROM 's3://shop/years/year=2025/'") == MENU.to_pydict()


@pytest.mark.parametrize(
    ("path", "writer"),
    [("delta/", "Delta"), ("delta/k=1/", "Delta"), ("ice/data/", "Iceberg"), ("hudi/", "Hudi")],
)
def test_a_table_with_a_log_of_its_files_is_refused(path, writer):
    assert f"is a table of {writer}" in refusal_of(f"shop/{path}")


def test_keys_get_their_types_beside_markers_and_may_be_in_the_files():
    query = "SELECT max(month) AS last, count(month) AS n FROM 's3://shop/months/'"
    assert rows(query) == {"last": [10], "n": [2 * len(MENU)]}
    assert rows("SELECT * FROM 's3://shop/polars/'") == MENU.to_pydict()


@pytest.mark.parametrize(
    ("path", "skipped"), [("nested/", 2), ("deep/", 1), ("set.parquet", 1), ("nested/old/", 1)]
)
def test_a_directory_with_files_in_plain_subdirectories_is_refused(path, skipped):
    with pytest.raises(QueryError, match=f"not KEY=VALUE cannot be read: {skipped};"):
        rows(f"SELECT * FROM 's3://shop/{path}'")


@pytest.mark.parametrize(("path", "read"), [("nested/a.parquet", 1), ("spark/", 2), ("years/", 2)])
def test_a_table_without_such_files_is_read_whole(path, read):
    with Warehouse() as warehouse:
        assert len(warehouse.sql(f"SELECT * FROM 's3://shop/{path}'")) == read * len(MENU)
        assert not warehouse.warnings


def test_a_join_sees_new_records_and_nothing_keeps_the_secret(home):
    query = "SELECT sum(cost) AS n FROM log JOIN 's3://shop/menu.parquet' USING (dish)"
    with (
        launched(home, archive=True) as (cluster, admin),
        Warehouse(cluster, timeout=WAIT_S) as own,
    ):
        admin.create("log", 2)
        with Producer(admin.endpoints, "log", timeout=WAIT_S) as producer:
            for turn in (1, 2):
                producer.send_many(orders(0, 3)).result()
                assert own.sql(query).to_pydict() == {"n": [6 * turn]}
        name, said = ["-c", cluster.spec.name], []
        for words in (["sql", query, "--json", *name], ["config", "show"], ["doctor", "--json"]):
            ended = subprocess.run([*RAFTDECK, *words], capture_output=True, text=True, check=False)
            said.append(ended.stdout + ended.stderr)
        assert re.fullmatch(r'\{"n": ?12\}\n', said[0])
        for process in psutil.process_iter(["cmdline"]):
            said.append(" ".join(process.info["cmdline"] or ()))
        assert SECRET not in "".join(said)
        for path in (*home.rglob("*"), *Path(cluster.run_dir).rglob("*")):
            with contextlib.suppress(FileNotFoundError):  # the nodes replace files
                assert not path.is_file() or SECRET.encode() not in path.read_bytes(), path


def test_the_manual_runs_with_its_example_of_s3(person):
    page = (ROOT / "docs/how-to/analytics.md").read_text(encoding="utf-8")
    assert NOT_TESTED in page
    person.follows(page.partition("## Query the cluster itself")[0].replace(NOT_TESTED, ""))


@pytest.mark.parametrize(
    ("path", "advice"),
    [
        ("nowhere/menu.parquet", "the bucket does not exist"),
        ("shop/none.parquet", "no Parquet file there"),
        ("shop/none/", "no Parquet file there; .* only KEY=VALUE"),
        ("shop/bad/", "Invalid Parquet file"),
        ("shop/mac/", r"\._part.parquet there, delete"),
        ("shop/uneven/", "only some of its files"),
        ("shop/taken/", "names a column and a directory"),
    ],
)
def test_what_is_missing_or_damaged_is_named(path, advice):
    assert re.fullmatch(f"s3://{path}: .*{advice}.*", refusal_of(path))


@pytest.mark.parametrize("name", ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"])
@pytest.mark.parametrize("path", ["shop/menu.parquet", "shop/spark/"])
def test_a_wrong_key_names_its_variable(name, path, monkeypatch):
    monkeypatch.setenv(name, "mistyped")
    assert name in refusal_of(path)


def test_other_variables_of_aws_change_nothing(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "")
    monkeypatch.setenv("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "perhaps")
    assert rows("SELECT * FROM 's3://shop/spark/part-0.parquet'") == MENU.to_pydict()


def test_a_closed_or_silent_endpoint_does_not_answer(monkeypatch):
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{listener.getsockname()[1]}")
        assert re.search("does not answer .*refused", refusal_of("shop/menu.parquet"))
        listener.listen()
        assert "does not answer (timed out)" in refusal_of("shop/menu.parquet")


@pytest.mark.parametrize(("status", "advice"), [(307, "redirects"), (418, "token …, secret …")])
def test_a_server_that_redirects_or_quotes_the_request_gets_no_further(status, advice, monkeypatch):
    class Answer(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.send_header("Location", SETTINGS["AWS_ENDPOINT_URL"] + self.path)
            self.end_headers()
            self.wfile.write(
                f"token {self.headers['x-amz-security-token']}, secret {SECRET}".encode()
            )

        def do_HEAD(self):
            self.do_GET()

    with http.server.HTTPServer(("127.0.0.1", 0), Answer) as odd:
        threading.Thread(target=odd.serve_forever, daemon=True).start()
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{odd.server_port}")
        monkeypatch.setenv("AWS_SESSION_TOKEN", "a-token-of-the-tests")
        try:
            assert advice in refusal_of("shop/spark/")
        finally:
            odd.shutdown()
