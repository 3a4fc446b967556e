"""The workload bank, for a user's client. Its `setup` creates the accounts, and the first reads show them."""

from collections.abc import Sequence
from typing import Any, Final, override

from cluster.external.maelstrom.services import Body
from cluster.testing.chaos.workloads.base import Client, Exchange, Pause, Routine
from cluster.testing.chaos.workloads.messages import (
    FINAL_TRIES,
    ClientWorkload,
    Outcome,
    Request,
    array,
    outcome_of,
)
from cluster.testing.chaos.workloads.options import Options
from cluster.testing.check.data_types.bank import Bounds
from cluster.testing.check.history import FINAL
from cluster.testing.check.recorder import HistoryRecorder

_LAG_S_MIN: Final = 2.0
_IDLE_S: Final = 0.25
_TOO_FEW: Final = "the node does not show all accounts yet, or there are fewer than two"


def _read(argument: str | None = None) -> Request:
    return Request({"type": "read"}, argument, result="balances", check=array, is_read=True)


class Bank(ClientWorkload):
    """Half of the operations move money, and half read all accounts."""

    model = "bank"
    requests = "`transfer {source, target, amount}`, `read` → `{balances}`"
    promise = (
        "Each read has the same total, and no negative balance. The last balances fit the transfers. "
        "Error 22: too little money."
    )
    clients_min = 4

    def __init__(self, options: Options, recorder: HistoryRecorder) -> None:
        super().__init__(options, recorder)
        self._accounts = 2
        """The most that a read before the first transfer has shown."""
        self._bounds: Bounds | None = None
        """None until the history has its first read."""
        self._amount_max = 1
        self._informed: set[str] = set()
        """The nodes that have shown all accounts. A replica may get them late."""
        self._has_final_balances = False

    @property
    @override
    def kinds(self) -> Sequence[str]:
        """See `Workload.kinds`."""
        return "transfer", "read"

    @override
    def set_up(self, client: Client) -> Exchange:
        """Count the accounts. Only the node that created them is certain to have them all."""
        if self._bounds is None:
            balances = outcome_of(_read(), (yield from self._call(client, _read()))).value
            self._accounts = max(self._accounts, len(balances or ()))

    @override
    def operate(self, client: Client) -> Exchange:
        """See `Workload.operate`."""
        rng = client.rng
        if self._bounds is None or rng.getrandbits(1):
            yield from self.look(client)
            return
        source, target = rng.sample(range(self._accounts), 2)
        amount = rng.randint(1, self._amount_max)
        body = {"type": "transfer", "source": source, "target": target, "amount": amount}
        outcome = yield from self._ask(client, Request(body, [source, target, amount]))
        if not outcome.is_definite:
            self._bounds.move(source, target, amount, is_certain=outcome.error is None)

    @override
    def look(self, reader: Client) -> Exchange:
        """See `MessageWorkload.look`."""
        balances = (yield from self._ask(reader, _read())).value
        if self._bounds is None and balances and None not in balances:
            self._bounds, self._accounts = Bounds(balances), len(balances)
            self._amount_max = max(1, sum(balances) // len(balances) // 2)

    @override
    def final(self, client: Client) -> Exchange:
        """Read until any client has balances that fit the transfers, or until the answers stop changing."""
        seen: set[tuple[Any, ...]] = set()
        changed_s, patience_s = self.now(), max(2 * self.settle_s, _LAG_S_MIN)
        while self._bounds and not self._has_final_balances and self.now() < changed_s + patience_s:
            balances = yield from self._read_finally(client, None)
            if balances is not None and balances not in seen:
                changed_s = self.now()
                seen.add(balances)
            if not self._has_final_balances:
                yield Pause(_IDLE_S)
        for _ in range(FINAL_TRIES):
            if (yield from self._read_finally(client, FINAL)) is not None:
                return

    def _read_finally(
        self, client: Client, argument: str | None
    ) -> Routine[tuple[Any, ...] | None]:
        if (balances := (yield from self._ask(client, _read(argument))).value) is None:
            return None
        self._has_final_balances |= self._bounds is not None and self._bounds.allow(balances)
        return tuple(balances)

    @override
    def _answer(self, client: Client, request: Request, reply: Body | None) -> Outcome:
        outcome = super()._answer(client, request, reply)
        if request.is_read and outcome.error is None and client.node not in self._informed:
            if sum(balance is not None for balance in outcome.value) < self._accounts:
                return Outcome(error=_TOO_FEW)
            self._informed.add(client.node)
        return outcome
