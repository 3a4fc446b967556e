"""What the workloads share whose requests do not depend on earlier replies: echoes, ids, sets and counters."""

from abc import abstractmethod
from collections.abc import Callable, Hashable, Sequence
from typing import Any, ClassVar, override

from cluster.testing.chaos.workloads.base import Client, Exchange
from cluster.testing.chaos.workloads.messages import FINAL_TRIES, MessageWorkload, Request
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.formats.values import freeze
from cluster.testing.check.history import FINAL
from cluster.testing.check.recorder import HistoryRecorder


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

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        yield from self._ask(client, self._request(client))

    @override
    def look(self, reader: Client) -> Exchange:
        """See `MessageWorkload.look`. There is only one kind of request."""
        return self.operate(reader)

    @override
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

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._acknowledged: list[int] = []
        self._uncertain: list[int] = []
        """The arguments of the changes."""
        self._readers: set[str] = set()
        """The clients that have ever got an answer to a read."""
        self.probes: dict[str, Hashable] = {}
        """By client, the answer to its last `probe`; None after an error."""

    @abstractmethod
    def _argument(self, client: Client) -> int:
        """Return the argument of the next change."""

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        if client.rng.getrandbits(1):
            if (yield from self._ask(client, self._read_request(None))).error is None:
                self._readers.add(client.name)
        else:
            (kind, name), value = self._change, self._argument(client)
            outcome = yield from self._ask(client, Request({"type": kind, name: value}, value))
            if not outcome.is_definite:
                (self._uncertain if outcome.error else self._acknowledged).append(value)

    @property
    @override
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return self._change[0], "read"

    @override
    def look(self, reader: Client) -> Exchange:
        """See `MessageWorkload.look`."""
        yield from self._ask(reader, self._read_request(None))

    def probe(self, client: Client) -> Exchange:
        """Make an ordinary read, to learn whether the time for the final reads has come."""
        value = (yield from self._ask(client, self._read_request(None))).value
        self.probes[client.name] = frozenset(map(freeze, value)) if type(value) is list else value

    @property
    def has_converged(self) -> bool:
        """Whether the probes agree and are complete. A client that has never been served need not be now."""
        answers = {x for name, x in self.probes.items() if x is not None or name in self._readers}
        if len(answers) != 1 or (answer := answers.pop()) is None:
            return False
        if isinstance(answer, frozenset):
            return answer.issuperset(self._acknowledged)
        lowest = sum(self._acknowledged) + sum(delta for delta in self._uncertain if delta < 0)
        return answer in range(lowest, lowest + sum(map(abs, self._uncertain)) + 1)

    @property
    def unserved(self) -> list[Client]:
        """The clients whose last probe has failed while another one succeeded. A replica may refuse reads."""
        failed = [one for one in self.clients if self.probes.get(one.name, ()) is None]
        return failed if len(failed) < len(self.clients) else []

    @override
    def final(self, client: Client) -> Exchange:
        """See `Workload.final`."""
        for _ in range(0 if client in self.unserved else FINAL_TRIES):
            if (yield from self._ask(client, self._read_request(FINAL))).error is None:
                return

    def _read_request(self, argument: str | None) -> Request:
        name, check = self._read
        return Request({"type": "read"}, argument, result=name, check=check, is_read=True)
