"""Each judge passes a random right history, and does not pass it with one planted anomaly.

A story returns operations that run one after another, and its anomalies. An anomaly is an operation and
the fields to change in it.
"""

import itertools
import random
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.exactly_once import Attempt, Effect, check_exactly_once
from cluster.testing.check.formats.values import freeze
from cluster.testing.check.history import NEVER, History, HistoryError, Operation, Status
from cluster.testing.check.judge import Rules, judge
from cluster.testing.check.replicas import Replica, check_replicas
from tests.cluster.testing.check.random_runs import answered, has_order, run

FAILED = {"status": "fail"}


def op(f, arg=None, res=None, **more):
    return {"f": f, "arg": arg, "res": arg if res is None else res, "status": "ok", **more}


def verdict(model, ops, level=Consistency.STRICT):
    operations = [
        Operation(
            n, n, x["f"], x.get("key"), freeze(x["arg"]), x.get("call", 2 * n), freeze(x["res"]),
            NEVER if x["status"] == "info" else x.get("ret", 2 * n + 1),
            status=Status(x["status"]), position=x.get("position"),
        )
        for n, x in enumerate(ops)
    ]  # fmt: skip
    operations.sort(key=lambda x: x.call)
    return judge(History(operations), model, Rules(Budget(), consistency=level)).verdict


def without(values, n):
    return values[:n] + values[n + 1 :]


def set_story(values, n, final=None):
    adds, reads = [op("add", x) for x in values], [op("read", final, values) for _ in "ab"]
    return [*adds, op("add", 0, status="info"), *reads], {
        "lost": (reads[n % 2], {"res": without(values, n)}),
        "invented": (reads[1], {"res": [*values, -1]}),
        "gone": (reads[0], {"res": [*values, 0]}),
        "refused": (adds[n], FAILED),
    } | ({"diverged": (reads[1], {"res": [*values, 0]})} if final else {})


def counter_story(values, n, final=None):
    adds, reads = [op("add", x) for x in values], [op("read", final, sum(values)) for _ in "ab"]
    return [*adds, op("add", 500, status="info"), *reads], {
        "lost": (reads[0], {"res": sum(values) - values[n]}),
        "twice": (reads[1], {"res": sum(values) + values[n]}),
        "diverged": (reads[0], {"res": sum(values) + 500}),
        "refused": (adds[n], FAILED),
        "from the future": (adds[n], {"call": 900, "ret": 901}),
    }


def queue_story(values, n):
    ins, outs = [op("enqueue", x) for x in values], [op("dequeue", None, x) for x in values]
    return [*ins, *outs, drain := op("drain", None, [])], {
        "lost": (outs[n], {"res": None}),
        "twice": (drain, {"res": [values[n]]}),
        "refused": (ins[n], FAILED),
        "from the future": (ins[n], {"call": 900, "ret": 901}),
    }


def bank_story(values, n):
    reads = [op("read", None, [x, 100 - x, 0]) for x in values]
    return reads, {
        "half a transfer": (reads[n], {"res": [values[n], 100, 0]}),
        "negative": (reads[n], {"res": [-1, 101, 0]}),
        "lost account": (reads[n], {"res": [1, 99]}),
    }


def lock_story(values, n):
    writes = [op("write", [x, k], position=k) for k, x in enumerate(sorted(values), 1)]
    reads = [op("read", None, x["position"]) for x in writes]
    return list(itertools.chain(*zip(writes, reads, strict=True))), {
        "old token": (writes[n], {"arg": [0, n + 1]}),
        "old token, no answer": (writes[n], {"arg": [0, n + 1], "status": "info"}),
        "lost": (reads[n], {"res": n}),
        "from the future": (reads[n], {"res": n + 2}),
        "damaged": (reads[n], {"res": "f00"}),
        "refused": (writes[n], FAILED),
    }


