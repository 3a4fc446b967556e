"""Lets the leases of dead copies expire early, so that a run need not wait a minute for a lock.

A lease first outlasts the restart of its copy. Otherwise the new process would never meet what its predecessor has left
behind, and that is where the bugs are. From then on, the lease's time passes `_SPEED` times as fast.
"""

import contextlib
import math
import threading
from collections.abc import Callable
from typing import Final, override

from cluster.client.api import Client, timeout_for
from cluster.client.connections import Endpoints
from cluster.client.store import Store
from cluster.client.types import ClientError
from cluster.common.closing import Closing
from cluster.common.files.copies import START_S, ServiceFiles, Sighting
from node.kv.model import ReadSummary, RefusedError, Revoke

_SPEED: Final = 20
_WAIT_S_MAX: Final = 30.0
_AWAITED_TTL_S_MAX: Final = 120
"""A longer lease is rather the lifetime of some data than a session. It expires early only if the run still goes on."""
_TICK_S: Final = 0.05


class DeadLeases(Closing):
    """A thread that watches the leases of all copies."""

    def __init__(
        self, files: ServiceFiles, endpoints: Endpoints, now: Callable[[], float], calm_s: float
    ) -> None:
        """A restarted copy has at least `calm_s` to find an old lease."""
        self.expired: list[tuple[float, Sighting]] = []
        """When each lease was made to expire."""
        self._files = files
        self._endpoints = endpoints
        self._now = now
        self._calm_s = calm_s
        self._due_s: dict[Sighting, float] = {}
        self._gone_s: dict[Sighting, float] = {}
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self._thread.start()

    def gone_s(self) -> dict[int, float]:
        """Return, by the serial number of an incarnation, when the last of its leases ended. Infinite if one is left."""
        found: dict[int, float] = {}
        for sighting in self._files.leases().values():
            if sighting.ttl_s <= _AWAITED_TTL_S_MAX:
                gone_s = self._gone_s.get(sighting, math.inf)
                found[sighting.incarnation.serial] = max(
                    found.get(sighting.incarnation.serial, 0.0), gone_s
                )
        return found

    @override
    def close(self) -> None:
        """End the thread."""
        self._is_closed.set()
        self._thread.join()

    def _watch(self) -> None:
        with contextlib.ExitStack() as opened:
            store = None
            while not self._is_closed.wait(_TICK_S):
                if not (orphans := self._orphans()):
                    continue
                if store is None:
                    client = Client(self._endpoints, timeout_for(self._endpoints))
                    store = Store(opened.enter_context(client).allowing_reserved())
                with contextlib.suppress(ClientError, RefusedError):  # the next turn tries again
                    self._expire(store, orphans)

    def _orphans(self) -> list[Sighting]:
        """Return the leases whose holder has died, as far as they may still exist."""
        table = self._files.table()
        leases = (x for x in self._files.leases().values() if x not in self._gone_s)
        return [x for x in leases if table is not None and table.running(x.incarnation) is None]

    def _expire(self, store: Store, orphans: list[Sighting]) -> None:
        existing = store.do(ReadSummary(leases=True)).leases
        incarnations = {sighting.incarnation for sighting in self._files.sightings()}
        for orphan in orphans:
            if orphan.lease not in existing:
                self._gone_s[orphan] = self._now() if orphan in self._due_s else 0.0
                continue
            is_restarted = any(
                x.copy == orphan.incarnation.copy and x > orphan.incarnation for x in incarnations
            )
            wait_s = max(self._calm_s, min(orphan.ttl_s / _SPEED, _WAIT_S_MAX))
            due_s = self._now() + wait_s + (0.0 if is_restarted else START_S)
            self._due_s[orphan] = min(due_s, self._due_s.get(orphan, math.inf))
            if self._now() >= self._due_s[orphan]:
                store.do(Revoke(orphan.lease))
                self.expired.append((self._now(), orphan))
