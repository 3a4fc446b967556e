"""The replication bench without processes: turns, rows, ratios, its command line; the bare pipe's parts."""

import ast
import json
import shutil
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import zmq

from cluster.bench.charts import figure
from cluster.bench.harness import run_bench
from cluster.bench.page import as_html, as_text
from cluster.bench.replication import bare_pipe
from cluster.bench.replication.contestants import Case, Sample, take_turns
from cluster.bench.replication.driver import PacedPlan, client_config, load_plan
from cluster.bench.replication.page import sections
from cluster.bench.replication.run import (
    AT_LEAST,
    AT_MOST,
    LARGE,
    SINGLE,
    SMALL,
    ReplicationBench,
    head_of,
    ratios_of,
)
from cluster.bench.report import BenchReport
from cluster.bench.wal import bare as bare_loops
from cluster.client.types import ClientConfig
from cluster.common.exits import CommandError, Exit
from cluster.emulator.load.tally import LatencyHistogram
from dashboard.cli.main import main
from dashboard.cli.measure.bench import BENCHES
from node.kv.commands import put
from node.limits import REPLIES_PER_SESSION_MAX
from wal.common.quantiles import quantile

PACKAGES = {"cluster", "node", "wal", "dashboard"}


def row_of(section, case, nodes=3, trouble="", **rates):
    sides = {
        name: partial(
            Sample, rate, rate / 1e3, 1e3 / (rate or 1), written_per_user_byte=1.6, trouble=trouble
        )
        for name, rate in rates.items()
    }
    return take_turns(head_of(section, nodes, case), sides, 1, lambda _: None)


# --- turns, rows, ratios --------------------------------------------------------------


def test_the_sides_take_turns_and_a_row_holds_their_medians():
    rates, said = iter([5, 50, 1, 10, 2, 40]), list[str]()
    sides = dict.fromkeys(("ours", "bare_pipe"), lambda: Sample(next(rates), 1))
    row = take_turns(head_of("goals", 3, SMALL), sides, 3, said.append)
    assert row["ours"]["ops_per_s_rounds"] == [5, 1, 2]
    assert (row["ours"]["ops_per_s"], row["bare_pipe"]["ops_per_s"], row["note"]) == (2, 40, None)
    assert said == ["goals, 3 nodes, 1 KiB x 1,000: ours 2, bare_pipe 40 ops/s"]
    assert json.loads(json.dumps(row)) == row


def test_every_limit_is_judged_from_its_row():
    rows = [
        row_of("goals", SMALL, ours=80, bare_pipe=100, our_reads=120),
        row_of("goals", SINGLE, ours=50, bare_pipe=100),
        *(row_of("goals", LARGE, nodes, ours=70, bare_pipe=100) for nodes in (3, 5, 11)),
        row_of("matrix", LARGE, ours=1, bare_pipe=100),
        row_of("peers", SMALL, ours=90, etcd=3, pysyncobj=10)
        | {"versions": {"etcd": "", "pysyncobj": ""}},
        row_of("writers", Case(1024, 64, 1), ours=30, bare_pipe=100, etcd=10)
        | {"versions": {"etcd": ""}},
        row_of("written", LARGE, ours=1),
        row_of("state", SMALL, large_state=60, small_state=100),
        {"section": "start", "nodes": 11, "seconds_rounds": [9, 3, 2], "note": None},
    ]
    found = {x.name: (x.value, x.holds) for row in rows for x in ratios_of(row) if x.goal}
    assert found.keys() == AT_LEAST.keys() | AT_MOST.keys()
    assert {name: value for name, (value, holds) in found.items() if not holds} == {
        "reads_vs_writes_3": 1.5,
        "vs_bare_pipe_latency_3": 0.5,
        "vs_pysyncobj_ops_3": 9,
        "writers_64_vs_bare_pipe_3": 0.3,
        "written_per_user_byte": 1.6,
        "state_1GiB_vs_64MiB_ops": 0.6,
    }


