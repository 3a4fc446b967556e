"""Transfers, clean stops, rolling restarts and the leader's region, on real processes."""

import json
from contextlib import closing

import pytest

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.producer import Producer
from cluster.common.exits import CommandError, UsageError
from cluster.emulator.local import LocalCluster
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.readiness import lag_text, spare_nodes
from cluster.emulator.status.symbols import event_sign, standings
from cluster.emulator.status.tables import status_table
from dashboard.presenter.chrome.header import quorum_spans
from tests.support.commands import RAFTDECK, call_raftdeck
from tests.support.hand import PATIENT
from tests.support.steps import fault_parts
from tests.support.terminal import Terminal

pytestmark = pytest.mark.process


def launched(home, **settings):
    return LocalCluster.launch(ClusterSpec("deck", home / "data", 3, **PATIENT, **settings))


def test_a_scenario_takes_rolling_without_a_value():
    verb, selector, options = fault_parts(line := "node restart all --rolling")
    assert (options, verb.line(selector, options)) == ({"rolling": 1}, line)
    with pytest.raises(CommandError, match="neither true nor false"):
        verb.checked({"rolling": "perhaps"})


@pytest.mark.long(3, core=True)
def test_a_rolling_restart_takes_one_node_at_a_time_and_the_leader_last(home):
    with launched(home) as cluster:
        cluster.wait_ready()
        cluster.node.lead(1)
        cluster.node.kill(3)
        with pytest.raises(CommandError, match="first start or heal n3"):
            cluster.node.restart("n1,n2", rolling=True)
        assert "one by one: n3, n2, n1" in cluster.node.restart("all", rolling=True).notes[-1]
        frame = cluster.frame()
        changes = [(x.kind, x.node) for x in frame.events if x.kind in ("started", "stopped")]
        assert changes[-5:] == [
            ("started", 3),
            ("stopped", 2),
            ("started", 2),
            ("stopped", 1),
            ("started", 1),
        ]
        assert frame.healthy() == (1, 2, 3)
        follower, leader = [x for x in frame.events if x.kind == "stopped"]
        assert follower.text == "n2 restarts (2 of 3)"
        assert leader.text == f"n1 hands over to n{frame.leader()}, and restarts (3 of 3)"
        assert follower.effect == leader.effect == "exit 0"


@pytest.mark.long(3, core=True)
def test_a_clean_stop_is_planned_until_the_node_has_returned_and_a_kill_never_is(home):
    with launched(home) as cluster:
        cluster.wait_ready()
        cluster.node.lead(1)
        cluster.node.stop(1)
        frame = cluster.frame()
        assert [x.process.planned for x in frame.nodes] == ["stopped by a user", "", ""]
        assert (event_sign("stopped")[0], str(standings(frame, 0)[1])) == ("□", "□ STOPPED")
        assert [x.effect for x in frame.events if x.kind == "stopped"] == ["exit 0"]
        cluster.wait_for("leader=1")
        cluster.node.pause("n2,n3")  # so n1 cannot catch up
        cluster.node.start(1)
        assert [x.process.planned for x in cluster.frame().nodes] == ["starts again", "", ""]
        cluster.node.resume("n2,n3")
        cluster.wait_for(lambda x: len(x.healthy()) == 3 and not x.node(1).process.planned)
        cluster.node.restart(1)
        cluster.node.kill(1)
        assert cluster.frame().node(1).process.planned == ""
        cluster.node.start(1)
        assert cluster.frame().node(1).process.planned == ""


@pytest.mark.long(10, core=True)
@pytest.mark.parametrize("line", ["node restart all --rolling", "tune --power-loss on --restart"])
def test_ctrl_c_stops_a_rolling_restart_unless_it_changes_the_settings(home, line):
    def starts():
        return [x.process.starts for x in cluster.frame().nodes]

    with launched(home) as cluster:
        cluster.wait_ready()
        cluster.node.lead(3)
        with closing(Terminal([*RAFTDECK, *line.split()])) as terminal:
            # While n1 is cut off, the restart cannot get past it.
            cluster.wait_for(lambda x: x.node(1).process.planned == "restarts (1 of 3)", 60)
            cluster.net.isolate(1)
            terminal.await_text(r"n2 is next \(2 of 3\), when the others have caught up · \d+ s")
            terminal.press("\x03")
            assert terminal.ends() == 130
            said = " ".join(terminal.said.split())
        cluster.act("heal", "all")
        if line.startswith("tune"):
            assert "completes the restarts" in said
            cluster.wait_for(lambda _: starts() == [2, 2, 2], 60)
            return
        cluster.wait_for("caughtup=all", 60)
        assert starts() == [2, 1, 1]
        assert "stopped after n1; to complete it: raftdeck node restart n2,n3 --rolling" in said
        done = call_raftdeck("node", "restart", "n2,n3", "--rolling")
        assert (done.returncode, starts()) == (0, [2, 2, 2])
        assert "\r" not in done.stderr