def watch_story(values, n):
    """Key a is always put, and key b is put and deleted in turns."""
    writes, events, state = [], {"a": [], "b": []}, {}
    for revision, x in enumerate(values, 1):
        steps = [["a", x], ["b", x if revision % 2 else None]]
        writes.append(op("write", steps, position=revision))
        for key, value in steps:
            events[key].append([revision, key, value, state.get(key)])
            state[key] = value
    last = len(values)
    a, b, again = (op("read", [1, key], [last, events[key]]) for key in "aba")
    wrong = [[*x[:3], -1] if k == n else x for k, x in enumerate(events["a"])]
    return [*writes, a, b, again], {
        "missing": (b, {"res": [last, without(events["b"], n)]}),
        "missing delete": (b, {"res": [2, events["b"][:1]]}),
        "reversed": (a, {"res": [last, events["a"][::-1]]}),
        "wrong previous": (again, {"res": [last, wrong]}),
        "from the future": (a, {"call": -2, "ret": -1}),
        "refused": (writes[n], FAILED),
    }


def kafka_story(values, n):
    rows = [[3 * k, x] for k, x in enumerate(values)]
    sends = [op("send", x, offset, key="k") for offset, x in rows]
    poll, commit = op("poll", {"k": 0}, {"k": rows}), op("commit_offsets", {"k": 3 * n})
    return [*sends, poll, commit, op("list_committed_offsets", ["k"], {"k": 3 * n})], {
        "lost": (poll, {"res": {"k": without(rows, n)}}),
        "twice": (poll, {"res": {"k": [*rows, [99, values[n]]]}}),
        "reversed": (poll, {"res": {"k": rows[::-1]}}),
        "same offset": (sends[n], {"res": 0}),
        "refused": (sends[n], FAILED),
        "uncommitted": (commit, FAILED),
    }


def log_story(values, n):
    rows = [[0, k, 1, 7, x] for k, x in enumerate(values)]
    appends = [op("append", x, [0, k], key=7) for k, x in enumerate(values)]
    follower, early, whole = (op("read", None, rows, key=key) for key in (1, 0, 0))
    return [*appends, follower, early, whole], {
        "lost": (whole, {"res": without(rows, n)}),
        "twice": (whole, {"res": [*rows, [0, len(rows), 1, 7, values[n]]]}),
        "skipped": (follower, {"res": without(rows, n - 1)}),
        "reversed": (early, {"res": rows[::-1]}),
        "other key": (appends[n], {"status": "info", "key": 8}),
        "refused": (appends[n], FAILED),
    }


def echo_story(values, n):
    ops = [op("echo", {"x": [x, 1]}) for x in values]
    return ops, {
        "another": (ops[n], {"res": ops[0]["arg"]}),
        "true for 1": (ops[n], {"res": {"x": [values[n], True]}}),
    }


def ids_story(values, n):
    ops = [op("generate", None, x) for x in values]
    return ops, {"twice": (ops[n], {"res": values[0]})}


def transactions_story(values, n, verb, level):
    def read(seen):
        return ["r", "x", seen if verb == "append" else [None, *seen][-1]]

    ops = [
        op("txn", [read(values[:k]), [verb, "x", x], [verb, "y", x]]) for k, x in enumerate(values)
    ]
    steps, last = ops[n]["arg"], op("txn", [read(values[:1])], call=1)
    anomalies = [
        {
            "dropped write": (ops[n], {"res": steps[:2]}),
            "own write missed": (ops[n], {"res": [*steps, steps[0]]}),
            "own future": (ops[n - 1], {"res": [read(values[: n + 1]), *ops[n - 1]["arg"][1:]]}),
            "invented": (last, {"res": [read([-1])]}),
        },
        {"aborted read": (ops[n - 1], FAILED)},
        {"lost update": (ops[-1], {"res": [read(values[:-2]), *ops[-1]["arg"][1:]]})},
        {},
        {"stale": (last, {"call": 2 * len(ops)})},
    ][: list(Consistency).index(level) + 1]
    return [*ops, last], {name: change for some in anomalies for name, change in some.items()}


STORIES = {
    "set": set_story, "eventual-set": partial(set_story, final="final"),
    "counter": counter_story, "eventual-counter": partial(counter_story, final="final"),
    "queue": queue_story, "bank": bank_story, "lock": lock_story, "watch": watch_story,
    "kafka": kafka_story, "log": log_story, "echo": echo_story, "unique-ids": ids_story,
}  # fmt: skip