@pytest.mark.parametrize(
    ("ours", "bare", "trouble", "holds"),
    [
        (30, 100, "", False),
        (30, 100, "an election", None),
        (80, 100, "an election", True),
        (80, 0, "", None),
    ],
)
def test_a_missed_limit_proves_nothing_after_an_election(ours, bare, trouble, holds):
    assert (
        next(ratios_of(row_of("goals", LARGE, 3, trouble, ours=ours, bare_pipe=bare))).holds
        is holds
    )


def test_text_and_html_show_every_side_and_what_disturbed_it():
    rows = [
        row_of("matrix", SMALL, n, ours=9_000 / n, bare_pipe=12_345, our_reads=0) for n in (1, 3)
    ]
    rows.append(row_of("goals", LARGE, 3, "<an election>", ours=77, bare_pipe=100))
    report = BenchReport("replication", rows, list(ratios_of(rows[-1])))
    text, html = as_text(sections(report)), as_html(report, sections(report))
    assert max(map(len, as_text(sections(report), 60).splitlines())) <= 60
    for shown in ("12,345", "3,000", "bare pipe", "77", "an election"):
        assert shown in text
        assert shown in html
    assert (html.count("<svg"), html.count("<polyline"), html.count("<circle")) == (1, 3, 6)
    assert not any(word in html for word in ("<an election>", "src=", "href="))


def test_small_figures_keep_their_digits():
    assert [figure(x) for x in (None, 3, 0.0, 0.04567, 4.567, 4567.8)] == [
        "–",
        "3",
        "0",
        "0.0457",
        "4.57",
        "4,568",
    ]


def test_every_case_of_the_matrix_fits_into_the_client_and_its_requests():
    cases = [case for case, _ in ReplicationBench(Path("/nowhere"), ("matrix",)).cases(3)]
    assert len(cases) == 12
    for case in cases:
        size, bulk = put(b"key-00000000", bytes(case.value_bytes)).size, case.plan(1).bulk
        assert case.outstanding * size < ClientConfig().pending_bytes_max
        assert bulk == 1 or bulk * size <= ClientConfig().request_bytes


@pytest.mark.linux
def test_a_full_disk_is_refused_before_anything_starts(tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=0))
    with pytest.raises(CommandError, match="GB for a while; give --data") as caught:
        run_bench(ReplicationBench(tmp_path), pytest.fail)
    assert caught.value.exit_code is Exit.UNFIT


def test_a_window_of_requests_stays_within_the_replies_a_session_keeps():
    assert client_config(2).requests_in_flight == 2
    wide = client_config(16)
    assert wide.requests_in_flight == 16
    assert wide.requests_in_flight * wide.request_operations <= REPLIES_PER_SESSION_MAX


def test_our_client_and_the_bare_pipes_run_the_same_plan():
    plan = Case(10, 8, 5).plan(1.5)
    assert bare_pipe.Plan(**json.loads(bare_pipe.encode_plan(plan))) == plan
    ours = load_plan(PacedPlan.of(plan))
    assert (ours.seconds, ours.outstanding, ours.bulk, ours.workload.items) == (
        1.5,
        8,
        plan.bulk,
        5,
    )
    assert load_plan(PacedPlan.of(plan, singly=True)).bulk == 1
    assert len(load_plan(PacedPlan.of(plan, reads=True)).existing) == 5


# --- command line ---------------------------------------------------------------------


def test_every_bench_of_the_table_is_a_verb_with_an_example(capfd):
    quick = {"compression", "cwal", "dashboard"}
    for name in sorted(BENCHES.keys() | quick):
        assert main(["bench", name, "--help"]) == 0
        example = f"{name} --quick" if name in quick else name
        assert f"raftdeck bench {example}" in capfd.readouterr().out


@pytest.mark.parametrize("nodes", ["0", "3,x", "16", "", "3,"])
def test_a_wrong_number_of_nodes_is_a_usage_error(nodes, capfd):
    assert main(["bench", "replication", "--nodes", nodes]) == Exit.USAGE
    assert "is not a number from 1 to 15" in capfd.readouterr().err


