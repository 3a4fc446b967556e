"""Nodes whose policy limits the writes per sync, or does not sync."""

from dataclasses import replace

import pytest

from node.kv.commands import OutcomeCode, encode_ledger_start, encode_membership
from node.raft.follower import LostCommitError
from node.raft.types import Membership, Role
from node.runtime.backlog import Backlog, Queued
from node.wire.client import Status, WriteRequest
from tests.node.rig import (
    MS,
    SESSION,
    Cluster,
    batch_of,
    new_leader_append,
    put_entry,
    statuses,
    write_of,
)


def tune(cluster, **fields):
    for node in cluster.nodes.values():
        policy = replace(node.policy, **fields)
        node.store.log.change_policy(policy)
        node.multi.table.limit_batches(policy.writes_per_sync)


def cluster_with(**fields):
    cluster = Cluster(3)
    cluster.elect(1).runtime.write([write_of(SESSION)])
    tune(cluster, **fields)
    cluster.settle()
    cluster[1].replies.take()
    return cluster


def puts(count, first=1, **options):
    return write_of(*(put_entry(2, seq) for seq in range(first, first + count)), **options)


@pytest.mark.parametrize(
    ("fields", "syncs"), [({"commit": "record"}, 30), ({"gather_records": 10}, 3)]
)
def test_every_node_syncs_by_the_writes_of_a_request_and_not_for_its_retry(fields, syncs):
    cluster = cluster_with(**fields)
    logs = [node.store.log for node in cluster.nodes.values()]
    before = [log.stats().syncs for log in logs]
    for attempt in (1, 2):
        cluster[1].runtime.write([puts(30, request_id=attempt)])
    cluster.settle()
    assert [log.stats().syncs - syncs for log in logs] == before
    revisions = [[x.revision for x in reply.outcomes] for _, reply in cluster[1].replies.take()]
    assert revisions == [list(range(1, 31))] * 2


def test_group_commit_takes_the_whole_backlog_in_one_turn():
    cluster = cluster_with(commit="record")
    leader = cluster[1]
    leader.runtime.write([puts(1_100)])
    leader.turn()
    leader.runtime.write([puts(1, 1_101, request_id=2)])
    assert (leader.core.log.last_index, statuses(leader)) == (2 + 4, [(2, Status.BUSY)])
    tune(cluster)
    leader.turn()
    assert leader.core.log.last_index == 2 + 1_100
    cluster.settle()
    assert statuses(leader) == [(1, Status.OK)]


def test_a_single_write_passes_the_backlog_of_another_client():
    cluster = cluster_with(commit="record")
    cluster[1].runtime.write([puts(20)])
    cluster[1].runtime.write([write_of(SESSION, client=b"other")])
    cluster.settle()
    assert [client for client, _ in cluster[1].replies.take()] == [b"other", b"c"]


def test_a_silent_follower_is_sent_only_a_few_syncs_of_work():
    cluster = cluster_with(commit="record")
    cluster.cut = {3}
    cluster[1].runtime.write([puts(30)])
    cluster.settle()
    progress = cluster[1].core.leadership.progress[3]
    assert (progress.next - 1 - progress.match, statuses(cluster[1])) == (8, [(1, Status.OK)])


def test_a_deposed_leader_refuses_a_begun_request_as_indefinite_and_others_as_definite():
    leader = cluster_with(commit="record")[1]
    leader.runtime.write([puts(10)])
    leader.runtime.write([puts(10, 11, request_id=2)])
    leader.turn()
    leader.turn(new_leader_append(2, (2, 1)))
    assert statuses(leader) == [(1, Status.LEAD_LOST), (2, Status.NOT_LEADER)]


@pytest.mark.parametrize(
    "entry", [encode_membership(Membership((2,))), encode_ledger_start()], ids=["members", "ledger"]
)
def test_an_entry_of_the_cluster_inside_a_request_stays_a_bad_operation(entry):
    cluster = cluster_with(commit="record")
    cluster[1].runtime.write([write_of(put_entry(2, 1), entry)])
    cluster.settle()
    [(_, reply)] = cluster[1].replies.take()
    assert [x.code for x in reply.outcomes] == [OutcomeCode.OK, OutcomeCode.BAD_OPERATION]
    assert cluster[2].core.membership.voters == (1, 2, 3)


@pytest.mark.parametrize(("prev", "batches"), [((1, 1), [batch_of(2, 2, SESSION)]), ((2, 2), [])])
def test_a_node_notices_that_its_new_leader_lacks_a_committed_entry(prev, batches):
    with pytest.raises(LostCommitError, match="has lost entry 2"):
        cluster_with()[1].turn(new_leader_append(2, prev, *batches))


def test_after_losing_unsynced_entries_a_majority_waits_for_the_node_that_has_them():
    cluster = cluster_with(commit="buffered")
    cluster[1].runtime.write([puts(3)])
    cluster.settle()
    cluster.cut = {1}
    for node in (cluster[2], cluster[3]):
        node.disk.power_cut(None)
        node.boot()
        node.core.asks_all_until = node.clock.now + 1_000 * MS
    has_leader = []
    for _ in range(40):
        for node in cluster.nodes.values():
            node.pass_time(50 * MS)
            cluster.settle()
        has_leader.append(Role.LEADER in (cluster[2].core.role, cluster[3].core.role))
    assert (any(has_leader[:19]), has_leader[-1]) == (False, True)


@pytest.mark.parametrize(
    ("requests", "batches"),
    [
        ([(1, 10), (2, 10), (3, 10)], [[1, 2, 3]]),
        ([(1, 10), (2, 200_000), (3, 10)], [[1], [2], [3]]),
        ([(1, 120_000)] * 9, [[1] * 8, [1]]),
        ([(8_000, 40_000)] * 3, [[8_000, 8_000], [8_000]]),
    ],
)
def test_without_a_limit_batches_have_whole_requests_in_their_order(requests, batches):
    backlog = Backlog()
    for number, (count, size) in enumerate(requests):
        backlog.add(
            [Queued(WriteRequest(number, b"", 0, count, bytes(size), bytes([number])), None, 0)]
        )
    assert [[piece.part.count for piece in backlog.take(0)] for _ in batches] == batches
    assert (backlog.bytes, backlog.clients) == (0, {})
