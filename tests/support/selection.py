"""Chooses the tests of a run by their marker `long`. scripts/_suites.py has the names for `--long`."""

import os
import re
from pathlib import Path

import hypothesis
import pytest

from scripts import _gate, _suites

LONG_SECONDS_MAX = 40 * 60  # for one long test that does not set its own timeout
ALL_LONG = re.compile(r"^pytestmark = (\[[^\]]*)?pytest\.mark\.long\(", re.MULTILINE)


def pytest_addoption(parser):
    parser.addoption("--long", metavar="NAMES", help="run only long tests; 'list' has the names")
    parser.addoption("--full", action="store_true", help="give campaigns their full size")
    parser.addoption("--alone", choices=["only", "none"], help="of the tests with that marker")
    parser.addoption(
        "--passed", type=Path, help="add passed tests to this file, and omit those in it"
    )


def pytest_cmdline_main(config):
    if config.option.long != "list":
        return None
    print(_suites.LISTING)
    return pytest.ExitCode.OK


def pytest_configure(config):
    for name in _names(config):
        if problem := _suites.problem_with(name):
            raise pytest.UsageError(problem)
    if config.option.full or any(map(_suites.resolve, _names(config))):
        os.environ["TEST_FULL"] = "1"
    if config.option.passed and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Progress(config.option.passed))


class Progress:
    """Records each test that has passed, its teardown included."""

    def __init__(self, path):
        self.path, self.called = path, set()
        path.touch()

    def pytest_runtest_logreport(self, report):
        if not report.passed:
            return
        if report.when == "call":
            self.called.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self.called:
            with self.path.open("a") as file:
                print(report.nodeid, file=file)


def pytest_ignore_collect(collection_path, config):
    """The default run need not import a file that has only long tests."""
    if config.option.long or not collection_path.match("test_*.py"):
        return None
    return bool(ALL_LONG.search(collection_path.read_text("utf-8"))) or None


@pytest.hookimpl(tryfirst=True)  # before -k, which must not change the shares
def pytest_collection_modifyitems(config, items):
    costs = {item: cost for item in items if (cost := seconds_of(item))}
    selections = {name: set(_select(name, items, costs)) for name in _names(config)}
    chosen, first = set().union(*selections.values()), selections.get("changed", ())
    if config.option.alone:
        chosen = {x for x in chosen if _has(x, "alone") == (config.option.alone == "only")}
    if config.option.passed:
        passed = set(config.option.passed.read_text().splitlines())
        chosen = {item for item in chosen if item.nodeid not in passed}
    for item in chosen & costs.keys():
        if not _has(item, "timeout"):
            item.add_marker(pytest.mark.timeout(LONG_SECONDS_MAX))
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = sorted((x for x in items if x in chosen), key=lambda x: x not in first)


def seconds_of(item):
    """Return the cost of a long test, or 0. A parameter's marker overrides the function's, and that the module's."""
    marks = [x for node in item.listchain() for x in node.own_markers if x.name == "long"]
    seconds = [value for mark in marks for value in mark.args]
    if marks and not (seconds and set(seconds) <= set(_suites.COSTS)):
        raise pytest.UsageError(f"{item.nodeid}: give its seconds as one of {_suites.COSTS}")
    return seconds[-1] if marks else int(_has(item, "badger"))


def _select(name, items, costs):
    kind, _, number = name.partition(":")
    if name == "default":
        return set(items) - costs.keys()
    if name == "all":
        return costs
    if name == "core":
        _check_core(items)
        return filter(_is_core, costs)
    if kind in ("suite", "share", "changed"):
        by_cell = {
            _suites.Cell(x.nodeid, costs.get(x, 0), _has(x, "alone"), _is_core(x)): x for x in items
        }
        if kind == "share":
            cells = _suites.share(by_cell, int(number))
        elif kind == "changed":
            cells = _suites.of_changes([*by_cell], _gate.changed_files())
        else:
            cells = [x for x in by_cell if x.is_core] + _suites.rotating(by_cell, int(number or 0))
        return [by_cell[cell] for cell in cells]
    if name == "badger":
        return [item for item in items if _has(item, "badger")]
    chosen = [item for item, cost in costs.items() if _suites.holds(name, item.nodeid, cost)]
    if name == "seeds":
        chosen += [x for x in items if hypothesis.is_hypothesis_test(getattr(x, "obj", None))]
    return chosen


def _core_of(item):
    """Return True, or the ids of the parameters that are in the core."""
    cores = [x.kwargs.get("core") or () for x in item.iter_markers("long")]
    return True in cores or [name for core in cores for name in core]


def _is_core(item):
    core = _core_of(item)
    is_named = core is True or item.name.partition("[")[2][:-1] in core
    return is_named and not _has(item, "badger")


def _check_core(items):
    """A parameter that gets another id must not leave the core unnoticed."""
    known = {item.nodeid for item in items}
    for item in items:
        for name in () if _core_of(item) is True else _core_of(item):
            if (test := f"{item.nodeid.partition('[')[0]}[{name}]") not in known:
                raise pytest.UsageError(f"the core names {test}, which does not exist")


def _names(config):
    return (config.option.long or "default").split(",")


def _has(item, marker):
    return item.get_closest_marker(marker) is not None
