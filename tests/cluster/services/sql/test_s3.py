"""Tables on S3. Only `s3_isolated` starts a client; here the library and the network are replaced."""

import os
import socket
import subprocess
import sys
from unittest import mock

import pytest
from raftdeck import Warehouse

from cluster.client.dlog.errors import LogError, QueryError
from cluster.services.sql import planner, s3
from tests.cluster.services.sql.s3_server import SETTINGS
from tests.support.refusals import need_namespaces
from tests.support.tools import need

SECRET = SETTINGS["AWS_SECRET_ACCESS_KEY"]
QUERY = "SELECT * FROM 's3://shop/prices.parquet'"


@pytest.fixture
def made(monkeypatch):
    """What reached a library: the arguments and the AWS_ variables of each store, or a name."""
    calls = []

    def record(*names, **arguments):
        variables = {x: y for x, y in os.environ.items() if x.startswith("AWS_")}
        calls.append((names or arguments, variables))
        raise QueryError("the test makes no client")

    for name in [x for x in os.environ if x.startswith("AWS_")]:
        monkeypatch.delenv(name)
    for name, value in SETTINGS.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(s3, "AmazonS3", record)
    monkeypatch.setattr(socket, "create_connection", record)
    for name in ("plain_engine", "text_files", "parquet_files"):
        monkeypatch.setattr(planner, name, record)
    return calls


def refusal_of(query):
    with Warehouse() as own, pytest.raises(QueryError) as refusal:
        own.sql(query)
    assert SECRET not in str(refusal.value)
    return str(refusal.value)


@pytest.mark.parametrize("name", SETTINGS)
@pytest.mark.parametrize("is_empty", [False, True])
def test_a_missing_setting_is_refused_before_any_connection(name, is_empty, made, monkeypatch):
    monkeypatch.setenv(name, "") if is_empty else monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_PROFILE", "default")
    assert f"set {name}." in refusal_of(QUERY)
    assert f"set {name}." in refusal_of('SELECT * FROM "S3://shop/a/"')
    assert not made


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL", "http://"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("AWS_ENDPOINT_URL_S3", f"http://reader:{SECRET}@127.0.0.1"),
        ("AWS_SECRET_ACCESS_KEY", f"{SECRET}\r"),
        ("AWS_REGION", " "),
    ],
)
def test_a_malformed_setting_is_named_but_not_shown(name, value, made, monkeypatch):
    monkeypatch.setenv(name, value)
    assert refusal_of(QUERY).startswith(f"{name} ")
    assert not made


@pytest.mark.parametrize(
    ("address", "advice"),
    [
        ("gs://shop/a.parquet", "cannot be at gs://"),
        ("s3a://shop/**/*.parquet", "cannot be at s3a://"),
        ("http://127.0.0.1/a.csv", "cannot be at http://"),
        (f"s3://reader:{SECRET}@shop/a.parquet", "without a key"),
        ("s3://", "s3://BUCKET/PATH"),
        ("s3://shop/**/*.parquet", "name a .parquet file"),
        ("s3://shop/a.csv", "name a .parquet file"),
    ],
)
def test_another_address_reaches_no_library(address, advice, made):
    assert advice in refusal_of(f"SELECT * FROM '{address}'")
    assert not made


def test_the_store_gets_all_four_settings_and_no_other_variable(made, monkeypatch):
    others = {"AWS_ENDPOINT_URL_S3": "", "AWS_S3_EXPRESS": "1", "AWS_WEB_IDENTITY_TOKEN_FILE": "a"}
    for name, value in others.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(s3, "_check_answers", lambda *_: None)
    refusal_of(QUERY)
    arguments = {
        "bucket_name": "shop", "region": "us-east-1", "access_key_id": "reader", "session_token": None,
        "secret_access_key": SECRET, "endpoint": SETTINGS["AWS_ENDPOINT_URL"], "allow_http": True,
    }  # fmt: skip
    assert made == [(arguments, SETTINGS)]
    assert os.environ.items() >= others.items()


def test_a_warehouse_of_only_logs_does_not_reach_s3(made):
    with Warehouse(only_logs=True) as own, pytest.raises(LogError, match="not found"):
        own.sql(QUERY)
    assert not made


@pytest.mark.long(100)
@pytest.mark.timeout(900)
def test_parquet_on_a_real_server_in_a_namespace_without_a_route():
    need("weed")
    isolated = ["unshare", "-rn"]
    need_namespaces(*isolated, "true")
    environment = {
        x: y
        for x, y in os.environ.items()
        if not x.startswith(("AWS_", "PYTEST_")) and not x.lower().endswith("_proxy")
    }
    ran = subprocess.run(
        [
            *isolated,
            sys.executable,
            "-m",
            "pytest",
            "-q",
            "tests/cluster/services/sql/s3_isolated.py",
        ],
        env=environment | {"AWS_EC2_METADATA_DISABLED": "true"},
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert ran.returncode == 0, ran.stdout
    assert "skipped" not in ran.stdout.splitlines()[-1], ran.stdout


def test_a_directory_is_not_read_if_the_search_for_a_table_log_fails(monkeypatch):
    context, read = mock.Mock(), mock.Mock()
    context.read_csv.side_effect = Exception("the listing broke off")
    monkeypatch.setattr(s3.datafusion, "SessionContext", lambda: context)
    monkeypatch.setattr(s3, "_store", mock.Mock())
    monkeypatch.setattr(s3, "_read", read)
    with pytest.raises(QueryError, match="s3://shop/delta/: the listing broke off"):
        s3.s3_table("s3://shop/delta/", context)
    read.assert_not_called()


def test_a_directory_is_refused_if_the_engine_would_skip_some_of_its_files(monkeypatch):
    for name in ("_store", "_check_plain", "_read"):
        monkeypatch.setattr(s3, name, mock.Mock())
    monkeypatch.setattr(s3, "_count_skipped", lambda *_: 2)
    with pytest.raises(QueryError, match="not KEY=VALUE cannot be read: 2;"):
        s3.s3_table("s3://shop/nested/", mock.Mock())
