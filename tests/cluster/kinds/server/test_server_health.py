"""A server is healthy while it answers its probes, and every view says so."""

import os
import re
import signal
import threading
import time
from contextlib import suppress
from itertools import count, islice
from types import SimpleNamespace

import psutil
import pytest

from cluster.common.exits import UsageError
from cluster.emulator.status.servers import user_document
from cluster.emulator.status.symbols import standings
from cluster.emulator.status.tables import headline, status_table
from cluster.kinds.server.host.probes import Reader
from cluster.kinds.server.recipe import read_recipe
from cluster.services.metrics.families import HEALTHY, own_points
from cluster.testing.chaos.evidence.record import Evidence
from cluster.testing.chaos.play.player import Player
from cluster.testing.chaos.scenario.expectations import parse_expectation
from cluster.testing.chaos.scenario.script import Scenario, Step
from cluster.testing.fixture import Deck, VerdictError
from cluster.testing.kinds.server.inspector import ServerInspector
from node.status.metrics import NodeSnapshot
from tests.support.servers import ask, servers, toy_recipe

pytestmark = pytest.mark.process
ROLE = '[role]\nsend = "role\\n"\nleader = "boss"'
READY = '[ready]\nsend = "role\\n"\nexpect = "boss$|worker"\n'
COMMANDS = '[ready]\ncommand = "ready"\n[role]\ncommand = "role"\nleader = "boss"'


def say(cluster, node, answer):
    (cluster.spec.node_dir(node) / "files" / "role").write_bytes(answer)


def exported_health(frame):
    return [point.value for point in own_points(frame) if point.family is HEALTHY]


@pytest.mark.long(3)
@pytest.mark.parametrize("probes", [READY, READY + ROLE], ids=["ready", "both"])
def test_a_server_that_reports_trouble_is_not_healthy_until_it_recovers(home, probes):
    with servers(home, toy_recipe(home, ROLE, probes), nodes=1) as cluster:
        say(cluster, 1, b"boss without a disk")
        cluster.wait_for(lambda x: x.node(1).fresh and "disk" in str(x.node(1).server), 60)
        frame = cluster.wait_for(lambda x: "NOT READY: n1" in headline(x), 60)
        assert (frame.healthy(), exported_health(frame)) == ((), [False])
        assert standings(frame, 0)[1].word == "NOT READY"
        assert "NOT READY" in status_table(frame)
        assert user_document(frame)["nodes"][0]["snapshot"]["server"]["ready"] is False
        if ROLE in probes:
            cluster.wait_for(lambda x: x.leader() == 1 and not x.healthy(), 60)
        say(cluster, 1, b"boss")
        assert exported_health(cluster.wait_for("healthy=all", 60)) == [True]


@pytest.mark.long(3, core=True)
def test_a_run_fails_if_a_server_hangs_just_before_its_end(home, monkeypatch):
    deck, recipe = Deck(home / "runs"), toy_recipe(home, ROLE, READY)
    recipe.write_text("stop_timeout_s = 0.1\n" + recipe.read_text())
    with (  # noqa: PT012 - the end of the block raises
        pytest.raises(VerdictError, match=r"n1 (is not ready|has not answered)"),
        deck.cluster(1, server=recipe) as cluster,
    ):
        assert ask(cluster.server_endpoints()[1], "role") == "boss"
        (toy,) = psutil.Process(cluster.frame().node(1).process.pid).children()
        os.kill(toy.pid, signal.SIGSTOP)
        monkeypatch.setattr(ServerInspector, "_timeout_s", 1)
    assert deck.results[0].verdict == "fail"


@pytest.mark.long(3)
def test_a_server_that_is_slow_to_stop_is_not_accused(home):
    recipe = toy_recipe(home)
    recipe.write_text("stop_timeout_s = 3\n" + recipe.read_text())
    with servers(home, recipe, "--stubborn", nodes=1) as cluster:
        before = len(cluster.events())
        assert cluster.node.stop("n1").states == {"n1": "killed"}
        assert "hindered" not in [event.kind for event in cluster.events()[before:]]


@pytest.mark.long(3, core=True)
def test_a_step_waits_for_another_leader_than_the_one_that_it_names(home):
    with servers(home, toy_recipe(home), nodes=2) as cluster:
        player = Player(cluster, Evidence(Scenario(""), 1), lambda: 0.0)
        step = player.play_step(Step(expect=parse_expectation("leader not n1")), 1)
        assert list(islice(step, 3)) == [None] * 3
        say(cluster, 2, b"boss")
        cluster.wait_for(lambda frame: frame.leader() == 2, 60)
        with pytest.raises(StopIteration) as end:
            next(step)
        assert end.value.value is None


