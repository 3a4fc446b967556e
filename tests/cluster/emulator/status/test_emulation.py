"""What limits a cluster on emulated hardware, and which regions it can lose."""

from dataclasses import replace

import pytest

from cluster.bench.sweeps import sweep_svg
from cluster.emulator.status.device_watch import DeviceWatch
from cluster.emulator.status.faults import FaultTruth
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.hardware import HOSTS_FIGURES, described, limit_phrases, with_changes
from cluster.emulator.status.regions import dangers, outlook
from cluster.emulator.status.sweeps import Sweep, SweepTurn
from cluster.emulator.status.tables import status_table
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.scenario.checks import warnings
from cluster.testing.chaos.scenario.script import Scenario
from dashboard.cli.everyday.up import chosen_spec
from node.dlog.status import DlogSnapshot, NodeSet, PartitionSnapshot
from tests.support.emulated import emulated

THREE = "us:2,eu:2,asia:1"


@pytest.mark.parametrize(
    ("second", "knobs", "expected"),
    [
        ({"sent": 1, "p50_ms": 140, "late_ms": 30}, {}, "n1's NIC is saturated: 4 copies of 0.48 MB/s; this hardware allows 0.48 MB/s"),
        ({"p50_ms": 140}, {}, f"{HOSTS_FIGURES}: its CPU is the limit"),
        ({"p50_ms": 140}, {"rate": 450}, "the load's rate is the limit"),
        ({"p50_ms": 140}, {"sync": "naive"}, "latency is the limit"),
        ({"p50_ms": 140}, {"regions": THREE}, "latency is the limit, with 64 writers; a write needs at least 88 ms"),
        ({"p50_ms": 140, "late_ms": 30}, {"regions": THREE}, f"{HOSTS_FIGURES}: its timers run late"),
        ({"sent": 0.78, "p50_ms": 140}, {}, "n1's NIC is the busiest device: 78 %"),
        ({}, {"disk": "", "nic": "", "regions": "us"}, f"{HOSTS_FIGURES}: no emulated device"),
        ({"disk": 1}, {}, "latency is the limit"),
        ({"disk": 1}, {"dead": (4, 5)}, "n3's disk is saturated"),
    ],
)  # fmt: skip
def test_the_limit_is_named_and_the_host_is_blamed_only_for_its_own(second, knobs, expected):
    frame = ClusterFrame.decode(emulated([second] * 5, **knobs)[-1].encode())
    assert "; ".join(limit_phrases(frame)).startswith(expected)
    assert frame.machine.is_disturbed == (HOSTS_FIGURES in expected)


def test_one_odd_second_changes_no_judgement():
    frames = emulated([{"p50_ms": 140 if x == "#" else 4} for x in ".#.###.#..."])
    assert "".join(".#"[bool(x.emulation.host_problem)] for x in frames) == ".....#####."


def test_a_sweep_names_the_values_at_which_the_figures_are_the_hosts():
    first, *_, last = emulated([{"p50_ms": 140}] * 4)
    turns = tuple(
        SweepTurn(value=n, writes_per_s=9, is_steady=n == 3, machine=x.machine)
        for n, x in ((3, first), (11, last))
    )
    sweep = Sweep(number=1, knob="nodes", values=(3, 11), rounds=1, knobs=first.knobs, turns=turns)
    assert sweep.encode()["host_limited"] == (11,)
    assert all(
        words in sweep_svg(sweep)
        for words in ("emulated", "computer too slow at nodes 11", "not steady in 1 of 2")
    )


def test_without_a_leader_no_region_may_fail():
    frame = emulated(regions=THREE, dead=(1,))[-1]
    assert frame.leader() is None
    assert all(dangers(frame).values())


@pytest.mark.parametrize(
    ("dead", "stores", "expected"),
    [
        ((), (1, 3, 5), "any one region may fail: us, eu, asia"),
        ((), (1, 2, 3), "one region may fail: eu, asia; log orders needs us"),
        ((4,), (1, 3, 5), "one region may fail: eu, asia; the quorum needs us"),
        (
            (3,),
            (1, 3, 5),
            "one region may fail: eu; the quorum needs us; log orders needs asia",
        ),
        ((3, 4), (1, 3, 5), "NO REGION TO SPARE; the quorum needs us, asia; already out: eu"),
    ],
)
def test_a_region_may_fail_if_the_quorum_and_all_logs_can_spare_it(dead, stores, expected):
    frame = emulated(regions=THREE, dead=dead)[-1]
    log = DlogSnapshot(node_sets=(NodeSet("orders", stores, (3, 2, 1), "partition", 1, True, 2),))
    first = replace(frame.node(1), snapshot=replace(frame.node(1).snapshot, dlog=log))
    assert outlook(dangers(replace(frame, nodes=(first, *frame.nodes[1:])))) == expected


def test_a_saturated_host_keeps_its_warning_where_its_cpu_is_not_judged():
    assert "machine saturated" in limit_phrases(emulated(slow=True)[-1])[0]


def test_the_leaders_disk_is_a_limit():
    assert emulated(nic="", disk="10MB/s;n1=1MB/s")[-1].emulation.allowed_bytes_per_s == 10**6


