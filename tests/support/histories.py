"""Short ways to write histories of transactions and logs."""

from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.formats.values import freeze
from cluster.testing.check.history import Event, EventType, build_history
from cluster.testing.check.judge import Rules, judge

RU, RC, SI, SER, STRICT = Consistency


def op(f, argument=None, result=None, end="ok", *, key=None, by=None, span=None):
    return f, freeze(argument), freeze(argument if result is None else result), end, key, by, span


def history_of(*operations):
    """Operations run one after another, a millisecond apart, unless they have a span."""
    events = []
    for number, (f, argument, result, end, key, by, span) in enumerate(operations):
        call, ret = (int(ms * 1e6) for ms in span or (2 * number, 2 * number + 1))
        events.append(Event(by or number, EventType.INVOKE, f, argument, key, call))
        events.append(Event(by or number, EventType(end), f, result, key, ret))
    return build_history(sorted(events, key=lambda event: event.time))


def finding(model, operations, level=STRICT):
    return judge(history_of(*operations), model, Rules(Budget(), consistency=level)).findings[0]


def told(model, operations, level=STRICT):
    found = finding(model, operations, level)
    assert (found.verdict == "fail") == bool(found.facts.get("culprits"))
    return " ".join(found.facts.get("anomalies", ())) or found.verdict


def send(message, offset, end="ok", by=None):
    return op("send", message, offset, end, key="k", by=by)


def poll(start, *records):
    return op("poll", {"k": start}, {"k": [[int(x[1:]), x[0]] for x in records]})


def listed(offset):
    return op("list_committed_offsets", ["k"], {"k": offset})


SENT = [send("a", 2), send("b", 5)]
READ = [*SENT, poll(0), poll(0, "a2"), poll(3, "b5")]


def txn(text, end="ok", span=None):
    """`wx1 ry-` writes 1 to x, and reads nothing from y."""
    steps = [[f, key, None if value == "-" else int(value)] for f, key, value in text.split()]
    return op("txn", steps, None, end, span=span)


def together(*texts):
    return [txn(text, span=(n, 100 + n)) for n, text in enumerate(texts)]
