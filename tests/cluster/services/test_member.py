"""What the port of a node does while that node knows no leader."""

import asyncio
from types import SimpleNamespace

import pytest

from cluster.client.types import LOCAL
from cluster.emulator.status.knobs import Knobs
from cluster.services.etcd.member import Member
from node.kv.model import Put, ReadSummary


def frame_at(unix_ms, leader, **knobs):
    part = SimpleNamespace(group=lambda: SimpleNamespace(term=1, leader=leader))
    return SimpleNamespace(
        unix_ms=unix_ms, cluster_id="0" * 32, node=lambda _: part, knobs=Knobs(**knobs),
        voters=tuple, learners=tuple, in_service=tuple,
    )  # fmt: skip


def client_with(submit=None):
    return SimpleNamespace(submit=submit, last_origin=lambda _: None, _engine=SimpleNamespace())


async def settle():
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.parametrize("election_ms", [1_000, 200])
def test_streams_end_after_three_election_timeouts_without_a_leader(election_ms):
    async def story():
        member = Member(2, client_with(), frame_at(0, leader=1))
        for unix_ms, leader, ends in (
            (0, 1, False),
            (120_000, 0, False),  # the time in which the port was frozen does not count
            (120_000 + 3 * election_ms - 1, 0, False),
            (120_000 + 3 * election_ms, 0, True),
            (130_000, 3, False),
            (130_001, 0, False),
        ):
            member.see(frame_at(unix_ms, leader, election_ms_min=election_ms))
            waiting = asyncio.create_task(member.until_leaderless())
            await settle()
            assert (member.has_leader, waiting.done()) == (bool(leader), ends), unix_ms

    asyncio.run(story())


def test_the_timeout_of_a_request_follows_the_timers():
    async def story():
        member = Member(2, client := client_with(), frame_at(0, 1, election_ms_min=1_000))
        assert member.forwarder.timeout_s == client._engine.timeout_s == 7
        for knobs, timeout_s in (({"election_ms_min": 3_000}, 11), ({"slow": True}, 36)):
            member.see(frame_at(1, 1, **knobs))
            assert member.forwarder.timeout_s == client._engine.timeout_s == timeout_s

    asyncio.run(story())


def test_a_member_is_a_learner_until_a_frame_shows_its_promotion():
    async def story():
        as_learner = frame_at(0, leader=1)
        as_learner.learners = lambda: (2,)
        member = Member(2, client_with(), as_learner)
        assert member.is_learner
        member.see(frame_at(1, leader=1))
        assert not member.is_learner

    asyncio.run(story())


def test_only_a_local_read_is_sent_without_a_leader():
    sent = []

    def submit(subject, *_):
        sent.append(subject)
        return asyncio.Future()

    async def story():
        member = Member(2, client_with(submit), frame_at(0, leader=0))
        calls = asyncio.gather(
            member.write(Put(b"k")), member.read(ReadSummary()), member.read(ReadSummary(), LOCAL)
        )
        await settle()
        assert len(sent) == 1
        member.see(frame_at(1, leader=1))
        await settle()
        assert len(sent) == 3
        calls.cancel()

    asyncio.run(story())
