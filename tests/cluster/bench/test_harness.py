"""What all benches get from the harness and from their commands."""

import dataclasses
import inspect

import click
import pytest

from cluster.bench.claims.claims import table
from cluster.bench.harness import Needs, Results, by_turns, mean_seconds, medians_of, run_bench
from cluster.common.exits import Exit
from dashboard.cli.main import main
from dashboard.cli.measure import bench as commands
from dashboard.cli.measure.execution import only_given
from node.system.features import FEATURES, Feature
from tests.support.installing import require_rocksdb


@pytest.fixture
def bench_of(home, monkeypatch):
    """Return the bench that a command would run."""
    made = []

    def take(bench, say, open_to):
        made.append(bench)
        raise click.Abort

    def run(words):
        assert main(words.split()) == Exit.INTERRUPTED
        return made.pop()

    monkeypatch.setattr("cluster.bench.harness.run_bench", take)
    return run


def test_sides_alternate_and_each_round_has_a_line_of_progress():
    numbers, said = iter(range(4)), []
    samples = by_turns(dict.fromkeys("ab", numbers.__next__), 2, said.append, str)
    assert samples == {"a": [0, 2], "b": [1, 3]}
    assert said == ["round 1 of 2: a 0, b 1", "round 2 of 2: a 2, b 3"]


@pytest.mark.parametrize(("least_s", "mean"), [(0, 0.25), (0.25, 0.25), (1, 0.5)])
def test_short_work_is_repeated_until_its_times_add_up(least_s, mean):
    assert mean_seconds(iter([0.25, 0.5, 0.75, 9]).__next__, least_s) == mean


def test_a_rate_keeps_its_rounds():
    row = medians_of([{"ms": x, "per_s": x} for x in (3, 1, 2)])
    assert row == {"ms": 2, "per_s": 2, "per_s_rounds": [3, 1, 2]}


@pytest.mark.parametrize("name", ["wal", "cwal", "compression", "dlog", "kafka", "etcd"])
def test_only_a_full_run_repeats_short_work(name, bench_of):
    full, quick = bench_of(f"bench {name}"), bench_of(f"bench {name} --quick")
    assert (full.rounds, full.least_s, quick.least_s) == (5, 1, 0)


@pytest.mark.parametrize(
    ("words", "fields"),
    [
        ("bench kafka --quick --rounds 7", {"rounds": 7, "records": 100_000, "partitions": 1_000}),
        ("bench replication --quick --peers", {"parts": ("goals", "peers"), "nodes": (3,)}),
        ("bench smr-vs-wal --programs --quick --nodes 3", {"nodes": ()}),
        ("dlog lab --seed 0", {"seed": 0}),
    ],
)
def test_options_come_before_quick_and_quick_before_the_defaults(words, fields, bench_of):
    bench = bench_of(words)
    assert {name: getattr(bench, name) for name in fields} == fields
    assert not bench.directory.exists()


@pytest.mark.long(1)
@pytest.mark.parametrize("name", sorted(commands.BENCHES.keys() - {"scale", "peers"}))
def test_every_option_is_a_field_of_its_bench(name, bench_of):
    command = getattr(commands, commands.BENCHES[name].attribute)
    options = {option.name: 1 for option in command.params if option.expose_value}
    bench = bench_of(f"bench {name} {'--quick' if 'quick' in options else ''}")
    handled = inspect.signature(command.callback).parameters
    assert only_given(options).keys() - handled <= {x.name for x in dataclasses.fields(bench)}
    assert bench.name == name


@pytest.mark.parametrize("name", ["wal", "replication", "engines", "dashboard", "dlog"])
def test_a_bench_that_needs_linux_is_refused_by_name(name, tmp_path, monkeypatch, capfd):
    if name == "engines":
        require_rocksdb()
    for feature in FEATURES:
        monkeypatch.setitem(FEATURES, feature, Feature("counters", lambda: False))
    monkeypatch.setattr("cluster.bench.harness.running", lambda *_: pytest.fail("it has started"))
    assert main(["bench", name, "--data", str(tmp_path)]) == Exit.UNFIT
    assert f"bench {name} needs Linux" in capfd.readouterr().err
    assert not list(tmp_path.iterdir())


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize(
    ("words", "is_quick"),
    [
        *((table().run[name].command.removeprefix("raftdeck "), False) for name in ("engines", "smr-vs-wal")),
        ("bench engines", False),
        ("bench engines --scale 513", True),
        ("bench engines --rounds 2", True),
        ("bench smr-vs-wal", False),
        ("bench smr-vs-wal --programs --rounds 1", False),
        ("bench smr-vs-wal --rounds 2", True),
        ("bench smr-vs-wal --seconds 0.9", True),
    ],
)  # fmt: skip
def test_a_run_that_its_options_shorten_is_marked_as_quick(
    words, is_quick, bench_of, tmp_path, monkeypatch
):
    bench = dataclasses.replace(bench_of(words), directory=tmp_path)
    monkeypatch.setattr(type(bench), "needs", lambda _: Needs())
    monkeypatch.setattr(type(bench), "measure", lambda *_: Results([], []))
    assert run_bench(bench, print).machine.get("quick", False) is is_quick


@pytest.mark.parametrize(
    ("words", "has_servers"),
    [
        ("bench failover", False),
        ("bench failover --peers", True),
        ("bench wal --batching --peers", True),
        ("bench client", True),
    ],
)
def test_a_bench_declares_that_it_starts_other_servers(words, has_servers, bench_of):
    assert bench_of(words).needs().has_servers is has_servers
