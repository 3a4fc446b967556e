"""The isolation levels against searches that run the transactions, and know no dependency graph."""

import itertools
import random
from collections import Counter
from functools import cache

import pytest

from cluster.testing.check.anomalies import explanation
from cluster.testing.check.budget import Budget
from cluster.testing.check.data_types.cycles import Consistency
from cluster.testing.check.history import History, Operation, Status
from cluster.testing.check.judge import Rules, judge

RU, RC, SI, SER, STRICT = Consistency
SIZES = [
    pytest.param(250, marks=pytest.mark.long(1, core=True)),
    pytest.param(8000, marks=pytest.mark.long(10)),
]


def concurrent(transactions, ends=None):
    return [
        Operation(n, n, "txn", None, tuple(steps), n, tuple(steps), 100 + n, status=Status(end))
        for n, (steps, end) in enumerate(
            zip(transactions, ends or itertools.repeat("ok"), strict=False)
        )
    ]


def finding(ops, level, model="list-append"):
    return judge(History(ops), model, Rules(Budget(), consistency=level)).findings[0]


def blind(*texts):
    """A small letter reads an empty list, and a capital appends to that list."""
    return concurrent(
        [("r", x, ()) if x.islower() else ("append", x.lower(), n) for x in text]
        for n, text in enumerate(texts)
    )


def written(ops, key):
    return tuple(v for op in ops for f, k, v in op.argument if f != "r" and k == key)


def reads(op):
    """Yield the key and the value of each answered read, and the own writes before it."""
    for n, (f, key, value) in enumerate(op.result if op.status is Status.OK else ()):
        if f == "r":
            yield key, value, tuple(v for g, k, v in op.result[:n] if g != "r" and k == key)


def is_allowed(ops, level, model="list-append"):
    """Try each order of the commits, and each earlier state as a snapshot."""
    ok = [op for op in ops if op.status is Status.OK]
    if level is RU:
        return any(has_dirty_reads_only(order) for order in itertools.permutations(ok))

    @cache
    def state(order, key, own=()):
        values = written([ops[n] for n in order], key) + own
        return values if model == "list-append" else (None, *values)[-1]

    def may_commit(order, op):
        pasts = [order[:n] for n in range(len(order) + 1)]
        if level is RC:
            return all(
                any(state(past, key, own) == value for past in ([order] if own else pasts))
                for key, value, own in reads(op)
            )
        return any(
            all(state(past, key, own) == value for key, value, own in reads(op))
            and all(state(past, k) == state(order, k) for f, k, _ in op.argument if f != "r")
            for past in (pasts if level is SI else [order])
        )

    def extends(order):
        return all(op.number in order for op in ok) or any(
            may_commit(order, op) and extends((*order, op.number))
            for op in ops
            if op.number not in order and op.status is not Status.FAIL
        )

    return extends(())


def has_dirty_reads_only(order):
    for op in order:
        for key, value, own in reads(op):
            whole = written(order, key)
            kept = tuple(v for v in value if v in whole)
            mine = tuple(v for v in value if v in written([op], key))
            if kept != whole[: len(kept)] or mine != own or len(set(value)) < len(value):
                return False
    return True


