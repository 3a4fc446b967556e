"""Scenarios on real processes, the pytest plugin, and the presenter's scripts."""

import json
import re
import statistics
import subprocess
import sys
from pathlib import Path

import pytest
from raftdeck import ClusterSpec, LocalCluster

from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.files import load, names
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step, Traffic
from cluster.testing.chaos.workloads import BUILT_IN_WORKLOADS
from dashboard.cli.main import main
from tests.planted.chaos_table import ROOT, run_with_bug
from tests.support import meters
from tests.support.suites import sized
from tests.support.tools import need

pytestmark = pytest.mark.process

CORE = ("power-cut-partition", "crash-mid-apply", "wire-bitflip", "amnesia-rejoin", "heal-leader-crash")  # fmt: skip
SCRIPTS = sorted((ROOT / "scripts" / "chaos").glob("[!_]*.py"))


@pytest.mark.parametrize(
    "name",
    [CORE[0], *(pytest.param(name, marks=pytest.mark.long(10)) for name in CORE[1:])],
)
def test_a_scenario_passes_and_leaves_its_report(name, tmp_path):
    assert main(["test", name, "--seconds=3", "--nodes=3", "--seed=1", f"--out={tmp_path}"]) == 0
    (run,) = tmp_path.iterdir()
    assert {path.name for path in run.iterdir()} == {
        "evidence.json", "faults.json", "history.jsonl", "logs", "report.html", "repro.sh",
        "results.json", "scenario.toml",
    }  # fmt: skip
    assert all(fault["strikes"] for fault in json.loads((run / "faults.json").read_text()))
    results = json.loads((run / "results.json").read_text())
    assert (results["schema"], results["kind"]) == ("raftdeck.test/1", "scenario")


@pytest.mark.long(10)
@pytest.mark.parametrize(
    ("kind", "api"), [(kind, api) for kind, one in BUILT_IN_WORKLOADS.items() for api in one.apis]
)
def test_each_workload_passes_through_each_of_its_apis(kind, api, tmp_path):
    if api == "kafka":
        pytest.importorskip("kafka", reason="not installed: kafka-python")
    steps = (
        Step(do=parse_command("node kill leader --for 200ms")),
        *[Step(expect=parse_expectation("writes"))] * 10,
    )
    traffic = Traffic(kind, api=api, concurrency=3)
    scenario = Scenario("", seconds=1, cluster=ScenarioCluster(3), workload=traffic, step=steps)
    result = run_scenario(scenario, 1, tmp_path)
    assert result.verdict == "pass", str(result)


@pytest.mark.long(10, core=True)
def test_the_canary_fails_a_leader_that_answers_reads_without_a_quorum(tmp_path):
    result = run_with_bug(load("pause-leader-read").lasting(5), 1, tmp_path)
    assert (result.verdict, result.problems[0].judge) == ("fail", "linearizable")
    assert "What went wrong" in (result.directory / "report.html").read_text()
    assert (result.directory / "data" / "n1" / "wal").is_dir()
    assert main(["check", str(result.directory)]) == 1


@pytest.mark.long(10, core=True)
def test_the_plugin_finds_the_bug_of_the_example_and_names_the_report(tmp_path):
    example = (ROOT / "docs" / "examples" / "test_tickets.py").read_text()
    (tmp_path / "test_tickets.py").write_text(example)
    command = [sys.executable, "-m", "pytest", "-n", "2", "--basetemp", str(tmp_path / "temp")]
    said = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout
    assert "1 failed, 1 passed" in said
    assert re.search(r"FAILED .*\[fast\]", said)
    assert re.search(r"= raftdeck =(?s:.*)\]: pass, seed \d+\n  tested: net isolate \(1\)", said)
    assert "<title>fail" in Path(re.findall(r"report: (/.+html)", said)[0]).read_text()


@pytest.mark.long(30)
@pytest.mark.parametrize("name", names())
@pytest.mark.parametrize("seed", sized([1], range(1, 6)))
def test_every_scenario_passes_on_real_processes(name, seed, tmp_path):
    result = run_scenario(load(name), seed, tmp_path)
    assert result.verdict == "pass", str(result)


@pytest.mark.long(30)
@pytest.mark.parametrize("name", names())
@pytest.mark.parametrize("preset", ["slow", "global"])
def test_every_scenario_passes_on_emulated_hardware(name, preset, tmp_path):
    assert main(["test", name, f"--hardware={preset}", "--seed=1", f"--out={tmp_path}"]) == 0


