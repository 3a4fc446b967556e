"""Provides the real etcd and the real Kafka that the project's own tests run, in pinned versions.

Go builds etcd, and Maven copies Kafka's jars; both use the repositories that they are configured with.
Each server is made in a temporary directory and then renamed, so a directory that exists is complete.
On request, it also downloads the libraries of the tests' Go and Java programs.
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
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from scripts._setup import EXIT_UNFIT, OUTPUT_LINES_MAX, ROOT, SetupError

ETCD_VERSION = "3.6.17"
KAFKA_VERSION = "4.3.2"
DIRECTORY = Path(os.environ.get("TEST_SERVERS_DIR") or ROOT / "build" / "servers").absolute()
ETCD_HOME = DIRECTORY / f"etcd-{ETCD_VERSION}"
BENCHMARK_VERSION = "3.7.3"
BENCHMARK_HOME = DIRECTORY / f"etcd-benchmark-{BENCHMARK_VERSION}"
KAFKA_HOME = DIRECTORY / f"kafka-{KAFKA_VERSION}"
CLIENT_JARS = DIRECTORY / f"kafka-clients-{KAFKA_VERSION}"

_ETCD_MODULE = "go.etcd.io/etcd/server/v3"
_BENCHMARK = "go.etcd.io/etcd/v3/tools/benchmark"
_COPY_JARS = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies"
_POM = """\
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>raftdeck</groupId><artifactId>servers</artifactId><version>0</version>
  <dependencies>{}</dependencies>
</project>
"""
_DEPENDENCY = (
    "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
)
_BROKER = (
    ("org.apache.kafka", "kafka_2.13", KAFKA_VERSION),
    ("org.apache.kafka", "kafka-tools", KAFKA_VERSION),
    # As in Kafka's own archive. Without it the broker logs nothing.
    ("org.apache.logging.log4j", "log4j-slf4j-impl", "2.25.5"),
)
_CLIENTS = (
    ("org.apache.kafka", "kafka-streams", KAFKA_VERSION),
    ("org.slf4j", "slf4j-simple", "1.7.36"),
)
_USERS_SETTINGS = {"XDG_CONFIG_HOME": os.environ.get("XDG_CONFIG_HOME", "")}
"""They may name a mirror. A test that installs a tool has a directory of its own by then."""
_TOOLS = {"go": "Go 1.27 or newer", "mvn": "Maven 3.10 and Java 25 or newer"}


def _build_go(package: str, version: str, name: str, work: Path, home: Path) -> None:
    # `go install` refuses a module with `replace` lines, so a module of our own requires it.
    run(work, "go", "mod", "init", "servers")
    run(work, "go", "get", f"{package}@v{version}")
    no_debug_data = ("-gcflags=all=-dwarf=false", "-ldflags=-s -w")
    run(work, "go", "build", "-buildvcs=false", *no_debug_data, f"-o={home}/{name}", package)


def copy_jars(artifacts: Sequence[tuple[str, str, str]], work: Path, home: Path) -> None:
    """Copy Maven's artifacts and all that they need into `home/libs`."""
    dependencies = "".join(_DEPENDENCY.format(*artifact) for artifact in artifacts)
    (work / "pom.xml").write_text(_POM.format(dependencies))
    run(work, "mvn", "--batch-mode", "--quiet", _COPY_JARS, f"-DoutputDirectory={home}/libs")


def _etcd() -> None:
    _provide(ETCD_HOME, partial(_build_go, _ETCD_MODULE, ETCD_VERSION, "etcd"))
    print(f'export PATH={shlex.quote(str(ETCD_HOME))}:"$PATH"', flush=True)


def _benchmark() -> None:
    _provide(BENCHMARK_HOME, partial(_build_go, _BENCHMARK, BENCHMARK_VERSION, "etcd-benchmark"))
    print(f'export PATH={shlex.quote(str(BENCHMARK_HOME))}:"$PATH"', flush=True)


def _kafka() -> None:
    _provide(KAFKA_HOME, partial(copy_jars, _BROKER))
    print(f"export KAFKA_HOME={shlex.quote(str(KAFKA_HOME))}", flush=True)


def _go_libraries() -> None:
    for checksums in sorted((ROOT / "tests").rglob("go.sum")):
        run(checksums.parent, "go", "mod", "download")


def _java_libraries() -> None:
    _provide(CLIENT_JARS, partial(copy_jars, _CLIENTS))


SERVERS = {"etcd": _etcd, "kafka": _kafka}
PARTS = SERVERS | {"go": _go_libraries, "java": _java_libraries, "benchmark": _benchmark}


def main(names: Sequence[str]) -> int:
    """Provide each part, by default the servers. One that fails does not stop the others."""
    if unknown := [name for name in names if name not in PARTS]:
        print(f"cannot provide {unknown[0]!r}; choose from {', '.join(PARTS)}", file=sys.stderr)
        return 2
    exit_code = 0
    for name in names or SERVERS:
        try:
            PARTS[name]()
        except (SetupError, OSError) as error:
            print(f"cannot provide {name}: {error}", file=sys.stderr)
            exit_code = EXIT_UNFIT
    return exit_code


@contextmanager
def exclusive(name: str) -> Iterator[None]:
    """Let one process at a time install the thing of this name."""
    DIRECTORY.mkdir(parents=True, exist_ok=True)
    with (DIRECTORY / f".{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _provide(home: Path, make: Callable[[Path, Path], None]) -> None:
    with exclusive(home.name):
        if home.exists():
            return
        print(f"making {home}; this can take a few minutes", file=sys.stderr, flush=True)
        with tempfile.TemporaryDirectory(dir=DIRECTORY, prefix="partial-") as work:
            made = Path(work) / "home"
            make(Path(work), made)
            made.rename(home)


def run(work: Path, *command: str) -> str:
    """Run an installer and return its output. Raises `SetupError`."""
    if shutil.which(command[0]) is None:
        raise SetupError(f"{command[0]} is not on PATH; install {_TOOLS.get(command[0], 'it')}")
    environment = (
        os.environ | _USERS_SETTINGS | {"CGO_ENABLED": "0", "GOWORK": "off", "GOGC": "400"}
    )
    done = subprocess.run(
        command, cwd=work, env=environment, capture_output=True, text=True, check=False
    )
    if done.returncode:
        last = (done.stdout + done.stderr).splitlines()[-OUTPUT_LINES_MAX:]
        raise SetupError("\n    ".join([f"`{shlex.join(command)}` failed:", *last]))
    return done.stdout
