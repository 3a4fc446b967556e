"""The pytest plugin: the fixture `raftdeck`. pytest finds it wherever raftdeck is installed.

    def test_my_app(raftdeck):
        with raftdeck.cluster(5) as cluster:
            cluster.net.isolate("leader")

pytest loads this module in every run, so it imports nothing of raftdeck before a test asks for the fixture.

A deck (`Deck`) is the object that the fixture gives to a test. A test that uses `explore` is repeated, with another
fault in each run. Its exploration chooses those faults, and sums up the runs in a verdict: pass, fail or unknown.
"""

# pytest 8.3 evaluates the annotations of fixtures, and some name what only type checkers import.
from __future__ import annotations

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
"""The name of the user property with a run's summary. Properties reach the main process of xdist, and JUnit XML."""
_RUNS_SHOWN: Final = 20
_DISK_KEYWORDS: Final = ("sync_ms", "disk", "hardware")


@dataclass(slots=True)
class _Test:
    """What all runs of one test share. Only `explore` makes more than one."""

    seed: int
    exploration: Exploration
    is_repeated: bool = False
    """Whether the first run has ended, and `Repeater` does the others."""
    is_over: bool = False
    """Whether its exploration has a verdict. A skip or an interrupt leaves it without one."""


_TEST: Final = pytest.StashKey[_Test]()


class _PlainImports:
    """Finds our modules before pytest does, which would rewrite all modules of a plugin's package (seconds of CPU)."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module of raftdeck with Python's standard finder. Return None to leave other modules to pytest."""
        is_ours = name.startswith(f"{__package__}.")
        return PathFinder.find_spec(name, path, target) if is_ours else None


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Keep pytest from rewriting the assertions in raftdeck's modules, before a `conftest.py` imports them."""
    finder = _PlainImports()
    sys.meta_path.insert(0, finder)

    @early_config.add_cleanup
    def remove() -> None:
        """Remove our finder when pytest ends."""
        sys.meta_path[:] = [other for other in sys.meta_path if other is not finder]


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
    """Store the settings of pytest-timeout, so that each run of `explore` can restart the timer."""
    item.stash[_TIMEOUT] = settings


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Run a test. If it uses `explore`, hold back the error of this first run, and do the remaining runs."""
    __tracebackhide__ = True
    if _TEST in item.stash and item.stash[_TEST].is_repeated:
        return (yield)  # `Repeater` has called this hook for a later run
    _LOGGED[item.nodeid] = []  # `pytest_runtest_logreport` fills it
    try:
        error = None
        try:
            with _hang_guard_for_first_run(item):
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


def _hang_guard_for_first_run(item: pytest.Item) -> contextlib.AbstractContextManager[None]:
    """Return a context that fails the first run of a test if it hangs.

    Only --raftdeck-fault injects a fault into the first run. Without it, the context does nothing.
    """
    if _TEST not in item.stash or not item.stash[_TEST].exploration.has_fault:
        return contextlib.nullcontext()
    from ._repeats import failing_if_hung

    return failing_if_hung(item.stash[_TEST].exploration)


def _is_explored(item: pytest.Item) -> bool:
    """Tell whether a test has used `explore`."""
    return _TEST in item.stash and item.stash[_TEST].exploration.has_begun


def _repeat(item: pytest.Item, error: BaseException | None) -> None:
    """Do the remaining runs of a test that uses `explore`. `error` is what its first run has raised, if anything."""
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
        # An interrupted exploration has no verdict, and `_conclude` then reports that it did not end.
        test.is_over = repeater.has_verdict


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: object) -> Generator[None]:
    """After the last run of a test that uses `explore`, record any error of the teardown, and write the report."""
    __tracebackhide__ = True
    is_between_runs = nextitem is item.parent  # only `Repeater` passes the parent
    if _TEST not in item.stash or is_between_runs:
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
    """Update the verdict of an exploration after its last teardown has raised `error`.

    A test failure turns a pass into a fail. Any other error, such as an interrupt, makes the verdict unknown.
    """
    from cluster.testing.fixture import cause_of

    from ._repeats import explanation_of, is_failure

    if not is_failure(error):
        exploration.doubt(cause_of(error))
    elif not exploration.results().failures():
        exploration.fail(cause_of(error))
        error.add_note(explanation_of(exploration))


def _conclude(item: pytest.Item, test: _Test) -> None:
    """Write the report of a test's exploration, and cache the fault that failed it for the next pytest session."""
    from cluster.testing.chaos.evidence.record import REPORT
    from cluster.testing.chaos.report.result import in_brief

    exploration = test.exploration
    if not test.is_over:
        exploration.doubt("the exploration did not end")
    cache = getattr(item.config, "cache", None)  # the cache plugin may be turned off
    if exploration.suspect and cache:
        cache.set(_suspect_key(item), exploration.suspect)
    if result := exploration.conclude():
        text = f"{in_brief(result)}\n  report: {result.directory / REPORT}"
        item.user_properties.append((_PROPERTY, text))


def _suspect_key(item: pytest.Item) -> str:
    """Return the key in pytest's cache for the fault that has failed a test.

    Each test has its own key, and so its own file, because the workers of xdist write at the same time.
    """
    return f"{_SUSPECTS}/{zlib.crc32(item.nodeid.encode(errors='replace')):08x}"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item, call: pytest.CallInfo[object]
) -> Generator[None, Any]:
    """With --raftdeck-real, report a test as skipped if it needs a fault that the real server does not support."""
    outcome = yield
    if call.excinfo is None or item not in _DECKS or not _DECKS[item].real:
        return
    from cluster.common.exits import UnsupportedFaultError
    from cluster.testing.fixture import note_skip

    error = call.excinfo.value
    # Unwrap an error that is alone in an exception group, as from a task group.
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    if isinstance(error, UnsupportedFaultError):
        path, line_index, _ = item.reportinfo()
        report = outcome.get_result()
        report.outcome = "skipped"
        report.longrepr = (str(path), (line_index or 0) + 1, f"Skipped: {error}")
        note_skip(_DECKS[item])
        call.excinfo = None  # otherwise the error would count as a failure, and --pdb would stop


