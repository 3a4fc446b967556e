"""A cluster with the log `log`, an archiver that the test steps, and a warehouse."""

import contextlib

import pytest
from raftdeck import Warehouse

from cluster.services.sql.catalog import DIRECTORY, PROBLEMS, Catalog
from cluster.services.sql.main import Work
from tests.support.dlog import WAIT_S, launched


@pytest.fixture(scope="module")
def shared(module_home):
    (odd := module_home / "[a]?").mkdir()  # the engines must not take it for a pattern
    with launched(odd, dlog_groups=3) as (cluster, admin):
        (cluster.spec.data_dir / DIRECTORY).mkdir()
        yield cluster, admin


@pytest.fixture
def cluster(shared):
    return shared[0]


@pytest.fixture
def admin(shared):
    admin = shared[1]
    admin.create("log", 2)
    yield admin
    for view in Catalog(admin).views():
        Catalog(admin).drop_view(view.name)
    for log in admin.logs():
        admin.remove(log.name)
    (shared[0].spec.data_dir / DIRECTORY / PROBLEMS).unlink(missing_ok=True)


@pytest.fixture
def work(cluster, admin):
    with contextlib.closing(Work(admin, cluster.spec.data_dir / DIRECTORY, pytest.fail)) as work:
        yield work


@pytest.fixture
def warehouse(cluster):
    with Warehouse(cluster, timeout=WAIT_S) as warehouse:
        yield warehouse