def passed_anomalies(model, story, level=Consistency.STRICT):
    """Return the anomalies that have passed, each with a seed."""
    passed = {}
    for seed in range(15):
        rng = random.Random(seed)
        values = rng.sample(range(1, 100), rng.randint(2, 8))
        ops, anomalies = story(values, rng.randrange(1, len(values)))
        assert verdict(model, ops, level) == "pass", seed
        for name, (victim, change) in anomalies.items():
            if verdict(model, [x | change if x is victim else x for x in ops], level) == "pass":
                passed[name] = seed
    return passed


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("model", STORIES)
def test_no_planted_anomaly_passes(model):
    assert not passed_anomalies(model, STORIES[model])


@pytest.mark.long(1, core=True)
@pytest.mark.parametrize("level", Consistency)
def test_no_planted_anomaly_of_transactions_passes(level):
    story = partial(transactions_story, level=level)
    assert not passed_anomalies("list-append", partial(story, verb="append"), level)
    if level is not Consistency.SNAPSHOT:
        assert not passed_anomalies("rw-register", partial(story, verb="w"), level)


@pytest.mark.parametrize(
    ("model", "ops"),
    [
        ("bank", [op("read", None, [1, 2])]),
        ("bank", 2 * [op("read", None, [])]),
        ("echo", [op("echo")]),
        ("eventual-set", [op("read", "final", []), op("add", 1)]),
        ("eventual-counter", [op("read", "final", 0), op("add", 1)]),
        ("eventual-counter", [op("add", 1, status="info"), op("read", "final", 0)]),
        ("log", [op("append", 1, [0, 0], key=7, ret=9), op("read", None, [], key=0)]),
    ],
)
def test_a_history_that_shows_nothing_is_unknown(model, ops):
    assert verdict(model, ops) == "unknown"


@pytest.mark.parametrize("model", STORIES)
def test_an_unknown_operation_is_an_error_even_without_an_answer(model):
    with pytest.raises(HistoryError):
        verdict(model, [op("erase", 1, status="info")])


def test_a_watcher_that_sees_the_delete_of_an_unanswered_write_must_see_its_put():
    writes = [
        op("write", [["a", 1]], position=1),
        op("write", [["b", 2], ["a", None]], status="info"),
    ]
    answer = [2, [[1, "a", 1, None], [2, "a", None, 1]]]
    assert verdict("watch", [*writes, op("read", [1, "a"], answer)]) == "pass"
    assert verdict("watch", [*writes, op("read", [1, None], answer)]) == "fail"


def test_exactly_once_counts_the_effects_of_all_attempts_in_any_order():
    for answers in itertools.product(Status, repeat=3):
        least, most = Status.OK in answers, set(answers) != {Status.FAIL}
        for count in range(3):
            effects = [Effect(1, 1, position) for position in range(count)]
            attempts = [Attempt(1, 1, x) for x in answers]
            expected = "pass" if least <= count <= most else "fail"
            assert check_exactly_once(attempts, effects).verdict == expected, (answers, count)
            attempts.append(Attempt(1, 2, Status.OK))  # another request of the same session
            effects.append(Effect(1, 2, 10))
            assert check_exactly_once(attempts, effects).verdict == expected, (answers, count)


def test_replicas_pass_exactly_if_two_of_them_are_equal():
    states = [{}, {"k": None}, {"k": "absent"}, {"k": 1}, {"j": 1}]
    for a, b in itertools.product(states, repeat=2):
        one, other = Replica("n1", 5, a), Replica("n2", 5, b)
        assert check_replicas([one, other]).verdict == ("pass" if a == b else "fail")
        assert check_replicas([one, replace(other, position=6)]).verdict == "unknown"
        assert check_replicas([one, one]).verdict == "unknown"


# ---- concurrent runs, against a search over all orders -------------------------------------------


