"""A message names only options of the command that prints it, unless it names the other command too."""

import ast
import re
from functools import cache

import click
import pytest

from dashboard.cli.main import raftdeck
from tests.support.paths import ROOT

SHARED = "chaos/workloads check"
SOURCES = {
    "sim run": f"{SHARED} sim/guests sim/campaigns",
    "sim replay": f"{SHARED} sim/guests",
    "sim minimise": f"{SHARED} sim/guests",
    "sim watch": f"{SHARED} sim/guests",
    "test": f"{SHARED} chaos/evidence/coverage.py chaos/play/last_writes.py chaos/play/scheduler.py chaos/play/clients.py kinds/program/judges.py",
    "check": "check",
    "crash-test": "crash chaos/evidence/crash.py chaos/report/crash.py",
}
"""By command, where in `cluster/testing` the messages of its verdicts are."""
NO_ADVICE = {
    "runtimes.py": {"--require"},  # arguments for Node.js
    "debugger.py": {"--inspect-brk"},
    "options.py": {"--availability"},  # only after the user has given it
    "verdicts.py": {"--availability"},
    "guest_run.py": {"--attach"},
    "methods.py": {"--by"},
    "coverage.py": {"--for"},  # of a step in a scenario
    "anomalies.py": {"--model"},  # a workload fits its model, and knows its total
    "models.py": {"--model"},
    "bank.py": {"--total"},
}
WORD = re.compile(
    r"(?:raftdeck|use) (sim \w+|test|crash-test|check|lesson|up)\b|(?<![\w`-])(--[a-z][a-z-]+)|[;\n]"
)


@cache
def options_of(name):
    """Hidden options are left out, because some exist only to be refused."""
    command = raftdeck
    for word in name.split():
        command = command.get_command(click.Context(command), word)
    shown = (x for x in command.params if isinstance(x, click.Option) and not x.hidden)
    return {flag for x in shown for flag in (*x.opts, *x.secondary_opts)}


def messages(node, command):
    """Yield all strings but docstrings. The simulator leaves out the advice of an unknown finding."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        is_unknown = isinstance(node, ast.Call) and any(
            getattr(x, "attr", "") == "UNKNOWN" for x in node.args
        )
        for child in ast.iter_child_nodes(node):
            if not (is_unknown and "sim" in command and getattr(child, "arg", "") == "advice"):
                yield from messages(child, command)


def refused(source, command):
    for text in messages(ast.parse(source), command) if "--" in source else ():
        meant = command
        for named, flag in WORD.findall(text):
            if not flag:
                meant = named or command
            elif flag not in options_of(meant):
                yield flag


@pytest.mark.long(1)
@pytest.mark.parametrize("command", SOURCES)
def test_every_advised_option_exists_for_its_command(command):
    places = [ROOT / "cluster/testing" / name for name in SOURCES[command].split()]
    wrong = [
        f"{path.relative_to(ROOT)}: {flag}"
        for place in places
        for path in (place.rglob("*.py") if place.is_dir() else [place])
        for flag in refused(path.read_text(encoding="utf-8"), command)
        if flag not in NO_ADVICE.get(path.name, ())
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.long(1)
def test_an_option_of_another_command_needs_the_name_of_that_command():
    assert list(refused('say("raise --settle or --seeds")', "sim run")) == ["--settle"]
    assert list(refused('say("run raftdeck test --settle 3")', "sim run")) == []
