"""What every test run shares: the right packages, a clean environment, and the plugins of tests/support."""

import ctypes
import gc
import hashlib
import importlib
import os
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import hypothesis
import pytest

from scripts._suites import resolve
from tests.support.installing import require_badger, require_rocksdb
from tests.support.kafka_sockets import close_wakeups_of_dropped_clients
from tests.support.paths import ROOT
from tests.support.waiting import wait_until

pytest_plugins = [
    "tests.support.tools",  # first, because others import it
    "tests.support.refusals",
    "tests.support.fixtures",
    "tests.support.pinned",
    "tests.support.reader",
    "tests.support.selection",
]

PACKAGES = ("cluster", "node", "wal", "dashboard")
ID_LENGTH_MAX = 100

CAPABILITIES_V3 = 0x20080522  # linux/capability.h
READS_EVERYTHING = 1 << 1 | 1 << 2  # CAP_DAC_OVERRIDE and CAP_DAC_READ_SEARCH


@pytest.fixture
def heeds_permissions() -> Iterator[None]:
    """Take from root, in this thread, the right to open what a file's mode forbids. Others never had it."""
    if os.geteuid() != 0:
        yield
        return
    _require_linux()
    libc = ctypes.CDLL(None, use_errno=True)
    header = (ctypes.c_uint32 * 2)(CAPABILITIES_V3, 0)
    sets = (
        ctypes.c_uint32 * 6
    )()  # effective, permitted, inheritable; then the same of the high half
    assert libc.capget(header, sets) == 0
    before = sets[0]
    sets[0] = before & ~READS_EVERYTHING
    assert libc.capset(header, sets) == 0
    yield
    sets[0] = before
    assert libc.capset(header, sets) == 0


@pytest.fixture(autouse=True, scope="session")
def _recorders_write_all() -> Iterator[None]:
    """A recorder that is closed gives a slow disk 2 s; tests read what it wrote."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("cluster.emulator.recording.writer.CLOSE_S", 60.0)
        yield


@pytest.fixture(autouse=True, scope="session")
def _benches_stay_on_the_machine() -> Iterator[None]:
    """A bench that a test runs in its own process would take the network from all later tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("cluster.bench.harness.enter_new_loopback", lambda: None)
        yield


@pytest.fixture
def progress_file(request: pytest.FixtureRequest) -> Callable[[str], Path]:
    """Names files that outlive a run of the tests, one set for each state of the sources."""
    digest = hashlib.sha256()
    for package in ("wal", "node", "cluster"):
        for path in sorted([*(ROOT / package).rglob("*.py"), *(ROOT / package).rglob("*.toml")]):
            digest.update(path.read_bytes())
    cache = request.config.cache
    assert cache is not None
    directory = cache.mkdir(f"progress-{digest.hexdigest()[:12]}")
    return lambda name: directory / name


def pytest_configure(config: pytest.Config) -> None:
    """Undo what a caller may have set and every child would inherit.

    Children must heed signals (`nohup` and a shell's `&` ignore some), buffer their output as a user's
    do, and store bytecode: a node that finds none compiles all modules, which doubles its start.
    """
    names = (config.getoption("--long") or "").split(",")
    is_for_ci = all(resolve(name) <= resolve("guards") for name in names)
    # Two cores under eleven nodes make any per-example deadline a coin toss; the blob repeats a failure.
    hypothesis.settings.register_profile(
        "raftdeck",
        deadline=None,
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
        print_blob=True,
        derandomize=is_for_ci and not config.getoption("--full"),
    )
    hypothesis.settings.load_profile("raftdeck")
    os.environ.pop("PYTHONUNBUFFERED", None)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    for number, handler in (
        (signal.SIGINT, signal.default_int_handler),
        (signal.SIGQUIT, signal.SIG_DFL),
        (signal.SIGHUP, signal.SIG_DFL),
    ):
        if signal.getsignal(number) is signal.SIG_IGN:
            signal.signal(number, handler)


def pytest_sessionstart() -> None:
    """Refuse to test packages of the same names that come from somewhere else."""
    for name in PACKAGES:
        origin = importlib.import_module(name).__file__
        if origin is None or not Path(origin).resolve().is_relative_to(ROOT):
            raise pytest.UsageError(f"package {name!r} comes from {origin}, not from {ROOT}")


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session):
    """Modules and tests stay until the end, so the garbage collector need not visit them."""
    gc.disable()
    try:
        with _first_worker_compiles(session.config):
            return (yield)
    finally:
        close_wakeups_of_dropped_clients()
        gc.freeze()
        gc.set_threshold(50_000)  # with the default, it takes a fifth of the time of many tests
        gc.enable()


@contextmanager
def _first_worker_compiles(config: pytest.Config) -> Iterator[None]:
    """Let the other workers of xdist wait for its bytecode: collecting without it takes three times as long."""
    if not hasattr(config, "workerinput") or sys.dont_write_bytecode:
        yield
        return
    compiled = Path(config.option.basetemp).with_name("compiled")
    if config.workerinput["workerid"] != "gw0":
        wait_until(compiled.exists, 120)
    try:
        yield
    finally:
        compiled.touch()


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Keep large inputs out of the names of tests, which are in every child's environment."""
    return argname if isinstance(val, str | bytes) and len(val) > ID_LENGTH_MAX else None


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("linux"):
        _require_linux()
    if any(x.lower().startswith("rocksdb") for x in _text_parameters(item)):
        require_rocksdb()
    if item.get_closest_marker("badger"):
        require_badger()


def pytest_itemcollected(item: pytest.Item) -> None:
    if "badger" in _text_parameters(item):
        item.add_marker("badger")


def _text_parameters(item: pytest.Item) -> list[str]:
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    return [x for x in parameters if isinstance(x, str)]


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Name a worker's failure at once, because the summary may be half an hour away."""
    if report.failed and hasattr(report, "node"):
        errors = [line for line in report.longreprtext.splitlines() if line.startswith("E ")]
        sys.stderr.write("\n".join(["", f"failed: {report.nodeid}", *errors[-12:], ""]))


def _require_linux() -> None:
    if sys.platform != "linux":
        pytest.skip("needs Linux")
