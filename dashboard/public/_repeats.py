"""Repeats a test that has used `explore`, with its fixtures.

All runs happen within the test's phase "call". So pytest reports one test, and a failure is an ordinary one for `-x`,
`--pdb`, xdist and JUnit. Between two runs, the hooks for teardown and setup are called as pytest calls them between two tests.
That needs some private names of pytest; tests/cluster/testing/explore/test_in_pytest.py notices if one changes.
"""

from __future__ import annotations

import contextlib
import gc
import inspect
import signal
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from cluster.common.exits import UsageError
from cluster.testing.explore.exploration import Exploration


def repeat(item: Any, exploration: Exploration, timeout: object) -> None:
    """Run a test that has just passed again, until it fails or no fault is left. `timeout` is pytest-timeout's."""
    __tracebackhide__ = True
    if exploration.is_open:
        raise UsageError("the block of explore must end within the test, not in a fixture")
    hook = item.ihook
    _raise_kept_error(item)
    while exploration.has_next():
        if timeout is not None:  # it applies to each run
            hook.pytest_timeout_cancel_timer(item=item)
            hook.pytest_timeout_set_timer(item=item, settings=timeout)
        stashed = dict(item.stash._storage)
        try:
            with _failing_after(exploration.hang_s):
                hook.pytest_runtest_teardown(item=item, nextitem=item.parent)
        except BaseException:
            item.stash._storage.update(stashed)  # plugins need it for pytest's own teardown
            raise
        exploration.advance()
        item._report_sections.clear()
        gc.collect()  # a client that is still connected would cost a new cluster
        with _failing_after(exploration.hang_s):
            _set_up(item)
            hook.pytest_runtest_call(item=item)
        _raise_kept_error(item)


def _raise_kept_error(item: Any) -> None:
    """The errors of a `unittest.TestCase` are kept for its report, and not raised."""
    __tracebackhide__ = True
    if errors := getattr(item, "_excinfo", None):
        raise errors.pop(0).value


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
def _failing_after(seconds: float | None) -> Iterator[None]:
    """Interrupt a run that hangs, again and again. SIGALRM belongs to pytest-timeout."""
    if seconds is None or threading.current_thread() is not threading.main_thread():
        yield
        return
    is_over, main = threading.Event(), threading.get_ident()

    def fail(*_: object) -> None:
        __tracebackhide__ = True
        if not is_over.is_set():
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
