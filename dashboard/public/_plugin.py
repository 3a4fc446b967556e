"""The pytest plugin: the fixture `raftdeck`. pytest finds it wherever raftdeck is installed.

    def test_my_app(raftdeck):
        with raftdeck.cluster(5) as cluster:
            cluster.net.isolate("leader")

pytest loads this module in every run, so it imports nothing of raftdeck before a test asks for the fixture.
"""

import contextlib
import inspect
import os
import random
import shlex
import sys
import zlib
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from importlib.machinery import ModuleSpec, PathFinder
from pathlib import Path
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, Any, Final

import pytest

if TYPE_CHECKING:
    from cluster.testing.explore.exploration import Exploration
    from cluster.testing.fixture import Deck
    from cluster.testing.kinds.built_in.pool import ClusterPool

_DECKS: Final[dict[object, Deck]] = {}
"""The deck of each running test."""
_LOGGED: Final[dict[str, list[pytest.TestReport]]] = {}
"""By the id of each test that is being called: the reports that it logs meanwhile."""
_SUSPECTS: Final = "raftdeck/suspects"
"""In pytest's cache, by the id of a test: the fault that has failed it."""
_TIMEOUT: Final = pytest.StashKey[object]()
"""The settings of pytest-timeout for a test."""
_PROPERTY: Final = "raftdeck"
"""A test has it for each of its runs. Properties reach the main process of xdist, and JUnit XML."""
_RUNS_SHOWN: Final = 20


@dataclass(slots=True)
class _Test:
    """What all runs of one test share. Only `explore` makes more than one."""

    seed: int
    exploration: Exploration
    is_repeated: bool = False
    is_over: bool = False
    """Whether its exploration has a verdict. A skip or an interrupt leaves it without one."""


_TEST: Final = pytest.StashKey[_Test]()


class _PlainImports:
    """Finds our modules before pytest does, which would rewrite all modules of a plugin's package (seconds of CPU)."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """See `importlib.abc.MetaPathFinder`."""
        is_ours = name.startswith(f"{__package__}.")
        return PathFinder.find_spec(name, path, target) if is_ours else None


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Turn off the rewriting of our assertions, before a `conftest.py` imports raftdeck."""
    sys.meta_path.insert(0, finder := _PlainImports())

    @early_config.add_cleanup
    def remove() -> None:
        sys.meta_path[:] = [x for x in sys.meta_path if x is not finder]


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options of the plugin."""
    group = parser.getgroup("raftdeck")
    group.addoption("--raftdeck-seed", type=int, metavar="N", help="seed of all clusters [random]")
    group.addoption("--raftdeck-out", type=Path, metavar="DIR", help="keep reports here [tmp_path]")
    group.addoption(
        "--raftdeck-fault", default="", metavar="LINE", help="let explore try only this fault"
    )
    group.addoption(
        "--raftdeck-keep-going",
        action="store_true",
        help="let explore try all faults, and group the failures by their cause",
    )
    group.addoption(
        "--raftdeck-real",
        action="store_true",
        help="run the real etcd and Kafka, and skip the tests whose faults cannot work on them",
    )


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: object) -> None:
    """Keep the settings, so that each run of `explore` can have the whole time."""
    item.stash[_TIMEOUT] = settings


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Repeat a test that has used `explore`, and explain its failure."""
    __tracebackhide__ = True
    if _TEST in item.stash and item.stash[_TEST].is_repeated:
        return (yield)
    _LOGGED[item.nodeid] = []
    try:
        error = None
        try:
            with _guarding_replay(item):
                yield
        except BaseException as raised:
            if not _is_explored(item):
                raise
            error = raised
        if _is_explored(item):
            _repeat(item, error)
    finally:
        del _LOGGED[item.nodeid]
    return None


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    """Collect the reports of subtests, whose failures raise no error."""
    if report.nodeid in _LOGGED:
        _LOGGED[report.nodeid].append(report)


def _guarding_replay(item: pytest.Item) -> contextlib.AbstractContextManager[None]:
    """With --raftdeck-fault, already the first run has a fault, which can make it hang."""
    if _TEST not in item.stash or not item.stash[_TEST].exploration.has_fault:
        return contextlib.nullcontext()
    from ._repeats import failing_if_hung

    return failing_if_hung(item.stash[_TEST].exploration)


