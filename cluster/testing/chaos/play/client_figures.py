"""The live figures of a workload's clients, from the same operations as its history. Pure."""

import math
from collections import Counter
from collections.abc import Sequence

from cluster.emulator.status.traffic import (
    LATENCY_WINDOW_S,
    RATE_WINDOW_S,
    ClientFigures,
    Operations,
)
from cluster.testing.chaos.evidence.attempts import Attempt
from cluster.testing.chaos.workloads.verdicts import is_valid_refusal


class ClientMeter:
    """Follows `attempts` while it grows. A reading costs only as much as the last seconds hold."""

    def __init__(self, workload: str, nodes: Sequence[str], attempts: Sequence[Attempt]) -> None:
        self._workload, self._nodes, self._attempts = workload, nodes, attempts
        self._taken = 0
        self._open: list[Attempt] = []
        self._recent: list[Attempt] = []
        self._totals = Counter[str]()

    def read(self, now_s: float) -> ClientFigures:
        """Return the figures at a time that is not before any recorded event."""
        begun, self._taken = self._attempts[self._taken :], len(self._attempts)
        self._open += begun
        ended = [one for one in self._open if one.ended_s < math.inf]
        self._open = [one for one in self._open if one.ended_s == math.inf]
        self._totals.update(map(_outcome, ended))
        self._recent = [x for x in self._recent + ended if x.ended_s > now_s - LATENCY_WINDOW_S]
        current = self._recent + self._open
        return ClientFigures(
            workload=self._workload,
            all=_operations(current, now_s),
            by_node={
                node: _operations([one for one in current if one.node == node], now_s)
                for node in self._nodes
            },
            **self._totals,
        )


def _outcome(attempt: Attempt) -> str:
    if attempt.is_ok or is_valid_refusal(attempt.kind, attempt.refusal):
        return "answered"
    return "failed" if attempt.refusal else "unknown"


def _operations(attempts: Sequence[Attempt], now_s: float) -> Operations:
    waiting = [one.began_s for one in attempts if one.ended_s == math.inf]
    answered = [one for one in attempts if _outcome(one) == "answered"]
    times_ms = sorted(1000 * (one.ended_s - one.began_s) for one in answered)
    last = Counter(_outcome(x) for x in attempts if now_s - RATE_WINDOW_S < x.ended_s < math.inf)

    def quantile(share: float) -> float | None:
        return round(times_ms[math.ceil(share * len(times_ms)) - 1], 3) if times_ms else None

    return Operations(
        answered_per_s=last["answered"] / RATE_WINDOW_S,
        errors_per_s=(last["failed"] + last["unknown"]) / RATE_WINDOW_S,
        p50_ms=quantile(0.5),
        p99_ms=quantile(0.99),
        waiting=len(waiting),
        waiting_ms=round(1000 * (now_s - min(waiting, default=now_s))),
    )
