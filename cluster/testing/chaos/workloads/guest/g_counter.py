"""The workload g-counter."""

from collections.abc import Iterator
from typing import override

from cluster.testing.chaos.workloads.base import Client, Routine
from cluster.testing.chaos.workloads.messages import Outcome, Request, whole_number
from cluster.testing.chaos.workloads.simple import Converging
from cluster.testing.check.finding import Finding, Verdict


class GCounter(Converging):
    """A counter that only grows."""

    model = "eventual-counter"
    requests = "`add {delta}`, `read` → `{value}`"
    promise = "The final reads return the sum. With `--client`, no read is ahead of the adds."
    _change = ("add", "delta")
    _read = ("value", whole_number)
    _lowest = _highest = 0
    """The sums of the negative and of the positive deltas that have been sent."""
    _ahead: Finding | None = None

    @override
    def judge_final(self) -> Iterator[Finding]:
        """See `Workload`. By the end, adds of unknown outcome hide a small excess that an early read shows."""
        yield from super().judge_final()
        if self._ahead is not None:
            yield self._ahead
        elif self.delivery.is_strict and (slack := sum(map(abs, self._uncertain))):
            note = (
                f"adds of unknown outcome leave the sum open by {slack:,}, which can hide a lost or"
                " repeated add"
            )
            yield Finding(
                "no read ahead", Verdict.PASS, "no read was ahead of the adds", notes=[note]
            )

    @override
    def _ask(self, client: Client, request: Request) -> Routine[Outcome]:
        delta = request.body.get("delta", 0)
        self._lowest += min(0, delta)
        self._highest += max(0, delta)
        outcome = yield from super()._ask(client, request)
        is_judged = self.delivery.is_strict and request.is_read and outcome.error is None
        if is_judged and self._ahead is None and not self._lowest <= outcome.value <= self._highest:
            reason = (
                f"{client.node} returned {outcome.value}, but the adds that had been sent allow"
                f" only {self._lowest} to {self._highest}"
            )
            advice = "Check that the counter begins at 0, and that the client repeats no add."
            self._ahead = Finding("no read ahead", Verdict.FAIL, reason, advice=advice).with_facts(
                at_s=round(self.now(), 3)
            )
        return outcome

    @override
    def _argument(self, client: Client) -> int:
        return client.rng.randint(0, 4)
