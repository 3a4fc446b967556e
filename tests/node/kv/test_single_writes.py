"""Writes without a session: one entry each, and applied at most once whatever the clocks say."""

import random
import struct
from functools import partial

import pytest

from node.kv import commands, sessions
from node.kv.commands import SINGLE_ID_MIN, OutcomeCode, encode, encode_single
from node.kv.machine import KeyValueMachine
from node.kv.sessions import SessionBounds
from node.limits import SINGLE_WRITES_MAX
from node.raft.types import BatchMeta, Index, Term


def apply(machine, entry):
    body = struct.pack("<I", len(entry)) + entry
    meta = BatchMeta(Term(1), Index(machine.state.head().index + 1), 1, len(body))
    return machine.apply(meta, 0, body)[0]


def put(nonce, clock):
    return encode_single(commands.put(b"k", b"v"), nonce, clock)


def test_a_copy_gets_the_first_answer_and_no_session_stays_open():
    machine = KeyValueMachine()
    removal = encode_single(commands.delete(b"k"), 2, 5)
    entries = (removal, put(1, 7), removal, put(1, 7))
    answers = [(x.code, x.revision) for x in (apply(machine, entry) for entry in entries)]
    assert answers == [(OutcomeCode.ABSENT, 0), (OutcomeCode.OK, 1)] * 2
    assert (len(machine), machine.revision, machine.sessions) == (1, 1, 0)


def test_a_forgotten_write_is_refused_and_a_later_one_is_applied():
    machine = KeyValueMachine()
    for number in range(1, SINGLE_WRITES_MAX + 2):
        assert apply(machine, put(number, number)).revision == number
    assert apply(machine, put(1, 1)).code == OutcomeCode.SESSION_EXPIRED
    assert apply(machine, put(2, 2)).revision == 2
    assert machine.revision == SINGLE_WRITES_MAX + 1


@pytest.mark.parametrize("seed", range(20))
def test_no_clock_eviction_or_snapshot_lets_a_write_be_applied_twice(seed, monkeypatch):
    monkeypatch.setattr(sessions, "SINGLE_WRITES_MAX", 4)
    draw, bounds = random.Random(seed), SessionBounds(sessions=2)
    steady, restored = KeyValueMachine(bounds), KeyValueMachine(bounds)
    writes, applied = [], []
    for number in range(1, 200):
        writes.append(put(number, max(1, number // 2 + draw.randint(-4, 4))))
        known = SINGLE_ID_MIN | draw.randint(1, number)
        others = (commands.encode_open_session(), commands.encode_close_session(known, 1))
        others += (encode(commands.put(b"k", b"v"), known, 1 << 40, 1 << 40),)
        for entry in (writes[-1], draw.choice(writes[-9:]), draw.choice(others)):
            before = steady.revision
            assert apply(steady, entry) == apply(restored, entry)
            applied += [entry] * (steady.revision - before)
        if draw.random() < 0.2:
            restored = KeyValueMachine.restore(
                iter(partial(restored.freeze().next_chunk, 64), None), bounds
            )
    assert 50 < len(applied) == len(set(applied)) < len(writes)
    assert set(applied) <= set(writes)
