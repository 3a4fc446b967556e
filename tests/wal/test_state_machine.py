"""A log against a list, as Hypothesis drives it: appends, cuts, releases, copies, reads and crashes.

The model is a list of batches per group, and a list of what was submitted and not yet acknowledged.
Whatever the rules do, an opened log holds the acknowledged state plus a prefix of what was in flight:
nothing else, and nothing less. A failing run is printed as the shortest program that fails.
"""

from contextlib import suppress
from random import Random

import hypothesis.strategies as st
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from tests.wal.model import Group, Model, state_of
from tests.wal.stepped import open_stepped
from tests.wal.support import cut_after, cut_power, lie, uids
from wal import AppendHandle, CorruptLogError, Record, SyncPolicy, batch_record, hard_state_record
from wal.faults.memory_disk import MemoryDisk
from wal.faults.power_cut import PowerCut
from wal.frame import release_record, truncate_record

GROUPS = 2
POLICY = SyncPolicy(
    segment_bytes=16 << 10, fill_step_bytes=4 << 10, spare_segments_max=1, job_records_max=4
)


class LogMachine(RuleBasedStateMachine):
    """One log over several lives."""

    groups = st.integers(0, GROUPS - 1)
    sizes = st.lists(st.lists(st.integers(0, 3000), min_size=1, max_size=3), min_size=1, max_size=5)

    @initialize()
    def first_life(self) -> None:
        self.fs = MemoryDisk()
        self.draw_uid = uids()
        self.acked = Model()
        self.in_flight: list[tuple[AppendHandle, list[Record]]] = []
        self.open()

    # ---- a life ------------------------------------------------------------------------------

    def open(self) -> None:
        self.log, self.found, self.driver = open_stepped(self.fs, POLICY, draw_uid=self.draw_uid)
        self.fs.before = lambda operation, path: None
        self.now = self.acked.copy()

    def submitted(self, group: int) -> Group:
        return self.now.groups.get(group, Group())

    def submit(self, record: Record) -> None:
        self.in_flight.append((self.log.append([record]), [record]))
        self.now.apply(record)

    def settle(self) -> None:
        """Move what became durable into the acknowledged list."""
        while self.in_flight and self.in_flight[0][0].durable:
            for record in self.in_flight.pop(0)[1]:
                self.acked.apply(record)

    @rule(group=groups, sizes=sizes, rng=st.randoms(use_true_random=False))
    def append(self, group: int, sizes: list[list[int]], rng: Random) -> None:
        """Append batches; their bytes are drawn outside of Hypothesis, which is slow with many."""
        for entries in sizes:
            self.append_one(group, [rng.randbytes(size) for size in entries])

    def append_one(self, group: int, entries: list[bytes]) -> None:
        self.submit(batch_record(group, 1, self.submitted(group).ends[-1] + 1, entries))

    @rule(group=groups, term=st.integers(1, 9))
    def vote(self, group: int, term: int) -> None:
        self.submit(hard_state_record(group, term, 1))

    @rule(group=groups, data=st.data())
    def cut(self, group: int, data: st.DataObject) -> None:
        end = data.draw(st.sampled_from(self.submitted(group).ends))
        self.submit(truncate_record(group, end + 1))

    @rule(group=groups, data=st.data())
    def release(self, group: int, data: st.DataObject) -> None:
        end = data.draw(st.sampled_from(self.submitted(group).ends))
        if end > self.submitted(group).released[0]:
            self.submit(release_record(group, end, 1))

    @precondition(lambda self: self.submitted(0).batches)
    @rule(data=st.data())
    def append_again(self, data: st.DataObject) -> None:
        _, record = data.draw(st.sampled_from(self.submitted(0).batches))
        self.in_flight.append((self.log.append_again([record]), []))

    @rule(jobs=st.integers(1, 5))
    def work(self, jobs: int) -> None:
        for _ in range(jobs):
            self.driver.pump()
        self.settle()

    # ---- its end -----------------------------------------------------------------------------

    @rule(how=st.sampled_from(["stop", "kill", "power", "power"]), data=st.data())
    def end(self, how: str, data: st.DataObject) -> None:
        """End this life, one way or another, and begin the next one."""
        if how == "stop":
            self.stop_cleanly()
        elif how == "kill":
            self.fs.kill()
            self.next_life()
        else:
            rng = data.draw(st.randoms(use_true_random=False))
            self.power_cut(rng, data.draw(st.integers(0, 12)))

    def stop_cleanly(self) -> None:
        assert self.log.seal_and_close()
        self.settle()
        assert not self.in_flight
        self.open()
        assert self.found.sealed
        self.judge()

    def power_cut(self, rng: Random, left: int) -> None:
        """Cut before some change to the disk, while the log works, or later in its next opening."""
        cut_after(self.fs, left)
        before = self.fs.before  # its count goes on after the cut
        with suppress(PowerCut):
            while self.driver.pump():
                self.settle()
        self.settle()
        cut_power(self.fs, rng)
        self.fs.before = before
        try:
            self.open()
        except PowerCut:
            cut_power(self.fs, rng)
            self.next_life()
        else:
            self.judge()

    def next_life(self) -> None:
        self.open()
        self.judge()

    def judge(self) -> None:
        """The acknowledged list, and a prefix of what was in flight."""
        seen = state_of(self.log, self.found)
        pending = [record for _, records in self.in_flight for record in records]
        while self.acked.state() != seen:
            assert pending, f"found {seen}, and that was never the log"
            self.acked.apply(pending.pop(0))
        self.in_flight.clear()
        self.now = self.acked.copy()
        for group, log in self.found.groups.items():
            read = [(ref.last_index, self.log.read(group, ref)) for ref in log.batches]
            assert read == self.submitted(group).batches

    @invariant()
    def only_what_was_submitted_is_open(self) -> None:
        """Handles complete in the order of their submission."""
        durable = [handle.durable for handle, _ in self.in_flight]
        assert durable == sorted(durable, reverse=True)

    def teardown(self) -> None:
        if hasattr(self, "driver"):
            self.fs.kill()
            self.next_life()
            self.log.abort()


LogMachine.TestCase.settings = settings(
    max_examples=300,
    stateful_step_count=30,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
)


TestLogAgainstAList = pytest.mark.long(10)(LogMachine.TestCase)


def test_the_machine_sees_a_disk_that_lies() -> None:
    """The negative control: without syncs that hold, acknowledged entries are missing."""
    lost = 0
    for seed in range(20):
        machine = LogMachine()
        machine.first_life()
        lie(machine.fs)
        with suppress(AssertionError, CorruptLogError):
            for index in range(5):
                machine.append_one(0, [b"%d" % index * 900])
            machine.work(50)
            machine.power_cut(Random(seed), 0)
            continue
        lost += 1
    assert lost > 10
