"""Repeats a test that has used `explore`, with its fixtures.

All runs happen within the test's phase "call". So pytest reports one test, and a failure is an ordinary one for `-x`,
`--pdb`, xdist and JUnit. Between two runs, the hooks for teardown and setup are called as pytest calls them between two tests.
That needs some private names of pytest; tests/cluster/testing/explore/test_in_pytest.py notices if one changes.
"""

import contextlib
import gc
import inspect
import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

from cluster.common.exits import UsageError
from cluster.testing.check.finding import Verdict
from cluster.testing.explore.exploration import Exploration
from cluster.testing.fixture import cause_of


class _Failure(NamedTuple):
    """The error of a run, and the output that pytest has captured in it."""

    error: BaseException
    sections: list[Any]


def is_failure(error: BaseException) -> bool:
    """Tell whether an error fails a run. Any other, such as a skip or the verdict unknown, ends the exploration."""
    is_unknown = getattr(getattr(error, "result", None), "verdict", "") == "unknown"
    return isinstance(error, Exception | pytest.fail.Exception) and not is_unknown


def explanation_of(exploration: Exploration) -> str:
    """Return the note for the error of an exploration that has failed."""
    results = exploration.results()
    finding, failed = results.finding(), results.failures()[0]
    lines = [f"raftdeck: {finding.reason}", *finding.lines]
    if failed.fails_under_fault and not any(line.endswith(failed.repeat) for line in lines):
        lines.append(f"repeat: {failed.repeat}")
    return "\n  ".join(lines)


class Repeater:
    """Runs one test again and again."""

    def __init__(
        self,
        item: Any,
        exploration: Exploration,
        reports: list[pytest.TestReport],
        note_failure: Callable[[BaseException], None],
    ) -> None:
        """`reports` collects those that the test logs while it runs. `note_failure` tells its open clusters."""
        self._item, self._exploration = item, exploration
        self._reports, self._note_failure = reports, note_failure
        self._failures: dict[int, _Failure] = {}
        """By the number of the run."""
        self._run = 0
        self.has_verdict = False

    def explore(self, error: BaseException | None, timeout: object) -> None:
        """Continue after the first run, which has raised `error`. Raise unless the verdict is pass.

        `timeout` has the settings of pytest-timeout.
        """
        __tracebackhide__ = True
        exploration = self._exploration
        if exploration.is_open and error is None:
            raise UsageError("the block of explore must end within the test, not in a fixture")
        self._take(error)
        try:
            while exploration.has_next():
                self._restart_timer(timeout)
                if not self._tear_down():
                    break
                self._advance()
                self._take(self._call())
        finally:
            gc.unfreeze()
        self.has_verdict = True
        self._raise_verdict()

    def _restart_timer(self, timeout: object) -> None:
        if timeout is not None:  # it applies to each run
            self._item.ihook.pytest_timeout_cancel_timer(item=self._item)
            self._item.ihook.pytest_timeout_set_timer(item=self._item, settings=timeout)

    def _tear_down(self) -> bool:
        """End the fixtures of the present run. Tell whether the next one is still due."""
        __tracebackhide__ = True
        item, stashed = self._item, dict(self._item.stash._storage)
        if failure := self._failures.get(self._run):
            self._note_failure(failure.error)
        try:
            with failing_if_hung(self._exploration):
                item.ihook.pytest_runtest_teardown(item=item, nextitem=item.parent)
        except BaseException as error:
            item.stash._storage.update(stashed)  # plugins need it for pytest's own teardown
            self._fail(error)
            return self._exploration.has_next()
        return True

    def _advance(self) -> None:
        self._exploration.advance()
        self._item._report_sections.clear()
        gc.collect()  # a client that is still connected would cost a new cluster
        if not self._run:
            gc.freeze()  # later collections need not visit all of pytest again
        self._run += 1

    def _call(self) -> BaseException | None:
        __tracebackhide__ = True
        try:
            with failing_if_hung(self._exploration):
                _set_up(self._item)
                self._item.ihook.pytest_runtest_call(item=self._item)
        except BaseException as error:
            return error
        return None

    def _take(self, raised: BaseException | None) -> None:
        """Note how the call of the present run has ended."""
        __tracebackhide__ = True
        if raised is not None and not is_failure(raised):
            raise raised
        errors = [x for x in (raised, self._kept_error(), self._logged_error()) if x is not None]
        for other in errors[1:]:
            errors[0].add_note(f"also: {other}")
        if errors:
            self._fail(errors[0])

    def _kept_error(self) -> BaseException | None:
        """Return the failure that `unittest` or a plugin such as pytest-check has kept for the test's report."""
        call = pytest.CallInfo.from_call(lambda: None, "call")
        report = self._item.ihook.pytest_runtest_makereport(item=self._item, call=call)
        if call.excinfo is not None:
            return call.excinfo.value
        is_unexpected_pass = report.longreprtext.startswith("[XPASS(strict)]")
        return _error_of(report) if _has_failed(report) and not is_unexpected_pass else None

    def _logged_error(self) -> BaseException | None:
        """Return the first failure that was reported during the call, as that of a subtest is."""
        failed = [report for report in self._reports if _has_failed(report)]
        self._reports.clear()
        return _error_of(failed[0]) if failed else None

    def _fail(self, error: BaseException) -> None:
        __tracebackhide__ = True
        if not is_failure(error):
            raise error
        self._failures.setdefault(self._run, _Failure(error, list(self._item._report_sections)))
        self._exploration.abandon_block(error)
        self._exploration.fail(cause_of(error))

    def _raise_verdict(self) -> None:
        __tracebackhide__ = True
        results = self._exploration.results()
        if failures := results.failures():
            number = next(x for x, one in enumerate(results.attempts) if one is failures[0])
            error, self._item._report_sections[:] = self._failures[number]
            error.add_note(explanation_of(self._exploration))
            raise error
        if (finding := results.finding()).verdict is not Verdict.PASS:
            lines = [
                f"raftdeck: the verdict of explore is unknown: {finding.reason}",
                *finding.lines,
            ]
            pytest.fail("\n  ".join(lines), pytrace=False)


