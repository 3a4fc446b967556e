"""When commands and pages install an extra into a checkout's `.venv`. The installer is a fake."""

import sys
import threading
from contextlib import closing
from types import SimpleNamespace

import pytest

from dashboard import public
from dashboard.cli.main import main
from dashboard.presenter.view import FIRST_QUERY
from dashboard.sources import queries
from tests.support.installing import require_rocksdb
from tests.support.waiting import until
from wal.common import extras


@pytest.fixture
def installer(tmp_path, monkeypatch):
    """The packages in `pending` are incomplete. An installation fails, once `may_end` is set."""
    fake = SimpleNamespace(
        asked=[], pending=tmp_path / ".raftdeck-pending", may_end=threading.Event()
    )

    def install(extra, needed):
        fake.asked.append([each.package for each in needed])
        fake.may_end.wait()
        raise extras.ExtraError("offline")

    monkeypatch.delenv(extras.NO_INSTALL, raising=False)
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(extras, "_can_install", bool)
    monkeypatch.setattr(extras, "_install", install)
    fake.may_end.set()
    yield fake
    fake.may_end.set()


def test_an_interrupted_extra_counts_as_missing_and_holds_up_no_other(installer):
    installer.pending.write_text("grpcio")
    extras.require("kafka")
    with pytest.raises(extras.ExtraError, match="grpcio is missing"):
        extras.require("etcd", install=False)
    assert installer.asked == []


def test_a_missing_package_is_not_installed_beside_an_unsupported_version(
    installer, tmp_path, monkeypatch
):
    installer.pending.write_text("zstandard")
    (metadata := tmp_path / "kafka_python-2.2.15.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: kafka-python\nVersion: 2.2.15\n")
    monkeypatch.syspath_prepend(tmp_path)
    assert not extras.would_install("kafka")
    with pytest.raises(extras.ExtraError, match=r"kafka-python 2\.2\.15 is installed"):
        extras.require("kafka")
    assert installer.asked == []


def test_the_import_of_warehouse_installs_nothing_and_names_the_command(installer, monkeypatch):
    installer.pending.write_text("datafusion")
    monkeypatch.delitem(vars(public), "Warehouse", raising=False)
    with pytest.raises(ImportError, match=r"scripts/setup'? datafusion"):
        from dashboard.public import Warehouse  # noqa: F401
    assert installer.asked == []


def test_a_lesson_installs_its_whole_extra_before_it_begins(installer):
    require_rocksdb()
    installer.pending.write_text("lmdb")
    assert main(["lesson", "write-amplification"]) == 4
    assert installer.asked == [["lmdb", "pynacl", "rocksdict"]]


def test_up_installs_before_it_times_the_start(installer, home, monkeypatch):
    installer.pending.write_text("lmdb")
    monkeypatch.setattr("dashboard.cli.everyday.up.time", None)
    assert main(["up", "--engine", "lmdb"]) == 4
    assert installer.asked == [["lmdb"]]


def test_the_sql_page_installs_once_for_a_typed_query_and_says_so(installer, tmp_path, monkeypatch):
    installer.pending.write_text("datafusion")
    installer.may_end.clear()
    monkeypatch.setattr(queries, "EVERY_S", 0)
    with closing(queries.Queries(tmp_path)) as page:
        assert "Enter a query" in until(lambda: page.answer(FIRST_QUERY)).problem
        assert installer.asked == []
        until(lambda: "Installing" in page.answer("SELECT 1").problem)
        installer.may_end.set()
        until(lambda: page.answer("SELECT 1").problem == "offline")
        failed = page.answer("SELECT 1")
        until(lambda: page.answer("SELECT 1") is not failed)
        assert page.answer("SELECT 1").problem == "offline"
    assert len(installer.asked) == 1
