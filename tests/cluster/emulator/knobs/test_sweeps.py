"""Sweeps: what may be asked, when a difference counts, and that the settings return."""

import json
import signal
import subprocess
from xml.etree import ElementTree as ET

import pytest

from cluster.bench.sweeps import sweep_svg
from cluster.common.exits import OperationFailedError, UnavailableError, UsageError
from cluster.emulator.knobs.sweeps import parse_plan, read_plan, usual_text
from cluster.emulator.knobs.table import KNOBS
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status import dlog
from cluster.emulator.status.knobs import Knobs
from cluster.emulator.status.significance import MachineLoad
from cluster.emulator.status.sweeps import Sweep, SweepTurn
from cluster.emulator.supervisor.observe import machine
from tests.support.commands import RAFTDECK
from wal import SyncPolicy


@pytest.mark.parametrize(
    "knob", [x for x in KNOBS.values() if x.is_sweepable], ids=lambda x: x.name
)
def test_the_usual_sweep_of_a_knob_is_read_as_it_is_shown(knob):
    assert parse_plan(usual_text(knob)) == parse_plan(knob.label) == read_plan(knob.name)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("node=3,5", "did you mean 'nodes'"),
        ("nodes=3", "2 to 8 values, as in: nodes=3,5,7"),
        ("nodes=3,,5", "empty value"),
        ("nodes=3,99", "1 to 15"),
        ("writers=1k,1000", "1000 twice"),
        ("rate=1,000", "a comma separates values"),
        ("load=on,off", "another knob"),
    ],
)
def test_a_wrong_sweep_is_refused(text, message):
    with pytest.raises(UsageError, match=message):
        parse_plan(text)


def test_a_sweep_takes_numbers_as_a_script_prints_them():
    assert parse_plan("sync-ms=1.500,2.250").values == (1.5, 2.25)
    assert parse_plan("writers=4.000,1.000").values == (4, 1)


def swept(first, second, load=None):
    turns = [
        SweepTurn(value=value, writes_per_s=speed, machine=load)
        for pair in zip(first, second, strict=True)
        for value, speed in zip((3, 5), pair, strict=True)
    ]
    return Sweep(
        number=1, knob="nodes", values=(3, 5), rounds=len(first), knobs=Knobs(), turns=tuple(turns)
    )


@pytest.mark.parametrize(
    ("first", "second", "load", "difference"),
    [
        ((99, 100, 101), (149, 150, 151), None, ("differs", 1.5)),
        ((99, 100, 101), (149, 150, 151), MachineLoad(1, 0.1), ("differs", 1.5)),
        ((99, 100, 101), (149, 150, 151), MachineLoad(1, 0.5), ("unsure", None)),
        ((99, 100, 101), (299, 300, 301), MachineLoad(1, 0.5), ("differs", 3)),
        ((99, 100, 160), (149, 150, 151), None, ("noise", None)),
        ((99, 100, 101), (109, 110, 111), None, ("same", None)),
        ((0, 0, 0), (149, 150, 151), None, ("idle", None)),
        ((100,), (150,), None, ("unsure", None)),
    ],
)
def test_only_a_difference_beyond_the_noise_gets_a_factor(first, second, load, difference):
    assert [x.difference for x in swept(first, second, load).curve()] == [None, difference]


def test_json_and_svg_have_the_spread_and_the_warning():
    sweep = swept((90, 100, 120), (40, 50, 60), MachineLoad(1, 0.5))
    document = json.loads(json.dumps(sweep.encode()))
    point = {"value": 5, "low": 40, "median": 50, "high": 60, "outcome": "differs", "ratio": 0.5}
    assert document["curves"]["writes_per_s"][1] == point
    assert document["machine"]["disturbed"]
    text = "".join(ET.fromstring(sweep_svg(sweep)).itertext())
    assert "90 to 120" in text
    assert "other programs use 50%" in text


@pytest.mark.parametrize(("idle_s", "own_s", "load"), [(0, 2, (1, 0)), (0, 0.5, (1, 0.75)), (1, 0, (0.5, 0))])  # fmt: skip
def test_the_meter_tells_the_cluster_from_other_programs(monkeypatch, idle_s, own_s, load):
    monkeypatch.setattr(machine, "READ_INTERVAL_S", 0)
    monkeypatch.setattr(machine, "STALE_S", 1e9)
    monkeypatch.setattr(machine, "_core_times", iter([(5, 10), (5 + idle_s, 12)]).__next__)
    monkeypatch.setattr(machine, "_own_times", iter([{7: 1}, {7: 1 + own_s}]).__next__)
    meter = machine.MachineMeter()
    assert [meter.load(), meter.load()] == [None, MachineLoad(*load)]


