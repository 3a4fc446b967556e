"""The leader waits for writers in a closed loop, and for nobody else."""

import heapq
import itertools
import random
from dataclasses import replace
from unittest.mock import patch

import pytest

from node.hardware.machines import Hardware
from node.hardware.notation import read_hardware
from node.raft.types import FOREVER
from node.runtime.proposer import Proposer
from tests.node.rig import SMALL, Cluster, put_entry, write_of
from wal.common.quantities import MS

DELAY = SMALL.commit_delay_us * 1000
STEP = MS // 4
COMMIT_STEPS = 8
"""A batch takes 2 ms from its proposal to its answer."""


class Load:
    """Writes that arrive at the leader of three nodes at planned times."""

    def __init__(self, policy=SMALL, hardware=None, added_ns=0):
        self.cluster = Cluster()
        self.cluster.elect(1)
        self.leader = self.cluster[1]
        self.leader.multi.use_policy(policy, hardware or Hardware(), added_ns)
        self.writes = self.leader.runtime.writes
        self.jitter = lambda: 0
        self.step = 0
        self.sent = 0
        self.arrivals = []
        self.on_the_way = []
        self.held_steps = 0
        self.batches = []

    def arrive(self, step, count=1):
        for _ in range(count):
            heapq.heappush(self.arrivals, step)

    def run(self, steps, comes_back_after=None):
        """Let time pass. Each answer causes a new write after so many steps, or none."""
        for _ in range(steps):
            self.step += 1
            for node in self.cluster.nodes.values():
                node.clock.now += STEP
            self._submit_due()
            before = self.leader.core.log.last_index
            due = [message for step, message in self.on_the_way if step == self.step]
            self.leader.turn(*due)
            if self.writes.due_at <= self.leader.clock.now + 1:
                self.leader.turn()
            if self.leader.core.log.last_index > before:
                self.batches.append(self.leader.core.log.last_index - before)
            self.held_steps += bool(self.writes.backlog.requests)
            self._replicate()
            answers = len(self.leader.replies.take())
            if comes_back_after is not None:
                self.arrive(self.step + comes_back_after, answers)

    def _submit_due(self):
        requests = []
        while self.arrivals and self.arrivals[0] <= self.step:
            heapq.heappop(self.arrivals)
            self.sent += 1
            requests.append(write_of(put_entry(1, self.sent), request_id=self.sent))
        if requests:
            self.leader.runtime.write(requests)

    def _replicate(self):
        self.leader.sync()
        self.on_the_way = [entry for entry in self.on_the_way if entry[0] > self.step]
        earliest = max((step for step, _ in self.on_the_way), default=0)
        arrives_at = max(earliest, self.step + COMMIT_STEPS + self.jitter())
        for message in self.leader.wire.take():
            follower = self.cluster[message.to]
            follower.turn(message)
            follower.sync()
            follower.turn()
            self.on_the_way += [(arrives_at, x) for x in follower.wire.take()]

    def closed_loop(self, writers):
        """Start two halves, so that one is committed while the other comes back."""
        self.arrive(self.step + 1, writers // 2)
        self.arrive(self.step + 6, writers // 2)
        self.run(150, comes_back_after=2)


def test_the_two_halves_of_a_closed_loop_become_one_batch():
    load = Load()
    load.closed_loop(20)
    assert load.batches[:4] == [10] * 4
    assert load.batches[-4:] == [20] * 4


@pytest.mark.parametrize(
    ("writers", "settings"),
    [
        (14, {}),
        (20, {"policy": replace(SMALL, commit_siblings=21)}),
        (20, {"policy": replace(SMALL, commit_delay_us=0)}),
        (20, {"policy": replace(SMALL, commit_delay_us=1_000)}),
        (20, {"policy": replace(SMALL, gather_us=1)}),
        (20, {"hardware": read_hardware(nic="1Gbit")}),
        (20, {"hardware": read_hardware(disk="n3=1ms")}),
        (20, {"hardware": read_hardware(regions="us,eu")}),
        (20, {"added_ns": MS}),
    ],
)
def test_few_writers_slow_commits_and_other_settings_cause_no_wait(writers, settings):
    load = Load(**settings)
    load.closed_loop(writers)
    assert load.held_steps == 0
    assert set(load.batches) == {writers // 2}


@pytest.mark.parametrize("per_step", [2, 3, 8])
@pytest.mark.parametrize("arrivals", ["even", "poisson"])
def test_a_load_at_a_fixed_rate_is_not_held(arrivals, per_step):
    load = Load()
    stream = random.Random(per_step)
    load.jitter = lambda: int(stream.expovariate(1 / 2))  # as the syncs of a real disk vary
    time = 0.0
    while time < 400:
        time += stream.expovariate(per_step) if arrivals == "poisson" else 1 / per_step
        load.arrive(int(time) + 1)
    load.run(400)
    assert load.held_steps == 0


@pytest.mark.parametrize(("writers", "held_steps_max"), [(1, 0), (2, 2 * DELAY // STEP)])
def test_after_a_crowd_a_lone_writer_never_waits_and_two_wait_at_most_twice(
    writers, held_steps_max
):
    load = Load()
    load.closed_loop(20)
    load.run(30)
    load.held_steps = 0
    load.arrive(load.step + 1, writers)
    load.run(2)
    assert load.leader.multi.next_deadline <= load.leader.clock.now + DELAY or writers == 1
    load.run(300, comes_back_after=2)
    assert load.held_steps <= held_steps_max
    assert load.batches[-5:] == [writers] * 5
    assert load.writes.due_at == FOREVER


def test_writes_long_after_a_closed_loop_do_not_wait():
    load = Load()
    load.closed_loop(20)
    load.run(20 + DELAY // STEP)
    load.held_steps = 0
    load.arrive(load.step + 1, 2)
    load.run(20)
    assert (load.held_steps, load.batches[-1]) == (0, 2)


def test_even_arrivals_with_commits_of_constant_length_are_not_held():
    load = Load()
    for step in range(1, 400):
        load.arrive(step, 3)
    load.run(400)
    assert load.held_steps == 0


def test_bursts_that_imitate_a_closed_loop_are_held_ever_more_rarely():
    load = Load()
    for burst in range(500):
        load.arrive(1 + 16 * burst, 16 + burst % 2)
    load.run(16 * 500)
    merged = [place for place, size in enumerate(load.batches) if size > 17]
    gaps = [later - earlier for earlier, later in itertools.pairwise(merged)]
    assert 2 <= len(merged) <= 7
    assert gaps == sorted(set(gaps))


def test_a_change_of_another_setting_keeps_the_evidence():
    load = Load()
    load.closed_loop(20)
    load.leader.multi.use_policy(replace(SMALL, job_records_max=100), Hardware())
    assert load.writes._commit_delay.writers == 20


def test_no_write_is_held_while_a_lease_is_about_to_end():
    load = Load()
    load.closed_loop(20)
    load.run(20)
    load.held_steps = 0
    load.arrive(load.step + 1, 2)
    with patch.object(Proposer, "lease_left_ms", return_value=5):
        load.run(2)
    assert load.held_steps == 0


def test_one_late_return_of_a_proven_loop_keeps_the_evidence():
    load = Load()
    load.closed_loop(20)
    load.run(100, comes_back_after=2)
    load.run(20)
    load.arrive(load.step + 1, 10)
    load.run(DELAY // STEP + 5)
    assert load.batches[-1] == 10
    assert load.writes.gathered_writers == 20


def test_the_others_do_not_wait_for_a_writer_that_has_gone_ahead_alone():
    load = Load()
    load.closed_loop(20)
    load.run(20)
    load.held_steps = 0
    load.arrive(load.step + 1)
    load.arrive(load.step + 2, 19)
    load.run(3)
    assert (load.held_steps, load.batches[-2:]) == (0, [1, 19])


def test_a_writer_that_has_gone_ahead_alone_joins_the_others_in_the_next_batch():
    load = Load()
    load.closed_loop(20)
    load.run(20)
    load.arrive(load.step + 1)
    load.arrive(load.step + 5, 19)
    load.run(40, comes_back_after=2)
    assert load.batches[-5:] == [1, 19, 20, 20, 20]


def test_a_burst_joins_its_first_request_at_which_the_leader_woke():
    load = Load()
    load.closed_loop(20)
    load.run(20)
    before = load.leader.core.log.last_index
    load.arrive(load.step)
    load._submit_due()
    load.leader.turn()
    assert load.leader.core.log.last_index == before
    assert load.leader.multi.has_backlog, "the loop must not sleep, also under a clock fault"
    load.arrive(load.step, 19)
    load._submit_due()
    load.leader.turn()
    assert load.leader.core.log.last_index == before + 20
    assert not load.leader.multi.has_backlog


def test_a_lone_write_does_not_inherit_a_wait_that_a_lease_has_cut_short():
    load = Load()
    load.closed_loop(20)
    load.run(20)
    load.arrive(load.step + 1, 2)
    load.run(1)
    with patch.object(Proposer, "lease_left_ms", return_value=5):
        load.run(1)
    load.run(10)
    load.held_steps = 0
    load.arrive(load.step + 1)
    load.run(5)
    assert (load.held_steps, load.batches[-2:]) == (0, [2, 1])


def test_the_tail_of_a_second_short_job_is_not_excused():
    load = Load()
    load.closed_loop(20)
    evidence = []
    for _job in range(2):
        load.run(150, comes_back_after=2)
        load.run(20)
        load.arrive(load.step + 1, 10)
        load.run(DELAY // STEP + 15)
        evidence.append(load.writes.gathered_writers)
        load.arrive(load.step + 1, 20)
    assert evidence == [20, 0]
