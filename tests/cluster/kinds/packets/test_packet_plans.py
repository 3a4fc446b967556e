"""Recipes and scenarios for the packet switch are checked before anything runs."""

import pytest

from cluster.common.exits import UnsupportedFaultError, UsageError
from cluster.emulator.spec import ClusterSpec
from cluster.kinds.packets import KIND
from cluster.kinds.server.find import find_server
from cluster.kinds.server.layout import reserved_layout
from cluster.kinds.server.placeholders import Filler
from cluster.testing.chaos.scenario.files import as_toml, load
from cluster.testing.chaos.scenario.nemesis import draw_faults
from cluster.testing.chaos.scenario.script import Nemesis, Scenario
from cluster.testing.kinds.server.fitting import adapted, fitted
from tests.support.steps import mix_of

RUN = '\n[[run]]\ncommand = "sleep 9"\n'
PACKETS = 'network = "packets"\n'


@pytest.mark.parametrize(
    ("text", "network", "said"),
    [
        ('network = "packet"' + RUN, None, "network: there is no 'packet' (did you mean 'packets'?)"),
        (PACKETS + RUN, "proxy", "missing key ports"),
        (PACKETS + "ports = { a = 70000 }" + RUN, None, "ports[...]: Expected int <= 65535"),
        (PACKETS + "ports = { a = 80, b = 80 }" + RUN, None, "two names have the same number"),
        (PACKETS + RUN + '[ready]\nget = "/"', None, "ready: give a `command`, or name the port"),
        (PACKETS, None, "missing key run"),
        (f"[parts.a]\n{PACKETS}", None, "parts.a: network: all parts share one"),
        ('api = "kafka"\nports = ["client", "controller"]' + RUN, "packets", "advertise {loopback.client}"),
        (RUN, "udp", "network: there is no 'udp'"),
    ],
)  # fmt: skip
def test_a_mistake_about_the_network_is_named(tmp_path, text, network, said):
    (tmp_path / "mine.toml").write_text(text)
    with pytest.raises(UsageError) as caught:
        find_server(tmp_path / "mine.toml", network=network)
    assert said in str(caught.value)


def test_one_recipe_has_its_default_ports_on_packets_and_chosen_ones_behind_the_proxy(tmp_path):
    (tmp_path / "mine.toml").write_text("ports = { peer = 2380 }" + RUN)
    server = find_server(tmp_path / "mine.toml")
    text = "{host}:{listen.peer} {port.peer} {first.host}:{first.peer} {loopback.peer}"
    for kind_name in ("packets", ""):
        (data := tmp_path / f"data{kind_name}").mkdir()
        spec = ClusterSpec("mine", data, 2, server="mine", kind_name=kind_name)
        with reserved_layout(spec, dict.fromkeys((1, 2), server.recipe.ports)) as layout:
            filled = Filler(server, spec.node_config(2, tmp_path), layout).text(text)
        (outer, inner), first = layout[2]["peer"], layout[1]["peer"].outer
        proxied = f"127.0.0.1:{inner} {outer} 127.0.0.1:{first}"
        expected = "10.77.0.2:2380 2380 10.77.0.1:2380" if kind_name else proxied
        assert filled == f"{expected} 127.0.0.1:{outer}"


def test_a_scenario_with_lost_packets_fits_only_the_switch_and_can_be_run_again(tmp_path):
    mix = {"net corrupt all": 1, "net replay n1": 1}
    scenario = Scenario(
        "mine", name="mine", mix=mix_of(mix), nemesis=Nemesis(("loss", "duplicate"))
    )
    with pytest.raises(UnsupportedFaultError, match="use --network packets"):
        fitted(scenario, "etcd", "etcd")
    first = fitted(scenario, "etcd", "etcd", kind_name="packets")
    assert (first.mix, first.changes, first.kind) == (mix_of(mix), "", KIND)
    (tmp_path / "mine.toml").write_text(as_toml(first))
    assert fitted(load(tmp_path / "mine.toml"), "etcd", "etcd", kind_name="packets") == first


def test_a_built_in_scenario_loses_no_more_packets_than_tcp_bears():
    scenario = adapted(load("lossy-links"), "etcd")
    assert str(scenario.step[0].do) == "net loss all --odds 10"
    assert "net loss drops 10% of the packets" in scenario.changes


def test_the_nemesis_delay_also_delays_whole_streams_on_packets():
    verbs = {
        fault.verb.word
        for _, fault in draw_faults("delay", 3, 1, interval_s=5, seconds=600, target=KIND)
    }
    assert verbs == {"delay", "jitter", "reorder"}
