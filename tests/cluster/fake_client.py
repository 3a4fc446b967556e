"""What a `Load` needs of a client, without a cluster: answers come at once, or when a test gives them."""

from collections.abc import Sequence
from typing import Any

from cluster.client.bulk import BulkResult, GetResults, KeyList, PutList
from cluster.client.future import ClientFuture
from cluster.client.types import ClientError, Completion, GetResult, ReadMode, Ticket
from node.kv.outcomes import Outcome, Outcomes


class FakeClient:
    """Remembers what is submitted. With `prompt` it acknowledges everything at once."""

    def __init__(self, *, prompt: bool = True) -> None:
        self.prompt = prompt
        self.bulks: list[int] = []
        """How many puts were submitted together, each time."""
        self._waiting: list[tuple[ClientFuture[Any], Any]] = []

    def put_many_nowait(
        self, items: Sequence[tuple[bytes, bytes]], timeout_s: float
    ) -> ClientFuture[BulkResult[Outcome]]:
        """Take puts."""
        self.bulks.append(len(items))
        outcomes = Outcomes([Outcome(0, 1)] * len(items))
        return self._take(
            PutList(items), BulkResult(len(items), [(range(len(items)), outcomes)], {})
        )

    def put_nowait(self, key: bytes, value: bytes, timeout_s: float) -> ClientFuture[Outcome]:
        """Take one put."""
        self.bulks.append(1)
        return self._take(None, Outcome(0, 1))

    def get_many_nowait(
        self, keys: Sequence[bytes], timeout_s: float, *, mode: ReadMode | None
    ) -> ClientFuture[BulkResult[GetResult]]:
        """Take gets; the keys are absent."""
        results = GetResults([[1, None]] * len(keys))
        return self._take(KeyList(keys), BulkResult(len(keys), [(range(len(keys)), results)], {}))

    def answer(self, error: ClientError | None = None) -> None:
        """Let everything that waits succeed, or fail with `error`."""
        waiting, self._waiting = self._waiting, []
        for future, result in waiting:
            future.complete(Completion(Ticket(0), None if error else result, error))

    def _take(self, subject: Any, result: Any) -> ClientFuture[Any]:
        future: ClientFuture[Any] = ClientFuture(subject, 0, None)
        self._waiting.append((future, result))
        if self.prompt:
            self.answer()
        return future