@pytest.mark.long(3, core=True)
def test_the_leader_moves_to_its_region_and_the_preference_outlasts_restarts(home):
    with launched(home, regions="us,eu,asia", round_trips="2ms") as cluster:
        cluster.wait_ready()
        with pytest.raises(UsageError, match=r"'aisa' names no voter.*asia"):
            cluster.tune(leader_region="aisa")
        cluster.node.lead(1)
        cluster.tune(leader_region="asia")
        cluster.wait_for(lambda x: x.leader() == 3, 30)
        cluster.node.restart("all", rolling=True)
        cluster.wait_for(lambda x: x.leader() == 3, 30)


@pytest.mark.long(10)
def test_a_node_that_is_far_behind_is_shown_so_and_gets_no_leadership(home):
    with launched(home, nic="10MB/s;n3=30kB/s") as cluster:
        cluster.wait_ready()
        cluster.node.lead(1)
        with cluster.client() as client:
            for _ in range(300):
                client.put(b"key", bytes(16_000))
        frame = cluster.wait_for(lambda x: (lag := x.lag(3)) and lag.ms > 60_000, 60)
        assert " to fetch the committed entries" in status_table(frame).splitlines()[3]
        assert quorum_spans(frame, 0)[0][1] == "headwarn"
        shown = json.loads(call_raftdeck("status", "--json").stdout)
        assert (shown["healthy"], shown["may_fail"], shown["lags"][-1]["can_vote"]) == (
            [1, 2],
            0,
            False,
        )
        with pytest.raises(CommandError, match=r"n3 did not take over.*needs .* to fetch"):
            cluster.node.lead(3)
        cluster.tune(nic="none")


@pytest.mark.long(30)
def test_a_leader_with_a_saturated_nic_hands_over_before_it_stops(home):
    with launched(home, nic="300kB/s") as cluster:
        cluster.wait_ready()
        cluster.node.lead(1)
        with cluster.client() as client:
            client.put(b"key", b"")
            last = cluster.frame().node(1).group(0).last
            write = client.put_nowait(b"key", bytes(600_000), timeout=60)
            cluster.wait_for(lambda x: x.node(1).group(0).last > last, 30)
            cluster.node.stop(1)
            write.result()
        frame = cluster.wait_for("leader=1", 30)
        assert frame.node(frame.leader()).group(0).lost_reason == "stop"


@pytest.mark.long(3)
def test_a_corrupt_log_names_node_replace(home):
    with launched(home) as cluster:
        cluster.wait_ready()
        with cluster.client() as client:
            client.put_many([(b"%d" % x, bytes(1000)) for x in range(200)])
        cluster.wait_for("caughtup=all")
        cluster.disk.flip(3, seed=1)
        with pytest.raises(CommandError, match="raftdeck node replace n3"):
            cluster.node.restart(3)
        assert "raftdeck node replace n3" in call_raftdeck("check", home / "data").stdout


@pytest.mark.long(10)
def test_a_node_whose_disk_is_far_behind_with_records_is_not_healthy(home):
    with launched(home, preferred_leader=1) as cluster:
        cluster.wait_ready()
        with Admin(cluster.endpoints()) as admin:
            admin.create("orders")
        with Producer(cluster.endpoints(), "orders") as producer:
            producer.send(b"first").result()
            cluster.tune(disk="n3=30kB/s")
            for _ in range(60):
                producer.send(bytes(50_000)).result()
        frame = cluster.wait_for(lambda x: (lag := x.lag(3)) and lag.ms > 30_000, 25)
        assert (lag_text(frame, 3)[-5:], spare_nodes(frame)) == ("store", 0)
        cluster.tune(disk="none")
        cluster.wait_for("healthy=all", 60)


@pytest.mark.long(10, core=True)
def test_a_chosen_leader_stays_under_load_and_the_preferred_node_returns_when_idle(home):
    """The node leads already when it is chosen. The preferred node would return 5 s after it has caught up."""
    with launched(home, preferred_leader=1) as cluster:
        cluster.wait_for(lambda frame: frame.leader() == 1)
        cluster.tune(load=True, rate=50)
        cluster.node.stop(1)
        chosen = cluster.wait_for(lambda frame: frame.leader() in (2, 3)).leader()
        assert "idle" in cluster.node.lead(chosen).notes[-1]
        commit = cluster.frame().node(chosen).group().commit
        cluster.wait_for(lambda frame: frame.node(chosen).group().commit > commit + 20)
        cluster.node.start(1)
        term = cluster.wait_for("healthy=all").node(chosen).group().term
        later = cluster.wait_for(lambda x: (own := x.node(1).snapshot) and own.uptime_ns > 8e9, 60)
        assert (later.leader(), later.node(chosen).group().term) == (chosen, term)
        cluster.tune(load=False)
        cluster.wait_for(lambda frame: frame.leader() == 1, 60)