def _is_explored(item: pytest.Item) -> bool:
    return _TEST in item.stash and item.stash[_TEST].exploration.has_begun


def _repeat(item: pytest.Item, error: BaseException | None) -> None:
    __tracebackhide__ = True
    from ._repeats import Repeater

    test = item.stash[_TEST]
    test.is_repeated = True
    repeater = Repeater(item, test.exploration, _LOGGED[item.nodeid], partial(_note_failure, item))
    try:
        repeater.explore(error, item.stash.get(_TIMEOUT, None))
    except KeyboardInterrupt:
        test.exploration.tell_interruption()
        raise
    finally:
        test.is_over = repeater.has_verdict


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: object) -> Generator[None]:
    """After the last run of `explore`, write its report."""
    __tracebackhide__ = True
    if _TEST not in item.stash or nextitem is item.parent:
        return (yield)
    test = item.stash[_TEST]
    try:
        return (yield)
    except BaseException as error:
        if test.is_over:
            _fail_in_teardown(test.exploration, error)
        raise
    finally:
        del item.stash[_TEST]
        if test.exploration.has_begun:
            _conclude(item, test)


def _fail_in_teardown(exploration: Exploration, error: BaseException) -> None:
    from cluster.testing.fixture import cause_of

    from ._repeats import explanation_of, is_failure

    if not is_failure(error):
        exploration.doubt(cause_of(error))
    elif not exploration.results().failures():
        exploration.fail(cause_of(error))
        error.add_note(explanation_of(exploration))


def _conclude(item: pytest.Item, test: _Test) -> None:
    from cluster.testing.chaos.evidence.record import REPORT
    from cluster.testing.chaos.report.result import in_brief

    exploration = test.exploration
    if not test.is_over:
        exploration.doubt("the exploration did not end")
    if exploration.suspect and (cache := getattr(item.config, "cache", None)):
        cache.set(_suspect_key(item), exploration.suspect)
    if result := exploration.conclude():
        text = f"{in_brief(result)}\n  report: {result.directory / REPORT}"
        item.user_properties.append((_PROPERTY, text))


def _suspect_key(item: pytest.Item) -> str:
    """Each test has its own file in the cache, because the workers of xdist write at the same time."""
    return f"{_SUSPECTS}/{zlib.crc32(item.nodeid.encode(errors='replace')):08x}"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[object]
) -> Generator[None, Any]:
    """With --raftdeck-real, turn the refusal of a fault into a skip."""
    outcome = yield
    if call.excinfo is None or item not in _DECKS or not _DECKS[item].real:
        return
    from cluster.common.exits import UnsupportedFaultError
    from cluster.testing.fixture import note_skip

    error = call.excinfo.value
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    if isinstance(error, UnsupportedFaultError):
        report, (path, line, _) = outcome.get_result(), item.reportinfo()
        report.outcome, report.longrepr = (
            "skipped",
            (str(path), (line or 0) + 1, f"Skipped: {error}"),
        )
        note_skip(_DECKS[item])
        call.excinfo = None  # so that it is noted as no failure, and --pdb does not stop


def pytest_exception_interact(node: object, call: pytest.CallInfo[object]) -> None:
    """Put the error of a test into the reports of its open clusters. pytest ends the fixtures after this."""
    if call.excinfo is not None:
        _note_failure(node, call.excinfo.value)


