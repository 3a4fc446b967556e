"""The reads, or the writes, that a pipeline has under way. Without I/O. A reply costs the same however many there are.

Each sending of a request (a `Flight`) is an *attempt* with its own request id. The *clock* of an attempt measures
its timeout. It restarts when the attempt before it is answered, so that waiting in line does not count.
"""

from collections.abc import Callable, Sequence

from cluster.client.pace import Pace
from cluster.client.request import Attempt, Flight
from node.raft.types import NodeId


class Window:
    """The unfinished requests of one kind, and the clocks of their timeouts.

    A node answers in order. So only the oldest attempt has a running clock, and passes it on when it ends.
    """

    __slots__ = ("_timeout", "awaited", "flights", "pace")

    def __init__(self, timeout: Callable[[Flight], int]) -> None:
        """`timeout` returns how long the answer to a request may take once it is the next one due."""
        self._timeout = timeout
        self.flights: dict[Flight, None] = {}
        """All unfinished requests, the oldest first."""
        self.awaited: dict[int, Flight] = {}
        """The requests that were sent, by the id of their `current` attempt and in the order of these ids."""
        self.pace = Pace()

    def start_attempts(
        self, flights: Sequence[Flight], first_id: int, node: NodeId, now: int
    ) -> None:
        """Record that `flights` are sent to `node`, with request ids from `first_id` on, and start their timeouts.

        All of them get the timeout that is computed for the first.
        """
        timeout_at = now + self._timeout(flights[0])
        for request_id, flight in enumerate(flights, first_id):
            if not flight.number:  # its first attempt
                flight.number = request_id
                self.flights[flight] = None
            flight.attempts[request_id] = Attempt(node, now)
            flight.current = request_id
            flight.sent_at = now
            flight.timeout_at = timeout_at
            self.awaited[request_id] = flight

    def pass_clock(self, request_id: int, since: int) -> None:
        """Restart the timeout of the first awaited attempt after `request_id`, so that it counts from `since`.

        Leave it alone if it already counts from a later time.
        """
        for later_id, flight in self.awaited.items():
            if later_id > request_id:
                attempt = flight.attempts[later_id]
                if since >= attempt.since:
                    attempt.since = since
                    flight.timeout_at = since + self._timeout(flight)
                return

    def stop_waiting(self, flight: Flight) -> None:
        """Stop waiting for the current attempt of a request, if it has one. A late answer to it is still accepted.

        If the attempt is unanswered, the timeout of the next request in line counts from when this attempt's began.
        """
        # `current` is the request id of the awaited attempt, or 0 if there is none.
        request_id = flight.current
        flight.current = 0
        was_awaited = self.awaited.pop(request_id, None) is not None
        if was_awaited and request_id in flight.attempts:  # unanswered, so it still has the clock
            self.pass_clock(request_id, flight.attempts[request_id].since)
