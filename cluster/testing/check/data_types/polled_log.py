"""The model `kafka`: logs by key, which clients append to, poll by offset, and commit offsets of.

    send                    key, message        → offset
    poll                    {key: offset}       → {key: [[offset, message] …]}
    commit_offsets          {key: offset}
    list_committed_offsets  [key …]             → {key: offset}

Offsets may be sparse, a poll may return any run that begins at its offset, and nothing has to be
recent. So a record that no poll shows is not known to be lost, and makes the verdict unknown. So
do commits of which none is ever listed. The model `log` is stricter, since raftdeck's own log has dense offsets.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterator
from itertools import pairwise
from typing import Final

from cluster.testing.check.anomalies import failure, require_functions
from cluster.testing.check.finding import Anomaly, Finding, Verdict
from cluster.testing.check.history import History, HistoryError, Operation, Status

NAME: Final = "kafka"
Record = tuple[int, Hashable]


def check_polled_log(history: History) -> Finding:
    """Check a history of sends, polls and commits. Messages must be unique within their key."""
    require_functions(history, NAME, "send", "poll", "commit_offsets", "list_committed_offsets")
    logs = _Logs(history)
    anomalies = [*logs.collect(), *logs.check_polls(), *logs.check_commits()]
    unseen = [op for op in logs.acknowledged if (op.key, op.result) not in logs.polled]
    facts = {"acknowledged": len(logs.acknowledged), "unseen": len(unseen)}
    if anomalies:
        return failure(NAME, anomalies, facts)
    if unseen:
        reason = f"no poll shows {len(unseen):,} acknowledged messages, so they may be lost"
        return Finding(NAME, Verdict.UNKNOWN, reason, [str(op) for op in unseen[:5]], facts)
    if not logs.acknowledged:
        return Finding(NAME, Verdict.UNKNOWN, "no send was acknowledged", [], facts)
    if _lists_no_commit(history):
        reason = "list_committed_offsets never returned a commit, so the nodes may not store them"
        return Finding(NAME, Verdict.UNKNOWN, reason, [], facts)
    reason = f"all {len(logs.acknowledged):,} acknowledged messages were polled, in order and without gaps"
    return Finding(NAME, Verdict.PASS, reason, [], facts)


def _lists_no_commit(history: History) -> bool:
    """Tell whether commits seem to have no effect. Listed offsets may lag, so that is no anomaly."""
    committed: dict[Hashable, int] = {}
    missed = 0
    for op in history.operations:
        if op.status is Status.OK and op.f == "commit_offsets":
            for key, offset in _offsets(op, op.argument).items():
                if offset > 0:
                    committed.setdefault(key, op.ret)
        elif op.status is Status.OK and op.f == "list_committed_offsets":
            if any(offset > 0 for offset in _offsets(op, op.result).values()):
                return False
            keys = op.argument if isinstance(op.argument, tuple) else ()
            missed += any(committed.get(key, op.call) < op.call for key in keys)
    return bool(missed)


def _offset(op: Operation, value: object) -> int:
    if type(value) is not int:
        raise HistoryError(op.line, f"an offset must be an integer, got {value!r:.60}")
    return value


def _offsets(op: Operation, value: object) -> dict[Hashable, int]:
    if not isinstance(value, dict):
        raise HistoryError(op.line, f"expected a map from keys to offsets, got {value!r:.60}")
    return {key: _offset(op, offset) for key, offset in value.items()}


def _runs(poll: Operation) -> Iterator[tuple[Hashable, list[Record]]]:
    """Yield each key for which a poll returned records, with these records."""
    if not isinstance(poll.result, dict):
        raise HistoryError(poll.line, f"a poll returned {poll.result!r:.60}; expected a map by key")
    for key, run in poll.result.items():
        if not run:
            continue
        if not isinstance(run, tuple) or any(not isinstance(x, tuple) or len(x) != 2 for x in run):
            raise HistoryError(poll.line, f"expected a list of [offset message], got {run!r:.60}")
        yield key, [(_offset(poll, offset), message) for offset, message in run]


class _Logs:
    """What the answers reveal of each log. Exhaust `collect` before the checks."""

    def __init__(self, history: History) -> None:
        self._operations = history.operations
        self._answered = [op for op in history.operations if op.status is Status.OK]
        self._sends: dict[tuple[Hashable, Hashable], Operation] = {}
        for op in history.operations:
            if op.f == "send" and self._sends.setdefault((op.key, op.argument), op) is not op:
                raise HistoryError(
                    op.line, f"{op.argument!r} is sent to {op.key!r} again; messages must be unique"
                )
        self.acknowledged = [op for op in self._answered if op.f == "send"]
        self.polled: set[tuple[Hashable, Hashable]] = set()
        self._at: dict[Hashable, dict[int, tuple[Hashable, Operation]]] = {}
        """By key and offset: the message, and the first operation that showed it there."""
        self._places: dict[tuple[Hashable, Hashable], tuple[int, Operation]] = {}
        self._sorted: dict[Hashable, list[int]] = {}

    def collect(self) -> Iterator[Anomaly]:
        """Place every record, and check that offsets and messages correspond one to one."""
        latest: dict[tuple[Hashable, Hashable], Operation] = {}
        for op in self.acknowledged:
            offset = _offset(op, op.result)
            yield from self._place(op, op.key, offset, op.argument)
            before = latest.get((op.process, op.key))
            if before is not None and offset < _offset(before, before.result):
                text = f"a client's send to {op.key!r} got offset {offset} after {before.result}"
                yield Anomaly("nonmonotonic-send", text, [op, before])
            latest[op.process, op.key] = op
        for op in self._answered:
            if op.f == "poll":
                for key, run in _runs(op):
                    for offset, message in run:
                        self.polled.add((key, offset))
                        yield from self._place(op, key, offset, message)
        self._sorted = {key: sorted(log) for key, log in self._at.items()}

    def _place(
        self, op: Operation, key: Hashable, offset: int, message: Hashable
    ) -> Iterator[Anomaly]:
        held, first = self._at.setdefault(key, {}).setdefault(offset, (message, op))
        if held != message:
            text = f"offset {offset} of {key!r} holds both {held!r:.60} and {message!r:.60}"
            yield Anomaly("inconsistent-offsets", text, [op, first])
        place, first = self._places.setdefault((key, message), (offset, op))
        if place != offset:
            text = f"{message!r:.60} is at offsets {place} and {offset} of {key!r}"
            yield Anomaly("duplicate", text, [op, first])
        send = self._sends.get((key, message))
        if send is None or send.call > op.ret:
            yield Anomaly("invented", f"no client had sent {message!r:.60} to {key!r}", [op])
        elif send.status is Status.FAIL:
            text = f"{key!r} holds {message!r:.60}, although its send got a definite error"
            yield Anomaly("failed-send", text, [op, send])

    def check_polls(self) -> Iterator[Anomaly]:
        """Check that each poll returned all records from its offset up to the last that it returned."""
        for op in self._answered:
            if op.f == "poll":
                for key, run in _runs(op):
                    got = [offset for offset, _ in run]
                    start = _offsets(op, op.argument).get(key, got[0])
                    if got[0] < start or any(a >= b for a, b in pairwise(got)):
                        text = f"a poll of {key!r} from offset {start} returned the offsets {got!s:.80}"
                        yield Anomaly("nonmonotonic-poll", text, [op])
                        continue
                    known = self._sorted[key]
                    due = known[bisect_left(known, start) : bisect_right(known, got[-1])]
                    if len(due) > len(got):
                        missed = min(set(due).difference(got))
                        name = "poll-skip" if (key, missed) in self.polled else "lost-write"
                        text = f"a poll of {key!r} from offset {start} to {got[-1]} lacks offset {missed}"
                        yield Anomaly(name, text, [op, self._at[key][missed][1]])

    def check_commits(self) -> Iterator[Anomaly]:
        """Check that a consumer which resumes at a listed offset skips only committed records."""
        steps = [
            (op.call, op)
            for op in self._operations
            if op.f == "commit_offsets" and op.status is not Status.FAIL
        ]
        steps += [(op.ret, op) for op in self._answered if op.f == "list_committed_offsets"]
        highest: dict[Hashable, int] = {}
        for _, op in sorted(steps, key=lambda step: step[0]):
            if op.f == "commit_offsets":
                for key, offset in _offsets(op, op.argument).items():
                    highest[key] = max(offset, highest.get(key, offset))
                continue
            for key, offset in _offsets(op, op.result).items():
                known = self._sorted.get(key, [])
                first = bisect_right(known, highest[key]) if key in highest else 0
                if first < len(known) and known[first] < offset:
                    text = (
                        f"the committed offset of {key!r} is listed as {offset}, so a consumer"
                        f" would skip offset {known[first]}, which nobody had committed"
                    )
                    yield Anomaly("commit-ahead", text, [op, self._at[key][known[first]][1]])
