"""The reads, or the writes, that a pipeline has under way. Without I/O. A reply costs the same however many there are."""

from __future__ import annotations

from collections.abc import Callable

from cluster.client.pace import Pace
from cluster.client.request import Attempt, Flight


class Window:
    """A node answers in order. So only the oldest attempt has a running clock, and passes it on when it ends."""

    __slots__ = ("_timeout", "awaited", "flights", "pace")

    def __init__(self, timeout: Callable[[Flight], int]) -> None:
        """`timeout` returns how long the answer to a request may take once it is the next one due."""
        self._timeout = timeout
        self.flights: dict[Flight, None] = {}
        """The oldest first."""
        self.awaited: dict[int, Flight] = {}
        """Those that do not wait to be sent, by their `current` attempt and in its order."""
        self.pace = Pace()

    def sent(self, flight: Flight, request_id: int, attempt: Attempt) -> None:
        """Wait for the answer to a new attempt."""
        flight.attempts[request_id], self.awaited[request_id] = attempt, flight
        flight.current, flight.sent_at = request_id, attempt.since
        flight.timeout_at = attempt.since + self._timeout(flight)

    def pass_clock(self, request_id: int, since: int) -> None:
        """Let the clock of the attempt after this one start at `since`, unless it has started later."""
        for later, flight in self.awaited.items():
            if later > request_id:
                if since >= (attempt := flight.attempts[later]).since:
                    attempt.since, flight.timeout_at = since, since + self._timeout(flight)
                return

    def stop_waiting(self, flight: Flight) -> None:
        """Wait no longer for the current attempt, if there is one. A late answer still counts."""
        if self.awaited.pop(flight.current, None) and flight.current in flight.attempts:
            self.pass_clock(flight.current, flight.attempts[flight.current].since)
        flight.current = 0