def careless_run(rng, model):
    """Transactions read old snapshots, and commit despite conflicts. One read may be arbitrary."""
    verb = "append" if model == "list-append" else "w"
    keys, numbers = "xyz"[: rng.randint(1, 3)], itertools.count(1)
    states, done = [dict.fromkeys(keys, ())], []
    ends = rng.choices(("ok", "info", "fail"), (8, 1, 1), k=rng.randint(2, 5))
    for end in ends:
        view, after, steps = dict(rng.choice(states[-3:])), dict(states[-1]), []
        for key in rng.choices(keys, k=rng.randint(1, 4)):
            if rng.random() < 0.5:
                steps.append(["r", key, view[key]])
            else:
                steps.append([verb, key, number := next(numbers)])
                view[key] += (number,)
                after[key] += (number,)
        done.append(steps)
        if end == "ok" or rng.random() < 0.5:
            states.append(after)
    looks = [step for steps in done for step in steps if step[0] == "r"]
    if looks and rng.random() < 0.6:
        look = rng.choice(looks)
        whole = states[-1][look[1]]
        size = rng.randint(0, len(whole))
        look[2] = rng.choice((whole[:size], tuple(rng.choices(whole, k=size))))
    for look in looks if verb == "w" else ():
        look[2] = (None, *look[2])[-1]
    return concurrent([list(map(tuple, steps)) for steps in done], ends)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    ("model", "level"),
    [*(("list-append", x) for x in (RU, RC, SI, SER)), ("rw-register", RC), ("rw-register", SER)],
)
def test_a_level_fails_exactly_if_no_execution_explains_the_reads(model, level, size):
    seen = Counter()
    for seed in range(size):
        ops = careless_run(random.Random(seed), model)
        verdict = finding(ops, level, model).verdict
        assert (verdict != "fail") == is_allowed(ops, level, model), seed
        seen[verdict] += 1
    assert min(seen["pass"], seen["fail"]) > size / 10, seen


@pytest.mark.parametrize("size", SIZES)
def test_snapshot_isolation_is_exact_if_no_read_shows_an_append(size):
    seen = Counter()
    for seed in range(size):
        rng, own = random.Random(seed), "abcde"
        ops = blind(*(
            "".join([*rng.sample(own, rng.randint(1, 2)), x.upper(), *rng.sample("WXYZ", rng.randint(1, 2))])
            for x in own
        ))  # fmt: skip
        verdict = finding(ops, SI).verdict
        assert verdict == ("pass" if is_allowed(ops, SI) else "fail"), seed
        seen[verdict] += 1
    assert min(seen["pass"], seen["fail"]) > size / 10, seen


@pytest.mark.parametrize(
    ("name", "texts"),
    [
        ("lost-update", ("xX", "xX")),
        ("write-conflict", ("xYZ", "yXZ")),
        ("write-conflict", ("aBZ", "bCZ", "cAZ")),
        ("write-conflict", ("cdAX", "cdBX", "abCY", "abDY")),  # no order is forced
    ],
)
def test_overlapping_writers_fail_snapshot_isolation_without_a_later_read(name, texts):
    found = finding(blind(*texts), SI)
    assert found.facts["anomalies"] == {name: 1}
    assert len(found.facts["culprits"]) == len(texts)
    assert (
        f"{len(texts)} of them appended a value that no read" in finding(blind(*texts), RC).reason
    )


def test_a_search_that_is_cut_short_is_no_pass(monkeypatch):
    ops = blind("aBZ", "bCZ", "cA")
    assert finding(ops, SI).verdict == "pass"
    monkeypatch.setattr("cluster.testing.check.data_types.write_conflicts._STEPS_MAX", 1)
    assert finding(ops, SI).verdict == "unknown"


def test_a_read_after_a_write_returns_no_value_that_was_read_before_it():
    steps = [("r", "x", 1), ("r", "x", 2), ("w", "x", 3), ("r", "x", 1)]
    ops = concurrent([steps, [("w", "x", 1), ("w", "x", 2)]])
    assert finding(ops, RU, "rw-register").facts["anomalies"] == {"internal": 1}


@pytest.mark.parametrize(
    ("model", "verb", "value"),
    [("list-append", "append", ("\x1b[2J",)), ("rw-register", "w", "\x1b[2J")],
)
def test_a_summary_has_the_lines_of_check_in_words_and_escaped(model, verb, value):
    ops = concurrent([[(verb, "x\n", "\x1b[2J")], [("r", "x\n", value)]], ["fail", "ok"])
    found = finding(ops, RC, model)
    assert explanation(found)[-2:] == found.lines[1:]
    for line in (*found.lines[1:], *(one["text"] for one in found.facts["culprits"])):
        assert line.isprintable()
        assert r"\x1b[2J" in line
        assert "('" not in line
    assert found.reason.isprintable()
