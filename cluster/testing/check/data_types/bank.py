"""A bank: transfers move money between accounts, and no read may see half a transfer.

After Jepsen's bank. `transfer` moves an amount. `read` returns the balance of every account, as a
map or a list. The total never changes and no balance is negative. This does not check that a read
is recent, nor that a transfer moved the right amount.

A bank that has lost every transfer still has the right total. So if there are *final* reads, and each transfer is
`[source, target, amount]`, one of those reads must fit the transfers. The others may be from replicas that lag.
"""

from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from cluster.testing.check.anomalies import listed
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import FINAL, History, HistoryError, Operation, Status

NAME: Final = "bank"
_KNOWN: Final = ("transfer", "read")
_TRANSFERS_SHOWN: Final = 3


class Bounds:
    """The least and the most that each account can hold after some transfers."""

    def __init__(self, balances: Sequence[int]) -> None:
        self.low, self.high = list(balances), list(balances)

    def move(self, source: int, target: int, amount: int, *, is_certain: bool) -> None:
        """Count a transfer that has happened, or that may have."""
        for account, by in ((source, -amount), (target, amount)):
            self.low[account] += by if is_certain else min(0, by)
            self.high[account] += by if is_certain else max(0, by)

    def allow(self, balances: Sequence[int | None]) -> bool:
        """Tell whether the transfers can leave these balances."""
        return len(balances) == len(self.low) and all(
            found is not None and least <= found <= most
            for least, found, most in zip(self.low, balances, self.high, strict=True)
        )


def wrong_balances(first: Any, last: Any, transfers: Sequence[Any]) -> Iterator[Anomaly]:
    """Yield the accounts of one read that an earlier read and the transfers cannot explain."""
    bounds = Bounds(first.result)
    for op in transfers:
        is_certain = op.status is Status.OK and first.ret < op.call and op.ret < last.call
        bounds.move(*op.argument, is_certain=is_certain)
    accounts = zip(bounds.low, last.result, bounds.high, strict=True)
    for account, (least, found, most) in enumerate(accounts):
        if not least <= found <= most:
            allowed = f"{least} to {most}" if least < most else least
            text = f"account {account} ends with {found}, but its transfers leave {allowed}"
            yield Anomaly("lost", text, [last])


def check_bank(history: History, total: int | None = None) -> Finding:
    """Check every read. Without `total`, the first read gives the total. Raises HistoryError."""
    accounts: frozenset[Hashable] | None = None
    wrong: list[Anomaly] = []
    reads, is_total_given = 0, total is not None
    for op in history.operations:
        if op.f not in _KNOWN:
            raise HistoryError(
                op.line, f"{op.f!r} is not a bank operation; expected one of: {', '.join(_KNOWN)}"
            )
        if op.f != "read" or op.status is not Status.OK:
            continue
        reads += 1
        balances = _balances(op)
        if None in balances.values():
            wrong.append(Anomaly("missing-account", f"an account has no balance: {op}", [op]))
            continue
        sum_ = sum(balances.values())
        if accounts is None:
            accounts = frozenset(balances)
            total = sum_ if total is None else total
        if sum_ != total:
            wrong.append(
                Anomaly("wrong-total", f"the total is {sum_} instead of {total}: {op}", [op])
            )
        elif any(balance < 0 for balance in balances.values()):
            wrong.append(Anomaly("negative-balance", f"a negative balance: {op}", [op]))
        elif frozenset(balances) != accounts:
            text = f"the accounts differ from those in the first read: {op}"
            wrong.append(Anomaly("missing-account", text, [op]))
    facts = {"reads": reads, "bad": len(wrong), "total": total}
    if wrong:
        return listed(NAME, [_with_transfers(wrong[0], history), *wrong[1:]], facts)
    if lost := _lost_transfers(history):
        return listed(NAME, lost, facts)
    if not accounts:
        return Finding(NAME, Verdict.UNKNOWN, "nothing was read", [], facts)
    if reads == 1 and not is_total_given:
        reason = "there is only one read, and no total to compare it with; give --total"
        return Finding(NAME, Verdict.UNKNOWN, reason, [], facts)
    return Finding(NAME, Verdict.PASS, f"all {reads} reads add up to {total}", [], facts)


def _lost_transfers(history: History) -> list[Anomaly]:
    """Return what is wrong with the final read that fits best. All reads have the same accounts."""
    reads = [op for op in history.operations if op.f == "read" and op.status is Status.OK]
    finals = [op for op in reads if op.argument == FINAL]
    if not finals or not all(isinstance(op.result, tuple) for op in reads):
        return []
    first, accounts = min(reads, key=lambda op: op.ret), _balances(reads[0])
    transfers = [op for op in history.operations if op.f != "read" and op.status is not Status.FAIL]
    for op in transfers:
        match op.argument:
            case (source, target, int()) if source in accounts and target in accounts:
                continue
            case _:
                return []
    return min((list(wrong_balances(first, last, transfers)) for last in finals), key=len)


def _with_transfers(anomaly: Anomaly, history: History) -> Anomaly:
    """Add the latest transfers that began before the first wrong read ended, since it may show half of one."""
    read = anomaly.operations[0]
    transfers = [op for op in history.operations if op.f == "transfer" and op.call < read.ret]
    transfers.sort(key=lambda op: min(op.ended, read.ret))
    return replace(anomaly, operations=[read, *transfers[-_TRANSFERS_SHOWN:]])


def _balances(op: Operation) -> Mapping[Hashable, int]:
    """Return the balances that a read returned; None for an account without one."""
    value = op.result
    if isinstance(value, tuple):
        value = dict(enumerate(value))  # type: ignore[assignment]  # a local copy
    if not isinstance(value, Mapping) or any(
        n is not None and type(n) is not int for n in value.values()
    ):
        raise HistoryError(
            op.line, f"a read returned {op.result!r}; it must return the balance of every account"
        )
    return value
