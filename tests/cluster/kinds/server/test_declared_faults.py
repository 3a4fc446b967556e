"""A recipe declares faults with `[faults.NAME]`, and `node fault` begins, proves and ends them."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from cluster.common.exits import InconclusiveError, OperationFailedError, UsageError
from cluster.emulator.local import LocalCluster
from cluster.emulator.supervisor.children.processes import NodeProgram
from cluster.kinds.server.find import find_server
from cluster.testing.chaos.plan.planning import plan_test
from cluster.testing.chaos.plan.request import Overrides, TestRequest
from cluster.testing.fixture import Deck, VerdictError
from tests.support.packets import needs_packets
from tests.support.servers import ask, servers, toy_recipe
from tests.support.waiting import until

FLAG = """
[faults.flag]
begin = [{ command = "echo id=7{node}", expect = 'id=(?P<id>\\d+)' }, { command = "touch flag{found.id}" }]
prove = { command = "ls", expect = 'flag{found.id}' }
end = [{ command = "rm flag{found.id}" }]
"""
MODES = """
[faults.loud]
begin = [{ node = "restart", args = "--loud {name}" }]
prove.command = ["PYTHON", "-ISc", "import socket; s = socket.create_connection(('{host}', {port.client})); s.send(b'words\\\\n'); print(s.recv(999))"]
prove.expect = "--loud"
end = [{ node = "restart" }]

