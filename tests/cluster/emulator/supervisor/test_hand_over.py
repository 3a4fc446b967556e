"""When the supervisor lets a leaving node go: only after others have its log records."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from raftdeck import ClusterSpec

from cluster.emulator.status.states import ProcessState
from cluster.emulator.supervisor.members import Members
from cluster.emulator.supervisor.observe.replay import until_replayed
from node.dlog.status import DlogSnapshot
from node.status.metrics import GroupSnapshot

DONE = DlogSnapshot(total=1, members=(2, 3, 4, 5), leaving=(1,))
PARTITION = 7


class Change:
    """n1 leaves with the only copies of a log, and n2 takes its place."""

    def __init__(self, directory):
        self.logs = dict.fromkeys((2, 3, 4, 5), DONE) | {1: replace(DONE, copysets=(((1,), 9),))}
        self.first = SimpleNamespace(state=ProcessState.RUNNING)
        observer = SimpleNamespace(
            snapshots=lambda: [SimpleNamespace(node=n, dlog=x) for n, x in self.logs.items()]
        )
        operations = SimpleNamespace(observer=observer, processes={1: self.first})
        spec = ClusterSpec("a", directory, 5, members=(1, 2, 3, 4, 5), leaving=(1,))
        self.members = Members(spec, operations, None, None)

    def is_complete(self):
        self.members._note_leaving()
        return self.members._records_have_moved(set(self.logs))

    def kill_first(self):
        self.first.state = ProcessState.KILLED
        del self.logs[1]


@pytest.fixture
def change(tmp_path):
    return Change(tmp_path)


def test_a_log_that_waits_for_a_staying_node_does_not_end_the_hand_over(change):
    assert change.is_complete()
    change.logs[2] = replace(DONE, moving=(PARTITION,))
    change.logs[3] = replace(DONE, blocked=(PARTITION,), needed=(2,))
    assert not change.is_complete()


def test_a_node_that_does_not_know_the_logs_yet_has_not_copied_them(change):
    change.logs[2] = replace(DONE, total=0)
    assert not change.is_complete()


def test_a_node_that_dies_during_the_change_is_awaited_while_its_records_are_needed(change):
    change.logs[2] = replace(DONE, needed=(1,))
    assert not change.is_complete()
    change.kill_first()
    assert not change.is_complete()
    change.logs[2] = DONE
    assert change.is_complete()


def test_a_node_that_was_dead_before_the_change_is_given_up(change):
    change.kill_first()
    change.logs[2] = replace(DONE, moving=(PARTITION,), blocked=(PARTITION,), needed=(1,))
    assert change.is_complete()


def leading(commit, applied):
    row = GroupSnapshot(0, "leader", 1, 0, 0, 9, 9, 9, 9, 0, voters=DONE.members, settled=True)
    return [replace(row, commit=commit, applied=applied)]


def test_nodes_that_replay_group_0_are_not_taken_for_nodes_without_logs(change):
    members, observer = change.members, change.members._operations.observer
    members.spec = replace(members.spec, dlog_groups=0)
    change.logs.clear()
    observer.tell = observer.poll = lambda *_: None
    for rows, leaves in ((leading(900, 5), False), (leading(990, 900), True)):
        observer.groups_of, members._poll_at = lambda _, rows=rows: rows, 0
        members.step()
        assert bool(members._retiring) == leaves


def test_a_change_is_checked_only_after_the_replay(monkeypatch):
    clock = SimpleNamespace(monotonic=iter(range(0, 100, 30)).__next__)
    monkeypatch.setattr("cluster.emulator.supervisor.observe.replay.time", clock)
    statuses = [leading(900, 5), leading(950, 899), leading(990, 900)]

    def fresh_frame():
        yield
        return SimpleNamespace(nodes=[SimpleNamespace(node=1, fresh=False)])

    list(until_replayed(fresh_frame, lambda _: statuses.pop(0)))
    assert not statuses
