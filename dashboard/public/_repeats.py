"""Repeats a test that has used `explore`, with its fixtures.

All runs happen within the test's phase "call". So pytest reports one test, and a failure is an ordinary one for `-x`,
`--pdb`, xdist and JUnit. Between two runs, the hooks for teardown and setup are called as pytest calls them between two tests.
That needs some private names of pytest; tests/cluster/testing/explore/test_in_pytest.py notices if one changes.

A run is one execution of the test. The exploration chooses the fault of each run, and sums up the runs in a verdict:
pass, fail or unknown. Its block is the `with` block of `explore` in the test.
"""

import contextlib
import gc
import inspect
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import pytest

from cluster.common.exits import UsageError
from cluster.common.text.masking import masked_line
from cluster.testing.check.finding import Verdict
from cluster.testing.explore.exploration import Exploration
from cluster.testing.fixture import cause_of
from cluster.testing.service.interruption import INTERRUPTER
from wal.common.system.clock import monotonic


class _Failure(NamedTuple):
    """The error of a run, and the output that pytest has captured in it."""

    error: BaseException
    sections: list[Any]


def is_failure(error: BaseException) -> bool:
    """Tell whether an error counts as a failed run.

    Other errors, such as a skip or the verdict "unknown", end the whole exploration.
    """
    result = getattr(error, "result", None)  # a `VerdictError` has one
    is_unknown = getattr(result, "verdict", "") == "unknown"
    return isinstance(error, Exception | pytest.fail.Exception) and not is_unknown


def explanation_of(exploration: Exploration) -> str:
    """Explain why an exploration has failed, and how to repeat the failure. The text becomes a note of the test's error."""
    results = exploration.results()
    finding = results.finding()
    first_failure = results.failures()[0]
    lines = [f"raftdeck: {finding.reason}", *finding.lines]
    repeat = masked_line(first_failure.repeat)
    has_repeat_command = any(line.endswith(repeat) for line in lines)
    if first_failure.fails_under_fault and not has_repeat_command:
        lines.append(f"repeat: {repeat}")
    return "\n  ".join(lines)


