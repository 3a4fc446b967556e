"""The services keep their promises, and the weak ones keep no more than these."""

import pytest

from cluster.external.maelstrom import services
from cluster.external.maelstrom.services import Services


def ask(world, service, kind, caller="n0", **fields):
    fields = {name.rstrip("_"): value for name, value in fields.items()}
    reply = world.answer(service, caller, {"type": kind, "msg_id": 0, **fields})
    assert reply["in_reply_to"] == 0
    return reply.get("code", reply.get("value", reply["type"]))


@pytest.mark.parametrize("service", ["lin-kv", "seq-kv"])
def test_one_caller_sees_an_ordinary_map(service):
    world, key = Services(), {"a": [1], "b": 2}
    assert ask(world, service, "read", key=key) == 20
    assert ask(world, service, "cas", key=key, from_=0, to=1) == 20
    assert ask(world, service, "cas", key=key, from_=0, to=1, create_if_not_exists=True) == "cas_ok"
    assert ask(world, service, "cas", key=key, from_=True, to=2, create_if_not_exists=True) == 22
    assert ask(world, service, "cas", key=key, from_=1, to=[2]) == "cas_ok"
    assert ask(world, service, "read", key={"b": 2, "a": [1]}) == [2]
    assert ask(world, service, "write", key=key, value=None) == "write_ok"
    assert ask(world, service, "read", key=key) is None


def lags(service, seed):
    """Return what n1 reads after each write of n0, which counts up from 100."""
    world, seen = Services(seed), []
    for value in range(100, 300):
        ask(world, service, "write", key="x", value=value)
        seen.append(ask(world, service, "read", "n1", key="x"))
    return world, seen


def test_lin_kv_is_never_stale():
    assert lags("lin-kv", 1)[1] == list(range(100, 300))


def test_seq_kv_is_stale_but_never_goes_back_and_a_write_catches_up():
    world, seen = lags("seq-kv", 1)
    assert seen == sorted(seen) != list(range(100, 300))
    assert seen == lags("seq-kv", 1)[1] != lags("seq-kv", 2)[1]
    for caller in "abcdefgh":
        assert ask(world, "seq-kv", "read", caller, key="x") >= 300 - 32
        ask(world, "seq-kv", "write", caller, key=caller, value=1)
        assert ask(world, "seq-kv", "read", caller, key="x") == 299


def test_seq_kv_never_swaps_a_stale_value():
    world, _ = lags("seq-kv", 1)
    assert {ask(world, "seq-kv", "cas", f"n{n}", key="x", from_=298, to=0) for n in range(200)} == {
        22
    }


def test_lww_kv_goes_back_and_converges_on_the_last_write():
    world, seen = lags("lww-kv", 1)
    assert seen != list(range(100, 300))
    assert [ask(world, "lww-kv", "read", key="x") for _ in range(80)][40:] == [299] * 40


def test_timestamps_count_from_zero():
    world = Services()
    assert [world.answer("lin-tso", f"n{n}", {"type": "ts"})["ts"] for n in range(3)] == [0, 1, 2]


def test_bad_requests_and_a_full_store_get_definite_errors(monkeypatch):
    world = Services()
    assert ask(world, "lin-kv", ["ts"]) == ask(world, "lin-tso", "read", key=1) == 10
    assert ask(world, "seq-kv", "read") == 12
    monkeypatch.setattr(services, "STORE_BYTES_MAX", 1000)
    assert ask(world, "lin-kv", "write", key=1, value="x" * 500) == "write_ok"
    assert ask(world, "lin-kv", "write", key=1, value="y" * 500) == "write_ok"
    assert ask(world, "lin-kv", "write", key=2, value="z" * 500) == 14
    assert ask(world, "lin-kv", "read", key=2) == 20