@pytest.mark.long(30)
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_a_script_tells_its_story_to_the_end(script, home):
    assert len(script.read_text().splitlines()) < 60
    done = subprocess.run(
        [sys.executable, script, "--auto"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "The end. All " in done.stdout
    fault = r"\$ raftdeck (node|net|disk|clock|file) .*\n  [\w-]+: (set on )?n\d"
    assert re.search(fault, done.stdout), "a command, and then its victim"
    assert "$ raftdeck status --wait " in done.stdout
    assert ("$ raftdeck leader why" in done.stdout) == ("stage.explain()" in script.read_text())
    assert ("answers: red" in done.stdout) == (script.stem == "jumping_clock")
    assert not list((home / "raftdeck").iterdir())


@pytest.mark.long(30)
def test_all_faults_end_when_their_controller_is_killed(home):
    lines = ("node kill n1", "node pause n2", "file wipe n3", "disk stall n4", "net isolate all", "clock drift n5 --speed 0", "node throttle n5")  # fmt: skip
    steps = "".join(f'[[step]]\ndo = "{line} --for 15s"\n' for line in lines)
    (home / "all.toml").write_text(f'title = "All at once"\nseconds = 600\n{steps}')
    command = [sys.executable, "-m", "dashboard.cli.main", "test", "all.toml", "--cluster", "kept"]
    with (
        LocalCluster.launch(ClusterSpec("kept", home / "data", 5)) as cluster,
        cluster.client() as client,
    ):
        client.put(b"before", b"the faults", 60)
        with subprocess.Popen(command, cwd=home) as controller:
            try:
                cluster.wait_for(lambda frame: len(frame.faults) == len(lines), 60)
            finally:
                controller.kill()
        cluster.wait_for(lambda frame: not frame.faults and len(frame.caught_up()) == 5, 60)
        assert client.get(b"before").item is not None


@pytest.mark.long(30)
def test_random_faults_lose_nothing_and_leak_nothing(tmp_path, capsys):
    result = run_scenario(load("random").lasting(sized(25, 900)), 1, tmp_path)
    figures = {}
    for name in ("memory_mb", "descriptors"):
        for process in ("n", "supervisor"):
            values = [
                value
                for sample in result.evidence.samples
                for owner, value in getattr(sample, name).items()
                if owner.startswith(process)
            ]
            fifth = len(values) // 5
            parts = values[fifth : 2 * fifth], values[-fifth:]
            figures[f"{name} of {process}"] = [statistics.median(part) for part in parts]
    gaps = {"gaps": len(result.gaps), "longest_gap_s": result.longest_gap_s}
    meters.publish(capsys, f"{result}\nmedians of the second and the last fifth:", figures | gaps)
    assert result.verdict == "pass"
    assert all(late <= 1.1 * early for early, late in figures.values())


@pytest.mark.long(100)
@pytest.mark.alone
def test_three_products_run_the_same_scenario(tmp_path, capsys):
    # Not imported: PySyncObj replaces `socket.inet_ntop` with a function that only works on Windows.
    need("pysyncobj")
    assert (
        main(["bench", "peers", "--chaos", "power-cut-partition", "--json", f"--out={tmp_path}"])
        == 0
    )
    rows = json.loads(capsys.readouterr().out)["rows"]
    assert [row["system"].split()[0] for row in rows] == ["raftdeck", "etcd", "PySyncObj"]
    assert all(
        row["operations"]["ok"] > 50 and "faults struck" not in row["not_passed"] for row in rows
    )


@pytest.mark.long(1)
@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
def test_a_script_starts_from_a_python_without_packages(script, tmp_path):
    said = subprocess.check_output([sys.executable, "-ES", script, "--help"], cwd=tmp_path)
    assert b"--auto" in said


def test_the_scripts_import_only_the_public_package():
    for script in SCRIPTS:
        modules = set(re.findall(r"^(?:from|import) (\w+)", script.read_text(), re.MULTILINE))
        assert modules - sys.stdlib_module_names == {"raftdeck"}, script


@pytest.mark.long(10)
def test_a_copy_of_a_script_runs_elsewhere_with_its_own_number_of_nodes(home):
    text = (ROOT / "scripts" / "chaos" / "rescue.py").read_text()
    (home / "mine.py").write_text(text.replace("nodes=5", "nodes=3"))
    command = [sys.executable, "mine.py", "--auto"]
    assert "0 of 3 nodes running" in subprocess.check_output(command, cwd=home, text=True)
    small = subprocess.run([*command, "--nodes", "2"], cwd=home, capture_output=True, check=False)
    assert small.returncode == 2
    assert b"3 or more nodes" in small.stderr


LOOKS = ["faults", "leader why", "status --wait 'up=3' --timeout 30"]


@pytest.mark.long(10, core=True)
def test_a_script_and_a_scenario_show_the_cluster_with_the_same_steps(home):
    steps = ["net delay n1 --by 1ms", *LOOKS]
    script = "".join(f"    stage.step(do={x!r})\n" for x in [*steps, "kv put a blue", "kv get a"])
    head = "from raftdeck import Stage\nwith Stage.open('T') as stage:\n"
    (home / "mine.py").write_text(head + script)
    tables = "".join(f'[[step]]\nat = 1\ndo = "{x}"\n' for x in steps)
    (home / "mine.toml").write_text(f'title = "T"\nseconds = 3\ncluster.nodes = 3\n{tables}')
    for words in (
        ["test", "mine.toml", "--simulated"],
        ["lesson", "mine.py", "--auto", "--", "-n3"],
    ):
        command = [sys.executable, "-m", "raftdeck", *words]
        said = subprocess.check_output(command, cwd=home, text=True, stderr=subprocess.STDOUT)
        assert re.search(r"s left\)[\s\S]*why: [\s\S]*TERM[\s\S]*of 3 nodes healthy", said)
    assert "$ raftdeck kv get a\n  blue\n" in said
