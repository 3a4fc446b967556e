"""The workload watch."""

import contextlib
from collections.abc import Hashable
from random import Random
from typing import Final, override

from cluster.client.types import ClientError, prefix_end
from cluster.testing.chaos.workloads.base import Routine
from cluster.testing.chaos.workloads.built_in.register import Register
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.chaos.workloads.store import GENERATION, ask
from cluster.testing.check.recorder import HistoryRecorder
from node.kv import model
from node.kv.model import KeyEvent

KEPT_REVISIONS: Final = 150
"""What the workload `watch` leaves when it compacts. A slow watcher may be twice as far behind."""


class Watched(Register):
    """Transactions on two keys, compactions, and watchers that ask another node each time.

    Watcher 0 sees all keys. Each other one sees only the key of its number.
    """

    model = "watch"
    requests = "transactions, compactions and watches"
    promise = "No event is lost, duplicated, split or reordered, and revisions never decrease."
    apis = ("raftdeck", "etcd")
    needs_one_group = True
    needs_few_keys = True

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._following = [1] * options.keys
        """The next revision of each watcher."""

    @override
    def change(self, rng: Random) -> Routine[bool]:
        """Put one key, and put or delete another one. Sometimes compact, or set a watcher back."""
        number = next(self._numbers)
        if number % GENERATION == 0:
            with contextlib.suppress(model.RefusedError):  # it is compacted already
                yield model.Compact(self._following[0] - KEPT_REVISIONS)
        one, other = rng.sample(range(self.options.keys), 2)
        if number % 10 == 0:
            self._following[one] -= rng.randrange(2 * KEPT_REVISIONS)
        changes = (one, number), (other, rng.choice((number, None)))
        steps = [
            model.Put(self._key(key), self._value(value)) if value else model.Delete(self._key(key))
            for key, value in changes
        ]
        return (yield from self._write("write", 0, changes, ask(model.Txn(then=steps))))

    @override
    def read(self, which: int, name: str | None = None) -> Routine[bool]:
        """Let a watcher get its next events."""
        first = max(1, self._following[which])
        start = self._key(which) if which else self.options.prefix
        process = self._recorder.invoke("read", which, (first, which or None), name=name)
        try:
            result: model.StoreResult = yield model.ReadEvents(start, prefix_end(start), first)
        except (ClientError, model.RefusedError) as error:
            self._recorder.fail(process, str(error))
            if isinstance(error, model.RefusedError):
                self._following[which] = error.oldest
            return False
        self._following[which] = following = result.next_event[0]
        self._recorder.ok(process, (following - 1, tuple(map(self._event, result.events))))
        return following > result.revision

    def _event(self, event: KeyEvent) -> Hashable:
        items = event.item, event.previous
        values = (self._name(item.value) if item and item.version else None for item in items)
        return event.item.mod_revision, int(event.item.key[len(self.options.prefix) : -1]), *values
