"""Real servers whose recipes bypass the proxies."""

import pytest

from cluster.kinds.server.find import RECIPES
from cluster.testing.fixture import Deck, VerdictError
from tests.support.paths import ROOT

pytestmark = pytest.mark.process
VALKEY = (ROOT / "docs/examples/findings/valkey.toml").read_text("utf-8")


@pytest.fixture
def deck(home, monkeypatch):
    monkeypatch.chdir(home)
    return Deck(out=home / "runs")


@pytest.fixture
def valkey(home, installed_valkey):
    (path := home / "valkey.toml").write_text(VALKEY)
    return path


def assert_unknown(deck, recipe, port):
    with (
        pytest.raises(VerdictError, match=rf"must advertise \{{port\.{port}\}}"),
        deck.cluster(3, server=recipe) as cluster,
    ):
        cluster.net.isolate("n3", seconds=0.3)
    assert deck.results[-1].verdict == "unknown"


@pytest.mark.long(3)
def test_a_cut_is_unknown_if_etcd_advertises_its_own_port(deck, home, pinned_etcd):
    text = (RECIPES / "etcd.toml").read_text().replace("{port.peer}", "{listen.peer}")
    (path := home / "wrong.toml").write_text(text)
    assert_unknown(deck, path, "peer")


@pytest.mark.long(30)
@pytest.mark.parametrize(
    ("port", "setting"),
    [("client", "--replica-announce-port"), ("sentinel", "sentinel announce-port")],
)
def test_a_cut_is_unknown_if_only_a_part_of_the_traffic_passes(deck, valkey, port, setting):
    valkey.write_text(VALKEY.replace(f"{setting} {{port.{port}}}", ""))
    assert_unknown(deck, valkey, port)
