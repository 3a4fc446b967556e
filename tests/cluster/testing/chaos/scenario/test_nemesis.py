"""The kinds of nemesis, against the verbs that each kind of node has."""

from types import SimpleNamespace
from typing import get_args

import pytest

from cluster.common.exits import UsageError
from cluster.common.scenario_terms import NemesisKind
from cluster.kinds.server import KIND
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.plan.client_apis import check_apis
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.checks import check_commands
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.nemesis import draw_turns
from cluster.testing.chaos.scenario.script import AimedStep, Nemesis, Scenario, Traffic
from cluster.testing.kinds.server.fitting import fitted
from tests.support.parts import APP, server_node, system_frame

OF_MESSAGES = ("loss", "duplicate")


def scenario_with(kind, workload="register"):
    return Scenario("", seconds=60, workload=Traffic(kind=workload), nemesis=Nemesis((kind,), 1))


@pytest.mark.parametrize("kind", [x for x in get_args(NemesisKind) if x not in OF_MESSAGES])
def test_a_nemesis_draws_only_verbs_that_a_server_has(kind, monkeypatch):
    monkeypatch.setattr("cluster.external.tracer.support.refusal", str)
    steps = fitted(scenario_with(kind), "etcd", "etcd").steps_of(1)
    turns = draw_turns([kind], 5, 1, interval_s=1, seconds=60, target=KIND)
    faults = [*(step.do for step in steps), *(fault for _, fault in turns)]
    assert faults
    assert {fault.verb.name for fault in faults} <= KIND.verbs


@pytest.mark.parametrize("kind", OF_MESSAGES)
def test_a_server_refuses_a_nemesis_of_messages_by_its_name(kind):
    with pytest.raises(UsageError, match=f"the nemesis {kind}: .* streams of bytes"):
        fitted(scenario_with(kind), "etcd", "etcd")


def test_the_nemesis_delay_still_reorders_single_messages():
    assert {x.fault.verb.word for x in scenario_with("delay").steps_of(1)} == {"reorder"}


def test_a_one_way_nemesis_of_clients_draws_both_directions():
    steps = scenario_with("client-one-way").steps_of(1)
    assert {x.fault.options["only"] for x in steps} == {"requests", "replies"}


def test_a_nemesis_of_clients_is_refused_where_no_client_has_a_connection():
    with pytest.raises(UsageError, match=r"nemesis client-hang: .* needs workload.api"):
        check_apis(scenario_with("client-hang"))
    with pytest.raises(UsageError, match="client hang does not work with --bin"):
        check_commands(scenario_with("client-hang", "g-set"))


@pytest.mark.parametrize(("verb", "nodes"), [("client cut", APP.nodes), ("node kill", (1,))])
def test_without_a_leader_a_fault_of_clients_is_aimed_at_the_part_that_has_them(verb, nodes):
    struck = []

    def act(_, selector, **__):
        struck.append(int(selector.removeprefix("n")))
        return SimpleNamespace(nodes=struck, fault=0)

    system = SimpleNamespace(frame=lambda: system_frame(server_node(5)), act=act)
    player = Player(system, Evidence(Scenario("t"), 1), lambda: 0)
    list(player.play_step(AimedStep(do=parse_command(f"{verb} n1")), 1))
    assert struck[0] in nodes
