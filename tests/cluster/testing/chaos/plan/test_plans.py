"""Every way to start a test gives the plan that it gave in release 0.6.0. No cluster starts.

A line of `plans.txt` is a command line or a call of a `Deck`. The indented line after it is the plan or the error.
"""

import shlex
from pathlib import Path
from unittest import mock

import pytest

from cluster.common.exits import CommandError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.testing.chaos.play.run import Run
from cluster.testing.fixture import Deck
from dashboard.cli.main import main

LINES = (Path(__file__).parent / "plans.txt").read_text(encoding="utf-8").splitlines()
RECIPE = 'program = "sh"\nports = ["client", "peer", "controller"]\n{}\n[[run]]\ncommand = "{{program}} {{args}}"\n'
FILES = {
    "plain.toml": RECIPE.format(""),
    "keys.toml": RECIPE.format('api = "etcd"'),
    "logs.toml": RECIPE.format('api = "kafka"'),
    "mine.toml": 'title = "t"\n[workload]\nrate = 7\n[[step]]\ndo = "disk powercut n1"\nexpect = "writes"',
    "sets.toml": 'title = "t"\n[cluster]\nnodes = 3\n[workload]\nkind = "g-set"\ntopology = "line"',
    "program": "#!/bin/sh\n",
}


class Planned(BaseException):
    """Ends a test at the start of its run."""


def summary(spec, evidence):
    scenario, traffic = evidence.scenario, evidence.scenario.workload
    parts = [
        f"{spec.nodes} {scenario.kind.name} {scenario.seconds:g}s",
        f"{traffic.kind}/{traffic.api} {traffic.rate:g}/s x{traffic.concurrency}",
        f"{len(scenario.step)} steps, {len(scenario.mix)} mixed",
        scenario.nemesis.faults
        and f"{','.join(scenario.nemesis.faults)} every {scenario.nemesis.interval_s:g}s",
        " ".join(x for x in ("power_loss", "etcd", "kafka", "on") if getattr(spec, x)),
        scenario.changes,
        *evidence.notes,
    ]
    return " | ".join(filter(None, parts))


def cluster_of(spec, _program=None):
    cluster = mock.MagicMock()
    cluster.spec, cluster.frame().nodes = spec, spec.node_ids
    cluster.__enter__.return_value, cluster.__exit__.return_value = cluster, False
    return cluster


def begin(_run, cluster, evidence, *_, **__):
    raise Planned(summary(cluster.spec, evidence))


@pytest.fixture(autouse=True)
def without_clusters(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for name, text in FILES.items():
        Path(name).write_text(text, encoding="utf-8")
    Path("program").chmod(0o755)
    running = ClusterSpec(name="running", data_dir=tmp_path, nodes=3, etcd=True)
    monkeypatch.setattr("dashboard.cli.testing.scenarios.attach", lambda _: cluster_of(running))
    monkeypatch.setattr("cluster.testing.chaos.command.run.Streams", mock.MagicMock())
    monkeypatch.setattr("cluster.testing.chaos.command.run.CommandProcess", mock.MagicMock())
    monkeypatch.setattr(LocalCluster, "launch", cluster_of)
    monkeypatch.setattr(Run, "__init__", begin)


def planned(line, capsys):
    try:
        if line.startswith("deck"):
            eval(line, {"deck": lambda **fields: Deck(Path("runs"), **fields)}).__enter__()
        else:
            main(shlex.split(line))
    except Planned as plan:
        return str(plan)
    except CommandError as error:
        return f"Error: {error}"
    return capsys.readouterr().err.splitlines()[-1]


@pytest.mark.long(1, core=True)
@pytest.mark.tracing  # without it, a plan leaves out some faults
@pytest.mark.parametrize(
    ("line", "plan"), list(zip(LINES[::2], LINES[1::2], strict=True)), ids=LINES[::2]
)
def test_a_way_to_start_a_test_keeps_its_plan(line, plan, capsys):
    assert planned(line, capsys) == plan.strip()


def test_real_servers_by_default_do_not_replace_the_program_that_a_test_names(capsys):
    line = 'deck(real={}).etcd(bin="program")'
    assert planned(line.format(True), capsys) == planned(line.format(False), capsys)
