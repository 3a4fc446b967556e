"""The workload txn-rw-register: transactions of reads and of unique writes."""

import json
from collections.abc import Hashable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, ClassVar, Final, override

from cluster.testing.chaos.workloads.base import Client, Exchange
from cluster.testing.chaos.workloads.keys import Keys, ReadBack
from cluster.testing.chaos.workloads.messages import MalformedError, MessageWorkload, Request, array
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.data_types import rw_register
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.formats.values import freeze
from cluster.testing.check.recorder import HistoryRecorder

_KEYS: Final = 10


class RwRegister(MessageWorkload):
    """Each step reads or writes a register. Some keys are much more popular, so transactions conflict."""

    model = "rw-register"
    requests = "`txn {txn}` → `{txn}`, with the reads filled in (null for a key without a value)"
    promise = "The `--consistency-models`. A model that raftdeck cannot check is refused."
    levels: ClassVar[Sequence[Consistency]] = rw_register.LEVELS
    _write: ClassVar[str] = "w"

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._keys = Keys(options.key_count or _KEYS, options.max_writes_per_key)
        self._read_back = ReadBack()
        self._changed = 0
        """The key of the last acknowledged write."""
        self._latest: dict[tuple[str, int], frozenset[int]] = {}
        """By node and key, the acknowledged values that no later write through that node has replaced."""
        self._replaced: set[tuple[int, int]] = set()
        """The others, as key and value. Weak levels may order the writes of different nodes in any way."""

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        rng = client.rng
        steps: list[list[Any]] = []
        active = self._keys.active
        for _ in range(rng.randint(1, self.options.max_txn_length)):
            key = active[int(rng.expovariate(4 / len(active))) % len(active)]
            is_read = rng.getrandbits(1)
            steps.append(["r", key, None] if is_read else [self._write, key, self._keys.write(key)])
        older = {key: self._latest.get((client.node, key), frozenset()) for _, key, _ in steps}
        if (yield from self._ask(client, self._request(steps))).error is not None:
            return
        # A weaker level allows any read to be stale, so its judge cannot tell that a write is lost.
        is_judged = self.options.consistency is Consistency.STRICT
        for f, key, value in steps:
            if f != "r":
                self._changed = key
                self._read_back.wrote(key, *(() if is_judged else self._shown([value])))
            if f == "w" and not is_judged:
                self._replace(client.node, key, older[key], value)

    @property
    @override
    def forbids_stale_reads(self) -> bool:
        """See `MessageWorkload.forbids_stale_reads`."""
        return self.options.consistency is Consistency.STRICT

    @override
    def look(self, reader: Client) -> Exchange:
        """Read the key that changed last."""
        request = self._request([["r", self._changed, None]])
        yield from self._ask(reader, replace(request, is_read=True))

    @override
    def spare_written(self) -> None:
        """See `Workload.spare_written`."""
        self._keys.retire_all()

    def _replace(self, node: str, key: int, older: frozenset[int], value: int) -> None:
        self._replaced.update((key, old) for old in older)
        self._latest[node, key] = self._latest.get((node, key), frozenset()) - older | {value}

    @override
    def final(self, client: Client) -> Exchange:
        """Read every key that was written, until a transaction fails."""
        for keys in self._read_back.batches(client.node, self.options.max_txn_length):
            request = self._request([["r", key, None] for key in keys])
            outcome = yield from self._ask(client, replace(request, is_read=True))
            if outcome.error is not None:
                return
            for _, key, value in outcome.value:
                # Without a restart, an old value comes from late replication, which weak levels allow.
                if not (self.has_restarts and (key, freeze(value)) in self._replaced):
                    self._read_back.read(key, *self._shown(value))

    @override
    def unconfirmed(self) -> str:
        """See `Workload.unconfirmed`."""
        return self._read_back.unconfirmed()

    def _shown(self, value: Any) -> list[Hashable]:
        """Return what a read shows of the writes to its key. Of a register: only that there was one."""
        return [] if value is None else ["written"]

    def _request(self, steps: list[list[Any]]) -> Request:
        body = {"type": "txn", "txn": [list(step) for step in steps]}
        return Request(body, steps, result="txn", check=partial(self._completed, steps))

    def _completed(self, steps: list[list[Any]], value: Any) -> list[Any]:
        """Return the steps of a reply, if they are those of the request with the reads filled in."""
        answered = array(value)
        if len(answered) != len(steps):
            raise MalformedError(f"the request had {len(steps)} steps, not {len(answered)}")
        for asked, step in zip(steps, answered, strict=True):
            same = 2 if asked[0] == "r" else 3
            if len(array(step)) != 3 or step[:same] != asked[:same]:
                raise MalformedError(f"{json.dumps(step):.60} does not answer {json.dumps(asked)}")
            if asked[0] == "r":
                self._check_read(step[2])
        return answered

    def _check_read(self, value: Any) -> None:
        """Accept any value. The judge finds one that nobody wrote."""
