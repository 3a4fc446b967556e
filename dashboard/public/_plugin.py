"""The pytest plugin: the fixture `raftdeck`. pytest finds it wherever raftdeck is installed.

    def test_my_app(raftdeck):
        with raftdeck.cluster(5) as cluster:
            cluster.net.isolate("leader")

pytest loads this module in every run, so it imports nothing of raftdeck before a test asks for the fixture.
"""

from __future__ import annotations

import contextlib
import inspect
import os
import random
import shlex
import sys
from collections.abc import Generator, Iterator, Sequence
from dataclasses import dataclass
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
    with _explaining(item):
        yield
        test = item.stash.get(_TEST, None)  # the test itself may have asked for the fixture
        if test is None or not (exploration := test.exploration).has_begun:
            return None
        from cluster.testing.check.finding import Verdict

        from ._repeats import repeat

        test.is_repeated = True
        repeat(item, exploration, item.stash.get(_TIMEOUT, None))
    if (finding := exploration.finish()).verdict is not Verdict.PASS:
        lines = [f"raftdeck: the verdict of explore is unknown: {finding.reason}", *finding.lines]
        pytest.fail("\n  ".join(lines), pytrace=False)
    return None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: object) -> Generator[None]:
    """After the last run of `explore`, write its report."""
    __tracebackhide__ = True
    if (test := item.stash.get(_TEST, None)) is None or nextitem is item.parent:
        return (yield)
    from cluster.testing.chaos.evidence.record import REPORT
    from cluster.testing.chaos.report.result import in_brief

    try:
        with _explaining(item):
            return (yield)
    finally:
        del item.stash[_TEST]
        if result := test.exploration.conclude():
            text = f"{in_brief(result)}\n  report: {result.directory / REPORT}"
            item.user_properties.append((_PROPERTY, text))


@contextlib.contextmanager
def _explaining(item: pytest.Item) -> Iterator[None]:
    __tracebackhide__ = True
    try:
        yield
    except (Exception, pytest.fail.Exception) as error:
        test = item.stash.get(_TEST, None)
        is_unknown = getattr(getattr(error, "result", None), "verdict", "") == "unknown"
        if (
            test
            and test.exploration.has_begun
            and not is_unknown
            and (text := test.exploration.fail())
        ):
            error.add_note(f"raftdeck: {text}")
        raise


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
    if node in _DECKS and call.excinfo is not None:
        from cluster.testing.fixture import note_failure

        note_failure(_DECKS[node], call.excinfo.value)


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
    from cluster.testing.explore.exploration import Exploration

    def tell(text: str) -> None:
        """Only stderr reaches the terminal from a worker of xdist."""
        sys.stderr.write(f"\n{item.name[:45]}: {text} ")
        sys.stderr.flush()

    seed, only = (item.config.getoption(f"--raftdeck-{name}") for name in ("seed", "fault"))
    seed = random.SystemRandom().randrange(1_000_000) if seed is None else seed
    return _Test(seed, Exploration(tell, "--raftdeck-fault", only))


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
    words += ["--raftdeck-seed", str(seed), *["--raftdeck-real"] * deck.real]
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