def _note_failure(item: object, error: BaseException) -> None:
    if item in _DECKS:
        from cluster.testing.fixture import note_failure

        note_failure(_DECKS[item], error)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Say what each run has exercised, because a dot does not show whether a test could have failed."""
    runs = [
        f"{report.nodeid}: {text}"
        for reports in terminalreporter.stats.values()
        for report in reports
        if isinstance(report, pytest.TestReport) and report.when == "teardown"
        for name, text in report.user_properties
        if name == _PROPERTY
    ]
    if runs[_RUNS_SHOWN + 1 :] and terminalreporter.config.getoption("verbose") <= 0:
        runs[_RUNS_SHOWN:] = [f"and {len(runs) - _RUNS_SHOWN:,} more runs; -v shows all"]
    if runs:
        terminalreporter.section("raftdeck")
        terminalreporter.write_line("\n".join(runs))


@pytest.fixture(scope="session")
def _raftdeck_pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterPool]:
    """Keep the shared cluster until pytest ends. Each worker of xdist has its own."""
    from cluster.testing.kinds.built_in.pool import ClusterPool

    with ClusterPool(tmp_path_factory.mktemp("raftdeck-shared")) as pool:
        yield pool


def _names_disk(code: CodeType | None) -> bool:
    """Tell whether a test uses `cluster.disk`, or a knob that slows the disk down.

    A tracer cannot join a real server that runs, and would slow down every test that does not need it. A fault that this misses, such as one in a helper, is refused with the advice to pass `power_loss=True`.
    """
    if code is None:
        return False
    inner = (one for one in code.co_consts if isinstance(one, CodeType))
    keywords = (word for one in code.co_consts if isinstance(one, tuple) for word in one)
    return (
        "disk" in code.co_names
        or any(x in ("sync_ms", "disk", "hardware") for x in keywords)
        or any(map(_names_disk, inner))
    )


def _new_test(item: pytest.Item) -> _Test:
    from cluster.testing.explore.exploration import Exploration, schedule_for

    def tell(text: str) -> None:
        """Only stderr reaches the terminal from a worker of xdist."""
        sys.stderr.write(f"\n{item.name[:45]}: {text} ")
        sys.stderr.flush()

    seed, only = (item.config.getoption(f"--raftdeck-{name}") for name in ("seed", "fault"))
    seed = random.SystemRandom().randrange(1_000_000) if seed is None else seed
    cache = getattr(item.config, "cache", None)
    schedule = schedule_for(
        only,
        keeps_going=item.config.getoption("--raftdeck-keep-going"),
        suspect=str(cache.get(_suspect_key(item), "")) if cache else "",
        stops_at_failure=item.config.getoption("usepdb", False),
    )
    return _Test(seed, Exploration(schedule, tell, "--raftdeck-fault"))


@pytest.fixture
def raftdeck(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Deck]:
    """Start real clusters that a test can break: `raftdeck.cluster(5)`, `.etcd(3)`, `.kafka(3)`, `.play(FILE)`.

    With `shared=True`, tests use the same cluster, which is emptied in between.
    With `real=True`, `.etcd` and `.kafka` run the real server.
    """
    from cluster.testing.chaos.evidence.record import REPORT
    from cluster.testing.chaos.report.result import in_brief
    from cluster.testing.fixture import Deck, cluster_has_passed, serve_pytest

    if _TEST not in request.node.stash:
        request.node.stash[_TEST] = _new_test(request.node)
    seed, exploration = request.node.stash[_TEST].seed, request.node.stash[_TEST].exploration
    out = request.config.getoption("--raftdeck-out")
    directory = request.config.invocation_params.dir / (out or tmp_path)
    pool, failures = request.getfixturevalue("_raftdeck_pool"), request.session.testsfailed
    deck = _DECKS[request.node] = Deck(directory, request.node.name, seed, pool=pool)
    deck.real = request.config.getoption("--raftdeck-real")
    test = inspect.unwrap(getattr(request.node, "function", print))
    deck.watches_disks = _names_disk(getattr(test, "__code__", None))
    path = os.path.relpath(request.path, request.config.invocation_params.dir)
    words = ["pytest", f"{path}::{request.node.nodeid.partition('::')[2]}"]
    words += ["--raftdeck-seed", str(seed), *(["--raftdeck-real"] if deck.real else [])]
    serve_pytest(deck, request.config.invocation_params.dir, shlex.join(words), exploration)
    yield deck
    del _DECKS[request.node]
    results = [] if exploration.has_begun else deck.results  # it has one result for all runs
    request.node.user_properties += [(_PROPERTY, in_brief(result)) for result in results]
    if request.session.testsfailed > failures:
        pool.close()
        for result in results:
            if cluster_has_passed(result):  # otherwise an error has named the report
                sys.stderr.write(f"raftdeck: seed {seed}, report: {result.directory / REPORT}\n")
                sys.stderr.write(f"raftdeck: repeat: {shlex.join(words)}\n")
