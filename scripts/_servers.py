"""Provides the real etcd and the real Kafka that the project's own tests run, in pinned versions.

Go builds etcd, and Maven copies Kafka's jars; both use the repositories that they are configured with.
Each server is made in a temporary directory and then renamed, so a directory that exists is complete.
This module needs only the standard library.
"""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from scripts._setup import EXIT_UNFIT, OUTPUT_LINES_MAX, ROOT, SetupError

ETCD_VERSION = "3.6.17"
KAFKA_VERSION = "4.3.2"
DIRECTORY = Path(os.environ.get("TEST_SERVERS_DIR") or ROOT / "build" / "servers").absolute()
ETCD_HOME = DIRECTORY / f"etcd-{ETCD_VERSION}"
KAFKA_HOME = DIRECTORY / f"kafka-{KAFKA_VERSION}"

_ETCD_MODULE = "go.etcd.io/etcd/server/v3"
_COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"
_POM = f"""\
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>raftdeck</groupId><artifactId>servers</artifactId><version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>{KAFKA_VERSION}</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId><artifactId>kafka-tools</artifactId><version>{KAFKA_VERSION}</version>
    </dependency>
    <dependency> <!-- As in Kafka's own archive. Without it the broker logs nothing. -->
      <groupId>org.apache.logging.log4j</groupId><artifactId>log4j-slf4j-impl</artifactId><version>2.25.5</version>
    </dependency>
  </dependencies>
</project>
"""
_TOOLS = {"go": "Go 1.26 or newer", "mvn": "Maven, and Java 17 or newer"}


def _build_etcd(work: Path, home: Path) -> None:
    # `go install` refuses a module with `replace` lines, so a module of our own requires it.
    _run(work, "go", "mod", "init", "servers")
    _run(work, "go", "get", f"{_ETCD_MODULE}@v{ETCD_VERSION}")
    no_debug_data = ("-gcflags=all=-dwarf=false", "-ldflags=-s -w")
    _run(work, "go", "build", "-buildvcs=false", *no_debug_data, f"-o={home}/etcd", _ETCD_MODULE)


def _copy_kafka(work: Path, home: Path) -> None:
    (work / "pom.xml").write_text(_POM)
    _run(work, "mvn", "--batch-mode", "--quiet", _COPY_JARS, f"-DoutputDirectory={home}/libs")


SERVERS = {
    "etcd": (ETCD_HOME, _build_etcd, f'export PATH={shlex.quote(str(ETCD_HOME))}:"$PATH"'),
    "kafka": (KAFKA_HOME, _copy_kafka, f"export KAFKA_HOME={shlex.quote(str(KAFKA_HOME))}"),
}


def main(names: Sequence[str]) -> int:
    """Provide each server and print its line for a shell. One that fails does not stop the other."""
    if unknown := [name for name in names if name not in SERVERS]:
        print(f"no server {unknown[0]!r}; the servers are {', '.join(SERVERS)}", file=sys.stderr)
        return 2
    exit_code = 0
    for name in names or SERVERS:
        home, make, export = SERVERS[name]
        try:
            _provide(home, make)
        except (SetupError, OSError) as error:
            print(f"cannot provide {home.name}: {error}", file=sys.stderr)
            exit_code = EXIT_UNFIT
        else:
            print(export, flush=True)
    return exit_code


def _provide(home: Path, make: Callable[[Path, Path], None]) -> None:
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with (DIRECTORY / f".{home.name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if home.exists():
            return
        print(f"making {home}; this can take a few minutes", file=sys.stderr, flush=True)
        with tempfile.TemporaryDirectory(dir=DIRECTORY, prefix="partial-") as work:
            made = Path(work) / "home"
            make(Path(work), made)
            made.rename(home)


def _run(work: Path, *command: str) -> None:
    if shutil.which(command[0]) is None:
        raise SetupError(f"{command[0]} is not on PATH; install {_TOOLS[command[0]]}")
    environment = os.environ | {"CGO_ENABLED": "0", "GOWORK": "off", "GOGC": "400"}
    done = subprocess.run(
        command, cwd=work, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        last = (done.stdout + done.stderr).splitlines()[-OUTPUT_LINES_MAX:]
        raise SetupError("\n    ".join([f"`{shlex.join(command)}` failed:", *last]))