class Repeater:
    """Runs one pytest test repeatedly, once for each fault that its exploration tries."""

    def __init__(
        self,
        item: Any,
        exploration: Exploration,
        reports: list[pytest.TestReport],
        note_failure: Callable[[BaseException], None],
    ) -> None:
        """Prepare to repeat the pytest test `item`.

        The plugin appends to `reports` what the test logs during a run, such as the reports of subtests.
        `note_failure` records an error in the reports of the test's open clusters.
        """
        self._item = item
        self._exploration = exploration
        self._reports = reports
        self._note_failure = note_failure
        self._failures: dict[int, _Failure] = {}
        """By the number of the run."""
        self._run_number = 0
        self.has_verdict = False
        """Whether all runs have ended. A skip or an interrupt leaves it False."""

    def explore(self, error: BaseException | None, timeout: object) -> None:
        """Do the remaining runs of the test, and raise unless the verdict is pass.

        `error` is what the first run has raised, if anything. `timeout` has the settings of pytest-timeout.
        """
        __tracebackhide__ = True
        exploration = self._exploration
        # The test has returned, but its block is still open.
        if exploration.is_open and error is None:
            raise UsageError("the block of explore must end within the test, not in a fixture")
        self._record_outcome(error)
        try:
            while exploration.has_next():
                self._restart_timer(timeout)
                if not self._tear_down():
                    break
                self._advance()
                self._record_outcome(self._run_test())
        finally:
            gc.unfreeze()  # `_advance` has frozen pytest's objects
        self.has_verdict = True
        self._raise_verdict()

    def _restart_timer(self, timeout: object) -> None:
        """Restart the timer of pytest-timeout, so that each run gets the whole time limit."""
        if timeout is not None:
            self._item.ihook.pytest_timeout_cancel_timer(item=self._item)
            self._item.ihook.pytest_timeout_set_timer(item=self._item, settings=timeout)

    def _tear_down(self) -> bool:
        """Tear down the fixtures of the current run. Return False if that fails and so ends the exploration."""
        __tracebackhide__ = True
        item = self._item
        saved_stash = dict(item.stash._storage)
        if failure := self._failures.get(self._run_number):
            self._note_failure(failure.error)
        try:
            with failing_if_hung(self._exploration):
                # With the parent as the next item, fixtures of a wider scope stay for the next run.
                item.ihook.pytest_runtest_teardown(item=item, nextitem=item.parent)
        except BaseException as error:
            # pytest may tear the test down once more, and plugins then expect their entries in the stash.
            item.stash._storage.update(saved_stash)
            self._record_failure(error)
            return self._exploration.has_next()
        return True

    def _advance(self) -> None:
        """Move on to the next run, and discard the output and the garbage of the previous run."""
        self._exploration.advance()
        self._item._report_sections.clear()
        # Close the clients that the test has dropped. With a client still connected, the cluster cannot be reused.
        gc.collect()
        if self._run_number == 0:
            gc.freeze()  # later collections need not visit all of pytest again
        self._run_number += 1

    def _run_test(self) -> BaseException | None:
        """Set up the fixtures and call the test function. Return the error that this raises, if any."""
        __tracebackhide__ = True
        try:
            with failing_if_hung(self._exploration):
                _set_up(self._item)
                self._item.ihook.pytest_runtest_call(item=self._item)
        except BaseException as error:
            return error
        return None

    def _record_outcome(self, raised: BaseException | None) -> None:
        """Record a failure if the current run has raised an error, or if a plugin or a subtest has reported one."""
        __tracebackhide__ = True
        if raised is not None and not is_failure(raised):
            raise raised
        candidates = (raised, self._deferred_error(), self._logged_error())
        errors = [error for error in candidates if error is not None]
        if not errors:
            return
        first, *others = errors
        for other in others:
            first.add_note(f"also: {other}")
        self._record_failure(first)

    def _deferred_error(self) -> BaseException | None:
        """Return a failure that `unittest` or a plugin such as pytest-check has stored instead of raising it.

        They reveal it only when pytest builds the test's report, so this builds a report for an empty call.
        """
        call = pytest.CallInfo.from_call(lambda: None, "call")
        report = self._item.ihook.pytest_runtest_makereport(item=self._item, call=call)
        if call.excinfo is not None:
            return call.excinfo.value
        # Under a strict xfail mark, pytest reports this empty call as failed, only because it has passed.
        is_unexpected_pass = report.longreprtext.startswith("[XPASS(strict)]")
        return _error_of(report) if _has_failed(report) and not is_unexpected_pass else None

    def _logged_error(self) -> BaseException | None:
        """Return the first failure among the reports that this run has logged, such as those of subtests."""
        failed = [report for report in self._reports if _has_failed(report)]
        self._reports.clear()
        return _error_of(failed[0]) if failed else None

    def _record_failure(self, error: BaseException) -> None:
        """Record that the current run has failed with `error`. Raise an error that is no failure, such as a skip."""
        __tracebackhide__ = True
        if not is_failure(error):
            raise error
        captured_output = list(self._item._report_sections)
        self._failures.setdefault(self._run_number, _Failure(error, captured_output))
        self._exploration.abandon_block(error)  # in case the error has left the block open
        self._exploration.fail(cause_of(error))

    def _raise_verdict(self) -> None:
        """Raise the error of the first failed run, or fail the test if the verdict is unknown. Return if it is pass."""
        __tracebackhide__ = True
        results = self._exploration.results()
        if failures := results.failures():
            run_number = next(
                number for number, attempt in enumerate(results.attempts) if attempt is failures[0]
            )
            error, captured_output = self._failures[run_number]
            self._item._report_sections[:] = captured_output  # pytest shows the output of that run
            error.add_note(explanation_of(self._exploration))
            raise error
        finding = results.finding()
        if finding.verdict is not Verdict.PASS:
            lines = [
                f"raftdeck: the verdict of explore is unknown: {finding.reason}",
                *finding.lines,
            ]
            pytest.fail("\n  ".join(lines), pytrace=False)


def _has_failed(report: pytest.TestReport) -> bool:
    """Tell whether a report is a failure. Under the mark xfail, pytest reports a failure as a skip."""
    return report.failed or (report.skipped and hasattr(report, "wasxfail"))


def _error_of(report: pytest.TestReport) -> AssertionError:
    """Return an error that has the message of a failed report."""
    crash = getattr(report.longrepr, "reprcrash", None)
    text = report.longreprtext if crash is None else f"line {crash.lineno}: {crash.message}"
    return AssertionError(text or "a check has failed")


def _set_up(item: Any) -> None:
    """Set up the fixtures of a test for another run, as pytest does for a new test. Raise what the setup raises."""
    __tracebackhide__ = True
    if inspect.ismethod(item.obj):  # a test method gets a new instance of its class for each run
        vars(item).pop("_instance", None)
        item.obj = None  # pytest binds the method again
    item._initrequest()  # forget the fixture values of the previous run
    call = pytest.CallInfo.from_call(lambda: item.ihook.pytest_runtest_setup(item=item), "setup")
    # The teardown of `tmp_path` expects that a report of the setup was made.
    item.ihook.pytest_runtest_makereport(item=item, call=call)
    if call.excinfo is not None:
        raise call.excinfo.value


@contextlib.contextmanager
def failing_if_hung(exploration: Exploration) -> Iterator[None]:
    """Fail the test if the block takes longer than the exploration's `hang_s`."""
    seconds = exploration.hang_s
    if seconds is None:
        yield
        return
    deadline = monotonic() + seconds

    def hang() -> BaseException | None:
        """Return the failure, once it is due."""
        if not exploration.has_begun or monotonic() < deadline:
            return None
        return pytest.fail.Exception(f"the test hangs: it has not ended within {seconds:.0f} s")

    with INTERRUPTER.enabled(), INTERRUPTER.watching(hang, repeat_s=seconds / 3):
        yield
