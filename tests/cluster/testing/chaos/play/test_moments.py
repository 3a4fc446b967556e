"""A step waits for a moment of a node, and then strikes."""

import re
from types import SimpleNamespace

import pytest

from cluster.common.exits import UsageError
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame, ProcessTruth
from cluster.emulator.status.states import ProcessState
from cluster.testing.chaos.play import player
from cluster.testing.chaos.play.watch import Watch
from cluster.testing.chaos.runner import run_scenario
from cluster.testing.chaos.scenario.checks import check, check_watched
from cluster.testing.chaos.scenario.commands import parse_command
from cluster.testing.chaos.scenario.files import as_toml, load
from cluster.testing.chaos.scenario.moments import Moment, Trigger, parse_moment
from cluster.testing.chaos.scenario.script import Scenario, ScenarioCluster, Step
from cluster.testing.chaos.scenario.tables import read_scenario
from cluster.testing.sim.scenario import simulate_scenario
from tests.support.paths import ROOT


def scenario(*steps, seconds=1, **shape):
    return Scenario("t", "t", seconds=seconds, cluster=ScenarioCluster(3, **shape), step=steps)


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("any becomes leader", Moment(Trigger.LEADS)),
        ("20 ms after n1,n2 starts", Moment(Trigger.STARTS, "n1,n2", 0.02)),
        ("n1 logs after a crash", Moment(Trigger.LOGS, "n1", 0, "after a crash")),
    ],
)
def test_a_moment_is_read_and_written_again(text, moment, tmp_path):
    assert parse_moment(text) == parse_moment(str(moment)) == moment
    (path := tmp_path / "t.toml").write_text(
        as_toml(scenario(Step(when=moment, do=parse_command("node kill it"))))
    )
    assert load(path).step[0].when == moment


@pytest.mark.parametrize(
    ("when", "error"),
    [
        ("becomes leader", "name a node"),
        ("n1 start", "no event 'start'.*starts"),
        ("n1 logs", "needs a regular expression"),
        ("n1 logs (", "not a regular expression"),
        ("soon after n1 starts", "the time before"),
        ("old starts", "'old' is not a selector"),
        ("", "'it' is not a selector.*node that triggers `when`"),
        ("n1 fetches a snapshot", "only raftdeck's own nodes"),
    ],
)
def test_a_wrong_moment_is_refused_before_the_run(when, error):
    table = {
        "title": "t",
        "cluster": {"server": "etcd"},
        "step": [{"when": when, "do": "node kill it"}],
    }
    with pytest.raises(UsageError, match=f"step 1: .*{error}"):
        check(read_scenario(table))


def test_a_moment_needs_a_node_that_can_exist():
    check_watched(
        scenario(Step(do=parse_command("tune --nodes 4")), Step(when=parse_moment("n4 starts")))
    )
    with pytest.raises(UsageError, match="step 1: when: there is no node n4"):
        check_watched(scenario(Step(when=parse_moment("n4 starts"))))


def watching(directory, when):
    node = NodeFrame(1, ProcessTruth(ProcessState.RUNNING, "user", 0, 1))
    frame = ClusterFrame(0, 0, "", "", 0, 1, (node,))
    spec = SimpleNamespace(node_dir=lambda _: directory, on="")
    return Watch(SimpleNamespace(spec=spec, last_frame=lambda: frame), parse_moment(when), float)


def test_only_a_new_line_of_the_node_itself_is_a_moment(tmp_path):
    with (tmp_path / "node.log").open("ab", buffering=0) as log:
        log.write(b"it starts\n")
        watch = watching(tmp_path, "n1 logs starts")
        log.write(b"--- raftdeck: the server starts\n\xff it sta")
        assert watch.take() == []
        log.write(b"rts")
        assert (watch.take(), watch.take()) == ([1], [])


@pytest.mark.parametrize("shrink", [lambda x: x.write_text(""), lambda x: x.rename(f"{x}.old")])
def test_a_file_that_grows_has_changed_but_not_shrunk(shrink, tmp_path):
    (path := tmp_path / "wal/log").parent.mkdir()
    path.write_text("a")
    watches = [watching(tmp_path, f"n1 {verb} a file") for verb in ("changes", "shrinks")]
    (tmp_path / "node.log").write_text("output is no data")
    assert [one.take() for one in watches] == [[], []]
    path.write_text("ab")
    assert [one.take() for one in watches] == [[1], []]
    (tmp_path / "wal/new").write_text("abc")
    assert watches[1].take() == []
    (tmp_path / "wal/new").replace(path)
    assert watches[1].take() == []
    shrink(path)
    assert watches[1].take() == [1]


@pytest.mark.long(10)
@pytest.mark.parametrize(
    "play", [simulate_scenario, pytest.param(run_scenario, marks=pytest.mark.process)]
)
def test_the_example_strikes_a_start_and_a_new_leader(play, tmp_path):
    page = (ROOT / "docs/reference/moments.md").read_text("utf-8")
    (path := tmp_path / "t.toml").write_text(re.search(r"```toml\n(.*?)```", page, re.S)[1])
    result = play(load(path), 1, tmp_path)
    assert result.verdict == "pass", str(result)
    first, second, old, new = result.evidence.faults.values()
    assert second.nodes == (2,)
    assert second.began_unix_ms >= first.began_unix_ms + 520
    assert old.nodes != new.nodes
    assert "hit `any becomes leader` in 1 of 1 tries" in result.coverage.text


@pytest.mark.long(10)
def test_a_simulated_node_is_killed_while_it_fetches_a_snapshot(tmp_path):
    steps = (
        Step(do=parse_command("node kill n3 --for 15s")),
        Step(at=14.9, do=parse_command("net delay n3 --by 30ms --for 2s")),
        Step(
            when=parse_moment("any fetches a snapshot"),
            do=parse_command("node kill it --for 200ms"),
        ),
    )
    result = simulate_scenario(scenario(*steps, seconds=17), 1, tmp_path)
    assert result.verdict == "pass", str(result)
    assert result.evidence.faults[3].nodes == (3,)


@pytest.mark.long(1)
@pytest.mark.parametrize(
    ("when", "why"),
    [("n1 logs x", "a simulated node has no output"), ("any becomes leader", "did not come")],
)
def test_a_moment_that_never_comes_is_no_pass(when, why, tmp_path, monkeypatch):
    monkeypatch.setattr(player, "STEP_TIMEOUT_S", 1)
    result = simulate_scenario(
        scenario(Step(at=1, when=parse_moment(when), do=parse_command("node kill it"))), 1, tmp_path
    )
    assert (result.verdict, result.evidence.faults) == ("unknown", {})
    assert why in str(result)
    assert result.coverage.document()["aimed"] == {f"`{when}`": {"tries": 1, "hits": 0}}
