"""Replicas of the key-value machine that apply the same commands."""

import struct

from cluster.client.paging import dialogue
from node.config import NodeConfig
from node.kv import commands, model
from node.kv.machine import KeyValueMachine
from node.kv.model import (
    Compare,
    Delete,
    Grant,
    KeepAlive,
    Put,
    Revoke,
    Select,
    TimeToLive,
    Txn,
)
from node.raft.types import BatchMeta, Index, Term

ALL = b"\0", b"\0"
KEYS = [b"a", b"a\0", b"b", b"c", b"d", b"e" * 4096]


class Replicas:
    """Machines that get the same log, and must give the same answers."""

    def __init__(self, *machines: KeyValueMachine, history_bytes: int = 1 << 24) -> None:
        self.machines = [KeyValueMachine(), *machines]
        self.index = self.seq = self.time_ms = 0
        self.apply(commands.encode_open_session(), commands.encode_noop(history_bytes))

    def apply(self, *entries):
        body = struct.pack(f"<{len(entries)}I", *map(len, entries)) + b"".join(entries)
        meta = BatchMeta(Term(1), Index(self.index + 1), len(entries), len(body))
        self.index += len(entries)
        first, *others = (machine.apply(meta, self.time_ms, body) for machine in self.machines)
        assert all(other == first for other in others)
        return first

    def entry(self, request):
        self.seq += 1
        operation = (
            request if isinstance(request, commands.Operation) else commands.request(request)
        )
        return commands.encode(operation, 1, self.seq, max(1, self.seq - 5))

    def do(self, request):
        return model.result_of(self.apply(self.entry(request))[0])

    def read(self, request, between=lambda: None):
        queries = dialogue(request)
        try:
            query = next(queries)
            while True:
                answer = self.machines[-1].query([3, model.pack(query)])
                assert isinstance(answer, list)
                between()
                query = queries.send(model.unpack_result(answer[0]).accepted())
        except StopIteration as end:
            return end.value

    def keys(self, revision=0):
        return [item.key for item in self.read(Select(*ALL, revision)).items]

    def wait(self, ms):
        self.time_ms += ms
        self.apply(commands.encode_noop())


def drawn(rng):
    (key, other), value, lease = rng.sample(KEYS, 2), rng.randbytes(3), rng.randint(1, 2)
    return rng.choice([
        commands.put(key, value), commands.put(other, value), commands.delete(key),
        commands.batch([commands.put(key, value), commands.delete(key), commands.put(key, b"")]),
        Put(key, value, lease, previous=True), Delete(key, other, previous=True),
        Grant(2, lease), KeepAlive(lease), Revoke(lease), TimeToLive(lease, keys=True),
        Txn([Compare(key, "version", ">", 1)], [Delete(key), Put(other, value), Select(*ALL)], [Put(key)]),
    ])  # fmt: skip


def config_of(tmp_path, engine):
    tmp_path.mkdir(exist_ok=True)
    return NodeConfig("0" * 32, "test", 1, (1,), tmp_path, tmp_path, engine=engine)