def lock_run(rng):
    numbers, applied = itertools.count(1), [0]

    def ask(_):
        n = next(numbers)
        return rng.choice((op("read"), op("write", [n + rng.randrange(3), n + rng.randrange(2)])))

    def apply(x):
        if x["f"] == "write":
            x["position"] = x["arg"][1]
            applied.append(x["arg"][1])
        return applied[-1] if rng.random() < 0.8 else rng.randrange(5)

    return run(rng, 6, ask, apply)


def lock_step(state, x):
    token, count = state or (0, 0)
    if x["f"] == "read":
        return [state] if x["res"] == count else []
    return [tuple(x["arg"])] if x["arg"][0] > token and x["arg"][1] > count else []


def events_of(log, first, only):
    state, events = {}, []
    for revision, steps in enumerate(log, 1):
        for key, value in steps:
            if revision >= first and only in (None, key) and (value or state.get(key)):
                events.append([revision, key, value, state.get(key)])
            state[key] = value
    return events


def watch_run(rng):
    numbers, log = itertools.count(1), []

    def ask(_):
        n, (one, other) = next(numbers), rng.sample("ab", 2)
        write = op("write", ((one, n), (other, rng.choice((n, None)))))
        return rng.choice((write, op("read", [rng.randint(1, 3), rng.choice((None, "a"))])))

    def apply(x):
        if x["f"] == "read":
            return [len(log), events_of(log, *x["arg"])]
        log.append(x["arg"])
        x["position"] = len(log) if x["status"] == "ok" else None
        return None

    ops = run(rng, 7, ask, apply)
    if rng.random() < 0.3:  # with revisions that nobody has watched, and without an anomaly
        return ops
    ops.append(op("read", [1, None], [len(log), events_of(log, 1, None)], call=98, ret=99))
    if events := rng.choice(answered(ops, "read"))["res"][1]:
        n = rng.randrange(len(events))
        events[n][rng.choice((2, 3))] = rng.randint(1, 7)
        # A revision without any event is no anomaly: a client outside the history may have made it.
        if rng.random() < 0.4 and sum(x[0] == events[n][0] for x in events) > 1:
            del events[n]
    return ops


def watch_step(log, x):
    if x["f"] == "write":
        return [(*log, x["arg"])] if x.get("position") in (None, len(log) + 1) else []
    if x["status"] == "info":
        return []
    last, events = x["res"]
    return [log] if last <= len(log) and events == events_of(log[:last], *x["arg"]) else []


def kafka_run(rng):
    numbers, log = itertools.count(1), []

    def ask(_):
        return rng.choice((op("send", next(numbers), key="k"), op("poll", {"k": rng.randrange(2)})))

    def apply(x):
        if x["f"] == "send":
            log.append([len(log), x["arg"]])
            return len(log) - 1
        rows = log[x["arg"]["k"] :]
        return {"k": rng.choice((rows, rows[:1], rows[::-1], rows + rows[:1]))}

    return run(rng, 7, ask, apply)


def kafka_step(log, x):
    if x["f"] == "send":
        return [(*log, x["arg"])] if x["res"] in (None, len(log)) else []
    if x["status"] == "info":
        return []
    rows, got = list(map(list, enumerate(log)))[x["arg"]["k"] :], x["res"]["k"]
    return [log] if got == rows[: len(got)] else []


RUNS = {
    "lock": (lock_run, lock_step),
    "watch": (watch_run, watch_step),
    "kafka": (kafka_run, kafka_step),
}


@pytest.mark.parametrize(
    "size",
    [
        pytest.param(300, marks=pytest.mark.long(1, core=True)),
        pytest.param(8000, marks=pytest.mark.long(30)),
    ],
)
@pytest.mark.parametrize("model", RUNS)
def test_a_judge_fails_exactly_if_no_order_explains_the_answers(model, size):
    draw, step = RUNS[model]
    seen = Counter()
    for seed in range(size):
        ops = draw(random.Random(seed))
        found = verdict(model, ops)
        assert (found != "fail") == has_order(ops, (), step), (seed, ops)
        seen[found] += 1
    assert min(seen["pass"], seen["fail"]) > size / 20, seen
