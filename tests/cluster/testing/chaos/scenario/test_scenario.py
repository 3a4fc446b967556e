"""Scenario files, and `raftdeck test` in the simulator."""

import json
from pathlib import Path
from xml.etree import ElementTree

import pytest
from msgspec.structs import replace

from cluster.common.exits import CommandError
from cluster.emulator.faults.table import ACTIONS
from cluster.testing.chaos.scenario.checks import warnings
from cluster.testing.chaos.scenario.commands import parse_fault
from cluster.testing.chaos.scenario.files import as_toml, load, names
from cluster.testing.sim.scenario import simulate_scenario
from dashboard.cli.main import main
from tests.planted.chaos_bugs import BUGS
from tests.support.paths import ROOT

GUIDE = (ROOT / "docs" / "how-to" / "chaos.md").read_text(encoding="utf-8")


def written(tmp_path: Path, text: str) -> Path:
    path = tmp_path / "mine.toml"
    path.write_text(f'title = "Mine"\nseconds = 2\ncluster.nodes = 3\n{text}', encoding="utf-8")
    return path


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("name", names())
def test_a_scenario_is_written_as_it_was_read_and_has_a_planted_bug(name, tmp_path):
    scenario = load(name).lasting(20)
    (tmp_path / "copy.toml").write_text(as_toml(scenario), encoding="utf-8")
    assert load(tmp_path / "copy.toml") == replace(scenario, is_built_in=False)
    assert name in BUGS or name == "random"


def test_the_guide_has_the_planted_bug_of_every_scenario():
    page = (ROOT / "docs" / "reference" / "planted-bugs.md").read_text(encoding="utf-8")
    table = page.partition("planted bugs: begin")[2].partition("planted bugs: end")[0]
    assert sorted(row.split("`")[1] for row in table.splitlines() if "`" in row) == sorted(BUGS)


@pytest.mark.long(1, core=True)
def test_the_example_of_each_fault_parses_and_that_of_the_guide_passes(tmp_path):
    for action in ACTIONS:
        assert parse_fault(action.example.partition(" --seed")[0]).verb is action
    (tmp_path / "mine.toml").write_text(GUIDE.split("```toml\n")[1].split("```")[0])
    assert simulate_scenario(load(tmp_path / "mine.toml").lasting(3), 1, tmp_path).verdict == "pass"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("[[step]", "line 4"),
        (f'[[step]]\ndo = "node kill n1"\nseed = {1 << 64}', "step 1: seed .* 64 bits"),
        ("[[step]]\ndoo = 1", "unknown field doo.*step 1"),
        ('[[step]]\ndo = "net isolat n1"', "step 1: .*did you mean 'net isolate'"),
        ('[[step]]\ndo = "net isolate"', "needs a selector"),
        ('[[step]]\ndo = "net isolate boss"', "'boss' is not a selector"),
        ('[[step]]\ndo = "net isolate n1 --by 1s"', "no option --by; it has: --for"),
        ('[[step]]\ndo = "net loss n1 --odds 101"', "from 1 to 100"),
        ('[[step]]\ndo = "net loss n1 --messages Love"', "choose from: PreVote"),
        ('[[step]]\ndo = "disk at n1"', "needs POINT and ACTION"),
        ('[[step]]\nexpect = "joy"', "choose from: writes"),
        ("[[step]]\nat = 3", "not between 0 and 2"),
        ("[[steps]]\nat = 1", "unknown field steps .did you mean 'step'.*choose from: title, name"),
        ("[step]\nat = 1", r"must be \[\[step\]\]"),
        (
            'workload.kind = "registers"',
            "workload.kind: .*did you mean 'register'.*choose from: bank, broadcast, cas",
        ),
        ('[[step]]\nat = "1 MB"', "step 1 at: '1 MB' is not a valid time"),
        ('[[step]]\ndo = "kill n1"', "step 1: .*did you mean 'node kill'.*begins with: node"),
        (
            '[[step]]\ndo = "node kill leadr"',
            "step 1: .*did you mean 'leader'.*choose from: n3, leader",
        ),
        (
            '[[step]]\ndo = "node kill n1"\nname = "minority"',
            "step 1: name = 'minority': this name is already a selector",
        ),
        ("workload.rate = nan", "workload.rate"),
        ('cluster.groups = 2\nworkload.kind = "bank"', "needs one group"),
    ],
)
def test_a_wrong_file_is_refused_with_the_place(tmp_path, text, words):
    with pytest.raises(CommandError, match=f"mine.toml: .*{words}"):
        load(written(tmp_path, text))