[faults.new]
begin = [{ node = "restart", program = "./newer" }]
prove = { command = "cat version", expect = "2" }
""".replace("PYTHON", sys.executable)


def words(cluster, node):
    return json.loads(ask(cluster.server_endpoints()[node], "words"))


def flags(home):
    return sorted(path.name for path in home.glob("data/n*/files/flag*"))


def with_modes(home):
    (home / "newer").write_text('#!/bin/sh\necho 2 >version; exec "$TOY_PYTHON" "$@" --newer\n')
    (home / "newer").chmod(0o755)
    env = '{args}"\nenv = { TOY_PYTHON = "' + psutil.Process().exe() + '" }'
    return toy_recipe(home, '{args}"', env, MODES)


@pytest.mark.long(3)
@pytest.mark.process
def test_a_fault_is_proved_on_each_node_and_ends_by_itself_or_with_the_cluster(home):
    with servers(home, toy_recipe(home, more=FLAG), nodes=2) as cluster:
        result = cluster.node.fault("all", "flag", seconds=600)
        assert flags(home) == ["flag71", "flag72"]
        assert [(x.strikes, x.proof) for x in cluster.faults()] == [
            (2, "nodes with a confirmed effect: 2; n1: flag71; n2: flag72")
        ]
        with pytest.raises(OperationFailedError, match="flag --for 600s is still active"):
            cluster.node.fault("n1", "flag")
        with pytest.raises(UsageError, match=r"no fault 'falg'.*flag"):
            cluster.node.fault("n1", "falg")
        cluster.end_fault(result.fault)
        assert flags(home) == []
        cluster.node.fault("n2", "flag", seconds=0.05)
        cluster.wait_for(lambda frame: not frame.faults and not flags(home), 60)
        cluster.node.fault("n2", "flag", seconds=600)
    assert flags(home) == []


@pytest.mark.long(10)
@pytest.mark.process
@pytest.mark.parametrize(
    ("old", "new", "said", "is_doubt"),
    [
        ("'flag{found.id}' }", "'flag71', timeout_s = 1 }", "prove on n2: ls printed nothing that matches 'flag71': 'flag72", False),
        ("expect = 'flag{found.id}'", "absent = 'flag72', timeout_s = 1", "prove on n2: ls printed 'flag72', which must be absent", False),
        ('{found.id}" }]', '{found.id}" }, { command = ["sh", "-c", "echo refused; exit 4"] }]', "begin 3 on n1: sh exited with code 4: 'refused'", True),
        ('{found.id}" }]', '{found.id}" }, { command = ["sh", "-c", "sleep 600 & echo $! >../../pid; echo waiting; wait"], timeout_s = 2 }]', "begin 3 on n1: sh has not ended after 2 s: 'waiting'", True),
    ],
)  # fmt: skip
def test_a_failed_step_or_proof_is_reported_and_undone_and_never_counts(
    home, old, new, said, is_doubt
):
    with servers(home, toy_recipe(home, more=FLAG.replace(old, new, 1)), nodes=2) as cluster:
        with pytest.raises(InconclusiveError) as raised:
            cluster.node.fault("all", "flag", seconds=600)
        (fault,) = cluster.faults()
        assert said in str(raised.value)
        assert (fault.strikes, said in fault.proof, bool(fault.doubt)) == (0, True, is_doubt)
        assert flags(home) == []
        children = [int(path.read_text()) for path in home.glob("data/pid")]
        cluster.wait_for(lambda _: all(map(has_ended, children)), 60)


@pytest.mark.long(3)
@pytest.mark.process
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('{found.id}" }]', '{found.id}" }, { command = "sleep 600", timeout_s = 60 }]'),
        ("'flag{found.id}' }", "'never', timeout_s = 60 }"),
    ],
)
def test_down_cuts_a_slow_beginning_or_proof_short_so_that_the_end_runs(home, old, new):
    recipe = toy_recipe(home, more=FLAG.replace(old, new, 1))
    with ThreadPoolExecutor() as pool, servers(home, recipe, nodes=1):
        pool.submit(LocalCluster.attach(home / "data").node.fault, "n1", "flag", seconds=600)
        until(lambda: flags(home))
    assert flags(home) == []


@pytest.mark.long(10)
@pytest.mark.process
def test_a_proof_that_holds_without_the_fault_does_not_count(home):
    more = """
        [faults.idle]
        begin = [{ command = "true" }]
        prove = { command = "true" }
        [faults.mark]
        begin = [{ command = "touch mark" }]
        prove = { command = "ls mark" }
    """
    with servers(home, toy_recipe(home, more=FLAG + more), nodes=2) as cluster:
        for _ in range(2):
            with pytest.raises(
                InconclusiveError, match="prove on n1: it already held before begin 1"
            ):
                cluster.node.fault("n1", "idle")
        (home / "data/n1/files/flag71").touch()
        cluster.end_fault(cluster.node.fault("all", "flag", seconds=600).fault)
        assert "prove on n1: it already held before begin 2" in cluster.faults()[-1].proof
        assert flags(home) == []
        for _ in range(2):  # the second time, the lasting effect of the first is there
            cluster.node.fault("n1", "mark")
        assert [x.strikes for x in cluster.faults()] == [0, 0, 1, 1, 1]


@pytest.mark.long(10)
@pytest.mark.process
def test_a_fault_that_is_healed_while_it_waits_says_only_that(home):
    gate = '["sh", "-c", "touch waits; until test -e go; do sleep 0.05; done"], timeout_s = 60'
    recipe = toy_recipe(home, more=FLAG.replace('"rm flag{found.id}"', gate))

    def ask_for(verb, *args):
        return pool.submit(getattr(LocalCluster.attach(home / "data").node, verb), *args)

    with ThreadPoolExecutor() as pool, servers(home, recipe, nodes=2) as cluster:
        cluster.node.fault("n1", "flag", seconds=0.05)
        until((home / "data/n1/files/waits").exists)
        second = ask_for("fault", "n2", "flag")
        until(lambda: ask_for("heal", "n2").result().notes != ("nothing to heal",))
        (home / "data/n1/files/go").touch()
        assert second.result().notes == ("n2 was left out, because the fault was ended",)


def has_ended(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.long(10)
@pytest.mark.process
def test_a_failed_end_takes_the_strike_back(home):
    with servers(home, toy_recipe(home, more=FLAG.replace("rm ", "rmdir ")), nodes=1) as cluster:
        proof = cluster.end_fault(cluster.node.fault("n1", "flag", seconds=600).fault)
        assert "unknown: end 1 on n1: rmdir exited with code 1" in proof
        assert [x.strikes for x in cluster.faults()] == [0]


@pytest.mark.long(10)
@pytest.mark.process
def test_heal_exits_with_3_only_if_an_end_that_it_ran_has_failed(home):
    def heal():
        command = [
            Path(sys.executable).with_name("raftdeck"),
            "node",
            "heal",
            "--json",
            "-c",
            home / "data",
        ]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    with servers(home, toy_recipe(home, more=FLAG.replace("rm ", "rmdir ")), nodes=1) as cluster:
        cluster.node.fault("n1", "flag", seconds=600)
        failed = heal()
        assert failed.returncode == 3, failed.stderr
        assert "end 1 on n1: rmdir" in json.loads(failed.stdout)["notes"][0]
        assert heal().returncode == 0


@pytest.mark.long(10)
@pytest.mark.process
def test_a_node_keeps_its_changes_through_restarts_and_a_lasting_one_through_down(home):
    recipe = with_modes(home)
    with servers(home, recipe, "--mine", nodes=2) as cluster:
        cluster.node.fault("n2", "new")
        loud = cluster.node.fault("n2", "loud", seconds=600)
        cluster.node.kill("n2")
        cluster.node.start("n2")
        assert words(cluster, 1) == ["--mine"]
        assert words(cluster, 2) == ["--loud", "n2", "--mine", "--newer"]
        cluster.end_fault(loud.fault)
        assert words(cluster, 2) == ["--mine", "--newer"]
        cluster.node.fault("n2", "loud", seconds=600)
        os.kill(pid := cluster.supervisor_pid, signal.SIGKILL)
        while not has_ended(pid):
            os.sched_yield()
    with servers(home, recipe, nodes=2) as cluster:
        assert words(cluster, 2) == ["--newer"]
        assert "the end of the fault loud on n2 has never run" in [x.text for x in cluster.events()]


@pytest.mark.long(10)
@pytest.mark.process
def test_a_program_that_does_not_start_stops_the_upgrade_and_the_old_one_starts_again(home):
    recipe = with_modes(home)
    (home / "newer").write_text("#!/bin/sh\necho unknown format; exit 1\n")
    with servers(home, recipe, nodes=2) as cluster:
        with pytest.raises(InconclusiveError, match=r"(?s)begin 1 on n1: .*unknown format"):
            cluster.node.fault("all", "new")
        assert [x.proof.count("begin 1 on n1") for x in cluster.faults()] == [1]
        assert cluster.frame().node(2).process.starts == 1
        cluster.node.start("n1")
        assert words(cluster, 1) == []


@pytest.mark.long(10)
@pytest.mark.process
@pytest.mark.parametrize("spelling", ["step", "verb"])
def test_a_wipe_repeats_the_setup_and_only_the_verb_repeats_the_init(home, spelling):
    more = """
        [[setup]]
        command = "mkdir formatted"
        [[init]]
        command = "mktemp ../../founded.XXXXXX"
        [faults.fresh]
        begin = [{ node = "kill" }, { node = "wipe" }, { node = "start" }]
        prove = { command = "ls", expect = "formatted", absent = "words.log" }
    """
    with servers(home, toy_recipe(home, more=more), nodes=1) as cluster:
        assert ask(cluster.server_endpoints()[1], "sync a") == "ok"
        (beside := home / "data/n1/identity").touch()
        if spelling == "step":
            cluster.node.fault("n1", "fresh")
        else:
            cluster.file.wipe("n1")
        cluster.wait_ready()
        assert (home / "data/n1/files/formatted").exists()
        assert len([*home.glob("data/founded.*")]) == (1 if spelling == "step" else 2)
        assert beside.exists() == (spelling == "step")
        assert not (home / "data/n1/files/words.log").exists()


@pytest.mark.long(10)
@pytest.mark.process
def test_the_fault_of_a_part_strikes_only_its_nodes(home):
    toy_recipe(home, 'leader = "boss"', 'leader = "boss"\noverlap_s = 1').rename(home / "a.toml")
    toy_recipe(home, 'leader = "boss"', 'leader = "boss"\noverlap_s = 1', FLAG)
    parts = '[parts.a]\nrecipe = "a.toml"\nnodes = 2\n[parts.b]\nrecipe = "toy.toml"\nnodes = 1'
    (home / "both.toml").write_text(f'clients = "a"\n{parts}')
    with servers(home, home / "both.toml") as cluster:
        with pytest.raises(UsageError, match="declared for n3, but not for n1,n2"):
            cluster.node.fault("all", "flag")
        assert cluster.node.fault("random", "flag", seconds=600, seed=1).nodes == (3,)


@pytest.mark.long(10)
@pytest.mark.process
@needs_packets
def test_with_packets_a_command_runs_inside_the_network_also_while_its_node_is_down(home):
    more = """
        [faults.away]
        begin = [{ node = "stop" }, { command = "touch away" }]
        prove.command = ["{program}", "-ISc", "import os, socket; os.stat('away'); print(socket.create_connection(('{first.host}', {first.client})).getsockname())"]
        prove.expect = '10\\.77\\.0\\.100'
        end = [{ node = "start" }]
    """
    recipe = toy_recipe(home, "install =", 'network = "packets"\ninstall =', more)
    with servers(home, recipe, nodes=2) as cluster:
        proof = cluster.end_fault(cluster.node.fault("n2", "away", seconds=600).fault)
        assert proof.endswith("nodes with a confirmed effect: 1; n2: 10.77.0.100")
        assert words(cluster, 2) == []


@pytest.mark.long(1)
@pytest.mark.process
@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ('command = "ls"', 'command = "false", timeout_s = 0.4', r"no effect: node fault n1 flag \(prove on n1: false"),
        ('command = "touch', 'command = "rmdir', "`node fault n1 flag` proves nothing: begin 2 on n1: rmdir.*retry = true"),
    ],
)  # fmt: skip
def test_a_run_whose_declared_fault_has_failed_is_unknown(home, old, new, said):
    recipe = toy_recipe(home, more=FLAG.replace(old, new, 1))
    with (
        pytest.raises(VerdictError, match=f"(?s)unknown.*{said}"),
        Deck(home / "out").cluster(1, server=recipe) as cluster,
        contextlib.suppress(InconclusiveError),
    ):
        cluster.node.fault("n1", "flag")


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("faults.flag", "faults.kill", "faults.kill: --nemesis already has this word"),
        ("faults.flag", "faults.'a b'", "a name has up to 32"),
        ("prove =", "proof =", "unknown field proof in faults.flag"),
        ('command = "ls", ', "", "faults.flag.prove: give a command"),
        ('{ command = "rm', '{ node = "stop", command = "rm', "end 1: give either"),
        ('{ command = "rm flag{found.id}" }', '{ node = "wipe" }', "end 1: wipe needs an earlier step"),
        ('{ command = "rm flag{found.id}" }', '{ node = "reboot" }', "there is no 'reboot'"),
        ('{ command = "rm flag{found.id}" }', '{ node = "stop", args = "-x" }', "need node ="),
        ('{ command = "rm flag{found.id}" }', '{ node = "stop", retry = true }', "are for a command"),
        ('{ command = "rm flag{found.id}" }', '{ node = "restart", args = "{found.id}" }', "end 1 args: {found.id} has no value here"),
        ("id=7{node}", "{found.id}", "begin 1 command: {found.id} has no value here"),
        ("id=7{node}", "{nod}", "begin 1 command: there is no placeholder {nod}"),
        ("?P<id>", "?P<id", "begin 1 expect: is not a valid regular expression"),
        ('"rm ', '"rm x | ', "no shell runs a command"),
    ],
)  # fmt: skip
def test_a_mistake_in_a_fault_names_its_place(tmp_path, old, new, said):
    assert old in FLAG
    with pytest.raises(UsageError) as raised:
        find_server(toy_recipe(tmp_path, more=FLAG.replace(old, new, 1)))
    assert said in str(raised.value)


def test_a_plan_knows_the_faults_of_its_recipe_and_refuses_others(tmp_path):
    program = NodeProgram.of_server(toy_recipe(tmp_path, more=FLAG))

    def plan(*kinds, scenario=None):
        given = Overrides(faults=kinds or None)
        return plan_test(
            TestRequest(scenario=scenario, program=program, command=["true"], overrides=given)
        )

    drawn = plan("flag").scenario.steps_of(1)
    assert {str(step.do).partition(" --for")[0] for step in drawn} == {"node fault random flag"}
    with pytest.raises(UsageError, match=r"there is no 'falg'.*flag"):
        plan("falg")
    (path := tmp_path / "steps.toml").write_text('title = ""\n[[step]]\ndo = "node fault n1 other"')
    with pytest.raises(UsageError, match="declares no fault 'other'"):
        plan(scenario=path)
    with pytest.raises(UsageError, match=r"a recipe declares one with \[faults.other\]"):
        plan_test(TestRequest(scenario=path))
