"""The workload lock."""

import contextlib
from random import Random
from typing import Final, override

from cluster.client.types import ClientError
from cluster.testing.chaos.workloads.base import Pause, Routine
from cluster.testing.chaos.workloads.built_in.register import Register
from cluster.testing.chaos.workloads.requests import Acquire, Get, Put
from cluster.testing.chaos.workloads.store import ask
from node.kv import model

PAUSE_EVERY: Final = 25
"""Of so many holders of a lock, one pauses for longer than its lease."""
LOCK_WAIT_S: Final = 0.1
_REQUESTS: Final = 10
"""A lease must last for the holder's five requests, each of which may wait for one of another client."""


class Locked(Register):
    """Counters that only the holder of their lock may raise."""

    model = "lock"
    requests = "locks with leases, and writes with fencing tokens"
    promise = "Two holders of a lock never both write."
    apis = ("raftdeck",)
    needs_one_group = True

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Take a lock, read its counter, perhaps pause, and write: once without fencing, once with it."""
        which = self._skewed(rng)
        ttl_s = model.TTL_S_MIN + round(_REQUESTS * self.options.answer_s)
        key, lease = self._key(which), (yield model.Grant(ttl_s)).lease
        try:
            held = yield Acquire(key + b"lock", lease, LOCK_WAIT_S)
            item = (yield Get(key)).item
            following = 1 + int(item.value if item else 0)
            if next(self._numbers) % PAUSE_EVERY == 0:
                yield Pause(1.25 * ttl_s)
            value, told = self._value(following), (held.token, following)
            yield from self._write("unfenced", which, told, ask(Put(key + b"unfenced", value)))
            fenced = model.Txn([held.guard], [model.Put(key, value)])
            is_done = yield from self._write("write", which, told, ask(fenced))
        except TimeoutError, model.RefusedError, ClientError:
            is_done = False
        with contextlib.suppress(model.RefusedError):  # it has ended
            yield model.Revoke(lease)
        return is_done
