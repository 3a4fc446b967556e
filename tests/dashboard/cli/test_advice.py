"""Advised commands work as they are printed: with several groups, several clusters, and after a cleaner."""

import json
import re
import shlex
import shutil

import click
import pytest

from cluster.common.exits import Exit
from cluster.common.files.paths import list_runs, run_dir_of
from dashboard.cli.common.advice import addressed
from dashboard.cli.main import raftdeck
from node.system.processes import Process
from tests.support.commands import call_raftdeck
from tests.support.waiting import until

pytestmark = pytest.mark.process


def call(line):
    return call_raftdeck(*shlex.split(line))


def succeed(line):
    result = call(line)
    assert result.returncode == 0, f"{line}: {result.stderr}"
    return result


def advice(line, verb):
    """Run a command, and return the one with this verb that it advises."""
    said = call(line).stderr
    found = re.search(rf"raftdeck ({verb}\b[^;`\n&]*)", said)
    assert found, said
    return found[1]


@pytest.fixture
def up(home):
    yield lambda options: json.loads(succeed(f"up -d --json --timeout 90 {options}").stdout)
    for run in list_runs():
        call(f"down --cluster {run.name}")


@pytest.mark.long(10, core=True)
def test_advice_acts_on_the_named_one_of_two_clusters_with_several_groups(up):
    up("-n 1")
    up("--name two --groups 2")
    succeed("node kill all -c two")
    until(lambda: call("leader show -c two").returncode, 60)
    waits = [advice(f"{line} -c two", "status") for line in ("leader show", "node pause leader")]
    succeed(advice("kv put k v --timeout 1 -c two", "node start"))
    for line in waits:
        succeed(f"{line} --timeout 60")
    succeed("node start down -c two")
    succeed("status --wait leader=all,healthy=all --timeout 60 -c two")
    succeed(advice("net delay n1 --for 1s -c two", "faults"))
    succeed(advice("net deliver n1 -c two", "net hold"))
    succeed("net release all -c two")
    succeed(advice("disk powercut n1 -c two", "tune"))
    succeed(advice("disk powercut n1 -c two", "node start"))

    assert advice("dash two", "status") == "status --cluster two"

    gateway = advice("client cut n1 -c two", "up")
    assert gateway.startswith("up --name two --")


@pytest.mark.long(3)
def test_advice_names_no_cluster_if_only_one_runs(up):
    up("-n 1 --name one")
    assert advice("net deliver n1 -c one", "net hold") == "net hold all"


@pytest.mark.long(3, core=["other"])
@pytest.mark.parametrize("place", ["deck", "other", "directory"])
def test_after_a_cleaner_the_next_command_says_why_and_how_to_start_again(up, home, place):
    where = str(home / "my data") if place == "directory" else place
    started = up(f"-n 1 --{'data' if place == 'directory' else 'name'} '{where}'")
    supervisor = Process(started["supervisor_pid"])
    shutil.rmtree(run_dir := run_dir_of(started["name"]))
    assert supervisor.wait(60)
    lines = [f"status -c '{where}'"] + ([] if place == "directory" else ["kv get k", "ls"])
    for line in lines:
        assert f"because its run directory {run_dir} was removed" in call(line).stderr
    assert succeed(f"logs -c '{where}'").stdout
    code, _, said = call(f"down -c '{where}'")
    assert (code, "was removed" in said, "raftdeck up" in said) == (Exit.NO_CLUSTER, True, False)
    if place != "directory":  # only `-c` finds a cluster outside the default directory
        assert "raftdeck up" not in call("down").stderr
    assert up(advice(lines[0], "up")[2:])["cluster_id"] == started["cluster_id"]
    succeed("down")
    code, _, said = call(lines[0])
    assert (code, "removed" in said) == (Exit.NO_CLUSTER, False)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    "advised",
    [
        "see: raftdeck kv lease ls@",
        "see: raftdeck faults@ --all",
        "next: raftdeck node resume@ n1 && raftdeck node start@ n2",
        "see raftdeck status@, or undo it with raftdeck tune@",
        "with raftdeck down@ and raftdeck logs@ n1",
        "see: raftdeck doctor; raftdeck recover --help; raftdeck down -c x; raftdeck dash two",
        "raftdeck cannot reach the timers",
    ],
)
def test_the_cluster_follows_each_verb_that_takes_one(home, advised):
    found = addressed(advised.replace("@", ""), "two", click.Context(raftdeck))
    assert found == advised.replace("@", " --cluster two")


def test_dash_without_a_terminal_advises_the_named_cluster_or_run(home):
    assert advice("dash e", "status") == "status --cluster e"
    assert advice("dash --replay 'my run@2'", "replay") == "replay 'my run@2'"