@pytest.fixture
def cluster(home):
    policy = SyncPolicy(segment_bytes=4 << 20, fill_step_bytes=256 << 10)
    with LocalCluster.launch(ClusterSpec("swept", home / "data", nodes=1, wal=policy)) as running:
        running.wait_ready(60)
        running.tune(rate=100, value_bytes=16)
        yield running


@pytest.mark.process
@pytest.mark.long(10)
def test_a_sweep_measures_by_turns_and_leaves_nothing_behind(cluster, tmp_path):
    before = cluster.tune()
    with pytest.raises(UsageError, match="--unsafe"):
        cluster.sweep("sync")
    with pytest.raises(UsageError, match="elections would fail"):
        cluster.sweep("wait_ms", [0, 5_000])
    with pytest.raises(UsageError, match="only with --load-type records"):
        cluster.sweep("partitions")
    assert cluster.frame().load is None

    words = [
        "tune",
        "--sweep",
        "sync-ms=0,60",
        "--rounds",
        "2",
        "--json",
        "--svg",
        tmp_path / "a.svg",
    ]
    document = json.loads(subprocess.check_output([*RAFTDECK, *words]))
    assert [turn["value"] for turn in document["turns"]] == [0, 60, 0, 60]
    assert document["curves"]["p50_ms"][1]["low"] >= 55
    assert "60 ms" in (tmp_path / "a.svg").read_text("utf-8")
    assert cluster.tune() == before

    sweep = cluster.sweep("nodes", [2, 1], rounds=1)
    assert cluster.frame().sweep == sweep
    assert cluster.tune() == before
    assert not cluster.spec.node_dir(2).exists()
    cluster.tune(writers=2)
    assert cluster.frame().sweep is None

    cluster.tune(engine="ledger")
    with pytest.raises(UsageError, match="would end this cluster's ledger"):
        cluster.start_sweep("engine")


@pytest.mark.process
@pytest.mark.long(10)
def test_the_settings_return_however_a_sweep_ends(cluster):
    before = cluster.tune()

    def ended():
        sweep = cluster.wait_for(lambda frame: frame.sweep.state == "ended", 120).sweep
        assert cluster.tune() == before
        return sweep.problem

    for number, problem in (
        (signal.SIGINT, "stopped"),
        (signal.SIGHUP, "stopped"),
        (signal.SIGKILL, ""),
    ):
        words = ["tune", "--sweep", "batch=1,2", "--rounds", "9" if problem else "1"]
        with subprocess.Popen([*RAFTDECK, *words], preexec_fn=heed_signals) as child:  # noqa: PLW1509 - it only sets handlers
            cluster.wait_for(lambda frame: frame.sweep and frame.knobs.batch, 120)
            child.send_signal(number)
        assert ended().removeprefix("it was ") == problem

    def disturb(_sweep):
        if cluster.frame().sweep.state == "measuring" and not cluster.frame().faults:
            with pytest.raises(OperationFailedError, match="a sweep is running"):
                cluster.tune(writers=2)
            cluster.disk.slow("n1", by="1ms", seconds=600)

    with pytest.raises(OperationFailedError, match="a fault began"):
        cluster.sweep("batch", [1, 2], rounds=9, watch=disturb)
    assert "disk slow" in ended()


@pytest.mark.process
@pytest.mark.long(10)
def test_a_sweep_checks_the_logs_first_and_says_if_it_ends_without_durability(cluster):
    cluster.tune(nodes=3)
    subprocess.run([*RAFTDECK, "dlog", "produce", "orders", "a"], check=True)
    cluster.wait_for(dlog.partitions, 120)
    with pytest.raises(UnavailableError, match="cannot leave"):
        cluster.start_sweep("nodes", [3, 1])

    cluster.start_sweep("wal", ["buffered", "buffered,gather_us=100"], rounds=9, unsafe=True)
    cluster.wait_for(lambda frame: frame.knobs.sync == "off", 120)
    cluster.node.pause("n3")
    assert "NOT DURABLE" in cluster.stop_sweep().problem


def heed_signals():
    """A test run in the background inherits signals that are ignored."""
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
