"""A recording becomes a scenario."""

import errno
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.recording.schema import RecordedCommand, RunHeader
from cluster.emulator.recording.writer import Recorder
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.events import Event
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.knobs import TUNED, Knobs
from cluster.testing.chaos.evidence.record import EVIDENCE
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.checks import warnings
from cluster.testing.chaos.scenario.files import load
from dashboard.cli.main import main
from dashboard.screen.look import Look
from dashboard.screen.scenario_file import write_scenario
from dashboard.sources.replay import ReplaySource
from tests.support.frames import frame_of, node_frame
from tests.support.steps import texts


def record(directory, commands=(), events=(), changes=()):
    """Record 20 s in which n1 leads. `changes` has the second and the fields of further frames."""
    recorder = Recorder(directory, RunHeader("", "deck", 1, 1, 0), 1 << 20)
    for second, *rest in commands:
        recorder.note(RecordedCommand(1000 * second, *rest))
    told = [Event(n, 1000 * s - 1, "user", *rest, "") for n, (s, *rest) in enumerate(events, 1)]
    frame = frame_of(node_frame(1, role="leader"), node_frame(2), node_frame(3))
    for second, fields in ((0, {"knobs": Knobs()}), *changes, (20, {})):
        frame = replace(frame, unix_ms=1000 * second, sequence=second + 1, **fields)
        recorder.record(frame.encode(), told)
    recorder.close()


def exported(directory, *options):
    path = directory / "out.toml"
    assert main(["export", str(directory), "--scenario", str(path), *options]) == 0
    scenario = load(path)
    assert not warnings(scenario)
    return scenario


def lines(scenario):
    return [(step.at, str(step.do)) for step in scenario.step]


def test_a_number_is_translated_only_while_the_fault_of_a_role_stands(tmp_path):
    typed = ["kill leader", "pause n2", "start n1", "resume n2", "kill n1"]
    nodes = ["n1", "n2", "n1", "n2", "n1"]
    record(tmp_path, [(5 + n, f"node {x}", nodes[n]) for n, x in enumerate(typed)])
    assert lines(exported(tmp_path)) == [
        (2, "node kill leader"),
        (3, "node pause random,-leader_1"),
        (4, "node start leader_1"),
        (5, "node resume random_2"),
        (6, "node kill n1"),
    ]


def test_a_step_lasts_as_long_as_its_fault_did(tmp_path):
    undone = [(2, "net isolate n1", "n1", 1), (5, "", "", 1)]
    record(tmp_path, [*undone, (6, "net mute n2", "n2", 2), (7, "disk fail n3", "n3", 3)])
    assert lines(exported(tmp_path)) == [
        (2, "net isolate n1 --for 3s"),
        (6, "net mute n2 --for 10s"),
        (7, "disk fail n3 --times 1"),
    ]


def test_a_healed_fault_does_not_outlast_the_scenario(tmp_path):
    record(tmp_path, [(1, "net mute n2", "n2", 1), (2, "net heal n2", "n2")])
    assert texts(exported(tmp_path).commands) == ["net mute n2 --for 3s", "net heal n2"]


def test_a_part_begins_with_the_knobs_of_its_time(tmp_path):
    changes = [(2, {"knobs": Knobs(sync="off")}), (9, {"knobs": Knobs(sync="off", nodes=4)})]
    commands = [(3, "node kill n1", "n1", 1), (6, "node start n1", "n1")]
    record(tmp_path, commands, [(2, TUNED, None), (9, "started", 4)], changes)
    unsafe = "tune --sync off --unsafe"
    assert lines(exported(tmp_path, "--until", "0:05")) == [(2, unsafe), (3, "node kill n1")]
    assert lines(exported(tmp_path, "--at", "0:05")) == [(0, unsafe), (2, "tune --nodes 4")]


def test_the_faults_of_an_earlier_recording_come_from_its_frames_and_events(tmp_path):
    fault = FaultTruth(1, "kill", (2,), "node kill n2", 1_990, None, None, 1, "")
    events = [(2, "killed", 2), (4, "started", 2), (6, "frozen", 3), (7, "thawed", 3)]
    record(tmp_path, (), events, [(2, {"faults": (fault,)}), (4, {"faults": ()})])
    with closing(sqlite3.connect(tmp_path / "recording.db")) as database:
        database.execute("DROP TABLE commands")
    scenario = exported(tmp_path)
    assert texts(scenario.commands) == ["node kill n2 --for 2.01s", "node pause n3 --for 1s"]
    assert "earlier release" in scenario.changes


@pytest.mark.parametrize(
    ("commands", "notice"),
    [([], "no scenario: deck: no fault"), ([(1, "node kill n1", "n1", 1)], "scenario: ")],
)
def test_the_palette_writes_a_file_or_says_why_not(commands, notice, tmp_path):
    record(tmp_path, commands)
    with Recording.open(tmp_path) as recording:
        assert write_scenario(ReplaySource(recording), Look(shots_dir=tmp_path)).startswith(notice)
    assert [texts(load(x).commands) for x in tmp_path.glob("*.toml")] == [[x[1]] for x in commands]


