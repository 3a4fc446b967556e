"""The examples of docs/how-to/server-weaknesses.md, and real servers whose recipes bypass the proxies."""

import pytest

from cluster.chaos.deck import Deck, VerdictError
from cluster.kinds.server.find import RECIPES
from tests.repo.pages import steps_of
from tests.support.paths import ROOT

pytestmark = pytest.mark.process
STALE, _, VALKEY, LOST = steps_of((ROOT / "docs/how-to/server-weaknesses.md").read_text("utf-8"))
FIVE_TIMES = [
    pytest.param(turn, marks=pytest.mark.long("server-scenarios" if turn else "servers"))
    for turn in range(5)
]


@pytest.fixture
def deck(home, monkeypatch):
    monkeypatch.chdir(home)
    return Deck(out=home / "runs")


@pytest.fixture
def valkey(home, installed_valkey):
    (path := home / "valkey.toml").write_text(VALKEY.text)
    return path


def run_example(block, deck):
    exec(block.text, names := {})
    (test,) = [value for name, value in names.items() if name.startswith("test_")]
    test(deck)
    assert [result.verdict for result in deck.results] == ["pass"]


@pytest.mark.parametrize("turn", FIVE_TIMES)
def test_a_cut_off_etcd_serves_stale_reads(deck, pinned_etcd, turn):
    run_example(STALE, deck)


@pytest.mark.parametrize("turn", FIVE_TIMES)
def test_sentinel_loses_acknowledged_writes(deck, valkey, turn):
    run_example(LOST, deck)


def assert_unknown(deck, recipe, port):
    with (
        pytest.raises(VerdictError, match=rf"must advertise \{{port\.{port}\}}"),
        deck.cluster(3, server=recipe) as cluster,
    ):
        cluster.net.isolate("n3", seconds=0.3)
    assert deck.results[-1].verdict == "unknown"


@pytest.mark.long("servers")
def test_a_cut_is_unknown_if_etcd_advertises_its_own_port(deck, home, pinned_etcd):
    text = (RECIPES / "etcd.toml").read_text().replace("{port.peer}", "{listen.peer}")
    (path := home / "wrong.toml").write_text(text)
    assert_unknown(deck, path, "peer")


@pytest.mark.long("server-scenarios")
@pytest.mark.parametrize(
    ("port", "setting"),
    [("client", "--replica-announce-port"), ("sentinel", "sentinel announce-port")],
)
def test_a_cut_is_unknown_if_only_a_part_of_the_traffic_passes(deck, valkey, port, setting):
    valkey.write_text(VALKEY.text.replace(f"{setting} {{port.{port}}}", ""))
    assert_unknown(deck, valkey, port)
