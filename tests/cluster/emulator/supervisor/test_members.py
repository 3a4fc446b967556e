"""When the nodes that leave may stop."""

import contextlib
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cluster.common.exits import UnavailableError
from cluster.emulator.built_in.faults import BuiltInInjector
from cluster.emulator.faults.table import ACTIONS_BY_NAME
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.frames import ClusterFrame
from cluster.emulator.status.nodes import NodeFrame, ProcessTruth
from cluster.emulator.status.states import ProcessState
from cluster.emulator.status.voters import groups_with
from cluster.emulator.supervisor.inject.faults import Running
from cluster.emulator.supervisor.inject.procedures import procedure_of
from cluster.emulator.supervisor.log_guard import check_logs, danger_to
from cluster.emulator.supervisor.members import Members
from node.dlog.status import DlogSnapshot, NodeSet
from node.status.metrics import GroupSnapshot


def row(term: int, *voters: int, settled: bool = False, group: int = 0) -> GroupSnapshot:
    role = "leader" if settled else "follower"
    return GroupSnapshot(group, role, term, 0, 0, 9, 9, 9, 9, 0, voters=voters, settled=settled)


def test_the_nodes_that_leave_run_until_the_change_is_committed() -> None:
    """Until then, a new leader may need the votes of a majority of them."""
    followers = {2: [row(5, 2, 3, 4)], 3: [row(5, 2, 3, 4)]}
    assert not groups_with((2, 3, 4), {4: [row(5, 2, 3, 4)], **followers})
    assert groups_with((2, 3, 4), {4: [row(5, 2, 3, 4, settled=True)], **followers}) == {0}


def test_a_leader_that_leaves_hands_over_first() -> None:
    rows = {1: [row(5, 2, settled=True)], 2: [row(5, 2)]}
    assert not groups_with((2,), rows)


def test_a_frozen_leader_is_not_believed() -> None:
    """It still has the voters from before the last change, and they are wanted again."""
    rows = {1: [row(5, 1, 2, 3, settled=True)], 2: [row(6, 1, 2, 3, 4, 5)], 3: [row(6, 1, 2, 3)]}
    assert not groups_with((1, 2, 3), rows)


def test_every_group_counts_for_itself() -> None:
    rows = {1: [row(5, 1, settled=True), row(2, 1, 2, settled=True, group=1)]}
    assert groups_with((1,), rows) == {0}


def node_set(nodes=(1, 2, 3), w=2, *, is_open=True):
    return NodeSet("orders", nodes, (len(nodes), w, 1), "partition", 1, is_open, w)


@pytest.mark.parametrize("is_open", [True, False])
def test_the_advice_for_a_log_starts_no_damaged_node(is_open):
    change = node_set(is_open=is_open), {1, 2, 3, 4, 5}, {1, 4, 5}, {2}, 1
    assert "node start n3. If" in danger_to(*change, damaged={2})
    assert "node start" not in danger_to(*change, damaged={2, 3})


@pytest.mark.parametrize(
    ("stored", "dead", "leaving", "joining", "words"),
    [
        (node_set(), {2}, {2}, 1, ""),
        (node_set(), {4, 5}, {4, 5}, 2, ""),
        (node_set(), set(), {1, 2, 3}, 0, ""),
        (node_set(), {2, 3}, {2, 3}, 2, "node start n2,n3"),
        (node_set(), {2, 3}, {2}, 1, "dlog seal orders --accept-loss"),
        (node_set(), {2, 3}, {5}, 1, "cannot be sealed without n2, n3"),
        (node_set(w=1), {2}, {2}, 1, "cannot be sealed without n2"),
        (node_set(), set(), {2, 3, 4, 5}, 0, "needs 2 running nodes"),
        (node_set(w=3), {5}, {3, 4}, 0, "needs 3 running nodes"),
        (node_set(w=3), {5}, {3, 4}, 2, ""),
        (node_set(is_open=False), {2}, {2}, 1, ""),
        (node_set(is_open=False), {2, 3}, {2, 3}, 2, "only on n2, n3"),
        (node_set(is_open=False), {2, 3}, {2}, 1, "only on n2, n3"),
        (node_set((1, 2, 9), is_open=False), {2}, {2}, 1, "only on n2"),  # n9 has left before
        (node_set(w=1, is_open=False), {2}, {2}, 0, "only on n2"),
        (node_set((2, 3), is_open=False), {2, 3}, {2, 3}, 2, "only on n2, n3"),
        (node_set((1, 8, 9)), set(), {5}, 1, ""),  # it waits for --accept-loss already
    ],
)
def test_a_change_that_would_stop_a_log_is_refused(stored, dead, leaving, joining, words):
    members = {1, 2, 3, 4, 5}
    danger = danger_to(stored, members, members - dead, leaving, joining)
    assert words in danger if words else not danger