@pytest.mark.long(30)
@pytest.mark.process
def test_the_life_of_a_cluster_passes_as_a_test_with_the_same_faults(tmp_path):
    with LocalCluster.launch(ClusterSpec("deck", tmp_path / "first")) as cluster:
        cluster.wait_ready()
        (node,) = cluster.node.kill("leader").nodes
        cluster.node.start(f"n{node}")
        cluster.tune(sync="naive")
        cluster.end_fault(cluster.node.pause("n2").fault)
    scenario = exported(tmp_path / "first")
    assert texts(scenario.commands)[:3] == [
        "node kill leader",
        "node start leader_1",
        "tune --sync naive",
    ]
    assert texts(scenario.commands)[3].startswith("node pause n2 --for ")
    result = run_scenario(scenario, 1, tmp_path)
    assert result.verdict == "pass", str(result)
    assert [one.action for one in result.evidence.faults.values()] == ["kill", "pause"]


@pytest.mark.long(1)
def test_an_export_keeps_each_edited_file_that_it_replaces(tmp_path, capsys):
    record(tmp_path, [(1, "node kill n1", "n1", 1)])
    for text in ("# one", "# two"):
        (tmp_path / "out.toml").write_text(text)
        exported(tmp_path)
    exported(tmp_path)
    assert [x.read_text() for x in sorted(tmp_path.glob("*~"))] == ["# one", "# two"]
    assert "out.toml.~2~" in capsys.readouterr().err


def test_the_directory_of_a_test_is_exported_without_the_policy_of_every_test(tmp_path, capsys):
    (tmp_path / EVIDENCE).touch()
    assert main(["export", str(tmp_path), "--scenario", "-"]) == 3
    assert "did not pass" in capsys.readouterr().err
    (data := tmp_path / "data").mkdir()
    knobs = Knobs(wal="fill_step_bytes=262144")
    record(data, [(3, "node kill n1", "n1", 1)], changes=[(1, {"knobs": knobs})])
    assert texts(exported(tmp_path, "--at", "0:02").commands) == ["node kill n1"]


@pytest.mark.parametrize("option", ["--svg", "--cast", "--jsonl", "--scenario"])
def test_each_export_keeps_a_file_that_it_changes(option, tmp_path, capsys):
    record(tmp_path, [(5, "node kill n1", "n1")])
    (path := tmp_path / "out").write_text("mine")
    for _ in range(2):
        assert main(["export", str(tmp_path), option, str(path)]) == 0
    assert [one.read_text() for one in tmp_path.glob("out.*")] == ["mine"]
    assert capsys.readouterr().err.count("out.~1~") == 1


def test_an_export_fails_if_no_backup_is_possible(tmp_path, capsys, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    record(tmp_path)
    (path := tmp_path / "out").write_text("mine")
    monkeypatch.setattr(type(path), "hardlink_to", refuse)
    monkeypatch.setattr(type(path), "rename", refuse)
    assert main(["export", str(tmp_path), "--jsonl", str(path)]) == 4
    assert "cannot be written" in " ".join(capsys.readouterr().err.split())
    assert path.read_text() == "mine"


def test_an_export_does_not_replace_its_recording(tmp_path, capsys):
    record(tmp_path)
    assert main(["export", str(tmp_path), "--jsonl", str(tmp_path / "recording.db")]) == 2
    assert "is an input" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize("place", [".", "data"])
def test_the_export_of_a_test_has_its_workload(place, tmp_path):
    (tmp_path / "data").mkdir()
    record(tmp_path / "data/recording", [(5, "node kill n1", "n1")])
    (tmp_path / "scenario.toml").write_text('title = "t"\nworkload = {kind = "g-set", rate = 7}')
    for name in (EVIDENCE, "history.jsonl"):
        (tmp_path / name).touch()
    workload = exported(tmp_path / place).workload
    assert (workload.kind, workload.rate) == ("g-set", 7)


@pytest.mark.process
@pytest.mark.long(3)
def test_keys_with_special_characters_survive_a_live_recording(tmp_path):
    keys = ["app=web", "dGVzdA==", "a, b", "-x", "it's"]
    with LocalCluster.launch(ClusterSpec("keys", tmp_path / "data", 1, etcd=True)) as cluster:
        cluster.wait_ready(30)
        for key in keys:
            cluster.act("client-fail", "all", requests="Put", key=key, for_ms=100)
        cluster.act("kill", "n1")
        cluster.wait_for("down=1", 30)
    faults = exported(tmp_path / "data").faults
    assert [one.options.get("key") for one in faults] == [*keys, None]


def test_a_selector_that_only_the_cluster_knew_becomes_its_nodes(tmp_path):
    record(tmp_path, [(5, "node kill broker", "n2")])
    assert texts(exported(tmp_path).commands) == ["node kill n2"]


def test_a_fault_that_no_step_can_express_refuses_the_export(tmp_path, capsys):
    record(tmp_path, [(5, "node kill n1", "n1"), (6, "net cut n2 --peer broker", "n2")])
    assert main(["export", str(tmp_path), "--scenario", str(tmp_path / "out.toml")]) == 3
    assert "net cut n2 --peer broker" in capsys.readouterr().err
    assert not (tmp_path / "out.toml").exists()
