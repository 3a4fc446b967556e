"""Recognises a flood of messages, by one guest's rate or by its backlog. No I/O.

A guest that sends in a loop shows in its rate. Guests that multiply each other's messages do not: they share
the CPU, so each of them is slow, and its backlog grows instead. A single burst, as after a pause, is neither.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from cluster.external.maelstrom.wire import Head, MistakeError
from wal.common.quantities import SECOND

WINDOW_S: Final = 5
SENT_MAX: Final = 100_000
"""Messages within `WINDOW_S`, beyond one for each request of a client. They keep a core busy."""
BACKLOG_MIN: Final = 10_000
"""Messages that wait for the guest. It needs about a second for them."""


class FloodWatch:
    """The traffic of one guest."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._window_ns = self._looked_ns = now_ns()
        self._sent = 0
        self._newest: tuple[Head, str] | None = None
        self._backlogs: deque[int] = deque(maxlen=WINDOW_S + 1)
        """One for each second, the newest last."""

    def asked(self) -> None:
        """Count a client's request."""
        self._sent -= 1

    def sent(self, head: Head, dest: str) -> None:
        """Count a message of the guest. Raises `MistakeError`."""
        self._sent += 1
        self._newest = head, dest
        if self._sent >= SENT_MAX:
            began_ns, self._window_ns, self._sent = self._window_ns, self._now_ns(), 0
            if self._window_ns < began_ns + WINDOW_S * SECOND:
                raise self._mistake(f"sent {SENT_MAX:,} messages within {WINDOW_S} s")

    def look(self, backlog: Callable[[], int]) -> None:
        """Call this at least once a second. Raises `MistakeError`."""
        if (now := self._now_ns()) < self._looked_ns + SECOND:
            return
        self._looked_ns, seen = now, self._backlogs
        seen.append(backlog())
        if len(seen) > WINDOW_S and BACKLOG_MIN <= seen[0] < seen[WINDOW_S // 2 + 1] < seen[-1]:
            newest = seen[-1]
            seen.clear()
            raise self._mistake(
                f"falls further and further behind: {newest:,} messages wait for it"
            )

    def _mistake(self, what: str) -> MistakeError:
        if self._newest is not None:
            what += f"; it last sent {self._newest[0].kind} to {self._newest[1]:.40}"
        return MistakeError(
            "flood",
            f"{what}; look for a loop without a pause, or for messages that cause each other without"
            " end, such as gossip that is passed on although the node has seen it before",
        )
