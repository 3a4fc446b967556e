"""What the workloads share whose requests do not depend on earlier replies: echoes, ids, sets and counters."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable
from typing import Any, ClassVar

from cluster.chaos.workloads.base import Client, Exchange
from cluster.chaos.workloads.messages import FINAL_TRIES, MessageWorkload, Request
from cluster.chaos.workloads.options import Options
from cluster.check.anomalies import FINAL
from cluster.check.recorder import HistoryRecorder


class Answering(MessageWorkload):
    """There is nothing to read back, so the final requests are like all others."""

    _has_state = False
    _final_requests: ClassVar[int] = 1

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._answered: set[str] = set()
        """The nodes that have answered a final request."""

    @abstractmethod
    def _request(self, client: Client) -> Request:
        """Return the next request."""

    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        yield from self._ask(client, self._request(client))

    def final(self, client: Client) -> Exchange:
        """See `Workload.final`."""
        for _ in range(0 if client.node in self._answered else self._final_requests):
            if (yield from self._ask(client, self._request(client))).error is not None:
                return
            self._answered.add(client.node)


class Converging(MessageWorkload):
    """Half of the operations change a replicated value, and half read it."""

    has_final_phase = True
    _change: ClassVar[tuple[str, str]]
    """The type of the request that changes the value, and the name of its field."""
    _read: ClassVar[tuple[str, Callable[[Any], Any]]]
    """The field of `read_ok`, and its check."""

    @abstractmethod
    def _argument(self, client: Client) -> int:
        """Return the argument of the next change."""

    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        if client.rng.getrandbits(1):
            yield from self._ask(client, self._read_request(None))
        else:
            (kind, name), value = self._change, self._argument(client)
            yield from self._ask(client, Request({"type": kind, name: value}, value))

    def final(self, client: Client) -> Exchange:
        """See `Workload.final`."""
        for _ in range(FINAL_TRIES):
            if (yield from self._ask(client, self._read_request(FINAL))).error is None:
                return

    def _read_request(self, argument: str | None) -> Request:
        name, check = self._read
        return Request({"type": "read"}, argument, result=name, check=check, is_read=True)
