"""Shares the port among its clients, so that no client can keep the others out.

A connection has only a part of all slots. A program may open many connections, though, and leave their streams
unread. So if all slots are taken, a newcomer gets that of an unread stream. The newest such stream loses its slot,
because the older ones did not fill the port.
"""

import asyncio
import time
from typing import Final, Protocol

from cluster.services.flight.failures import CallError, exceeded
from cluster.services.flight.limits import QUEUED_S_MAX, UNREAD_S_MAX, Capacity

_LOOK_S: Final = 0.5
"""How often a waiting call looks for a stream that has become unread."""


class Holder(Protocol):
    """One call."""

    client: str
    unread_since: float | None
    """Since when it waits for its client to read (`time.monotonic`)."""

    def end(self, error: CallError) -> None:
        """Free all that it holds, also its slots. Its client gets `error` when it reads on."""


class Slots:
    """For the thread of the event loop."""

    def __init__(self, capacity: Capacity, *, queued_s: float = QUEUED_S_MAX) -> None:
        self._capacity, self._queued_s = capacity, queued_s
        self._holders: list[Holder] = []
        self._waiting: dict[Holder, asyncio.Event] = {}

    def __len__(self) -> int:
        """Count the slots that are taken."""
        return len(self._holders)

    async def take(self, holder: Holder) -> None:
        """Wait for a slot. Raises `CallError` if none becomes free in time."""
        seated = self._waiting[holder] = asyncio.Event()
        deadline = time.monotonic() + self._queued_s
        try:
            while True:
                self._admit()
                if not seated.is_set() and self._is_within_quota(holder):
                    self._end_an_unread_stream()
                if seated.is_set():
                    return
                if time.monotonic() >= deadline:
                    raise CallError("UNAVAILABLE", self._why_refused(holder))
                await _wait(seated)
        finally:
            self._waiting.pop(holder, None)

    def release(self, holder: Holder) -> None:
        """Free its slot, if it has one."""
        if holder in self._holders:
            self._holders.remove(holder)
            self._admit()

    def _held_by(self, holder: Holder) -> int:
        return sum(each.client == holder.client for each in self._holders)

    def _is_within_quota(self, holder: Holder) -> bool:
        return self._held_by(holder) < self._capacity.per_client

    def _admit(self) -> None:
        """Give each free slot to the client that has the fewest, and among those to the first that came."""
        while self._waiting and len(self) < self._capacity.total:
            if not self._is_within_quota(holder := min(self._waiting, key=self._held_by)):
                return
            self._holders.append(holder)
            self._waiting.pop(holder).set()

    def _end_an_unread_stream(self) -> None:
        name, _, total = self._capacity
        for each in reversed(self._holders):
            since = each.unread_since
            if since is not None and (unread_s := time.monotonic() - since) >= UNREAD_S_MAX:
                text = (
                    f"the stream is incomplete: it was not read for {unread_s:.0f} s while {total} {name}"
                    " were open, and another call needed its place; read or cancel the streams that you open"
                )
                each.end(exceeded(text))
                return

    def _why_refused(self, holder: Holder) -> str:
        name, per_client, total = self._capacity
        if self._is_within_quota(holder):
            return f"{total} other {name} are open, which is the limit of this gateway; try again later"
        return f"{per_client} other {name} are open on this connection; read them to their end, or cancel them"


async def _wait(event: asyncio.Event) -> None:
    try:
        async with asyncio.timeout(_LOOK_S):
            await event.wait()
    except TimeoutError:
        return
