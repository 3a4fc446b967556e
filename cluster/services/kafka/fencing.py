"""The fence against a deposed coordinator.

Kafka's EndTxn does not say which transaction it ends. It may wait in the socket of a frozen broker, while its client
finishes that transaction at another broker and begins the next one. After the thaw, the first broker is the
coordinator again. An old offset commit can overwrite a newer one in the same way. Two rules prevent both:

1. A coordinator first writes the key `/dlog/tenures/KIND/NAME`. This begins its *tenure*. Each of its writes
   compares the revision of that key, so none succeeds after another broker has begun a tenure.
2. It refuses a request that may have arrived before its tenure began. A client that still waits sends it again.

So no other broker has written for this name between the arrival of a request and its effect.

`/dlog/tenures/silences/G` has the seconds that each member of the group G has been silent since its coordinator moved.
"""

import threading
import time
from dataclasses import dataclass
from typing import Final

from kafka import errors

from cluster.client.dlog.admin import Admin
from cluster.client.dlog.groups import TENURES, checked
from cluster.client.dlog.map import Map
from cluster.services.kafka.brokers import Brokers
from cluster.services.kafka.wire import CodeError
from node.kv.model import Compare, Put

LOADING: Final = errors.CoordinatorLoadInProgressError
"""Every client tries again after this."""
TENURES_MAX: Final = 16_384
"""Beyond this, the oldest one is forgotten. That costs its client one retry."""
_LOCKS: Final = 256


@dataclass(slots=True)
class CoordinatorTerm:
    """The time in which this broker alone writes for one name."""

    map: Map
    """Its changes fail with NOT_COORDINATOR after the tenure."""
    began_at: float
    """Monotonic seconds; 0 if no broker has coordinated the name before."""
    is_over: bool = False

    def admit(self, arrived_after: float) -> None:
        """Raise `CodeError` for a request that may be older than the tenure."""
        if arrived_after < self.began_at:
            raise CodeError(LOADING)


class Fencing:
    """Those of one broker, for one kind of name. Any thread may use it."""

    def __init__(self, admin: Admin, brokers: Brokers, kind: str) -> None:
        self._run, self._map = admin.session.run, admin.session.map_of(admin.map)
        self._brokers, self._kind = brokers, kind
        self._held: dict[str, CoordinatorTerm] = {}
        self._lock = threading.Lock()
        self._turns = [threading.RLock() for _ in range(_LOCKS)]

    def turn(self, name: str) -> threading.RLock:
        """Return the lock of a name."""
        return self._turns[hash(name) % _LOCKS]

    def of(self, name: str) -> CoordinatorTerm:
        """Return the tenure for a name, and begin one if necessary. Raises `ClientError`."""
        self._brokers.require(checked(name))
        with self.turn(name):
            tenure = self._held.get(name)
            if tenure is None or tenure.is_over:
                tenure = self._begin(name)
                with self._lock:
                    self._held[name] = tenure
                    if len(self._held) > TENURES_MAX:
                        del self._held[next(iter(self._held))]
            return tenure

    def _begin(self, name: str) -> CoordinatorTerm:
        key = TENURES + f"{self._kind}/{name}".encode()
        put, began_at = Put(key, b"%d" % self._brokers.node), 0.0
        revision = self._run(self._map.change, [Compare(key, "version", "=", 0)], [put])
        if not revision:
            revision, began_at = self._run(self._map.change, [], [put]), time.monotonic()

        def deposed() -> CodeError:
            tenure.is_over = True
            return CodeError(errors.NotCoordinatorError)

        guard = Compare(key, "mod_revision", "=", revision)
        tenure = CoordinatorTerm(self._map.fenced(guard, deposed), began_at)
        return tenure

    def give_up(self, *, everything: bool) -> None:
        """Forget the names that another broker coordinates now, or all. It does not block."""
        with self._lock:
            for name in list(self._held):
                if everything or not self._brokers.coordinates(name):
                    self._held.pop(name).is_over = True