@pytest.mark.parametrize(
    ("disk", "second", "cause"),
    [
        ("100ms", {"disk": 1, "syncing": 1}, "n1's disk syncs without a pause"),
        ("10MB/s,100ms", {"disk": 1, "syncing": 0.99}, "n1's disk syncs without a pause"),
        ("1MB/s,5ms", {"disk": 1, "syncing": 0.05, "disk_bytes": 950_000}, "n1's disk is saturated: 0.95 MB/s"),
        ("1MB/s,100iops", {"disk": 1, "disk_bytes": 800_000}, "n1's disk is saturated: 100 operations/s"),
        ("1MB/s,100iops", {"disk": 1, "disk_bytes": 1_000_000}, "n1's disk is saturated: 1.0 MB/s"),
    ],
)  # fmt: skip
def test_a_disk_is_busy_while_it_syncs_and_its_true_limit_is_named(disk, second, cause):
    frame = emulated([second | {"p50_ms": 140}] * 5, nodes=1, busy_disk=1, disk=disk, nic="")[-1]
    assert limit_phrases(frame)[0] == cause
    titles, row, *_ = status_table(frame).splitlines()
    assert row[: titles.index("DISK%") + len("DISK%")].endswith(" 100")


@pytest.mark.parametrize("node", [1, 3])
def test_slow_syncs_that_the_quorum_can_spare_are_not_the_limit(node):
    second = {"disk": 1, "syncing": 1, "fsync_ms": 100}
    frame = emulated([second] * 5, nodes=3, busy_disk=node, disk=f"1ms;n{node}=100ms", nic="")[-1]
    assert frame.emulation.busy(node, "disk") == 1
    assert f"n{node}" not in limit_phrases(frame)[0]


def test_a_verdict_names_moved_nodes_and_then_only_what_changes():
    evidence = Evidence(Scenario(title=""), 1)
    for nic in ("2MB/s", "1MB/s", "1MB/s", "2MB/s", ""):
        evidence.sample(emulated(disk="", nic=nic, regions="us,eu;n1=eu")[-1])
    assert "n1=eu" in evidence.hardware[0]
    assert with_changes(evidence.hardware).split("; then ")[1:] == [
        "NIC 1MB/s",
        "NIC 2MB/s",
        "only regions us,eu;n1=eu",
    ]


def test_a_region_is_needed_if_the_others_cannot_reach_each_other():
    cut = FaultTruth(1, "net-cut", (), "", 0, None, None, 1, "", links=((2, 3),), sign="CUT")
    frame = replace(emulated(nodes=3, regions="us,eu,asia")[-1], faults=(cut,))
    assert dangers(frame) == {"us": "the quorum needs", "eu": "", "asia": ""}


def test_the_cards_of_idle_sequencers_add_nothing_to_the_allowed_rate():
    frame, parts = emulated(nodes=3)[-1], []
    for n, part in enumerate(frame.nodes, 1):
        row = PartitionSnapshot(n, "orders", n, "active", 1, n, nodes=(1, 2, 3), quorums=(3, 2, 1))
        snapshot = replace(part.snapshot, dlog=DlogSnapshot(partitions=(row,)))
        rates = replace(part.rates, dlog_bytes_per_s=3e6, user_bytes_per_s=9e5 * (n == 1))
        parts.append(replace(part, snapshot=snapshot, rates=rates))
    found = DeviceWatch().marked(replace(frame, nodes=tuple(parts)), 0).emulation
    assert found.allowed_bytes_per_s == frame.emulation.allowed_bytes_per_s


def test_a_programs_node_has_its_own_name_in_the_settings(tmp_path):
    spec = chosen_spec({"data": tmp_path, "nodes": 3, "guests": True, "nic": "n0=20kB/s"})
    assert spec.hardware.card(3)
    assert described(spec, spec.names) == "NIC none;n0=20kB/s"


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ({"disk": "20GB,2ms;n2=1 MiB"}, "is read as 20GB/s,2ms;n2=1 MiB/s"),
        ({"client_region": "aisa"}, "'aisa' has no nodes (did you mean 'asia'?)"),
        ({"disk": "20GB/s", "client_region": "eu"}, ""),
        ({"client_region": "moon", "round_trips": "9ms,us:moon=1s"}, ""),
    ],
)
def test_a_disk_size_and_a_misspelt_client_region_get_a_warning(texts, expected):
    scenario = Scenario(title="")
    shape = scenario.cluster.on_hardware({"regions": "us,asia", "round_trips": "9ms"} | texts)
    found = warnings(Scenario(title="", cluster=shape))
    assert [expected in text for text in found] == ([True] if expected else [])


def test_a_leaders_disk_that_the_writes_outrun_is_not_the_limit():
    frame = emulated([{"disk": 1}] * 5, busy_disk=1, disk="2MB/s;n1=30kB/s")[-1]
    assert frame.emulation.full is None
    assert limit_phrases(frame)[-1] == "this hardware allows 0.48 MB/s"


def test_a_formula_that_the_measurement_contradicts_is_not_stated():
    assert limit_phrases(emulated(nic="1MB/s", regions=THREE)[-1])[1:] == []


@pytest.mark.parametrize("disk_bytes", [0, 30_000])
@pytest.mark.parametrize("wal_bytes", [0, 900_000])
def test_a_saturated_disk_shows_its_rate_during_a_long_sync_and_after_it(wal_bytes, disk_bytes):
    second = {"disk": 1, "disk_bytes": disk_bytes, "wal_bytes": wal_bytes}
    frame = emulated([second] * 5, nodes=1, busy_disk=1, disk="30kB/s")[-1]
    assert frame.node(1).rates.shown_bytes_per_s == 30_000
    assert limit_phrases(frame)[0] == "n1's disk is saturated: 30 kB/s"
