"""What `tune` says about a node that does not take a change."""

from functools import partial
from itertools import count, islice, repeat
from unittest.mock import Mock

import pytest

from cluster.common.exits import OperationFailedError, UnavailableError, UnfitEnvironmentError
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.supervisor import tuning
from cluster.emulator.supervisor.operations import Operations
from cluster.emulator.supervisor.protocol import Tune
from cluster.emulator.supervisor.rolling import RollingRestarts


@pytest.fixture(autouse=True)
def _sleep_one_turn(monkeypatch):
    """The tests give the tuning a clock of their own."""
    monkeypatch.setattr(tuning, "sleep", lambda seconds: repeat(None, int(seconds > 0)))


def tuning_of(operations, members, run_dir):
    operations.adopt = partial(Operations.adopt, operations)
    dispatcher = Mock(operations=operations)
    return tuning.Tuning(dispatcher, members, run_dir, Mock(), RollingRestarts(dispatcher, members))


@pytest.mark.parametrize(
    ("answer", "kind", "text"),
    [
        (OperationFailedError("n1: tune: lz4 is missing"), OperationFailedError, "n1: tune: lz4"),
        (UnfitEnvironmentError("n1 does not answer"), UnavailableError, "no answer from n1"),
    ],
)
def test_a_refusal_is_told_apart_from_silence(tmp_path, monkeypatch, answer, kind, text):
    monkeypatch.setattr(tuning, "time", clock := Mock(monotonic=lambda: 0))
    operations = Mock(spec=["observer", "events"], processes={1: Mock()})
    operations.spec, operations.asked = ClusterSpec("one", tmp_path, 1), Mock(side_effect=answer)
    (members := Mock(wanted=[1])).spec = operations.spec
    knobs = tuning_of(operations, members, tmp_path)
    next(change := knobs.tune(Tune({"sync_ms": 1})))
    knobs.step()
    clock.monotonic = lambda: tuning.DELIVERY_TIMEOUT_S + 1
    with pytest.raises(kind, match=text):
        next(change)


def restart_with(tmp_path, frames):
    """Begin `tune --restart` on a cluster that shows these frames. Return the request and the supervisor."""
    operations = Mock(spec=["observer", "events"], processes={})
    operations.spec = ClusterSpec("three", tmp_path)
    operations.observer.newest_frame = lambda _: frames[0]

    def fresh_frame():
        yield
        return frames[0]

    operations.fresh_frame = fresh_frame
    members = Mock(wanted=[1, 2, 3], until_settled=lambda _: repeat(None))
    members.spec = operations.spec
    knobs = tuning_of(operations, members, tmp_path)
    return knobs.tune(Tune({"power_loss": True}, restart=True)), operations


def test_a_rolling_restart_waits_for_followers_that_have_not_heard_the_new_leader_yet(
    tmp_path, monkeypatch, make_frame, make_node
):
    monkeypatch.setattr(tuning, "time", Mock(monotonic=count(step=0.01).__next__))
    leader = make_node(1, role="leader")
    frames = [make_frame(leader, make_node(2, leader=0), make_node(3, leader=0))]
    change, operations = restart_with(tmp_path, frames)
    list(islice(change, 50))
    assert not operations.spec.power_loss
    frames[0] = make_frame(leader, make_node(2), make_node(3))
    list(islice(change, 50))
    assert operations.spec.power_loss


@pytest.mark.parametrize(("state", "turns"), [("killed", 2), ("frozen", 2), ("running", 100)])
def test_a_rolling_restart_is_refused_if_a_node_is_down_or_stays_unhealthy(
    tmp_path, monkeypatch, make_frame, make_node, *, state, turns
):
    monkeypatch.setattr(tuning, "time", Mock(monotonic=count().__next__))
    frame = make_frame(make_node(1, role="leader"), make_node(2), make_node(3, state, leader=0))
    change, operations = restart_with(tmp_path, [frame])
    with pytest.raises(UnavailableError, match=r"first start or heal n3$"):
        list(islice(change, turns))
    assert not operations.spec.power_loss