def _has_failed(report: pytest.TestReport) -> bool:
    """Under the mark xfail, a failure is reported as a skip."""
    return report.failed or (report.skipped and hasattr(report, "wasxfail"))


def _error_of(report: pytest.TestReport) -> AssertionError:
    crash = getattr(report.longrepr, "reprcrash", None)
    text = report.longreprtext if crash is None else f"line {crash.lineno}: {crash.message}"
    return AssertionError(text or "a check has failed")


def _set_up(item: Any) -> None:
    __tracebackhide__ = True
    if inspect.ismethod(item.obj):  # as each test, each run gets a new instance of its class
        vars(item).pop("_instance", None)
        item.obj = None
    item._initrequest()
    call = pytest.CallInfo.from_call(lambda: item.ihook.pytest_runtest_setup(item=item), "setup")
    item.ihook.pytest_runtest_makereport(item=item, call=call)  # `tmp_path` needs it for its end
    if call.excinfo is not None:
        raise call.excinfo.value


@contextlib.contextmanager
def failing_if_hung(exploration: Exploration) -> Iterator[None]:
    """Interrupt a run that hangs, again and again. SIGALRM belongs to pytest-timeout."""
    seconds = exploration.hang_s
    if seconds is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    is_over, main = threading.Event(), threading.get_ident()

    def fail(*_: object) -> None:
        __tracebackhide__ = True
        if exploration.has_begun and not is_over.is_set():
            pytest.fail(f"the test hangs: it has not ended within {seconds:.0f} s")

    def watch() -> None:
        pause_s = seconds
        while not is_over.wait(pause_s):
            signal.pthread_kill(main, signal.SIGUSR2)
            pause_s = seconds / 3

    handler = signal.signal(signal.SIGUSR2, fail)
    (thread := threading.Thread(target=watch, name="raftdeck-hangs", daemon=True)).start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        signal.signal(signal.SIGUSR2, handler)