@pytest.mark.parametrize(
    ("node", "fields", "may_leave"),
    [
        (3, {}, True),
        (3, {"behind": 1}, False),
        (3, {"missing": 1, "needed": (1, 2)}, False),
        (3, {"missing": 1, "needed": (9,), "leaving": (9,)}, True),  # n9 has left
        (3, {"members": ()}, False),
        (3, {"node_sets": ()}, False),
        (4, {}, False),
    ],
)
def test_a_write_quorum_of_dead_nodes_leaves_only_after_repair(
    node, fields, may_leave, monkeypatch
):
    known = {"members": (1, 2, 3, 4, 5), "node_sets": (node_set(is_open=False),)}
    found = {node: DlogSnapshot(**known | fields), 5: DlogSnapshot(**known)}
    monkeypatch.setattr("cluster.emulator.supervisor.log_guard.reports", lambda _: found)
    alive = (NodeFrame(n, ProcessTruth(ProcessState("running"), "user", 0, 1)) for n in (3, 4, 5))
    frame = ClusterFrame(0, 0, "", "", 0, 1, tuple(alive))
    refused = pytest.raises(UnavailableError, match="only on n1, n2")
    with contextlib.nullcontext() if may_leave else refused:
        check_logs(frame, {1, 2, 3, 4, 5}, {1, 2}, 0)


@pytest.mark.parametrize("verb", ["add", "churn"])
@pytest.mark.parametrize("given", [{}, {"logs": "stop"}])
def test_a_node_joins_only_if_the_logs_go_on_or_may_stop(verb, given, monkeypatch):
    """The epoch of the log cannot be sealed while n2 and n3 are down."""
    nodes = [
        NodeFrame(
            n, ProcessTruth(ProcessState("killed" if n in (2, 3) else "running"), "user", 0, 1)
        )
        for n in range(1, 6)
    ]
    frame = ClusterFrame(0, 0, "", "", 0, 1, tuple(nodes))
    report = DlogSnapshot(members=(1, 2, 3, 4, 5), node_sets=(node_set(),))
    found = {}

    def replayed():
        found[1] = report  # before that, the nodes know no log
        return ()

    monkeypatch.setattr("cluster.emulator.supervisor.log_guard.reports", lambda _: found)
    monkeypatch.setattr("cluster.emulator.supervisor.members.lost_quorum", lambda _: "")
    observer = SimpleNamespace(newest_frame=lambda _: frame)
    operations = SimpleNamespace(observer=observer, replayed=replayed)
    spec = ClusterSpec("deck", "data", members=report.members)
    members = Members(spec, operations, None, None)
    changes = []
    members._change = lambda new, leaving, step="": changes.append((new.nodes, leaving)) or (6,)
    fault = Running(
        1,
        ACTIONS_BY_NAME["churn"],
        (1, 4, 5),
        given,
        0,
        time.monotonic_ns(),
        0,
        procedure_of=procedure_of,
    )
    faults = SimpleNamespace(
        members=members, operations=operations, announced=lambda _, procedure: procedure
    )
    procedure = (
        members.add(1, **given)
        if verb == "add"
        else BuiltInInjector.procedures["churn"](faults, fault)
    )
    if given:
        next(procedure)
    else:
        with pytest.raises(UnavailableError, match=r"no node can join.*log orders would stop"):
            next(procedure)
    assert (changes, fault.stands) == (([(1, ())], verb == "churn") if given else ([], False))


@pytest.mark.parametrize("dies", [False, True])
@pytest.mark.parametrize("has_records", [False, True])
def test_the_only_records_stay_until_the_new_node_reports_on_logs(has_records, dies):
    report = DlogSnapshot(total=1, copysets=(((1,), 5),)) if has_records else DlogSnapshot()
    snapshots = [SimpleNamespace(node=2, dlog=None), SimpleNamespace(node=1, dlog=report)]
    observer = SimpleNamespace(snapshots=lambda: snapshots)
    processes = {1: SimpleNamespace(state=ProcessState.RUNNING)}
    operations = SimpleNamespace(observer=observer, processes=processes)
    members = Members(
        ClusterSpec("deck", "data", members=(1, 2), leaving=(1,)),
        operations,
        None,
        None,
    )
    members._note_leaving()
    if dies:
        snapshots.pop()
    assert members._records_have_moved({x.node for x in snapshots}) != has_records


def test_a_group_for_logs_that_begins_later_gets_the_learners():
    rows = [replace(row(1, 1, settled=True), learners=(2,)), row(1, 1, settled=True, group=1)]
    told = []
    observer = SimpleNamespace(
        snapshots=lambda: [SimpleNamespace(node=1, dlog=DlogSnapshot())],
        groups_of=lambda node: rows if node == 1 else [],
        tell=lambda *request: told.append(request),
        poll=lambda: None,
    )
    operations = SimpleNamespace(observer=observer, processes={})
    spec = ClusterSpec("deck", "data", members=(1, 2), learners=(2,))
    members = Members(spec, operations, None, None)
    members._settled = True
    members.step()
    assert told == [(1, "members", {"voters": [1], "leaving": [], "learners": [2]})]