@pytest.mark.long(1)
def test_a_binary_probe_sends_and_matches_any_byte(home):
    role = "[role]\nsend_hex = 'dd 00\t0A'\nleader = '\\xdd\\x01'\nterm = '\\xff(\\d+)'"
    recipe = toy_recipe(home, ROLE, role)
    setup = """[[setup]]\ncommand = ["{program}", "-ISc", 'open("role", "wb").write(b"\\xdd\\1\\xff42")']"""
    recipe.write_text(f"{recipe.read_text()}\n{setup}")
    with servers(home, recipe, nodes=1) as cluster:
        frame = cluster.wait_for("leader=1", 60)
        assert (frame.node(1).figure("term"), frame.node(1).figure("commit")) == (42, None)


@pytest.mark.parametrize("text", ["d", "0xdd", "d d", " ", "٣٣"])
def test_a_binary_probe_needs_whole_bytes(home, text):
    with pytest.raises(UsageError, match=r"ready\.send_hex: give two hexadecimal digits"):
        read_recipe(toy_recipe(home, more=f'[ready]\nsend_hex = "{text}"'))


def test_a_server_whose_check_of_readiness_hangs_is_still_asked_for_its_role(home, monkeypatch):
    recipe = read_recipe(toy_recipe(home, ROLE, COMMANDS))
    filler = SimpleNamespace(server=SimpleNamespace(recipe=recipe), pattern=re.compile)
    calls, released = count(), threading.Event()

    def output(command):
        assert command == "role" or next(calls) < 2 or released.wait(60)
        return "boss"

    monkeypatch.setattr("cluster.kinds.server.host.probes._WAIT_S", 0.01)
    reader, blank = Reader(filler, output), NodeSnapshot(1, 1, 1, 0)
    reader.read(blank)
    hangs_ns = time.monotonic_ns()
    readings = [reader.read(blank) for _ in range(5)]
    assert [x.groups[0].role for x in readings] == ["leader"] * 5
    assert [x.server.ready for x in readings] == [True, True, True, False, False]
    assert all(0 < x.server.ready_ns < hangs_ns for x in readings), "no new proof of health"
    released.set()
    assert any(reader.read(blank).server.ready for _ in range(6000))


def reader_of(home, probes, answers):
    """Return a function for the next reading of a server whose `[ready]` gets these answers."""
    recipe, answers = read_recipe(toy_recipe(home, ROLE, probes)), iter(answers)
    filler = SimpleNamespace(server=SimpleNamespace(recipe=recipe), pattern=re.compile)

    def output(command):
        if isinstance(answer := "boss" if command == "role" else next(answers), Exception):
            raise answer
        return answer

    def read():
        try:
            server = reader.read(NodeSnapshot(1, 1, 1, 0)).server
        except ValueError:
            return "no"
        return "no" if not server.ready else "once" if server.has_held_once else "yes"

    reader = Reader(filler, output)
    return read


@pytest.mark.parametrize(
    "role", ["", '[role]\ncommand = "role"\nleader = "boss"'], ids=["ready", "both"]
)
@pytest.mark.parametrize(
    ("answers", "readings"),
    [
        (["busy", "ok", "exists", "exists", ValueError("exit code 1")], "no once once once"),
        (["ok", "exists", TimeoutError(), "exists", "ok", "exists"], "once no once once once"),
        (["ok", "ok", "sick", "ok"], "yes no yes"),
        (["ok", "sick", "ok", "ok", "sick"], "once once yes no"),
    ],
)
def test_ready_is_a_test_of_health_once_it_has_held_twice_in_a_row(
    home, role, answers, readings, monkeypatch
):
    monkeypatch.setattr("cluster.kinds.server.host.probes._WAIT_S", 60)
    read = reader_of(home, f'[ready]\ncommand = "ready"\nexpect = "ok"\n{role}', answers)
    assert [read() for _ in readings.split()] == readings.split()


@pytest.mark.long(3)
def test_a_run_whose_ready_holds_only_once_passes_and_says_so(home):
    deck, recipe = Deck(home / "runs"), toy_recipe(home, ROLE, '[ready]\ncommand = "mkdir tables"')
    with deck.cluster(1, server=recipe) as cluster:
        cluster.wait_for(lambda _: _listens(cluster), 60)
    (result,) = deck.results
    assert result.verdict == "pass"
    assert "start of n1, so it is not a test of health" in " ".join(result.notes)


def _listens(cluster):
    with suppress(OSError):
        return ask(cluster.server_endpoints()[1], "role") == "boss"
