"""Groups for logs take no part in a change of the members until they are used, and then begin safely."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from types import SimpleNamespace

import pytest
from raftdeck import Admin, ClusterSpec, LocalCluster

from cluster.emulator.spec import load_spec
from cluster.emulator.status.dlog import reports
from cluster.emulator.supervisor.members import Members
from cluster.testing.check.fsck import check_directory
from node.dlog.status import DlogSnapshot
from node.status.metrics import GroupSnapshot
from tests.support.dlog import WAIT_S, launched, numbered, read, write
from wal.filesystem import OsFilesystem
from wal.tools.survey import recovered

GROWN = (1, 2, 3, 4, 5, 6, 7)
MOVED = GroupSnapshot(0, "leader", 1, 0, 0, 9, 9, 9, 9, 0, voters=GROWN, settled=True)
EMPTY = GroupSnapshot(1, "follower", 0, 0, 0, 0, 0, 0, 0, 0, voters=(1, 2, 3))


class Growth:
    """Three nodes become seven, and group 0 has already changed."""

    def __init__(self, directory):
        self.rows = {node: [MOVED] for node in GROWN}
        self.logs, self.begun = {}, {}
        observer = SimpleNamespace(
            groups_of=self.rows.get,
            snapshots=lambda: [SimpleNamespace(node=n, dlog=x) for n, x in self.logs.items()],
            tell=lambda node, verb, args: verb == "begin" and self.begun.update({node: args}),
            poll=lambda: None,
        )
        self.events = []
        events = SimpleNamespace(add=lambda _, text, **__: self.events.append(text))
        operations = SimpleNamespace(
            processes={},
            observer=observer,
            events=events,
            supervision=SimpleNamespace(follow_network=lambda _: None),
        )
        spec = ClusterSpec("a", directory, members=GROWN, last_node=7)
        self.members = Members(spec, operations, None, None)

    def ends(self):
        self.members._poll_at = 0
        self.members.step()
        return self.members.spec.last_voters == GROWN


@pytest.fixture
def growth(tmp_path):
    return Growth(tmp_path)


def test_a_group_that_is_needed_after_a_change_begins_with_the_new_voters(growth, tmp_path):
    assert growth.ends()
    assert load_spec(tmp_path).last_voters == GROWN
    growth.rows[5], growth.logs[5] = [MOVED, EMPTY], DlogSnapshot(total=1)
    growth.ends()
    assert growth.begun[5] == {"groups": [1], "voters": list(GROWN)}


def test_a_group_that_is_needed_during_a_change_begins_with_the_old_voters(growth):
    growth.rows[5] = [MOVED, EMPTY]
    assert not growth.ends()
    assert growth.begun[1] == {"groups": [1], "voters": [1, 2, 3]}
    growth.rows[5] = []  # the only node that has reported it is frozen
    assert not growth.ends()
    growth.rows |= {node: [MOVED, replace(MOVED, group=1)] for node in (1, 2, 3, 4)}
    assert growth.ends()


def test_new_groups_need_no_leaving_node_while_its_records_still_move(growth, monkeypatch):
    monkeypatch.setattr(growth.members, "_records_have_moved", lambda _: False)
    assert growth.ends()
    assert not growth.members._settled
    growth.rows[5] = [MOVED, EMPTY]
    growth.ends()
    assert growth.begun[1] == {"groups": [1], "voters": list(GROWN)}


def test_a_change_waits_until_a_node_has_read_the_catalog(growth):
    growth.logs |= dict.fromkeys(GROWN, DlogSnapshot())
    assert not growth.ends()
    growth.logs[2] = DlogSnapshot(members=GROWN)
    assert growth.ends()


def test_a_change_waits_for_silent_nodes_that_may_have_a_group_among_themselves(growth):
    growth.rows |= {1: [], 2: []}
    assert not growth.ends()
    growth.rows[2] = [MOVED]
    assert growth.ends()


def test_a_change_whose_end_cannot_be_stored_says_so_and_ends_later(tmp_path):
    growth = Growth(tmp_path / "missing")
    assert not growth.ends()
    assert not growth.ends()
    (event,) = growth.events
    assert event.startswith("the membership change cannot finish yet")
    (tmp_path / "missing").mkdir()
    assert growth.ends()


def test_only_a_changed_cluster_stores_its_last_voters(tmp_path):
    changed = ClusterSpec("a", tmp_path, members=(4, 5), last_node=5, last_voters=(4, 5))
    assert ClusterSpec.from_json(changed.to_json(), tmp_path) == changed
    assert json.loads(replace(changed, members=()).to_json())["last_voters"] == []


def begin_log(cluster, name):
    with Admin(cluster.endpoints(), WAIT_S) as admin:
        admin.create(name)
        write(admin, numbered(0, 5), name)


@pytest.mark.process
@pytest.mark.long(10)
def test_logs_begin_after_during_and_between_changes_of_all_members(home):
    with launched(home, dlog_groups=4) as (cluster, _), ThreadPoolExecutor() as pool:
        cluster.act("replace", "all")
        cluster.act("stop", "n4")
        assert list(recovered(OsFilesystem(), str(cluster.spec.node_dir(4) / "wal")).groups) == [0]
        begin_log(cluster, "after")
        cluster.act("start", "n4")
        cluster.wait_for("caughtup=all", WAIT_S)

        # The change cannot end while records cannot move. n4 to n6 do not hear of the new log.
        cluster.act("net-cut", "all", messages="Parcel", for_ms=1000 * WAIT_S)
        with LocalCluster.attach(cluster.spec.name) as other:
            change = pool.submit(other.act, "replace", "all")
            cluster.wait_for(lambda frame: frame.voters() == (7, 8, 9), WAIT_S)
            log = pool.submit(begin_log, cluster, "during")
            cluster.wait_for(lambda x: any(y.total == 2 for y in reports(x).values()), WAIT_S)
            cluster.act("heal", "all")
            change.result(), log.result()
        spec = cluster.spec
    with LocalCluster.launch(spec) as cluster, Admin(cluster.endpoints(), WAIT_S) as admin:
        begin_log(cluster, "restarted")
        for name in ("after", "during", "restarted"):
            assert read(admin, name) == [0, 1, 2, 3, 4]
    assert {x.verdict.value for x in check_directory(spec.data_dir)} == {"pass"}
