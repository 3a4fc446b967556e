"""A planned end of a term leaves no batch in doubt."""

from functools import partial
from types import SimpleNamespace

import pytest

from node.dlog.handover import DRAIN_NS, Handovers
from node.dlog.loop import Future, Loop
from node.dlog.messages import Done
from node.dlog.refusals import Problem, RefusalError
from node.raft.core import Core
from node.raft.types import Role


class Leader:
    """A group in term 1, and its sequencer."""

    term = 1

    def __init__(self):
        self.core = SimpleNamespace(role=Role.LEADER, term=1, hands_over=False)
        self.core.note_busy = partial(Core.note_busy, self.core)
        self.loop, self.flights, self.outcomes = Loop(print), [], []
        self.handovers = Handovers(self.loop)

    async def append(self, _request):
        self.flights.append(flight := Future())
        return await flight

    def start(self, work):
        async def run():
            try:
                self.outcomes.append(await work or "drained")
            except RefusalError as error:
                self.outcomes.append(error.problem)

        self.loop.spawn(run())
        self.loop.run(0)

    def send(self):
        self.start(self.handovers.append(self, self, None))

    def release(self):
        self.flights.pop(0).set(Done())
        self.loop.run(0)


def test_a_leader_is_busy_while_a_batch_is_in_flight():
    leader = Leader()
    leader.send()
    leader.send()
    leader.release()
    assert leader.core.is_busy
    leader.release()
    assert not leader.core.is_busy


@pytest.mark.parametrize(
    ("state", "problem"),
    [
        ({"hands_over": True}, Problem.NOT_READY),
        ({"role": Role.CANDIDATE, "term": 2}, Problem.NOT_READY),
        ({"role": Role.FOLLOWER, "term": 2}, Problem.NOT_SEQUENCER),
    ],
)
def test_a_term_that_ends_takes_no_batch(state, problem):
    leader = Leader()
    vars(leader.core).update(state)
    leader.send()
    assert (leader.outcomes, leader.flights) == ([problem], [])


def test_a_drain_refuses_new_batches_and_waits_for_the_old_ones():
    leader = Leader()
    leader.send()
    leader.start(leader.handovers.drain(leader))
    leader.send()
    leader.release()
    assert leader.outcomes == [Problem.NOT_READY, Done(), "drained"]


def test_a_drain_gives_up_on_a_batch_without_a_quorum():
    leader = Leader()
    leader.send()
    leader.start(leader.handovers.drain(leader))
    leader.loop.run(DRAIN_NS)
    assert leader.outcomes == ["drained"]