@pytest.mark.parametrize(
    "words", ["--seconds nan", "--html /nowhere/x.html", "--quick --outstanding 5"]
)
def test_wrong_options_are_refused_before_anything_starts(words, tmp_path):
    assert main(["bench", "replication", "--data", str(tmp_path), *words.split()]) == Exit.USAGE


def test_a_data_directory_that_cannot_be_made_is_named(tmp_path, capfd):
    file = tmp_path / "file"
    file.write_text("")
    assert main(["bench", "replication", "--quick", "--data", str(file / "below")]) == Exit.UNFIT
    assert str(file / "below") in capfd.readouterr().err


# --- the bare pipe --------------------------------------------------------------------


@pytest.mark.parametrize("module", [bare_pipe, bare_loops])
def test_a_baseline_imports_none_of_the_four_packages(module):
    tree = ast.parse(Path(module.__file__).read_text(encoding="utf-8"))
    names = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names |= {alias.name.partition(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            assert not node.level, "a relative import reaches into the package"
            names.add(str(node.module).partition(".")[0])
    assert not names & PACKAGES
    assert names - set(sys.stdlib_module_names) <= {"zmq", "crc32c", "crcmod"}


@pytest.mark.parametrize("value_bytes", [0, 1, 1000, bare_pipe.VIEW_BYTES_MIN])
def test_a_block_puts_what_was_put_into_it(value_bytes):
    keys = [b"a", b"bb", b"", b"dddd"]
    values = [bytes([number]) * value_bytes for number in range(4)]
    head, body = bare_pipe.encode_block(keys, values)
    state: dict[bytes, Any] = {}
    bare_pipe.apply_block(state, 4, zmq.Frame(head), zmq.Frame(body))
    assert {key: bytes(value) for key, value in state.items()} == dict(
        zip(keys, values, strict=True)
    )


def test_a_flipped_bit_is_seen_in_blocks_and_short_messages():
    head, body = bare_pipe.encode_block([b"key"], [b"value"])
    crc = bare_pipe.block_crc(head, body)
    assert bare_pipe.block_crc(head, body[:-1] + b"x") != crc
    assert bare_pipe.block_crc(b"x" + head[1:], body) != crc
    message = bare_pipe.sealed(b"12345678")
    assert bare_pipe.unsealed(message) == b"12345678"
    with pytest.raises(ValueError, match="wrong CRC"):
        bare_pipe.unsealed(b"x" + message[1:])


def test_quantiles_are_of_the_counted_values():
    counts = Counter({10: 98, 20: 1, 30: 1})
    assert bare_pipe.quantile(counts, 0.5) == 10
    assert bare_pipe.quantile(counts, 0.99) == 20
    assert bare_pipe.quantile(counts, 1.0) == 30
    assert bare_pipe.quantile(Counter(), 0.5) == 0


def test_the_bare_pipe_and_the_load_define_their_percentiles_as_the_project_does():
    """The bare pipe imports nothing of the project, so it has a copy of the definition."""
    counts, histogram = Counter[int](), LatencyHistogram()
    for step in range(1, 201):
        latency_ns = round(1e6 * 1.05**step)
        counts[latency_ns] += 1
        histogram.add(latency_ns)
        for fraction in (0.5, 0.99):
            expected = quantile(counts.elements(), fraction)
            assert bare_pipe.quantile(counts, fraction) == expected
            assert histogram.quantile_ms(fraction) == pytest.approx(expected / 1e6, rel=0.011)


@pytest.mark.parametrize("value_bytes", [0, 1 << 10, 1 << 20, 4 << 20])
def test_values_are_a_bounded_set(value_bytes):
    values = bare_pipe.make_values(value_bytes)
    assert 2 <= len(values) <= 64
    assert sum(map(len, values)) <= 16 << 20
    assert all(len(value) == value_bytes for value in values)
    assert len(set(values)) == (len(values) if value_bytes else 1)
