"""The state machine remembers which entries have changed nothing."""

import struct

from node.kv import commands, effects, model
from node.kv.effects import Effect, Effects
from node.kv.machine import KeyValueMachine
from node.raft.types import BatchMeta


def apply(machine, base, *entries):
    body = struct.pack(f"<{len(entries)}I", *map(len, entries)) + b"".join(entries)
    machine.apply(BatchMeta(1, base, len(entries), len(body)), 0, body)


def test_each_reason_is_told_apart():
    machine = KeyValueMachine()
    apply(machine, 1, commands.encode_open_session())
    put, read = commands.put(b"k", b"1"), model.Txn([], [model.Select(b"k")], [])
    cases = [
        (put, 1, Effect.APPLIED),
        (put, 1, Effect.RETRY),
        (commands.cas(b"k", b"0", b"2"), 2, Effect.CONFLICT),
        (commands.delete(b"other"), 3, Effect.ABSENT),
        (commands.request(model.Put(b"k", b"2", 255)), 4, Effect.REFUSED),
        (commands.request(read), 5, Effect.NO_WRITE),
        (commands.request(model.Grant(5, 254)), 6, Effect.APPLIED),
        (commands.request(model.Grant(5, 254)), 6, Effect.RETRY),
        (
            commands.request(model.Txn([model.Compare(b"k", "version", "=", 0)], [], [])),
            7,
            Effect.CONFLICT,
        ),
        (commands.request(model.TimeToLive(254)), 8, Effect.NO_WRITE),
    ]
    entries = [commands.encode(operation, 1, seq, 1) for operation, seq, _ in cases]
    apply(machine, 2, *entries, commands.encode(put, 77, 1, 1), b"junk")
    known = Effects.unpacked(*machine.effects.packed())
    assert [known.of(index) for index in range(2, len(cases) + 5)] == [
        *(effect for *_, effect in cases),
        Effect.EXPIRED,
        Effect.UNDECODABLE,
        None,
    ]


def test_what_is_forgotten_is_unknown_and_not_applied(monkeypatch):
    monkeypatch.setattr(effects, "ENTRIES_MAX", 4)
    machine = KeyValueMachine()
    for index in range(1, 21):
        apply(machine, index, b"junk")
    assert {machine.effects.of(index) for index in range(1, 21)} == {None, Effect.UNDECODABLE}
    assert len(machine.effects.known) <= 4
