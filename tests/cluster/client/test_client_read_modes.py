"""Gets in bulk, and the modes of reads: which node is asked, and for what."""

import asyncio

import pytest

from cluster.client.api import AsyncClient, Client
from cluster.client.bulk import BulkResult, KeyList
from cluster.client.types import (
    FOLLOWER,
    LEASE,
    DefiniteError,
    Get,
    GetResult,
    NoQuorumDefiniteError,
    read_mode,
    stale,
)
from node.kv.commands import EncodeError
from node.limits import KEY_BYTES_MAX
from node.raft.types import NodeId
from node.wire.client import Consistency, Status
from tests.cluster.client_script import MS, SECOND, Script, opened, script
from tests.cluster.fake_cluster import GENEROUS_S, running


def get_many(s: Script, *keys: bytes, timeout_ns: int = 10 * SECOND) -> None:
    s.core.submit_bulk(KeyList(keys), s.now, s.now + timeout_ns)


def values(result: object) -> list[bytes | None]:
    assert isinstance(result, BulkResult)
    return [got.item and got.item.value for got in result.check()]


def with_keys(count: int, **knobs: int) -> Script:
    s = opened(**knobs)
    for number in range(count):
        s.put(b"k%d" % number, b"%d" % number)
    s.ok(s.poll_one())
    return s


# --- get_many -----------------------------------------------------------------------------


def test_a_bulk_of_gets_is_one_request_and_has_a_result_for_each_key():
    s = with_keys(3)
    get_many(s, b"k2", b"none", b"k0", b"k2")
    sent = s.poll_one()
    assert len(sent.request.queries) == 4
    (completion,) = s.ok(sent)
    assert values(completion.result) == [b"2", None, b"0", b"2"]
    assert s.core.pending == 0


def test_a_bulk_of_gets_is_cut_where_a_request_is_full():
    s = with_keys(5, request_queries=2)
    get_many(s, *[b"k%d" % number for number in range(5)])
    completions = [done for sent in s.poll() for done in s.ok(sent)]
    assert [values(done.result) for done in completions] == [[b"0", b"1", b"2", b"3", b"4"]]


def test_what_a_full_reply_left_out_is_asked_again():
    s = with_keys(4)
    get_many(s, b"k0", b"k1", b"k2")
    s.read(Get(b"k3"))
    sent = s.poll_one()
    results = s.machine.query_all(sent.request.queries)[:2]
    assert s.answer(sent, results) == []
    again = s.poll_one()
    assert again.request.queries == ([1, b"k2"], [1, b"k3"])
    bulk, single = s.ok(again)
    assert values(bulk.result) == [b"0", b"1", b"2"]
    assert isinstance(single.result, GetResult)


def test_gets_without_an_answer_fail_together_and_definitely():
    s = with_keys(1)
    get_many(s, b"k0", b"k1", timeout_ns=100 * MS)
    s.poll()
    s.poll(wait_ns=200 * MS)
    (completion,) = s.done()
    assert isinstance(completion.result, BulkResult)
    assert [*map(type, completion.result.errors.values())] == [NoQuorumDefiniteError] * 2


def test_a_range_is_no_answer_to_gets():
    s = with_keys(1)
    get_many(s, b"k0")
    (completion,) = s.answer(s.poll_one(), [[1, [], False]])
    assert isinstance(completion.result, BulkResult)
    assert "a different kind" in str(completion.result.errors[0])


@pytest.mark.parametrize("key", [b"", b"k" * (KEY_BYTES_MAX + 1)])
def test_a_key_of_a_wrong_length_is_refused_before_anything_is_sent(key):
    with pytest.raises(EncodeError):
        KeyList([b"k", key])
    with pytest.raises(TypeError):
        KeyList(["text"])  # type: ignore[list-item]


def test_both_clients_get_many_keys_from_all_groups():
    keys = [b"k%03d" % number for number in range(300)]

    async def story() -> BulkResult[GetResult]:
        async with AsyncClient(cluster.endpoints, GENEROUS_S) as client:
            return await client.get_many(keys)

    with running(groups=3) as cluster, Client(cluster.endpoints, GENEROUS_S) as client:
        assert len(client.put_many([(key, key) for key in keys])) == len(keys)
        assert {cluster.version(key) for key in keys} == {1}, "each is in its own group"
        assert values(client.get_many(keys)) == keys
        assert values(client.get_many(keys[:5], mode=FOLLOWER)) == keys[:5]
        assert values(asyncio.run(story())) == keys
        with pytest.raises(DefiniteError):
            client.get_many([b""])


# --- modes --------------------------------------------------------------------------------


def test_each_mode_is_a_request_of_its_own():
    s = opened()
    for mode in (None, LEASE, FOLLOWER, stale(0.25)):
        s.read(Get(b"k"), mode=mode)
    asked = [(sent.request.consistency, sent.request.max_age_ms) for sent in s.poll()]
    assert asked == [
        (Consistency.LINEARIZABLE, 0),
        (Consistency.LEASE, 0),
        (Consistency.FOLLOWER, 0),
        (Consistency.FOLLOWER, 250),
    ]


@pytest.mark.long(1, core=True)
def test_a_client_forgets_the_ages_that_earlier_reads_allowed():
    s = script()
    for age_ms in range(1, 4_000):
        s.read(Get(b"k"), mode=stale(age_ms / 1000))
        s.answer(s.poll_one(), [[1, None]])
        s.poll()
    assert len(s.core._pipelines) <= 1_024


def test_follower_reads_leave_the_leader_once_and_stay_with_the_node_that_answers():
    s = script()
    asked = []
    for _ in range(3):
        s.read(Get(b"k"), mode=FOLLOWER)
        sent = s.poll_one()
        asked.append(sent.node)
        s.answer(sent, [[1, None]])
    assert asked == [1, 2, 2]


def test_without_followers_the_leader_answers_follower_reads():
    s = script()
    asked = []
    for _ in range(8):
        s.read(Get(b"k"), mode=FOLLOWER)
        for _ in range(3):
            (sent,) = s.poll()
            asked.append(sent.node)
            if sent.node == 1:
                s.answer(sent, [[1, None]])
                break
            s.core.not_sent(sent.outgoing, s.now)
            s.sleep()
    assert asked == [1, 2, 3] + [1] * 7


def test_a_follower_without_a_leader_is_left_for_another():
    s = script()
    s.read(Get(b"k"), mode=FOLLOWER)
    s.refuse(s.poll_one(), Status.READ_ABORTED, leader=1)
    s.sleep()
    assert s.poll_one().node == 2


def test_a_mode_and_a_node_together_ask_that_node():
    s = script()
    s.read(Get(b"k"), node=NodeId(3), mode=FOLLOWER)
    sent = s.poll_one()
    assert (sent.node, sent.request.consistency) == (3, Consistency.FOLLOWER)


def test_modes_have_names():
    assert read_mode("lease") is LEASE
    assert read_mode("stale:0.25") == stale(0.25)
    for text in ("stale", "stale:x", "stale:-1", "fresh"):
        with pytest.raises(ValueError, match=r"stale:|the age is"):
            read_mode(text)


@pytest.mark.parametrize("seconds", [-1, float("nan"), 1e9])
def test_an_age_without_sense_is_refused(seconds):
    with pytest.raises(ValueError, match="the age is"):
        stale(seconds)
