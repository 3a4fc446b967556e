"""Finds the real servers and the libraries that scripts/servers has provided."""

import fcntl
import os
import shutil
import subprocess
from contextlib import contextmanager

import pytest

from scripts._servers import CLIENT_JARS, ETCD_HOME, KAFKA_HOME, run
from tests.support.paths import ROOT
from tests.support.tools import download, need

GO_CLIENTS = ROOT / "tests/cluster/services/clients/go"
"""A module that requires etcd's client and franz-go."""


def _require(part, home):
    download(part)
    if not home.exists():
        pytest.skip(f"not installed: {home.name}; run scripts/servers")


@contextmanager
def etcd_on_path():
    """Yield the program, which is now the first `etcd` on PATH."""
    _require("etcd", ETCD_HOME)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(ETCD_HOME), prepend=os.pathsep)
        patch.setenv("TEST_SERVERS_DIR", str(ETCD_HOME.parent))  # for a copy of the checkout
        yield ETCD_HOME / "etcd"


@contextmanager
def kafka_home():
    """Set and yield KAFKA_HOME. Other processes wait meanwhile, because three JVMs fill two cores."""
    _require("kafka", KAFKA_HOME)
    need("java")
    with pytest.MonkeyPatch.context() as patch, (KAFKA_HOME / "tests.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        patch.setenv("KAFKA_HOME", str(KAFKA_HOME))
        yield KAFKA_HOME


def offline_go(module):
    """Return the variables with which Go builds this module from its cache, or skip the test."""
    need("go")
    variables = {"GOPROXY": "off", "GOWORK": "off", "CGO_ENABLED": "0"}
    # As for etcd itself, so that Go reuses the compiled packages.
    variables["GOFLAGS"] = "-buildvcs=false -gcflags=all=-dwarf=false"
    if "TEST_INSTALL" in os.environ:
        run(module, "go", "mod", "download")
    found = subprocess.run(
        ["go", "list", "-deps", "./..."],
        cwd=module,
        env=os.environ | variables,
        capture_output=True,
        text=True,
        check=False,
    )
    if "GOPROXY=off" in found.stderr:
        pytest.skip("not installed: Go libraries; run scripts/servers go")
    return variables


def java_classpath():
    """Return the class path of Kafka's client and Kafka Streams, or skip the test."""
    need("javac")
    download("java")
    if not CLIENT_JARS.exists():
        pytest.skip("not installed: Java libraries; run scripts/servers java")
    return f"{CLIENT_JARS}/libs/*"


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
    if not shutil.which("valkey-server"):
        need("redis-server")