def test_a_scenario_takes_units_and_the_spellings_of_the_command_line(tmp_path):
    text = """workload = {rate = "1k", value_bytes = "1 KiB"}
        cluster.election_ms = "0.2s"
        cluster.segment_kib = "2MiB"
        step = [{at = "500ms", do = "net partition N1,N2 n3 --seconds 1 s"}]"""
    found = load(written(tmp_path, text))
    assert (found.workload.rate, found.workload.value_bytes) == (1_000, (1_024,))
    assert (found.cluster.election_ms, found.cluster.segment_kib) == (200, 2_048)
    (step,) = found.lasting(4).step
    assert (step.at, str(step.do)) == (1, "net partition N1,N2 --peer n3 --for 2s")


@pytest.mark.long(1, core=True)
def test_a_fault_that_outlasts_its_scenario_gets_a_warning(tmp_path, capfd):
    path = written(tmp_path, '[[step]]\nat = 1\ndo = "net isolate n1 --for 5s"')
    main(["test", str(path), "--simulated", "--out", str(tmp_path)])
    assert (
        "step 1: the fault would last until 6 s, but the scenario ends at 2 s"
        in capfd.readouterr().err
    )
    assert [text for name in names() for text in warnings(load(name))] == []


def test_a_longer_run_stretches_the_steps_and_draws_more_of_a_mix(tmp_path):
    (step,) = (
        load(written(tmp_path, '[[step]]\nat = 1\ndo = "node kill n1 --for 1s"')).lasting(6).step
    )
    assert (step.at, str(step.do)) == (3, "node kill n1 --for 3s")
    mix = load("random").lasting(100)
    assert mix.steps_of(1) == mix.steps_of(1) != mix.steps_of(2)
    assert 70 < len(mix.steps_of(1)) < 120


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("step", "code", "tag"),
    [
        ('do = "net isolate leader"\nexpect = "writes"', 0, "system-out"),
        ('do = "node kill follower"\nexpect = "no writes"', 1, "failure"),
        ('do = "net cut all --messages SnapshotPart"', 3, "error"),
        ('do = "node kill leader:7"', 3, "error"),
    ],
)
def test_the_verdict_is_in_the_exit_code_and_in_every_file(tmp_path, capsys, step, code, tag):
    path, junit = written(tmp_path, f"[[step]]\n{step}"), tmp_path / "junit.xml"
    options = ["--simulated", "--seed=1", "--json", f"--out={tmp_path}", f"--junit={junit}"]
    assert main(["test", str(path), *options]) == code
    (run,) = json.loads(capsys.readouterr().out)["runs"]
    report = Path(run["report"])
    assert f"<title>{run['verdict']}: mine" in report.read_text(encoding="utf-8")
    assert json.loads(report.with_name("results.json").read_text()) == run
    assert ElementTree.parse(junit).getroot()[0][0].tag == tag
    assert main(["check", str(report.parent)]) == code


@pytest.mark.long(3)
def test_a_simulated_run_repeats_exactly(tmp_path):
    histories = []
    for seed in (1, 1, 2):
        simulate_scenario(load("random").lasting(2), seed, tmp_path)
        histories.append((tmp_path / "history.jsonl").read_bytes())
    assert histories[0] == histories[1] != histories[2]


@pytest.mark.long(3)
def test_a_leader_whose_disk_alone_is_full_hands_over(tmp_path):
    result = simulate_scenario(load("enospc-rolling"), 1, tmp_path)
    assert result.verdict == "pass", str(result)


@pytest.mark.long(10)
@pytest.mark.parametrize("name", [name for name in names() if not load(name).cluster.hold])
def test_every_scenario_passes_in_the_simulator(name, tmp_path):
    for seed in range(1, 6):
        result = simulate_scenario(load(name), seed, tmp_path)
        assert result.verdict == "pass", str(result)


def test_only_faults_of_disks_need_simulated_power_loss(tmp_path):
    for line, needs in ("disk fail n1", True), ("client fail all Put", False):
        assert load(written(tmp_path, f'step = [{{do = "{line}"}}]')).needs_power_loss is needs


def test_a_directory_is_not_called_missing(tmp_path):
    with pytest.raises(CommandError, match="is a directory; name a scenario file"):
        load(tmp_path)
    (tmp_path / "repro.sh").touch()
    with pytest.raises(CommandError, match=r"run: sh .*repro\.sh"):
        load(tmp_path)


@pytest.mark.long(3)
def test_the_directory_of_a_junit_file_is_created(tmp_path):
    junit = tmp_path / "new/junit.xml"
    code = main(["test", "one-way-leader", "--simulated", f"--out={tmp_path}", f"--junit={junit}"])
    assert (code, junit.exists()) == (0, True)
