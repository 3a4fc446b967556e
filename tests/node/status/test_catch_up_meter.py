"""When a return begins and ends, and what it counts. The clock moves by 1 ms with each turn."""

from collections import deque
from itertools import count

import msgspec
import pytest

from node.status import catch_up
from node.status.catch_up_meter import ABSENT_NS, PUBLISH_NS, CatchUpMeter
from node.status.metrics import WritesSnapshot
from node.status.status import FileBytes
from tests.node.rig import SESSION, Cluster, Node, write_of
from tests.node.storage.story import Small, Story, leave_behind_with_a_full_disk
from wal import OsFilesystem
from wal.common.quantities import MS
from wal.zeros import ZEROS_WRITTEN


class MeteredNode(Node):
    now = late_ns = 0

    def boot(self):
        super().boot()
        self.meter = CatchUpMeter(lambda: self.now)
        self.meter.started()

    def turn(self, *messages):
        if self.now >= self.meter.check_at:
            self.meter.before_turn(self.multi, messages, self.late_ns)
        super().turn(*messages)
        self.now, self.late_ns = self.now + MS, 0
        if self.meter.is_open:
            self.meter.after_turn(self.multi)
            self.ended_at = self.now

    def entries(self):
        return {x.name: x.entries for x in self.meter.report().phases if x.entries}


def write(cluster, entries, leader=1):
    for _ in range(entries):
        cluster[leader].multi.take_requests([write_of(SESSION)])
        cluster[leader].turn()
        cluster.settle()


def beat(cluster, leader=1):
    for _ in range(12):
        cluster[leader].clock.now += 50 * MS
        cluster[leader].turn()
        cluster.settle()


@pytest.fixture
def cluster():
    cluster = Cluster(make=MeteredNode)
    cluster.elect(1)
    write(cluster, 3)
    return cluster


def test_a_restarted_node_waits_replays_and_fetches_and_its_phases_add_up(cluster):
    node, cluster.cut = cluster[3], {3}
    write(cluster, 5)
    node.disk.kill()
    node.boot()
    node.turn()
    assert node.meter.report().phase == catch_up.WAITING
    cluster.heal()
    beat(cluster)
    report = node.meter.report()
    assert node.entries() == {catch_up.REPLAYING_WAL: 4, catch_up.FETCHING_ENTRIES: 5}
    assert not report.phase
    assert sum(phase.ns for phase in report.phases) == node.ended_at - report.began_ns


def test_a_node_that_becomes_the_leader_has_fetched_nothing(cluster):
    assert catch_up.FETCHING_ENTRIES not in cluster[1].entries()


def test_a_node_that_was_cut_off_returns_once(cluster):
    cluster.cut = {3}
    write(cluster, 5)
    cluster[3].now += 2 * ABSENT_NS
    cluster.heal()
    beat(cluster)
    assert (cluster[3].meter.report().number, cluster[3].meter.report().phase) == (2, "")
    assert cluster[3].entries()[catch_up.FETCHING_ENTRIES] == 5


def test_writes_after_an_idle_time_or_a_harmless_freeze_are_no_return(cluster):
    for late_ns in (0, 2 * ABSENT_NS):
        cluster[3].now += 2 * ABSENT_NS
        cluster[3].late_ns = late_ns
        write(cluster, 3)
        assert (cluster[3].meter.report().number, cluster[3].meter.report().phase) == (1, "")


def test_a_thawed_node_that_reads_old_messages_in_two_parts_has_one_return(cluster):
    node, waiting = cluster[3], []
    node.turn = lambda *messages: waiting.extend(messages)
    write(cluster, 8)
    beat(cluster)
    del node.turn
    node.now += 2 * ABSENT_NS
    node.late_ns = 2 * ABSENT_NS
    node.turn(*waiting[:4])
    assert node.meter.report().phase
    node.turn(*waiting[4:])
    beat(cluster)
    node.now += ABSENT_NS
    assert (node.meter.report().number, node.meter.report().phase) == (2, "")
    assert node.entries()[catch_up.FETCHING_ENTRIES] == 8


def test_a_node_that_always_trails_under_load_ends_its_return(cluster):
    node, delayed = cluster[3], deque()
    node.meter = CatchUpMeter(lambda: node.now)
    turn = node.turn
    node.turn = lambda *messages: delayed.extend(messages)
    write(cluster, 4)
    for _ in range(60):
        write(cluster, 1)
        turn(msgspec.structs.replace(delayed.popleft(), commit=cluster[1].core.commit))
        assert node.core.commit < cluster[1].core.commit
    assert not node.meter.report().phase


def test_a_slow_start_keeps_its_progress_in_a_file_until_the_node_answers(tmp_path):
    path = catch_up.progress_path(tmp_path, 1)
    meter = CatchUpMeter(count(0, PUBLISH_NS).__next__, path)
    for read, phase in ((meter.read_wal, "reading WAL"), (meter.read_snapshot, "reading snapshot")):
        read(25, 100)
        _, report = msgspec.json.decode(path.read_bytes(), type=tuple[int, catch_up.ReturnSnapshot])
        assert (report.phase, report.share, report.phases[-1].bytes) == (phase, 0.25, 25)
    meter.started()
    assert not path.exists()


def test_zeros_are_never_taken_for_data_even_while_they_are_being_written(tmp_path):
    files, base = FileBytes(), ZEROS_WRITTEN.total

    def data_of(written):
        return (
            base + written - files.divide(WritesSnapshot(file_bytes=base + written)).prepared_bytes
        )

    assert data_of(10) == 10
    file = OsFilesystem().open(str(tmp_path / "segment"), create=True)
    file.zero_fill(0, 4096)
    file.close()
    assert [data_of(written) for written in (10, 2058, 4111)] == [10, 10, 15]


class MeteredSmall(MeteredNode, Small):
    pass


@pytest.mark.long(1, core=True)
def test_a_full_follower_waits_for_a_snapshot_between_its_attempts():
    story = Story(MeteredSmall)
    leave_behind_with_a_full_disk(story)
    node = story.late
    node.now += 2 * ABSENT_NS
    story.beat(10)
    assert (node.meter.report().phase, node.meter.report().share) == (
        "waiting for a snapshot",
        None,
    )
    node.now += 60_000 * MS
    node.disk.capacity = None
    story.beat(40)
    report = node.meter.report()
    assert not report.phase
    assert [x.name for x in report.phases if x.ns >= 60_000 * MS] == ["waiting for a snapshot"]