def pytest_exception_interact(node: object, call: pytest.CallInfo[object]) -> None:
    """Put the error of a test into the reports of its open clusters. pytest ends the fixtures after this."""
    if call.excinfo is not None:
        _note_failure(node, call.excinfo.value)


def _note_failure(item: object, error: BaseException) -> None:
    """Record an error in the reports of a test's open clusters, if the test uses the fixture `raftdeck`."""
    if item in _DECKS:
        from cluster.testing.fixture import note_failure

        note_failure(_DECKS[item], error)


def pytest_terminal_summary(terminalreporter: Any) -> None:
    """Print what each run has exercised, because pytest's dot does not show whether a test could have failed."""
    runs = [
        f"{report.nodeid}: {text}"
        for reports in terminalreporter.stats.values()
        for report in reports
        if isinstance(report, pytest.TestReport) and report.when == "teardown"
        for name, text in report.user_properties
        if name == _PROPERTY
    ]
    is_verbose = terminalreporter.config.getoption("verbose") > 0
    if len(runs) > _RUNS_SHOWN + 1 and not is_verbose:  # hiding one line would save nothing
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


def _mentions_disk(code: CodeType | None) -> bool:
    """Tell whether the code of a test mentions `cluster.disk`, or a keyword argument that slows the disk down.

    Disk faults on a real server need a tracer, which must start with the server and slows it down. So only such
    tests get the tracer. This check misses a disk fault in a helper function. That fault is then refused, with the
    advice to pass `power_loss=True`.
    """
    if code is None:
        return False
    if "disk" in code.co_names:
        return True
    for constant in code.co_consts:
        # The compiler stores the keyword names of a call as a tuple, and a nested function as a code object.
        if isinstance(constant, tuple) and any(keyword in constant for keyword in _DISK_KEYWORDS):
            return True
        if isinstance(constant, CodeType) and _mentions_disk(constant):
            return True
    return False


def _new_test(item: pytest.Item) -> _Test:
    """Create the state that all runs of a test share: its seed and its exploration."""
    from cluster.testing.explore.exploration import Exploration, schedule_for

    def tell(text: str) -> None:
        """Print the progress of the exploration. Only stderr reaches the terminal from a worker of xdist."""
        sys.stderr.write(f"\n{item.name[:45]}: {text} ")
        sys.stderr.flush()

    seed = item.config.getoption("--raftdeck-seed")
    if seed is None:
        seed = random.SystemRandom().randrange(1_000_000)
    cache = getattr(item.config, "cache", None)
    # The suspect is the fault that failed this test in an earlier pytest session.
    schedule = schedule_for(
        item.config.getoption("--raftdeck-fault"),
        keeps_going=item.config.getoption("--raftdeck-keep-going"),
        suspect=str(cache.get(_suspect_key(item), "")) if cache else "",
        stops_at_failure=item.config.getoption("usepdb", False),
    )
    # The exploration names this option in the command that repeats a failure.
    return _Test(seed, Exploration(schedule, tell, "--raftdeck-fault"))


def _code_of(item: pytest.Item) -> CodeType | None:
    """Return the code of a test's function, without its decorators; None for a test that has none, such as a doctest."""
    function = getattr(item, "function", None)
    return getattr(inspect.unwrap(function), "__code__", None) if function else None


def _repeat_command(request: pytest.FixtureRequest, seed: int) -> str:
    """Return the shell command that runs this test again with the same seed."""
    path = os.path.relpath(request.path, request.config.invocation_params.dir)
    _, _, test_name = request.node.nodeid.partition("::")
    words = ["pytest", f"{path}::{test_name}", "--raftdeck-seed", str(seed)]
    if request.config.getoption("--raftdeck-real"):
        words.append("--raftdeck-real")
    return shlex.join(words)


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
    seed = request.node.stash[_TEST].seed
    exploration = request.node.stash[_TEST].exploration
    working_dir = request.config.invocation_params.dir
    directory = working_dir / (request.config.getoption("--raftdeck-out") or tmp_path)
    pool = request.getfixturevalue("_raftdeck_pool")
    failures_before = request.session.testsfailed
    deck = Deck(directory, request.node.name, seed, pool=pool)
    _DECKS[request.node] = deck
    deck.real = request.config.getoption("--raftdeck-real")
    deck.watches_disks = _mentions_disk(_code_of(request.node))
    repeat_command = _repeat_command(request, seed)
    serve_pytest(deck, working_dir, repeat_command, exploration)
    yield deck
    del _DECKS[request.node]
    # An exploration has one result for all its runs, which `_conclude` reports.
    results = [] if exploration.has_begun else deck.results
    request.node.user_properties += [(_PROPERTY, in_brief(result)) for result in results]
    if request.session.testsfailed > failures_before:
        pool.close()  # the next test must not inherit the cluster of a failed test
        for result in results:
            if cluster_has_passed(result):  # otherwise the test's error already names the report
                sys.stderr.write(f"raftdeck: seed {seed}, report: {result.directory / REPORT}\n")
                sys.stderr.write(f"raftdeck: repeat: {repeat_command}\n")
