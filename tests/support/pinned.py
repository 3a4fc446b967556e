"""Lets raftdeck find the real servers that scripts/servers has provided."""

import fcntl
import os
import shutil
from contextlib import contextmanager

import pytest

from scripts._servers import ETCD_HOME, KAFKA_HOME


def _require(home):
    if not home.exists():
        pytest.skip(f"not installed: {home.name}; run scripts/servers")


@contextmanager
def etcd_on_path():
    """Yield the program, which is now the first `etcd` on PATH."""
    _require(ETCD_HOME)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(ETCD_HOME), prepend=os.pathsep)
        yield ETCD_HOME / "etcd"


@contextmanager
def kafka_home():
    """Set and yield KAFKA_HOME. Other processes wait meanwhile, because three JVMs fill two cores."""
    _require(KAFKA_HOME)
    if not shutil.which("java"):
        pytest.skip("not installed: java")
    with pytest.MonkeyPatch.context() as patch, (KAFKA_HOME / "tests.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        patch.setenv("KAFKA_HOME", str(KAFKA_HOME))
        yield KAFKA_HOME


@pytest.fixture
def pinned_etcd():
    with etcd_on_path() as program:
        yield program


@pytest.fixture
def pinned_kafka():
    with kafka_home() as home:
        yield home


@pytest.fixture
def installed_valkey():
    if not (shutil.which("valkey-server") or shutil.which("redis-server")):
        pytest.skip("not installed: valkey-server or redis-server")
