"""The record of a real cluster, against what its nodes' sockets counted."""

import pytest

from cluster.emulator.local import LocalCluster
from cluster.emulator.recording.reader import Recording
from cluster.emulator.spec import ClusterSpec
from cluster.emulator.status.messages import filtered, merged
from cluster.emulator.supervisor.control import MessageFeed
from tests.support.hand import PATIENT, SMALL, START_S

pytestmark = pytest.mark.process


def data_frames(frame):
    lanes = [lane for part in frame.nodes for lane in part.snapshot.traffic.lanes]
    return sum(lane.frames_out for lane in lanes if lane.lane == "data")


def is_idle(frame):
    return len(frame.caught_up()) == 3 and all(part.group().quiescent for part in frame.nodes)


@pytest.mark.long(10)
def test_appends_are_recorded_while_watched_and_votes_outlive_their_nodes(tmp_path):
    spec = ClusterSpec(name="ring", data_dir=tmp_path / "data", nodes=3, wal=SMALL, **PATIENT)
    with LocalCluster.launch(spec) as cluster, cluster.client() as client:
        cluster.wait_ready(START_S)
        client.put(b"unwatched", b"")
        before = cluster.wait_for(is_idle, 60)
        unwatched = cluster.messages(watch_s=120)
        assert {"timeout", "Vote", "VoteReply", "elected"} <= {r.kind for r in unwatched}
        assert not [record for record in unwatched if record.family]
        for number in range(20):
            client.put(b"key", b"%d" % number)
        after = cluster.wait_for(is_idle, 60)
        records = cluster.messages()
        appends = [record for record in records if record.kind == "Append"]
        assert len(appends) == data_frames(after) - data_frames(before) > 0
        assert all(record.at_us <= record.received_us for record in appends)
        for part in after.nodes:
            syncs = filtered(records, [f"n{part.node}"], ["sync"])
            assert sum(record.fields["entries"] for record in syncs) == 20
        with MessageFeed(cluster.run_dir) as feed:
            first = feed.take()
            cluster.node.kill("leader")
            frame = cluster.wait_for(lambda now: len(now.following()) == 2, 60)
            cluster.messages()
            cluster.node.kill(",".join(f"n{n}" for n in frame.following()))
            records = merged(first, feed.take())
    votes = filtered(records, kinds=["vote"])
    term = frame.node(frame.leader()).group().term
    assert {(r.kind, r.fate) for r in votes if r.fields.get("term") == term} == {
        ("Vote", "delivered"), ("Vote", "lost"), ("VoteReply", "delivered"),
    }  # fmt: skip
    assert sorted(r.sender for r in records if r.kind == "gap") == ["n1", "n2", "n3"]
    with Recording.open(spec.data_dir) as recording:
        assert filtered(recording.messages(), kinds=["vote"]) == votes
