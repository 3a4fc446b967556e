"""Repeats the last reads of a user's workload across one more crash of all nodes.

The clients go on writing after a fault, and raftdeck cannot steer a user's writes to new keys. So they may overwrite
what a crash has lost before anything reads it. Here no write comes between the crash and the reads.

`judge` does not see these reads. If no node repeats an answer, `judging` calls it a second time, with the new answer in
place of the one that `final` got. If it then finds a problem, a third call also shows it the outage, as one failed and
one unanswered read. The run fails only if a problem remains. Without a `Model`, only the reads before the first write
of `final` are repeated, so that a cache may forget what `final` has put into it.
"""

from collections.abc import Callable, Hashable, Iterable
from typing import Final

from cluster.external.maelstrom.services import Body
from cluster.testing.chaos.workloads.base import Client, Exchange, Pause, Routine
from cluster.testing.chaos.workloads.own.interface import WorkloadReply
from cluster.testing.chaos.workloads.own.model import AFTER_CRASH, BEFORE_CRASH
from cluster.testing.check.formats.values import freeze

ANSWER_S: Final = 30.0
"""The nodes get this long for each further answer, plus three times the time to settle."""
_PAUSE_S: Final = 0.5


class Rereads:
    """The two phases around the crash. Any node may answer, since another one may lead afterwards."""

    def __init__(
        self,
        reads: Iterable[tuple[Body, Hashable]],
        send: Callable[[Client, Body, str], Routine[WorkloadReply]],
        now: Callable[[], float],
        settle_s: float,
        *,
        is_linearizable: bool,
    ) -> None:
        """Each read comes with the answer that `final` got; None if the file has no `final`."""
        self._is_linearizable = is_linearizable
        """Then a `Model` judges each answer, and it is useless to wait for a better one."""
        self._reads, self._send, self._now = list(reads), send, now
        self._patience_s = ANSWER_S + 3 * settle_s
        self._progress_s = 0.0
        self._answered: set[int] = set()
        self.expected: dict[int, Hashable] = {}
        """By the number of a read, its answer before the crash, until a node gives it again."""

    @property
    def unanswered(self) -> int:
        """The reads that no node has answered since the crash."""
        return len(self.expected.keys() - self._answered)

    def before_crash(self, client: Client) -> Exchange:
        """Keep the reads whose answer is stable. A `get` may take an item."""
        for number, (body, answer) in enumerate(self._reads):
            if number not in self.expected:
                reply = yield from self._send(client, body, BEFORE_CRASH)
                if not reply.ok:
                    return
                if reply.value is not None and answer in (None, freeze(reply.value)):
                    self.expected[number] = freeze(reply.value)

    def after_crash(self, client: Client) -> Exchange:
        """Read until every answer has come again. A node may need an election first, or may lag."""
        self._progress_s = self._now()
        while self.expected and self._now() < self._progress_s + self._patience_s:
            for number in (x for x in list(self.expected) if x in self.expected):
                reply = yield from self._send(client, self._reads[number][0], AFTER_CRASH)
                if not reply.ok:
                    break
                self._answered.add(number)
                is_settled = self._is_linearizable or self.expected.get(number) == freeze(
                    reply.value
                )
                if number in self.expected and is_settled:
                    del self.expected[number]
                    self._progress_s = self._now()
            if self.expected:
                yield Pause(_PAUSE_S)
